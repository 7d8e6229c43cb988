//! Access to Kubernetes objects as JSON. Typed objects would drop the fields of a user's pod template
//! that are newer than the bindings.

use k8s_openapi::jiff::Timestamp;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch,
    PatchParams, PostParams, Preconditions,
};
use kube::{Client, Result};
use serde_json::{Value, json};

/// The field manager, and the source of events.
pub(crate) const MANAGER: &str = "slotward-operator";

/// Group, version and kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kind(&'static str, &'static str, pub(crate) &'static str);

pub(crate) const CLUSTER: Kind = Kind("slotward.dev", "v1alpha1", "SlotwardCluster");
pub(crate) const CLAIM: Kind = Kind("", "v1", "PersistentVolumeClaim");
pub(crate) const CONFIG_MAP: Kind = Kind("", "v1", "ConfigMap");
pub(crate) const CRON_JOB: Kind = Kind("batch", "v1", "CronJob");
pub(crate) const DISRUPTION_BUDGET: Kind = Kind("policy", "v1", "PodDisruptionBudget");
pub(crate) const JOB: Kind = Kind("batch", "v1", "Job");
pub(crate) const LEASE: Kind = Kind("coordination.k8s.io", "v1", "Lease");
pub(crate) const POD: Kind = Kind("", "v1", "Pod");
pub(crate) const POD_MONITOR: Kind = Kind("monitoring.coreos.com", "v1", "PodMonitor");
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

pub(crate) fn annotation<'o>(object: &'o Value, name: &str) -> Option<&'o str> {
    object["metadata"]["annotations"][name].as_str()
}

/// The owner that manages the object.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    items(&object["metadata"]["ownerReferences"]).iter().find(|owner| owner["controller"] == true)
}

pub(crate) fn condition<'o>(object: &'o Value, kind: &str) -> Option<&'o Value> {
    items(&object["status"]["conditions"]).iter().find(|one| one["type"] == kind)
}

pub(crate) fn has_condition(object: &Value, kind: &str) -> bool {
    condition(object, kind).is_some_and(|one| one["status"] == "True")
}

pub(crate) fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// The seconds since a timestamp.
pub(crate) fn age_s(value: &Value) -> Option<i64> {
    Some(Timestamp::now().duration_since(time(value)?).as_secs())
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
        match self.api(kind).get(name).await {
            // Also if the kind is not installed.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            result => result.map(to_json).map(Some),
        }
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

    /// Server-side apply. Returns the stored object.
    pub(crate) async fn apply(&self, kind: Kind, object: &Value, dry_run: bool) -> Result<Value> {
        let options = PatchParams { dry_run, ..PatchParams::apply(MANAGER).force() };
        self.api(kind).patch(name(object), &options, &Patch::Apply(object)).await.map(to_json)
    }

    /// Like [`Namespace::apply`] for an existing object, but replaces its pod template as a whole.
    /// Applying would keep what others have added, such as the API server's copy of a removed
    /// `serviceAccountName`.
    pub(crate) async fn update(&self, kind: Kind, object: &Value, dry_run: bool) -> Result<Value> {
        let fields: &[&str] = match kind {
            STATEFUL_SET => &["template", "updateStrategy"],
            CRON_JOB => &["jobTemplate"],
            _ => return self.apply(kind, object, dry_run).await,
        };
        let mut patch = object.clone();
        fields.iter().for_each(|field| patch["spec"][field]["$patch"] = "replace".into());
        let options = PatchParams { dry_run, ..PatchParams::apply(MANAGER).validation_strict() };
        self.api(kind).patch(name(object), &options, &Patch::Strategic(patch)).await.map(to_json)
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
