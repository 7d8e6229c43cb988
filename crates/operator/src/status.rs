//! The resource's status and events.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::{Event, EventType, Recorder};
use serde::Serialize;
use serde_json::{Value, json};

use crate::api::{CLUSTER, Namespace, items, name, text};

/// Within the API server's limits for an event.
const ACTION_BYTES_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Phase {
    #[default]
    Reconciling,
    Scaling,
    Updating,
    Restoring,
    Ready,
    Invalid,
}

/// The result of one reconciliation.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) phase: Phase,
    pub(crate) message: String,
    /// Whether the message describes a change, which is published as an event.
    pub(crate) is_change: bool,
    /// Whether all keys can be written; `None` if unknown.
    pub(crate) availability: Option<Result<(), String>>,
    /// Failures that do not stop the reconciliation.
    pub(crate) problems: Vec<String>,
    /// Further status fields. Those that are missing keep their values.
    pub(crate) fields: Value,
}

impl Status {
    pub(crate) fn is_busy(&self) -> bool {
        !matches!(self.phase, Phase::Ready | Phase::Invalid)
    }

    /// Updates the resource and publishes events, if anything has changed.
    pub(crate) async fn publish(
        &self,
        api: &Namespace,
        events: &Recorder,
        resource: &Value,
    ) -> kube::Result<()> {
        let old = &resource["status"];
        let new = self.to_json(resource);
        if new.as_object().into_iter().flatten().all(|(key, value)| old[key] == *value) {
            return Ok(());
        }
        api.patch_status(name(resource), &new).await?;
        let is_notable = (self.is_change || !self.is_busy()) && old["message"] != new["message"];
        let kind =
            if self.phase == Phase::Invalid { EventType::Warning } else { EventType::Normal };
        let is_new = |problem: &&String| {
            items(&old["conditions"]).iter().all(|one| !text(&one["message"]).contains(*problem))
        };
        let problems = self
            .problems
            .iter()
            .filter(is_new)
            .map(|problem| (EventType::Warning, "Degraded", problem));
        let metadata = |key: &str| Some(text(&resource["metadata"][key]).to_owned());
        let reference = ObjectReference {
            api_version: Some(CLUSTER.resource().api_version),
            kind: Some(CLUSTER.2.to_owned()),
            name: metadata("name"),
            namespace: metadata("namespace"),
            uid: metadata("uid"),
            ..ObjectReference::default()
        };
        let all = Vec::from_iter(
            problems.chain(is_notable.then(|| (kind, text(&new["phase"]), &self.message))),
        );
        for (type_, reason, note) in all {
            tracing::info!(
                namespace = reference.namespace,
                cluster = reference.name,
                "{reason}: {note}"
            );
            // The recorder merges events with the same action, and keeps only the first note.
            let action = truncate(note, ACTION_BYTES_MAX).to_owned();
            let note = Some(truncate(note, MESSAGE_BYTES_MAX).to_owned());
            events
                .publish(
                    &Event { type_, reason: reason.to_owned(), note, action, secondary: None },
                    &reference,
                )
                .await?;
        }
        Ok(())
    }

    fn to_json(&self, resource: &Value) -> Value {
        let generation = &resource["metadata"]["generation"];
        let message = truncate(&self.message, MESSAGE_BYTES_MAX);
        let condition = |kind: &str, holds: Option<bool>, message: &str| {
            let state = holds.map_or("Unknown", |holds| if holds { "True" } else { "False" });
            let mut old = items(&resource["status"]["conditions"]).iter();
            let since = old
                .find(|one| one["type"] == kind && one["status"] == state)
                .map(|one| one["lastTransitionTime"].clone());
            json!({
                "type": kind,
                "status": state,
                "reason": self.phase,
                "message": message,
                "observedGeneration": generation,
                "lastTransitionTime": since.unwrap_or_else(|| json!(Time(Timestamp::now()))),
            })
        };
        let outage = self.availability.clone().and_then(Result::err).unwrap_or_default();
        let conditions = [
            condition("Ready", Some(self.phase == Phase::Ready), message),
            condition("Available", self.availability.as_ref().map(Result::is_ok), &outage),
            condition("Degraded", Some(!self.problems.is_empty()), &self.problems.join("; ")),
        ];
        let mut status = self.fields.clone();
        status["phase"] = json!(self.phase);
        status["message"] = message.into();
        status["observedGeneration"] = generation.clone();
        status["conditions"] = json!(conditions);
        status
    }
}

fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}
