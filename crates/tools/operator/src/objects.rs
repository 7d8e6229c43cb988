//! Creates, updates and deletes a cluster's objects, and no others.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use serde_json::{Value, json};

use crate::adoption;
use crate::api::{CLUSTER, Kind, Namespace, STATEFUL_SET, controller, name};
use crate::inventory::Inventory;
use crate::resource::{Cluster, Invalid};

/// An object that belongs to a cluster.
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    /// `None` if its feature is disabled.
    pub(crate) object: Option<Value>,
}

impl Manifest {
    pub(crate) fn new(
        cluster: &Cluster,
        kind: Kind,
        name: String,
        body: Option<Value>,
    ) -> Manifest {
        Manifest { kind, object: body.map(|body| cluster.object(kind, &name, body)), name }
    }
}

/// The requests that need not be repeated, by kind and name.
#[derive(Default)]
pub(crate) struct Applied {
    validated: BTreeMap<(Kind, String), Value>,
    /// Each with the version that resulted from it.
    written: BTreeMap<(Kind, String), (Value, Value)>,
}

pub(crate) struct Objects<'a> {
    pub(crate) api: &'a Namespace,
    pub(crate) cluster: &'a Cluster,
    pub(crate) inventory: &'a Inventory,
    pub(crate) applied: &'a mut Applied,
}

/// Changes when someone edits the object, but not with its status.
fn version(object: &Value) -> Value {
    let metadata = &object["metadata"];
    let counter = metadata.get("generation").unwrap_or(&metadata["resourceVersion"]);
    json!([metadata["uid"], counter, metadata["labels"], metadata["annotations"]])
}

impl Objects<'_> {
    /// Reads an object that is to be written. Fails if it belongs to something else.
    pub(crate) async fn claim(&self, kind: Kind, name: &str) -> anyhow::Result<Option<Value>> {
        let found = self.api.get(kind, name).await?;
        if let Some(object) = &found {
            check_owner(self.cluster, self.inventory, kind, object)?;
        }
        Ok(found)
    }

    /// Checks that the manifest can be written, and returns the existing object.
    pub(crate) async fn check(&mut self, manifest: &Manifest) -> anyhow::Result<Option<Value>> {
        let Some(object) = &manifest.object else {
            return Ok(self.api.get(manifest.kind, &manifest.name).await?);
        };
        let existing = self.claim(manifest.kind, &manifest.name).await?;
        self.validate(manifest.kind, object.clone(), existing.as_ref()).await?;
        Ok(existing)
    }

    /// Has the API server validate the object, without storing it.
    pub(crate) async fn validate(
        &mut self,
        kind: Kind,
        mut object: Value,
        mut existing: Option<&Value>,
    ) -> anyhow::Result<()> {
        // An adopted StatefulSet is created again, so its immutable fields may differ.
        if kind == STATEFUL_SET && existing.is_some_and(|set| !self.cluster.owns(set)) {
            object["metadata"]["name"] = format!("{}-new", name(&object)).into();
            existing = None;
        }
        let key = (kind, name(&object).to_owned());
        if self.applied.validated.get(&key) == Some(&object) {
            return Ok(());
        }
        match self.send(kind, &object, existing, true).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                bail!("the resource type {} is not installed", kind.2)
            }
            // A value that cannot be decoded is reported with status 500.
            Err(kube::Error::Api(status))
                if matches!(status.code, 400 | 403 | 422)
                    || ["typed patch", "failed to convert"]
                        .iter()
                        .any(|text| status.message.contains(text)) =>
            {
                // The error for a patch quotes the whole object before the cause.
                let cause = status.message.rsplit_once("]\": ").map(|(_, cause)| cause.to_owned());
                bail!(Invalid(cause.unwrap_or(status.message)))
            }
            result => result?,
        };
        self.applied.validated.insert(key, object);
        Ok(())
    }

    /// Applies or deletes an object that has been [checked](Self::check).
    pub(crate) async fn write(
        &mut self,
        manifest: Manifest,
        existing: Option<&Value>,
    ) -> kube::Result<()> {
        match (manifest.object, existing) {
            (Some(object), _) => self.apply(manifest.kind, object, existing).await.map(drop),
            (None, Some(old)) if self.cluster.owns(old) => {
                self.api.delete(manifest.kind, old).await
            }
            (None, _) => Ok(()),
        }
    }

    /// Applies the object if it or the existing one has changed. Returns the stored object.
    pub(crate) async fn apply(
        &mut self,
        kind: Kind,
        object: Value,
        existing: Option<&Value>,
    ) -> kube::Result<Value> {
        let key = (kind, name(&object).to_owned());
        if let Some((existing, (last, result))) = existing.zip(self.applied.written.get(&key))
            && *last == object
            && *result == version(existing)
        {
            return Ok(existing.clone());
        }
        let stored = self.send(kind, &object, existing, false).await?;
        self.applied.written.insert(key, (object, version(&stored)));
        Ok(stored)
    }

    async fn send(
        &self,
        kind: Kind,
        object: &Value,
        existing: Option<&Value>,
        dry_run: bool,
    ) -> kube::Result<Value> {
        let Some(existing) = existing else { return self.api.apply(kind, object, dry_run).await };
        // The request fails if another object has taken the name since the check.
        let mut request = object.clone();
        request["metadata"]["uid"] = existing["metadata"]["uid"].clone();
        self.api.update(kind, &request, dry_run).await
    }
}

/// Fails unless the cluster owns the object, or is to adopt it.
pub(crate) fn check_owner(
    cluster: &Cluster,
    inventory: &Inventory,
    kind: Kind,
    object: &Value,
) -> anyhow::Result<()> {
    if cluster.owns(object) {
        return Ok(());
    }
    let what = format!("the {} {}", kind.2, name(object));
    let is_leftover = controller(object)
        .is_some_and(|owner| owner["kind"] == CLUSTER.2 && owner["name"] == cluster.name);
    ensure!(!is_leftover, "{what} of a deleted resource still exists");
    ensure!(
        adoption::is_part_of_release(cluster, inventory, object),
        Invalid(format!("{what} exists, and does not belong to this resource"))
    );
    let advice = format!("to adopt a release, set the annotation {}=true", adoption::ANNOTATION);
    ensure!(adoption::is_requested(cluster), Invalid(format!("{what} exists; {advice}")));
    Ok(())
}
