//! The state of a node's or sentinel's pod, as Kubernetes reports it.

use serde_json::Value;

use crate::api::{self, age_s, condition, is_terminating, items, text, time};
use crate::resource::{Cluster, Component};
use crate::template;

/// A container that exits sooner after its start does not count as working.
const STABLE_AFTER_S: i64 = 10;
/// A pod that is not ready for longer is not expected to recover by itself.
const STUCK_AFTER_S: i64 = 60;
/// A container that has exited repeatedly, last after a shorter run, must outlast that run.
const SHORT_RUN_S: i64 = 120;

#[derive(Debug, Clone)]
pub(crate) struct Pod {
    pub(crate) component: Component,
    pub(crate) address: String,
    pub(crate) revision: String,
    /// Whether the node's or sentinel's container is running.
    pub(crate) is_running: bool,
    /// Whether all containers have been running for a while, and the sidecars are ready.
    pub(crate) is_stable: bool,
    pub(crate) is_ready: bool,
    pub(crate) is_stuck: bool,
    pub(crate) is_terminating: bool,
    /// Whether `kubectl rollout restart` was run after the pod's creation.
    pub(crate) needs_restart: bool,
    pub(crate) is_losing_volume: bool,
    /// The reason why Kubernetes cannot run the pod.
    pub(crate) failure: Option<String>,
    pub(crate) object: Value,
}

impl Pod {
    pub(crate) fn parse(
        cluster: &Cluster,
        component: Component,
        set: Option<&Value>,
        claim: Option<&Value>,
        object: Value,
    ) -> Pod {
        let containers = lasting_containers(&object);
        let is_main = |container: &Value| container["name"] == component.name();
        let is_running =
            containers.iter().any(|one| is_main(one) && one["state"]["running"].is_object());
        let failure = failure(&object);
        let is_crash_looping = containers
            .iter()
            .any(|one| restarts(one) > 2 && !has_settled(one) && short_run_s(one).is_some());
        let readiness = condition(&object, "Ready");
        let is_ready = readiness.is_some_and(|ready| ready["status"] == "True");
        let created = &object["metadata"]["creationTimestamp"];
        let since = readiness.map_or(created, |ready| &ready["lastTransitionTime"]);
        let restart = set.and_then(|set| template::restart_time(&set["spec"]["template"]));
        Pod {
            component,
            address: cluster.address(component, api::name(&object)),
            revision: template::revision(&object).to_owned(),
            is_running,
            is_stable: is_running
                && failure.is_none()
                && containers
                    .iter()
                    .all(|one| has_settled(one) && (is_main(one) || one["ready"] == true)),
            is_ready,
            is_stuck: is_crash_looping || (!is_ready && age_s(since) > Some(STUCK_AFTER_S)),
            is_terminating: is_terminating(&object),
            needs_restart: restart.is_some() && restart != template::restart_time(&object),
            is_losing_volume: claim.is_none_or(is_terminating),
            failure,
            object,
        }
    }

    pub(crate) fn name(&self) -> &str {
        api::name(&self.object)
    }

    pub(crate) fn works(&self) -> bool {
        self.is_ready && self.is_stable && !self.is_terminating
    }
}

/// The statuses of the containers, and of the init containers that are sidecars.
fn lasting_containers(pod: &Value) -> Vec<&Value> {
    let is_sidecar = |status: &&Value| {
        let mut specs = items(&pod["spec"]["initContainers"]).iter();
        specs.any(|spec| spec["name"] == status["name"] && spec["restartPolicy"] == "Always")
    };
    let sidecars = items(&pod["status"]["initContainerStatuses"]).iter().filter(is_sidecar);
    sidecars.chain(items(&pod["status"]["containerStatuses"])).collect()
}

fn restarts(container: &Value) -> u64 {
    container["restartCount"].as_u64().unwrap_or(0)
}

fn short_run_s(container: &Value) -> Option<i64> {
    let last = &container["lastState"]["terminated"];
    let seconds = time(&last["finishedAt"])?.duration_since(time(&last["startedAt"])?).as_secs();
    (restarts(container) > 1 && seconds < SHORT_RUN_S).then_some(seconds)
}

fn has_settled(container: &Value) -> bool {
    let required = STABLE_AFTER_S + short_run_s(container).unwrap_or(0);
    age_s(&container["state"]["running"]["startedAt"]) >= Some(required)
}

fn failure(pod: &Value) -> Option<String> {
    if is_terminating(pod) {
        return None;
    }
    let lists = ["initContainerStatuses", "containerStatuses"];
    let mut containers = lists.into_iter().flat_map(|list| items(&pod["status"][list]));
    let reason = containers.find_map(container_failure).or_else(|| {
        // A new pod is pending, and even unschedulable, while its claim is being bound.
        let is_late = pod["status"]["phase"] == "Pending"
            && age_s(&pod["metadata"]["creationTimestamp"]) > Some(STUCK_AFTER_S);
        let unscheduled = condition(pod, "PodScheduled").and_then(|one| one["reason"].as_str());
        is_late.then_some(unscheduled.unwrap_or("still starting: see its events"))
    });
    reason.map(str::to_owned)
}

/// The kubelet alternates between attempts and back-offs. Both get the same reason here.
fn container_failure(container: &Value) -> Option<&str> {
    let waiting = &container["state"]["waiting"];
    let is_finished = container["state"]["terminated"].is_object() && container["ready"] == true;
    let is_restarting = short_run_s(container).is_some() && !has_settled(container);
    match text(&waiting["reason"]) {
        "ErrImagePull" | "ImagePullBackOff" => Some("ImagePullBackOff"),
        "RunContainerError" => Some("CrashLoopBackOff"),
        reason if waiting["message"].is_string() => Some(reason),
        _ => (is_restarting && !is_finished).then_some("CrashLoopBackOff"),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::{SignedDuration, Timestamp};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_crashing_container_fails_until_it_outlasts_its_last_run() {
        let ago = |seconds| Timestamp::now() - SignedDuration::from_secs(seconds);
        for (running_s, want) in [(20, Some("CrashLoopBackOff")), (50, None)] {
            let container = json!({
                "restartCount": 2,
                "state": {"running": {"startedAt": ago(running_s)}},
                "lastState": {"terminated": {"startedAt": ago(100), "finishedAt": ago(70)}},
            });
            assert_eq!(container_failure(&container), want);
        }
    }
}
