//! Access to Kubernetes objects as JSON. Typed objects would drop the fields of a user's pod template
//! that are newer than the bindings.

use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch,
    PatchParams, PostParams, Preconditions,
};
use kube::{Client, Result};
use serde_json::{Value, json};

/// The field manager, and the source of events.
pub(crate) const MANAGER: &str = "slotward-operator";

/// Group, version and kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kind(&'static str, &'static str, pub(crate) &'static str);

pub(crate) const CLUSTER: Kind = Kind("slotward.dev", "v1alpha1", "SlotwardCluster");
pub(crate) const CLAIM: Kind = Kind("", "v1", "PersistentVolumeClaim");
pub(crate) const CONFIG_MAP: Kind = Kind("", "v1", "ConfigMap");
pub(crate) const CRON_JOB: Kind = Kind("batch", "v1", "CronJob");
pub(crate) const DISRUPTION_BUDGET: Kind = Kind("policy", "v1", "PodDisruptionBudget");
pub(crate) const JOB: Kind = Kind("batch", "v1", "Job");
pub(crate) const LEASE: Kind = Kind("coordination.k8s.io", "v1", "Lease");
pub(crate) const POD: Kind = Kind("", "v1", "Pod");
pub(crate) const SECRET: Kind = Kind("", "v1", "Secret");
pub(crate) const SERVICE: Kind = Kind("", "v1", "Service");
pub(crate) const STATEFUL_SET: Kind = Kind("apps", "v1", "StatefulSet");

impl Kind {
    pub(crate) fn resource(self) -> ApiResource {
        ApiResource::from_gvk(&GroupVersionKind::gvk(self.0, self.1, self.2))
    }
}

/// The string, or an empty one for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The elements, or none for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub(crate) fn has_condition(object: &Value, kind: &str) -> bool {
    items(&object["status"]["conditions"])
        .iter()
        .any(|one| one["type"] == kind && one["status"] == "True")
}

/// The objects of one namespace.
pub(crate) struct Namespace {
    client: Client,
    name: String,
}

impl Namespace {
    pub(crate) fn new(client: &Client, name: &str) -> Namespace {
        Namespace { client: client.clone(), name: name.to_owned() }
    }

    fn api(&self, kind: Kind) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), &self.name, &kind.resource())
    }

    pub(crate) async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>> {
        Ok(self.api(kind).get_opt(name).await?.map(to_json))
    }

    /// Lists the objects that have all these labels.
    pub(crate) async fn list(&self, kind: Kind, labels: &Value) -> Result<Vec<Value>> {
        let pairs = labels
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, value)| format!("{key}={}", text(value)));
        let options = ListParams::default().labels(&Vec::from_iter(pairs).join(","));
        Ok(self.api(kind).list(&options).await?.into_iter().map(to_json).collect())
    }

    pub(crate) async fn create(&self, kind: Kind, name: &str, body: Value) -> Result<()> {
        let object = DynamicObject::new(name, &kind.resource()).data(body);
        self.api(kind).create(&PostParams::default(), &object).await.map(drop)
    }

    /// Server-side apply.
    pub(crate) async fn apply(&self, kind: Kind, object: &Value, dry_run: bool) -> Result<()> {
        let options = PatchParams { dry_run, ..PatchParams::apply(MANAGER).force() };
        self.api(kind).patch(name(object), &options, &Patch::Apply(object)).await.map(drop)
    }

    pub(crate) async fn patch(&self, kind: Kind, name: &str, patch: &Value) -> Result<()> {
        self.api(kind).patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }

    pub(crate) async fn patch_status(&self, name: &str, status: &Value) -> Result<()> {
        let patch = Patch::Merge(json!({"status": status}));
        self.api(CLUSTER).patch_status(name, &PatchParams::default(), &patch).await.map(drop)
    }

    /// Deletes this object, but not a successor with the same name. A StatefulSet's pods keep running.
    pub(crate) async fn delete(&self, kind: Kind, object: &Value) -> Result<()> {
        let options =
            if kind == STATEFUL_SET { DeleteParams::orphan() } else { DeleteParams::background() };
        let uid = Some(text(&object["metadata"]["uid"]).to_owned());
        let options = options.preconditions(Preconditions { uid, resource_version: None });
        self.api(kind).delete_opt(name(object), &options).await.map(drop)
    }
}

fn to_json(mut object: DynamicObject) -> Value {
    object.metadata.managed_fields = None;
    object.data["metadata"] = json!(object.metadata);
    object.data
}
