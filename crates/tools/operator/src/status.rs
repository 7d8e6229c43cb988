//! The resource's status and conditions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use slotward_admin_cluster::Snapshot;

use crate::api::{self, Namespace, name};

/// Within the API server's limit for an event.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Phase {
    Reconciling,
    Scaling,
    Updating,
    Restoring,
    Joining,
    Ready,
    Invalid,
    Paused,
    Hibernated,
}

/// The reason of the `Ready` condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Reason {
    Reconciled,
    #[default]
    ReconcileFailed,
    InvalidSpec,
    InsufficientMemory,
    PodsNotReady,
    MembersNotReady,
    Scaling,
    Adopting,
    UpdatingPods,
    UpdatingVolumes,
    RotatingPassword,
    UpdateWaiting,
    UpdatePaused,
    OutsideMaintenanceWindow,
    Restoring,
    JoiningRegions,
    Paused,
    Hibernating,
    Hibernated,
}

impl Reason {
    pub(crate) fn phase(self) -> Phase {
        match self {
            Reason::Reconciled => Phase::Ready,
            Reason::InvalidSpec => Phase::Invalid,
            Reason::ReconcileFailed | Reason::PodsNotReady | Reason::MembersNotReady => {
                Phase::Reconciling
            }
            Reason::Scaling | Reason::InsufficientMemory | Reason::Hibernating => Phase::Scaling,
            Reason::Adopting
            | Reason::UpdatingPods
            | Reason::UpdatingVolumes
            | Reason::RotatingPassword
            | Reason::UpdateWaiting
            | Reason::UpdatePaused
            | Reason::OutsideMaintenanceWindow => Phase::Updating,
            Reason::Restoring => Phase::Restoring,
            Reason::JoiningRegions => Phase::Joining,
            Reason::Paused => Phase::Paused,
            Reason::Hibernated => Phase::Hibernated,
        }
    }

    /// Whether the next step is expected within seconds.
    pub(crate) fn is_busy(self) -> bool {
        !matches!(self.phase(), Phase::Ready | Phase::Invalid | Phase::Paused | Phase::Hibernated)
            && !matches!(self, Reason::UpdatePaused | Reason::OutsideMaintenanceWindow)
    }
}

/// The reason of the `Available` condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Availability {
    Serving,
    NoPodRunning,
    NoSentinelMajority,
    ShardUnavailable,
    #[default]
    NotObserved,
}

impl Availability {
    pub(crate) fn of(snapshot: &Snapshot) -> (Availability, String) {
        if !snapshot.has_quorum() {
            return Availability::without_majority();
        }
        match snapshot.outage() {
            Some(why) => (Availability::ShardUnavailable, why),
            None => (Availability::Serving, "every shard accepts writes".to_owned()),
        }
    }

    pub(crate) fn without_majority() -> (Availability, String) {
        (Availability::NoSentinelMajority, "the sentinels have no majority or no leader".to_owned())
    }
}

/// The reason of the `Degraded` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Problem {
    PodCannotRun,
    BackupFailed,
    RestoreFailed,
    VolumeExpansionFailed,
    PasswordRotationFailed,
    PodMonitorFailed,
}

/// The result of one reconciliation.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) reason: Reason,
    pub(crate) message: String,
    /// Whether the message describes a change, which is published as an event.
    pub(crate) is_change: bool,
    pub(crate) availability: (Availability, String),
    /// Failures that do not stop the reconciliation.
    pub(crate) problems: Vec<(Problem, String)>,
    /// Further status fields. Those that are missing keep their values.
    pub(crate) fields: Value,
}

impl Status {
    /// Updates the resource, if anything has changed.
    pub(crate) async fn publish(&self, api: &Namespace, resource: &Value) -> kube::Result<()> {
        let old = &resource["status"];
        let new = self.to_json(resource);
        if new.as_object().into_iter().flatten().all(|(key, value)| old[key] == *value) {
            return Ok(());
        }
        api.patch_status(name(resource), &new).await
    }

    fn to_json(&self, resource: &Value) -> Value {
        let generation = &resource["metadata"]["generation"];
        let condition = |kind: &str, holds: Option<bool>, reason: Value, message: &str| {
            let state = holds.map_or("Unknown", |holds| if holds { "True" } else { "False" });
            let since = api::condition(resource, kind)
                .filter(|old| old["status"] == state)
                .map(|old| old["lastTransitionTime"].clone());
            json!({
                "type": kind,
                "status": state,
                "reason": reason,
                "message": truncate(message, MESSAGE_BYTES_MAX),
                "observedGeneration": generation,
                "lastTransitionTime": since.unwrap_or_else(|| json!(Time(Timestamp::now()))),
            })
        };
        let is_ready = self.reason == Reason::Reconciled;
        let (availability, outage) = &self.availability;
        let is_available = (*availability != Availability::NotObserved)
            .then_some(*availability == Availability::Serving);
        let problem = self.problems.first().map_or(json!("AsExpected"), |(first, _)| json!(first));
        let problems = Vec::from_iter(self.problems.iter().map(|(_, text)| text.as_str()));
        let conditions = [
            condition("Ready", Some(is_ready), json!(self.reason), &self.message),
            condition("Available", is_available, json!(availability), outage),
            condition("Degraded", Some(!problems.is_empty()), problem, &problems.join("; ")),
        ];
        let mut status = self.fields.clone();
        status["phase"] = json!(self.reason.phase());
        status["message"] = truncate(&self.message, MESSAGE_BYTES_MAX).into();
        status["observedGeneration"] = generation.clone();
        status["conditions"] = json!(conditions);
        status
    }
}

pub(crate) fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}
