//! Volume growth, and replacement of lost volumes.

use anyhow::ensure;
use serde_json::{Value, json};
use slotward_admin_cluster::Snapshot;

use crate::api::{CLAIM, Namespace, STATEFUL_SET, controller, is_terminating, name, text};
use crate::inventory::{COMPONENT_LABEL, Inventory};
use crate::resource::{Cluster, Component, Invalid, bytes};

/// The mode of the cluster that created a claim.
pub(crate) const MODE_ANNOTATION: &str = "slotward.dev/mode";

fn requested(claim: &Value) -> Option<u64> {
    bytes(&claim["spec"]["resources"]["requests"]["storage"])
}

/// Fails if volumes are from another mode.
pub(crate) fn check_mode(cluster: &Cluster, inventory: &Inventory) -> anyhow::Result<()> {
    for claim in &inventory.claims {
        if let Some(mode) = claim["metadata"]["annotations"].get(MODE_ANNOTATION) {
            let why = format!("the retained volume {} is from mode {mode}", name(claim));
            ensure!(*mode == cluster.resource["spec"]["mode"], Invalid(why));
        }
    }
    Ok(())
}

/// Fails if volumes would have to shrink or to change their class.
pub(crate) fn check_change(cluster: &Cluster, inventory: &Inventory) -> anyhow::Result<()> {
    for (component, set) in &inventory.sets {
        let storage = &cluster.pods(*component).storage;
        let template = &set["spec"]["volumeClaimTemplates"][0];
        let invalid = |what: &str| Invalid(format!("the volumes of {} cannot {what}", name(set)));
        let size = text(&template["spec"]["resources"]["requests"]["storage"]);
        ensure!(
            bytes(&storage.size) >= requested(template),
            invalid(&format!("shrink: set storage.size to {size} or more"))
        );
        ensure!(
            storage.class_name.as_deref() == template["spec"]["storageClassName"].as_str(),
            invalid("change their class")
        );
    }
    Ok(())
}

/// Fails if stopping the pods would complete the deletion of a claim, which may have the only copy.
pub(crate) fn check_hibernation(cluster: &Cluster, inventory: &Inventory) -> anyhow::Result<()> {
    for pod in inventory.pods.iter().filter(|pod| cluster.spec.hibernate && !pod.is_terminating) {
        let why = format!("cannot hibernate while the claim of {} is being deleted", pod.name());
        ensure!(!inventory.claim_of(pod.name()).is_some_and(is_terminating), Invalid(why));
    }
    Ok(())
}

/// Fails if a new pod would mount another application's claim. A claim without an owner or an
/// application label is taken to be prepared for the pod.
pub(crate) async fn check_new_claims(
    api: &Namespace,
    cluster: &Cluster,
    inventory: &Inventory,
) -> anyhow::Result<()> {
    for component in Component::ALL {
        for ordinal in 0..cluster.count(component) {
            let pod = format!("{}-{ordinal}", cluster.child(component.name()));
            if inventory.claim_of(&pod).is_some() {
                continue;
            }
            let Some(claim) = api.get(CLAIM, &format!("data-{pod}")).await? else { continue };
            let labels = &claim["metadata"]["labels"];
            let is_assigned = controller(&claim).is_some()
                || ["app", "app.kubernetes.io/name"].iter().any(|label| labels[label].is_string());
            ensure!(
                !is_assigned || labels[COMPONENT_LABEL] == component.name(),
                Invalid(format!("the claim {} belongs to another application", name(&claim)))
            );
        }
    }
    Ok(())
}

/// Expands the claims, then deletes a StatefulSet whose immutable claim template is too small. It is
/// re-created around the running pods. Returns a description of the change.
pub(crate) async fn grow(
    api: &Namespace,
    cluster: &Cluster,
    inventory: &Inventory,
) -> kube::Result<Option<String>> {
    for (component, set) in &inventory.sets {
        let size = &cluster.pods(*component).storage.size;
        let claims = inventory.pods_of(*component).filter_map(|pod| inventory.claim_of(pod.name()));
        for claim in claims
            .filter(|claim| claim["status"]["phase"] == "Bound" && requested(claim) < bytes(size))
        {
            let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            api.patch(CLAIM, name(claim), &patch).await?;
        }
        // A pod that is created during the deletion would be deleted too, and a requested restart lost.
        let settled =
            inventory.pods_of(*component).filter(|pod| !pod.is_terminating && !pod.needs_restart);
        if settled.count() == inventory.replicas(cluster, *component)
            && requested(&set["spec"]["volumeClaimTemplates"][0]) < bytes(size)
        {
            api.delete(STATEFUL_SET, set).await?;
            return Ok(Some(format!("the volumes of {} grow to {}", name(set), text(size))));
        }
    }
    Ok(None)
}

/// Deletes a claim whose volume no longer exists, if the other members have the data. The rollout
/// then replaces the pod.
pub(crate) async fn replace_lost(
    api: &Namespace,
    inventory: &Inventory,
    snapshot: &Snapshot,
) -> kube::Result<Option<String>> {
    for pod in inventory.pods.iter().filter(|pod| snapshot.has_other_copy(&pod.address)) {
        if let Some(claim) = inventory.claim_of(pod.name())
            && claim["status"]["phase"] == "Lost"
            && !is_terminating(claim)
        {
            api.delete(CLAIM, claim).await?;
            return Ok(Some(format!("the lost volume of {} is replaced", pod.name())));
        }
    }
    Ok(None)
}
