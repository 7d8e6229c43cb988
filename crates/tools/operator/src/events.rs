//! Kubernetes events for a resource.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::{Event, EventType, Recorder};
use serde_json::{Value, json};

use crate::api::{CLUSTER, text};
use crate::status::{MESSAGE_BYTES_MAX, Reason, Status, truncate};

/// The API server's limit.
const ACTION_BYTES_MAX: usize = 128;
/// A problem that returns within this time is not reported again.
const QUIET_PERIOD: Duration = Duration::from_secs(600);

/// What has been reported for one resource.
#[derive(Default)]
pub(crate) struct Events {
    /// When each warning last applied.
    warnings: BTreeMap<String, Instant>,
    last_message: Option<String>,
}

impl Events {
    /// Reports changes, new problems, and the states in which the operator comes to rest.
    pub(crate) async fn publish(
        &mut self,
        recorder: &Recorder,
        resource: &Value,
        status: &Status,
    ) -> kube::Result<()> {
        self.warnings.retain(|_, seen| seen.elapsed() < QUIET_PERIOD);
        for (_, note) in &status.problems {
            if self.warnings.insert(note.clone(), Instant::now()).is_none() {
                record(recorder, resource, EventType::Warning, "Degraded", note).await?;
            }
        }
        let stored = || text(&resource["status"]["message"]).to_owned();
        let last = self.last_message.get_or_insert_with(stored);
        let is_refused = matches!(status.reason, Reason::InvalidSpec | Reason::InsufficientMemory);
        if (status.is_change || is_refused || !status.reason.is_busy()) && *last != status.message {
            last.clone_from(&status.message);
            let kind = if is_refused { EventType::Warning } else { EventType::Normal };
            let phase = json!(status.reason.phase());
            record(recorder, resource, kind, text(&phase), &status.message).await?;
        }
        Ok(())
    }
}

async fn record(
    recorder: &Recorder,
    resource: &Value,
    type_: EventType,
    reason: &str,
    note: &str,
) -> kube::Result<()> {
    let metadata = |key: &str| Some(text(&resource["metadata"][key]).to_owned());
    let reference = ObjectReference {
        api_version: Some(CLUSTER.resource().api_version),
        kind: Some(CLUSTER.2.to_owned()),
        name: metadata("name"),
        namespace: metadata("namespace"),
        uid: metadata("uid"),
        ..ObjectReference::default()
    };
    tracing::info!(namespace = reference.namespace, cluster = reference.name, "{reason}: {note}");
    let event = Event {
        type_,
        reason: reason.to_owned(),
        note: Some(truncate(note, MESSAGE_BYTES_MAX).to_owned()),
        // The recorder merges events with the same action, and keeps only the first note.
        action: truncate(note, ACTION_BYTES_MAX).to_owned(),
        secondary: None,
    };
    recorder.publish(&event, &reference).await
}
