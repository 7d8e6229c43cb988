//! `join` and `leave`: their steps in the Raft log. [`super::exchange`] drives all but the first.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use slotward_regions::Regions;
use slotward_regions::active::{Membership, Phase};

use super::protocol::ActiveRequest;
use super::{exchange, preflight};
use crate::cluster::control::NO_REQUESTER;
use crate::node::Node;
use crate::regions::protocol::{Hello, NodeFacts, Request};
use crate::regions::{dial, pairing};

pub(super) const NOT_ACTIVE: &str =
    "this is not an active region: slotward cluster join makes it one";

/// The region's latest membership, which the node may not have applied yet.
pub(crate) fn committed(node: &Node) -> Option<Membership> {
    let map = node.cluster.slot_map.load();
    Regions::membership_of(map.topology(), map.me()?)
}

/// Returns this region's membership, if `peer` is the other region of its group.
pub(super) fn ensure_peer(node: &Node, peer: &Membership) -> anyhow::Result<Membership> {
    committed(node).filter(|own| own.is_peer(peer)).with_context(|| {
        let name = &peer.name;
        format!("it does not count {name} as a member; if {name} was removed, run slotward cluster leave --force there")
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
    update(node, NO_REQUESTER.to_owned(), &|own| {
        if own.as_ref() == Some(before) {
            own.clone_from(&next);
        }
        Ok(())
    })
    .await
}

/// Gives an independent region its first state. Repeating that changes nothing.
async fn begin(node: &Node, by: String, first: &Membership) -> anyhow::Result<()> {
    update(node, by, &|own| {
        let own = own.get_or_insert_with(|| first.clone());
        ensure!(
            own.group == first.group && own.is_founder == first.is_founder,
            "region {} is already active with {}",
            own.name,
            own.peer_name
        );
        Ok(())
    })
    .await
}

pub(super) async fn admit(node: &Node, founder: &Membership) -> anyhow::Result<()> {
    begin(node, format!("region {}", founder.peer_name), founder).await
}

/// A request from an earlier group changes nothing.
pub(super) async fn remove(node: &Node, leaver: &Membership) -> anyhow::Result<()> {
    if pairing::committed(node).is_some() {
        return Ok(());
    }
    update(node, format!("region {}", leaver.name), &|own| {
        own.take_if(|own| own.is_peer(leaver));
        Ok(())
    })
    .await
}

/// Starts joining the region at these addresses. In a member, changes the addresses.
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
    let mut connection = dial::any(node, &peers, Hello { target: None, from: None })
        .await
        .context("cannot reach the other region's region-port")?;
    connection.send(&Request::Active(ActiveRequest::CheckFounder)).await?;
    let others: Vec<NodeFacts> = connection
        .receive_reply()
        .await
        .map_err(preflight::explain)
        .context("the other region is not ready")?;
    own.iter().try_for_each(|own| preflight::check_match(own, &others, replace))?;

    let name = pairing::region_name(&own).to_owned();
    let peer_name = pairing::region_name(&others).to_owned();
    ensure!(name != peer_name, "both regions are named {name}: set region-name");
    let first = Membership {
        group: pairing::random_id(),
        is_founder: false,
        phase: Phase::Joining,
        name,
        peer_name,
        seeds: peers,
        peer_addresses: pairing::announced_addresses(&others),
    };
    begin(node, by, &first).await
}

async fn join_again(node: &Arc<Node>, own: Membership, seeds: Vec<String>) -> anyhow::Result<()> {
    ensure!(
        own.phase.is_writable(),
        "the region is leaving: finish that with slotward cluster leave"
    );
    if own.phase == Phase::Joining && own.seeds == seeds {
        return Ok(());
    }
    let probe = Membership { seeds: seeds.clone(), peer_addresses: Vec::new(), ..own.clone() };
    exchange::probe(node, &probe).await.with_context(|| {
        format!(
            "this region is already active with {}, which does not confirm that at this address",
            own.peer_name
        )
    })?;
    advance(node, &own, Some(Membership { seeds, ..own.clone() })).await
}

/// Starts leaving. With `is_forced`, the region is independent at once, whatever has not crossed.
pub(crate) async fn leave(node: &Arc<Node>, by: String, is_forced: bool) -> anyhow::Result<()> {
    let before = committed(node).context(NOT_ACTIVE)?;
    match before.phase {
        _ if is_forced => {}
        Phase::Joining => bail!("the region has not been admitted yet: --force cancels the join"),
        // Writes must not stop for a region that cannot acknowledge them.
        Phase::Active => exchange::probe(node, &before).await.with_context(|| {
            format!("region {} does not answer (--force leaves without it)", before.peer_name)
        })?,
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
