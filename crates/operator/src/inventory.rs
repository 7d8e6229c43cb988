//! The Kubernetes objects that exist for a cluster.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::api::{
    self, CLAIM, Namespace, POD, SERVICE, STATEFUL_SET, has_condition, is_terminating, items, text,
};
use crate::resource::{Cluster, Component};

const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

pub(crate) struct Inventory {
    /// The labels of all pods. An adopted release keeps its own.
    pub(crate) selector: Value,
    pub(crate) headless: Option<Value>,
    pub(crate) sets: BTreeMap<Component, Value>,
    /// Nodes first.
    pub(crate) pods: Vec<Pod>,
    pub(crate) claims: Vec<Value>,
}

#[derive(Debug, Clone)]
pub(crate) struct Pod {
    pub(crate) component: Component,
    pub(crate) address: String,
    /// Whether the node's or sentinel's container is running.
    pub(crate) is_running: bool,
    pub(crate) is_ready: bool,
    pub(crate) is_terminating: bool,
    /// Whether the template has changed, or the volume claim is being deleted.
    pub(crate) is_outdated: bool,
    pub(crate) is_losing_volume: bool,
    pub(crate) object: Value,
}

impl Pod {
    pub(crate) fn name(&self) -> &str {
        api::name(&self.object)
    }

    /// Returns the reason why Kubernetes cannot run the pod, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        let status = &self.object["status"];
        let unschedulable =
            items(&status["conditions"]).iter().filter(|one| one["reason"] == "Unschedulable");
        let waiting =
            items(&status["containerStatuses"]).iter().map(|one| &one["state"]["waiting"]);
        let cause = unschedulable.chain(waiting).find(|one| one["message"].is_string())?;
        Some(format!("{}: {}", self.name(), text(&cause["reason"])))
    }
}

impl Inventory {
    pub(crate) async fn load(api: &Namespace, cluster: &Cluster) -> kube::Result<Inventory> {
        let headless = api.get(SERVICE, &cluster.child("headless")).await?;
        let mut sets = BTreeMap::new();
        for component in Component::ALL {
            sets.extend(
                api.get(STATEFUL_SET, &cluster.child(component.name()))
                    .await?
                    .map(|set| (component, set)),
            );
        }
        // The name differs from the chart's, so that a release with the same name is not selected.
        let own = json!({"app.kubernetes.io/name": "slotward-cluster", "app.kubernetes.io/instance": cluster.name});
        let existing = sets.values().map(|set| &set["spec"]["selector"]["matchLabels"]);
        let mut existing =
            existing.chain(headless.iter().map(|service| &service["spec"]["selector"]));
        let selector = existing.find_map(Value::as_object).cloned().map_or(own, |mut labels| {
            labels.remove(COMPONENT_LABEL);
            labels.into()
        });
        let pods = api.list(POD, &selector).await?;
        let mut claims = api.list(CLAIM, &selector).await?;
        // Retained claims keep the labels that they were created with.
        for name in pods.iter().map(|pod| format!("data-{}", api::name(pod))) {
            if claims.iter().all(|claim| api::name(claim) != name) {
                claims.extend(api.get(CLAIM, &name).await?);
            }
        }
        let mut inventory = Inventory { selector, headless, sets, pods: Vec::new(), claims };
        inventory.pods =
            pods.into_iter().filter_map(|pod| inventory.parse_pod(cluster, pod)).collect();
        inventory.pods.sort_by_key(|pod| pod.component);
        Ok(inventory)
    }

    fn parse_pod(&self, cluster: &Cluster, object: Value) -> Option<Pod> {
        let name = api::name(&object);
        let component =
            Component::ALL.into_iter().find(|one| cluster.ordinal(*one, name).is_some())?;
        let revision = self.set(component).and_then(|set| set["status"].get("updateRevision"));
        let mut containers = items(&object["status"]["containerStatuses"]).iter();
        let is_losing_volume = self.claim_of(name).is_none_or(is_terminating);
        Some(Pod {
            component,
            address: cluster.address(component, name),
            is_running: containers
                .any(|one| one["name"] == component.name() && one["state"]["running"].is_object()),
            is_ready: has_condition(&object, "Ready"),
            is_terminating: is_terminating(&object),
            is_outdated: revision.is_some_and(|newest| {
                *newest != object["metadata"]["labels"]["controller-revision-hash"]
            }) || is_losing_volume,
            is_losing_volume,
            object,
        })
    }

    pub(crate) fn set(&self, component: Component) -> Option<&Value> {
        self.sets.get(&component)
    }

    pub(crate) fn pods_of(&self, component: Component) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(move |pod| pod.component == component)
    }

    pub(crate) fn claim_of(&self, pod: &str) -> Option<&Value> {
        self.claims.iter().find(|claim| api::name(claim).strip_prefix("data-") == Some(pod))
    }

    pub(crate) fn labels(&self, component: Component) -> Value {
        let mut labels = self.selector.clone();
        labels[COMPONENT_LABEL] = component.name().into();
        labels
    }

    /// The number of pods to run. It exceeds the desired number until the others have left the cluster.
    pub(crate) fn replicas(&self, cluster: &Cluster, component: Component) -> usize {
        let current = match self.set(component) {
            Some(set) => set["spec"]["replicas"].as_u64().unwrap_or(0) as usize,
            None => {
                // Without pods, any retained volume may hold slots or a vote.
                let has_pods = self.pods_of(component).next().is_some();
                let retained = self
                    .claims
                    .iter()
                    .filter(|_| !has_pods)
                    .filter_map(|claim| api::name(claim).strip_prefix("data-"));
                let names = self.pods.iter().map(Pod::name).chain(retained);
                names
                    .filter_map(|name| cluster.ordinal(component, name))
                    .max()
                    .map_or(0, |last| last + 1)
            }
        };
        current.max(cluster.count(component))
    }

    /// Returns the addresses of the running pods, and makes them reachable despite stale DNS.
    pub(crate) fn seeds(&self, cluster: &Cluster) -> Vec<String> {
        let running = self.pods.iter().filter(|pod| pod.is_running && !pod.is_terminating);
        let seeds = running.filter_map(|pod| {
            slotward_net::learn(
                &cluster.host(pod.name()),
                text(&pod.object["status"]["podIP"]).parse().ok()?,
            );
            Some(pod.address.clone())
        });
        seeds.collect()
    }
}
