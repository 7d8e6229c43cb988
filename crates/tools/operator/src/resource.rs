//! The `SlotwardCluster` resource. Its schema, in the operator's chart, documents the fields and
//! supplies the defaults.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde::Deserialize;
use serde_json::{Value, json};
use slotward_admin_cluster::{DesiredState, Sharding};

use crate::api::{CLUSTER, Kind, MANAGER, items, name, text};
use crate::merge::merge;
use crate::window::Window;

/// A resource that cannot be applied. The running cluster is left as it is.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Invalid(pub(crate) String);

/// Properties of the Kubernetes installation.
#[derive(Debug, Clone)]
pub(crate) struct Platform {
    pub(crate) domain: String,
    /// OpenShift assigns user IDs, and rejects pods that set their own.
    pub(crate) is_openshift: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) image: String,
    pub(crate) mode: Mode,
    masters: usize,
    replicas: usize,
    rebalance: bool,
    #[serde(default)]
    pub(crate) allow_eviction: bool,
    /// With 0, `maxmemory` follows the memory plan.
    pub(crate) maxmemory_percent: u64,
    #[serde(flatten)]
    nodes: Pods,
    sentinels: Sentinels,
    pub(crate) auth: Auth,
    pub(crate) tls: Option<Tls>,
    pub(crate) encryption: Option<Encryption>,
    /// The volume for offloaded values.
    pub(crate) tier: Option<Storage>,
    pub(crate) updates: Updates,
    pub(crate) maintenance_window: Option<Window>,
    #[serde(default)]
    pub(crate) paused: bool,
    #[serde(default)]
    pub(crate) hibernate: bool,
    // These defaults are for an operator that is upgraded before the schema.
    #[serde(default = "seconds::<300>")]
    pub(crate) termination_grace_period_seconds: u64,
    #[serde(default = "seconds::<3600>")]
    pub(crate) redundancy_wait_seconds: u64,
    #[serde(default)]
    pub(crate) metrics: Metrics,
    pub(crate) region: Option<Region>,
    #[serde(default)]
    pub(crate) service: Service,
    #[serde(default)]
    pub(crate) master_service: MasterService,
    pub(crate) backup: Option<Backup>,
    pub(crate) restore: Option<Restore>,
}

fn seconds<const COUNT: u64>() -> u64 {
    COUNT
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Mode {
    Cluster,
    Group,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Updates {
    Automatic,
    PauseBeforeMasters,
    OnDelete,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct MasterService {
    pub(crate) enabled: bool,
    #[serde(flatten)]
    pub(crate) service: Service,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Service {
    #[serde(rename = "type")]
    pub(crate) kind: Option<String>,
    pub(crate) annotations: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Metrics {
    pub(crate) pod_monitor: Option<PodMonitor>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct PodMonitor {
    pub(crate) enabled: bool,
    pub(crate) interval: String,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Region {
    pub(crate) name: String,
    pub(crate) secret_name: String,
    pub(crate) announce: Option<String>,
    pub(crate) join: Option<String>,
    #[serde(default)]
    pub(crate) service: Service,
}

/// The fields that nodes and sentinels have in common.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Pods {
    #[serde(default)]
    pub(crate) settings: BTreeMap<String, Value>,
    pub(crate) resources: Value,
    pub(crate) storage: Storage,
    pub(crate) pod_template: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Sentinels {
    count: usize,
    #[serde(flatten)]
    pods: Pods,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Storage {
    pub(crate) size: Value,
    pub(crate) class_name: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Auth {
    /// `None` if authentication is disabled.
    pub(crate) secret_name: Option<String>,
    pub(crate) password_key: String,
    pub(crate) old_password_seconds: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tls {
    pub(crate) secret_name: String,
    pub(crate) auth_clients: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Encryption {
    pub(crate) secret_name: String,
}

/// A backup location, and the means to access it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Store {
    pub(crate) store: String,
    pub(crate) secret_name: Option<String>,
    pub(crate) claim_name: Option<String>,
    pub(crate) pod_template: Option<Value>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Backup {
    #[serde(flatten)]
    pub(crate) store: Store,
    pub(crate) schedule: String,
    pub(crate) follow: bool,
    /// A number or a string.
    pub(crate) keep: Option<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    #[serde(flatten)]
    pub(crate) store: Store,
    pub(crate) to_time: Option<String>,
    #[serde(default)]
    replaces_source: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Component {
    Node,
    Sentinel,
}

impl Component {
    pub(crate) const ALL: [Component; 2] = [Component::Node, Component::Sentinel];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Component::Node => "node",
            Component::Sentinel => "sentinel",
        }
    }

    pub(crate) fn port_name(self) -> &'static str {
        match self {
            Component::Node => "redis",
            Component::Sentinel => "sentinel",
        }
    }

    pub(crate) fn port(self) -> u16 {
        match self {
            Component::Node => 6379,
            Component::Sentinel => 26379,
        }
    }
}

/// A parsed resource. Its objects have the same names as those of the Helm chart.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) spec: Spec,
    pub(crate) platform: Platform,
    pub(crate) resource: Value,
}

impl Cluster {
    pub(crate) fn parse(resource: &Value, platform: &Platform) -> anyhow::Result<Cluster> {
        let spec = Spec::deserialize(without_unset(&resource["spec"]))
            .map_err(|error| Invalid(error.to_string()))?;
        Ok(Cluster {
            name: name(resource).to_owned(),
            spec,
            platform: platform.clone(),
            resource: resource.clone(),
        })
    }

    pub(crate) fn check_stores(&self) -> anyhow::Result<()> {
        let spec = &self.spec;
        if let Some((backup, restore)) = spec.backup.as_ref().zip(spec.restore.as_ref()) {
            let location = |store: &Store| {
                (store.store.trim_end_matches('/').to_owned(), store.claim_name.clone())
            };
            let why = "backup.store equals restore.store: this cluster would replace its source's backups";
            let is_shared = location(&backup.store) == location(&restore.store);
            ensure!(!is_shared || restore.replaces_source, Invalid(why.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn pods(&self, component: Component) -> &Pods {
        match component {
            Component::Node => &self.spec.nodes,
            Component::Sentinel => &self.spec.sentinels.pods,
        }
    }

    pub(crate) fn masters(&self) -> usize {
        if self.spec.mode == Mode::Cluster { self.spec.masters } else { 1 }
    }

    pub(crate) fn count(&self, component: Component) -> usize {
        match component {
            Component::Node => self.masters() * (1 + self.spec.replicas),
            Component::Sentinel => self.spec.sentinels.count,
        }
    }

    /// The name of one of this cluster's objects.
    pub(crate) fn child(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    /// Parses the ordinal from a pod's name or address.
    pub(crate) fn ordinal(&self, component: Component, pod: &str) -> Option<usize> {
        let rest = pod.strip_prefix(&self.child(component.name()))?.strip_prefix('-')?;
        rest.split('.').next()?.parse().ok()
    }

    /// The DNS name of one of this cluster's Services.
    pub(crate) fn service_host(&self, suffix: &str) -> String {
        let namespace = text(&self.resource["metadata"]["namespace"]);
        format!("{}.{namespace}.svc.{}", self.child(suffix), self.platform.domain)
    }

    pub(crate) fn host(&self, pod: &str) -> String {
        format!("{pod}.{}", self.service_host("headless"))
    }

    pub(crate) fn address(&self, component: Component, pod: &str) -> String {
        format!("{}:{}", self.host(pod), component.port())
    }

    pub(crate) fn addresses(&self, component: Component) -> Vec<String> {
        let pods = (0..self.count(component))
            .map(|ordinal| format!("{}-{ordinal}", self.child(component.name())));
        pods.map(|pod| self.address(component, &pod)).collect()
    }

    pub(crate) fn desired_state(&self, before_scale_in: bool) -> DesiredState {
        let group = self.spec.nodes.settings.get("shard-name").map_or("mymaster", text);
        DesiredState {
            nodes: self.addresses(Component::Node),
            sentinels: self.addresses(Component::Sentinel),
            sharding: match self.spec.mode {
                Mode::Cluster => Sharding::Cluster(self.masters()),
                Mode::Group => Sharding::Group(group.to_owned()),
            },
            before_scale_in,
            keep_slots: !self.spec.rebalance,
            allow_eviction: self.spec.allow_eviction,
            // Any keys on a retained volume are from this cluster.
            discard_stale_keys: true,
        }
    }

    pub(crate) fn owns(&self, object: &Value) -> bool {
        items(&object["metadata"]["ownerReferences"])
            .iter()
            .any(|owner| owner["uid"] == self.resource["metadata"]["uid"])
    }

    /// Completes `body` to an object that this resource owns.
    pub(crate) fn object(&self, kind: Kind, name: &str, mut body: Value) -> Value {
        body["apiVersion"] = kind.resource().api_version.into();
        body["kind"] = kind.2.into();
        let metadata = json!({
            "name": name,
            "labels": {
                "app.kubernetes.io/instance": self.name,
                "app.kubernetes.io/managed-by": MANAGER,
            },
            "ownerReferences": [{
                "apiVersion": CLUSTER.resource().api_version,
                "kind": CLUSTER.2,
                "name": self.name,
                "uid": self.resource["metadata"]["uid"],
                "controller": true,
                "blockOwnerDeletion": true,
            }],
        });
        merge(&mut body["metadata"], &metadata);
        body
    }
}

/// As in the chart's values, an empty string means that a field is not set, and a section without its
/// main field is disabled.
fn without_unset(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let optional = [
        ("tls", "secretName"),
        ("encryption", "secretName"),
        ("tier", "size"),
        ("backup", "store"),
        ("restore", "store"),
        ("region", "name"),
    ];
    for (section, field) in optional {
        if text(&spec[section][field]).is_empty() {
            spec[section] = Value::Null;
        }
    }
    if spec["auth"]["enabled"] == false {
        spec["auth"]["secretName"] = Value::Null;
    }
    for section in ["/backup", "/region", "/restore", "/sentinels/storage", "/storage", "/tier"] {
        if let Some(Value::Object(fields)) = spec.pointer_mut(section) {
            fields.retain(|_, value| value != "");
        }
    }
    spec
}

/// Converts a Kubernetes quantity to bytes.
pub(crate) fn bytes(quantity: &Value) -> Option<u64> {
    let Value::String(text) = quantity else { return quantity.as_u64() };
    let number = text.trim_end_matches(char::is_alphabetic);
    let factor = match &text[number.len()..] {
        "" => 1.0,
        "m" => 0.001,
        unit => {
            let (prefix, base) =
                unit.strip_suffix('i').map_or((unit, 1000f64), |prefix| (prefix, 1024.0));
            let index = ["k", "m", "g", "t", "p"]
                .iter()
                .position(|known| known.eq_ignore_ascii_case(prefix))?;
            base.powi(index as i32 + 1)
        }
    };
    Some((number.parse::<f64>().ok()? * factor).round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_parsed() {
        for (text, want) in [("1.5Gi", 3 << 29), ("2G", 2_000_000_000), ("1e3", 1000), ("2000m", 2)]
        {
            assert_eq!(bytes(&text.into()), Some(want), "{text}");
        }
        assert_eq!(bytes(&"1GB".into()), None);
    }
}
