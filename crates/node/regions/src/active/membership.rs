//! `join` and `leave`: their steps in the Raft log. [`super::coordinator`] drives all but the first.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use slotward_cluster::control::NO_REQUESTER;
use slotward_engine::Node;
use slotward_regions::Regions;
use slotward_regions::active::{Member, Membership, Phase};

use super::protocol::{ActiveRequest, Admission, Envelope, MasterReport};
use super::route::{Destination, peer_named};
use super::{HEARTBEAT_INTERVAL, exchange, preflight, version};
use crate::protocol::{Hello, NodeFacts, Request};
use crate::{dial, encrypted, members, pairing};

/// How long `leave` waits for a sign that writes are acknowledged.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(12);
pub(super) const NOT_ACTIVE: &str =
    "this is not an active region: slotward cluster join makes it one";

/// The region's latest membership, which the node may not have applied yet.
pub(crate) fn committed(node: &Node) -> Option<Membership> {
    let map = node.cluster.slot_map.load();
    Regions::membership_of(map.topology(), map.me()?)
}

/// Returns this region's membership, if the request comes from one of its peers.
pub(super) fn ensure_peer(node: &Node, envelope: &Envelope) -> anyhow::Result<Membership> {
    committed(node).filter(|own| envelope.is_for(own)).with_context(|| {
        let name = &envelope.from.name;
        format!("it does not count {name} as a member (after a removal: run slotward cluster leave --force in {name})")
    })
}

/// Changes the membership. `edit` is called again after a conflict.
async fn update(
    node: &Node,
    by: String,
    edit: &dyn Fn(&mut Option<Membership>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    pairing::update_regions(node, by, &|regions, kind| {
        ensure!(!regions.pairs.contains_key(kind), "the region has a follower or a primary");
        let mut own = regions.active.remove(kind);
        edit(&mut own)?;
        // The last region of a group is independent.
        own.take_if(|own| own.peers().next().is_none());
        regions.active.extend(own.map(|own| (kind.clone(), own)));
        Ok(())
    })
    .await
}

/// Replaces the membership, unless it has changed since it was `before`.
pub(super) async fn advance(
    node: &Node,
    before: &Membership,
    next: Option<Membership>,
) -> anyhow::Result<()> {
    if next.as_ref() == Some(before) {
        return Ok(());
    }
    update(node, NO_REQUESTER.to_owned(), &|own| {
        if own.as_ref() == Some(before) {
            own.clone_from(&next);
        }
        Ok(())
    })
    .await
}

/// The ID of the group that this region would found now. Regions that join at once get the same, and
/// it is void after any other change of the regions.
pub(super) fn next_group(node: &Node) -> u64 {
    let first = members::all(node).iter().map(|member| member.id).min();
    let version = node.cluster.slot_map.load().topology().regions.version;
    BuildHasherDefault::<DefaultHasher>::new().hash_one((first, version))
        >> (u64::BITS - pairing::PAIR_ID_BITS)
}

pub(super) fn describe(token: u64, nodes: &[NodeFacts]) -> Member {
    Member::new(token, pairing::region_name(nodes).to_owned(), pairing::announced_addresses(nodes))
}

/// Returns the membership afterwards. It lacks the new region if another member must admit it.
pub(super) async fn admit(
    node: &Node,
    Admission { group, new, founder }: &Admission,
    merge_version: u8,
) -> anyhow::Result<Membership> {
    const CHANGED: &str = "its regions have changed since the join began: run slotward cluster leave --force and join again";
    Membership::check_version(merge_version)?;
    update(node, format!("region {}", new.name), &|own| {
        if own.is_none() && *group == next_group(node) {
            *own = Some(Membership::founding(founder.clone()));
        }
        let own = own.as_mut().filter(|own| own.group == *group).context(CHANGED)?;
        Ok(own.admit(new.clone())?)
    })
    .await?;
    committed(node).context(NOT_ACTIVE)
}

/// Removes a region that may be unreachable.
pub(crate) async fn remove_by_name(node: &Arc<Node>, by: String, name: &str) -> anyhow::Result<()> {
    let own = committed(node).context(NOT_ACTIVE)?;
    // The removed region may have the only data. Without it, slots that have not been copied yet
    // would count as complete. The founder's slots have had their data from the start.
    if own.token != own.group {
        let request = Request::Active(ActiveRequest::MasterReport);
        let reports =
            members::call_each::<MasterReport>(node, &members::masters(node), request).await;
        let blank: usize = reports.iter().flatten().map(|report| report.blank).sum();
        ensure!(
            blank == 0 && own.phase != Phase::Joining,
            "{blank} slots of this region have not been copied yet: run this in a region with all data. If none is left, slotward cluster leave --force keeps what this one has"
        );
    }
    update(node, by, &|own| {
        let own = own.as_mut().context(NOT_ACTIVE)?;

        if !own.closing().any(|member| member.name == name) {
            own.remove(peer_named(own, Some(name))?.id);
        }
        Ok(())
    })
    .await
}

/// A request from an earlier group changes nothing.
pub(super) async fn remove(node: &Node, leaver: &Membership) -> anyhow::Result<()> {
    if pairing::committed(node).is_some() {
        return Ok(());
    }
    update(node, format!("region {}", leaver.name), &|own| {
        if let Some(own) = own.as_mut().filter(|own| own.is_peer(leaver)) {
            own.remove(leaver.id);
        }
        Ok(())
    })
    .await
}

/// The reply to [`ActiveRequest::CheckJoin`].
pub(super) async fn check_join(
    node: &Arc<Node>,
    merge_version: u8,
) -> anyhow::Result<(Vec<NodeFacts>, Membership)> {
    Membership::check_version(merge_version)?;
    // The keys of a member have been checked before.
    let facts = preflight::check_region(node, committed(node).is_none()).await?;
    let group =
        committed(node).unwrap_or_else(|| Membership::founding(describe(next_group(node), &facts)));
    Ok((facts, group))
}

async fn ask_to_join(
    node: &Arc<Node>,
    peers: &[String],
) -> anyhow::Result<(Vec<NodeFacts>, Membership)> {
    let mut connection = dial::any(node, peers, Hello { target: None, from: None })
        .await
        .context("cannot reach the other region's region-port")?;
    connection.send(&Request::Active(ActiveRequest::CheckJoin(Membership::MERGE_VERSION))).await?;
    let reply = connection.receive_reply().await;
    reply.map_err(version::explain).context("the other region is not ready")
}

/// Starts joining the region at these addresses. In a member, changes the addresses, and
/// cancels a leave that has not drained yet.
pub(crate) async fn join(
    node: &Arc<Node>,
    by: String,
    peers: Vec<String>,
    replace: bool,
) -> anyhow::Result<()> {
    ensure!(!peers.is_empty(), "the other region's address is missing");
    pairing::check_addresses(&peers)?;
    if let Some(own) = committed(node) {
        return join_again(node, own, peers).await;
    }
    let own = preflight::check_region(node, false).await.context("this region is not ready")?;
    let (others, group) = ask_to_join(node, &peers).await?;
    own.iter().try_for_each(|own| preflight::check_match(own, &others, replace))?;
    encrypted::check_peer(node, &peers).await?;

    let mut first = group.for_joining(describe(pairing::random_id(), &own))?;
    let contact = first.member_mut(group.id).context("the other region's reply is invalid")?;
    contact.seeds = peers;
    contact.addresses = pairing::announced_addresses(&others);
    // No slot is copied before every member has reported on it.
    for member in group.peers() {
        let connection = Destination::new(node, &first, member.id).connect().await;
        connection.with_context(|| {
            format!("cannot reach region {}, which must take part", member.name)
        })?;
    }
    update(node, by, &|own| {
        ensure!(
            own.get_or_insert_with(|| first.clone()).token == first.token,
            "another join has begun meanwhile"
        );
        Ok(())
    })
    .await
}

async fn join_again(node: &Arc<Node>, own: Membership, seeds: Vec<String>) -> anyhow::Result<()> {
    ensure!(
        own.phase != Phase::Left,
        "the region is leaving: finish that with slotward cluster leave"
    );
    if own.phase == Phase::Joining && own.peers().any(|peer| peer.seeds == seeds) {
        return Ok(());
    }
    let mut result = Ok(());
    for peer in own.peers() {
        // Only these addresses are known, so that no other route can lead to the region.
        let only = Member { seeds: seeds.clone(), addresses: Vec::new(), ..peer.clone() };
        result = exchange::probe(node, &Membership { members: vec![only], ..own.clone() }, peer.id)
            .await;
        if result.is_ok() {
            let mut next = Membership { phase: Phase::Active, ..own.clone() };
            next.member_mut(peer.id).context(NOT_ACTIVE)?.seeds = seeds;
            return advance(node, &own, Some(next)).await;
        }
    }
    result.with_context(|| {
        format!(
            "this region is already active with {}, and no member confirms that at this address",
            own.peer_names()
        )
    })
}

/// Waits until the present is stable. That takes working links in both directions.
async fn check_acknowledged(node: &Arc<Node>) -> anyhow::Result<()> {
    let started_at = Instant::now();
    while started_at.elapsed() < ACKNOWLEDGEMENT_TIMEOUT {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        let elapsed = started_at.elapsed().as_millis() as u64;
        let masters = super::region_status(node).await.masters;
        if masters.iter().all(|master| master.stable_age_ms.is_some_and(|age| age < elapsed)) {
            return Ok(());
        }
    }
    bail!(
        "the other regions do not acknowledge this one's writes: see slotward cluster regions (--force leaves without them)"
    )
}

/// Starts leaving. With `is_forced`, the region is independent at once, whatever has not crossed.
pub(crate) async fn leave(node: &Arc<Node>, by: String, is_forced: bool) -> anyhow::Result<()> {
    let before = committed(node).context(NOT_ACTIVE)?;
    match before.phase {
        _ if is_forced => {}
        Phase::Joining => bail!("the region has not been admitted yet: --force cancels the join"),
        // Writes must not stop for a region that cannot acknowledge them.
        Phase::Active => {
            for Member { id, name, .. } in before.peers() {
                exchange::probe(node, &before, *id).await.with_context(|| {
                    format!("region {name} does not answer (--force leaves without it)")
                })?;
            }
            check_acknowledged(node).await?;
        }
        Phase::Leaving | Phase::Left => return Ok(()),
    }
    update(node, by, &|own| {
        own.take_if(|own| is_forced && own.group == before.group);
        if let Some(own) =
            own.as_mut().filter(|own| own.group == before.group && own.phase == Phase::Active)
        {
            own.phase = Phase::Leaving;
        }
        Ok(())
    })
    .await
}
