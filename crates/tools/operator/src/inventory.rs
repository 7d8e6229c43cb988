//! The Kubernetes objects that exist for a cluster.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::api::{
    self, CLAIM, CONFIG_MAP, Namespace, POD, SERVICE, STATEFUL_SET, annotation, text,
};
use crate::pod::Pod;
use crate::resource::{Cluster, Component};

/// On a StatefulSet: the number of pods to start after a hibernation.
pub(crate) const REPLICAS_ANNOTATION: &str = "slotward.dev/replicas";
pub(crate) const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

pub(crate) struct Inventory {
    /// The labels of all pods. An adopted release keeps its own.
    pub(crate) selector: Value,
    pub(crate) headless: Option<Value>,
    /// The cluster's ConfigMap, or null.
    pub(crate) config: Value,
    pub(crate) sets: BTreeMap<Component, Value>,
    /// Nodes first.
    pub(crate) pods: Vec<Pod>,
    pub(crate) claims: Vec<Value>,
}

impl Inventory {
    pub(crate) async fn load(api: &Namespace, cluster: &Cluster) -> kube::Result<Inventory> {
        let headless = api.get(SERVICE, &cluster.child("headless")).await?;
        let config = api.get(CONFIG_MAP, &cluster.name).await?.unwrap_or_default();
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
        let mut inventory =
            Inventory { selector, headless, config, sets, pods: Vec::new(), claims };
        inventory.pods =
            pods.into_iter().filter_map(|pod| inventory.parse_pod(cluster, pod)).collect();
        inventory.pods.sort_by_key(|pod| pod.component);
        Ok(inventory)
    }

    fn parse_pod(&self, cluster: &Cluster, object: Value) -> Option<Pod> {
        let name = api::name(&object);
        let component =
            Component::ALL.into_iter().find(|one| cluster.ordinal(*one, name).is_some())?;
        let claim = self.claim_of(name);
        Some(Pod::parse(cluster, component, self.set(component), claim, object))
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
            Some(set) if set["spec"]["replicas"] == 0 => annotation(set, REPLICAS_ANNOTATION)
                .and_then(|count| count.parse().ok())
                .unwrap_or(0),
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
