//! Takes over the objects of a Helm release.

use anyhow::{bail, ensure};
use slotward_admin::Snapshot;

use crate::api::{CONFIG_MAP, Namespace, SERVICE, items, name, text};
use crate::inventory::Inventory;
use crate::resource::{Cluster, Component, Invalid, Mode};

const ANNOTATION: &str = "slotward.dev/adopt";

/// Fails if the cluster's objects exist with another owner, unless they are to be adopted and match
/// the resource.
pub(crate) async fn check(
    api: &Namespace,
    cluster: &Cluster,
    inventory: &Inventory,
    snapshot: &anyhow::Result<Snapshot>,
) -> anyhow::Result<()> {
    if inventory.headless.as_ref().is_some_and(|service| cluster.owns(service)) {
        return Ok(());
    }
    let config = api.get(CONFIG_MAP, &cluster.name).await?;
    let service = api.get(SERVICE, &cluster.name).await?;
    let mut existing =
        inventory.sets.values().chain(&inventory.headless).chain(&config).chain(&service);
    let Some(foreign) = existing.find(|object| !cluster.owns(object)) else { return Ok(()) };
    if cluster.resource["metadata"]["annotations"][ANNOTATION] != "true" {
        bail!(Invalid(format!(
            "an object named {} exists; to adopt a release, set the annotation {ANNOTATION}=true",
            name(foreign)
        )));
    }
    let differs = |what: &str| Invalid(format!("cannot adopt: {what} must match the release"));
    let (config, nodes) =
        config.zip(inventory.set(Component::Node)).ok_or_else(|| differs("the name"))?;
    let is_cluster =
        text(&config["data"]["slotward.conf"]).lines().any(|line| line == "cluster-enabled yes");
    ensure!(is_cluster == (cluster.spec.mode == Mode::Cluster), differs("mode"));
    let has_proxy = text(&config["data"]["slotward.conf"]).contains("proxy-port ");
    ensure!(!has_proxy || cluster.spec.master_service.enabled, differs("masterService"));
    let volumes = items(&nodes["spec"]["template"]["spec"]["volumes"]);
    for (volume, is_wanted) in
        [("auth", cluster.spec.auth.secret_name.is_some()), ("tls", cluster.spec.tls.is_some())]
    {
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
