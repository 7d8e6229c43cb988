//! The `SlotwardCluster` resource. Its schema, in the operator's chart, documents the fields and
//! supplies the defaults.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde::Deserialize;
use serde_json::{Value, json};
use slotward_admin::{DesiredState, Sharding};

use crate::api::{CLUSTER, Kind, MANAGER, items, name, text};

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
    pub(crate) maxmemory_percent: u64,
    #[serde(flatten)]
    nodes: Pods,
    sentinels: Sentinels,
    pub(crate) auth: Auth,
    pub(crate) tls: Option<Tls>,
    pub(crate) updates: Updates,
    #[serde(default)]
    pub(crate) master_service: MasterService,
    pub(crate) backup: Option<Backup>,
    pub(crate) restore: Option<Restore>,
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
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct MasterService {
    pub(crate) enabled: bool,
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
    pub(crate) keep: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    #[serde(flatten)]
    pub(crate) store: Store,
    pub(crate) to_time: Option<String>,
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
        let spec =
            Spec::deserialize(&resource["spec"]).map_err(|error| Invalid(error.to_string()))?;
        if let Some((backup, restore)) = spec.backup.as_ref().zip(spec.restore.as_ref()) {
            let location = |store: &Store| {
                (store.store.trim_end_matches('/').to_owned(), store.claim_name.clone())
            };
            let why = "backup.store equals restore.store: this cluster would replace its source's backups";
            ensure!(location(&backup.store) != location(&restore.store), Invalid(why.to_owned()));
        }
        Ok(Cluster {
            name: name(resource).to_owned(),
            spec,
            platform: platform.clone(),
            resource: resource.clone(),
        })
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

    pub(crate) fn host(&self, pod: &str) -> String {
        let namespace = text(&self.resource["metadata"]["namespace"]);
        format!("{pod}.{}.{namespace}.svc.{}", self.child("headless"), self.platform.domain)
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
        body["metadata"] = json!({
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
            }],
        });
        body
    }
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
