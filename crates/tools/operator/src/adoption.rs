//! Takes over the objects of a Helm release.

use anyhow::ensure;
use serde_json::Value;
use slotward_admin_cluster::Snapshot;

use crate::api::{MANAGER, SERVICE, STATEFUL_SET, annotation, controller, items, text};
use crate::inventory::Inventory;
use crate::objects::check_owner;
use crate::resource::{Cluster, Component, Invalid, Mode};
use crate::template;

pub(crate) const ANNOTATION: &str = "slotward.dev/adopt";

pub(crate) fn is_requested(cluster: &Cluster) -> bool {
    annotation(&cluster.resource, ANNOTATION) == Some("true")
}

/// Whether the object is from the Slotward release that runs the pods, or is one of the operator's
/// that has lost its owner.
pub(crate) fn is_part_of_release(cluster: &Cluster, inventory: &Inventory, object: &Value) -> bool {
    const INSTANCE: &str = "app.kubernetes.io/instance";
    let labels = &object["metadata"]["labels"];
    let is_from_chart = text(&labels["helm.sh/chart"]).starts_with("slotward-")
        && labels[INSTANCE] == inventory.selector[INSTANCE];
    let is_orphan =
        labels["app.kubernetes.io/managed-by"] == MANAGER && labels[INSTANCE] == cluster.name;
    controller(object).is_none() && (is_from_chart || is_orphan)
}

/// Fails unless the objects that select the pods are the cluster's, or are to be adopted. Otherwise
/// the pods are another application's, and must not be sent the password.
pub(crate) fn check_owners(cluster: &Cluster, inventory: &Inventory) -> anyhow::Result<()> {
    let sets = inventory.sets.values().map(|set| (STATEFUL_SET, set));
    let mut all = sets.chain(inventory.headless.iter().map(|service| (SERVICE, service)));
    all.try_for_each(|(kind, object)| check_owner(cluster, inventory, kind, object))
}

/// Fails if a release that is to be adopted does not match the resource.
pub(crate) fn check_release(
    cluster: &Cluster,
    inventory: &Inventory,
    snapshot: &anyhow::Result<Snapshot>,
) -> anyhow::Result<()> {
    let is_adopted = match &inventory.headless {
        Some(service) => cluster.owns(service),
        None => inventory.sets.values().all(|set| cluster.owns(set)),
    };
    if is_adopted {
        return Ok(());
    }
    let differs = |what: &str| Invalid(format!("cannot adopt: {what} must match the release"));
    let nodes = inventory.set(Component::Node).ok_or_else(|| differs("the name"))?;
    let settings = template::settings(&nodes["spec"]["template"]).ok_or_else(|| {
        Invalid(
            "cannot adopt: the release's chart is too old: upgrade it to 0.5.0 first".to_owned(),
        )
    })?;
    let is_cluster = settings.lines().any(|line| line == "cluster-enabled yes");
    ensure!(is_cluster == (cluster.spec.mode == Mode::Cluster), differs("mode"));
    let has_proxy = settings.contains("proxy-port ");
    ensure!(!has_proxy || cluster.spec.master_service.enabled, differs("masterService"));
    let volumes = items(&nodes["spec"]["template"]["spec"]["volumes"]);
    for (volume, is_wanted) in [
        ("auth", cluster.spec.auth.secret_name.is_some()),
        ("tls", cluster.spec.tls.is_some()),
        ("encryption", cluster.spec.encryption.is_some()),
        ("tier", cluster.spec.tier.is_some()),
        ("region", cluster.spec.region.is_some()),
    ] {
        ensure!(volumes.iter().any(|one| one["name"] == volume) == is_wanted, differs(volume));
    }
    let snapshot =
        snapshot.as_ref().map_err(|error| Invalid(format!("cannot adopt: {error:#}")))?;
    let has_same_size = inventory
        .sets
        .iter()
        .all(|(component, set)| set["spec"]["replicas"] == cluster.count(*component));
    ensure!(
        has_same_size && snapshot.shards().len() == cluster.masters(),
        differs("masters, replicas and sentinels.count")
    );
    Ok(())
}
