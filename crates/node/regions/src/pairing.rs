//! Changes of the region's state in the Raft log: `follow`, `unfollow` and the steps of a switch.
//!
//! [`Region`] decides each step of a switch, and explains why it is safe. This module commits the
//! steps. See docs/internals/cross-region.md.
//!
//! **Invariant:** a state is committed only if the state that it was computed from is still
//! current. Any master may propose a step, and a takeover may race with a timeout. Only one of two
//! such steps commits, and the other is computed again from the result. Otherwise, the follower
//! could both abandon a switch and take over, and both regions would accept writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use slotward_cluster::control::{self, NO_REQUESTER, update_shared_state};
use slotward_cluster::users::admits_members;
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_keyspace::DbIndex;
use slotward_regions::{Pair, Region, Regions, Resync};
use slotward_runtime::memory::human_bytes;
use slotward_runtime::random::random_bytes;
use slotward_topology::{NodeKind, SharedStateKind};
use slotward_types::host_port;
use tokio::time::timeout;

use super::exchange::ADDRESSES_MAX;
use super::protocol::{Hello, NodeFacts, Request};
use super::status::PEER_TIMEOUT;
use super::{dial, encrypted, members};

pub(super) const NO_REGION: &str = "there is no second region: slotward cluster follow adds one";
const IS_ACTIVE: &str =
    "an active region has no primary or follower: slotward cluster leave makes it independent";
pub(super) const NO_SENTINELS: &str = "the node has no sentinels, which regions need: add a second node to the cluster, or set sentinels";
pub(super) const CHANGED_MEANWHILE: &str =
    "the region's role has changed meanwhile: see slotward cluster regions";
/// The size of a pair's random ID. JSON readers keep 53 bits of a number.
pub(super) const PAIR_ID_BITS: u32 = 53;

/// The arguments of `SLOTWARD FOLLOW`.
#[derive(Debug, Default)]
pub(crate) struct FollowOptions {
    pub(crate) sources: Vec<String>,
    pub(crate) with_users: bool,
    /// Whether data that the primary lacks may be discarded.
    pub(crate) replace: bool,
}

/// The region's latest state, which the node may not have applied yet.
///
/// Steps are computed from this state. What clients see, and what a checkpoint vouches for, is the
/// applied one in `node.regions`.
pub(super) fn committed(node: &Node) -> Option<Region> {
    let map = node.cluster.slot_map.load();
    Regions::of_node(map.topology(), map.me()?)
}

/// Returns this region's state, if `peer` is the other region of its pair.
pub(super) fn ensure_paired(node: &Node, peer: &Region) -> anyhow::Result<Region> {
    match committed(node) {
        Some(own) if own.is_peer(peer) => Ok(own),
        _ => bail!(
            "the node is not paired with region {}: it was unfollowed, or belongs to another cluster",
            peer.name
        ),
    }
}

/// Replaces the region's state, where `None` is an independent region. `edit` is called again after
/// a conflict.
async fn update(
    node: &Node,
    by: String,
    edit: impl Fn(Option<Region>) -> anyhow::Result<Option<Region>>,
) -> anyhow::Result<()> {
    update_regions(node, by, &|regions, kind| {
        ensure!(!regions.active.contains_key(kind), IS_ACTIVE);
        let next = edit(regions.pairs.remove(kind))?;
        regions.pairs.extend(next.map(|region| (kind.clone(), region)));
        Ok(())
    })
    .await
}

pub(super) fn ensure_not_active(node: &Node) -> anyhow::Result<()> {
    ensure!(super::active::committed(node).is_none(), IS_ACTIVE);
    Ok(())
}

/// Edits the regions in the Raft log. `edit` also gets this node's cluster or group.
pub(super) async fn update_regions(
    node: &Node,
    by: String,
    edit: &dyn Fn(&mut Regions, &NodeKind) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let kind = node.kind().filter(|_| control::has_sentinels(node)).context(NO_SENTINELS)?;
    let next = || {
        // The state and its version must come from one topology. If this node's is outdated, the
        // log then rejects the entry.
        let map = node.cluster.slot_map.load();
        let mut regions = Regions::of(map.topology());
        edit(&mut regions, &kind).map_err(|error| CmdError::Other(error.to_string().into()))?;

        Ok((map.topology().regions.version, regions.encode(), ()))
    };
    Ok(update_shared_state(node, by, SharedStateKind::Regions, next).await?)
}

/// Commits the state that `step` returns, if any. Returns whether it did.
pub(super) async fn transition(
    node: &Node,
    step: impl Fn(&Region) -> Option<Region>,
) -> anyhow::Result<bool> {
    transition_by(node, NO_REQUESTER.to_owned(), step).await
}

/// Like [`transition`], on behalf of an operator.
pub(super) async fn transition_by(
    node: &Node,
    by: String,
    step: impl Fn(&Region) -> Option<Region>,
) -> anyhow::Result<bool> {
    // Every exchange comes through here, and almost none changes the state. Those propose nothing.
    let is_due = || committed(node).as_ref().and_then(&step).is_some();
    if !is_due() {
        return Ok(false);
    }
    // A step that no longer applies must fail. To `update`, `None` would mean ending the pairing.
    let edit = |own: Option<Region>| -> anyhow::Result<Option<Region>> {
        let next = own.as_ref().and_then(&step).context("the region's state has changed")?;
        Ok(Some(next))
    };
    match update(node, by, edit).await {
        Ok(()) => Ok(true),
        // Another node has taken this step, or one that rules it out.
        Err(_) if !is_due() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Gives an independent region its first state. A paired one refuses: terms and consent work
/// between two regions only.
pub(super) async fn pair(node: &Node, by: String, state: &Region) -> anyhow::Result<()> {
    let edit = |own: Option<Region>| {
        if let Some(Region { name, peer_name, .. }) = own {
            bail!(
                "region {name} is already paired with {peer_name}: run slotward cluster unfollow on it first"
            );
        }
        Ok(Some(state.clone()))
    };
    update(node, by, edit).await
}

/// Makes this region independent at its follower's request. A request from an earlier pair changes
/// nothing, so it cannot end a pairing that was made since.
pub(super) async fn unpair(node: &Node, follower: &Region) -> anyhow::Result<()> {
    update(node, format!("region {}", follower.name), |own| {
        Ok(own.filter(|own| !own.is_peer(follower)))
    })
    .await
}

pub(super) fn node_facts(node: &Node) -> NodeFacts {
    let live = node.live.load();
    let databases = node.keyspace.databases();
    NodeFacts {
        id: node.cluster.slot_map.load().me(),
        // `region_facts` fills this in from the topology.
        address: String::new(),
        announced: dial::own_endpoint(node).announced,
        region_name: live.settings.region_name.clone(),
        is_cluster: node.is_cluster(),
        is_master: node.role.load().is_master(),
        has_data: (0..databases).any(|db| node.keyspace.dbsize(DbIndex(db)) > 0)
            || node.scripts.functions.load().libraries() > 0
            || !node.search.all().is_empty(),
        slots: node.shard_slots(),
        databases,
        bulk_bytes_max: live.settings.proto_max_bulk_len,
        data_bytes: node.data_bytes(),
        maxmemory: node.capacity_bytes(),
    }
}

/// The facts of all nodes. Fails with the name of each node that cannot take part.
///
/// Replicas count too, since a failover may make any of them an end of a link.
pub(super) async fn region_facts(node: &Arc<Node>) -> anyhow::Result<Vec<NodeFacts>> {
    ensure!(control::has_sentinels(node), NO_SENTINELS);
    dial::tls(node)?;
    // A slot without a master has no position, so it could not cross and no checkpoint would be
    // complete.
    let owned: usize = members::masters(node).iter().map(|master| master.slots.count()).sum();
    ensure!(owned == node.region_slots().count(), "not all slots have a master");
    let members = members::all(node);
    let mut facts = Vec::new();
    let mut problems = Vec::new();
    let replies = members::call_each(node, &members, Request::NodeFacts).await;
    for (reply, member) in replies.into_iter().zip(members) {
        match reply {
            Ok(reply) => facts.push(NodeFacts { address: member.address, ..reply }),
            Err(error) => problems.push(format!("{}: {error:#}", member.address)),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(facts)
}

/// The memory that a node's slots use in the other region, on average.
pub(super) fn expected_bytes(own: &NodeFacts, sources: &[NodeFacts]) -> u64 {
    let share = |source: &NodeFacts| {
        let bytes_per_slot = source.data_bytes / source.slots.count().max(1) as u64;
        bytes_per_slot * source.slots.intersection(&own.slots).count() as u64
    };
    sources.iter().filter(|source| source.is_master).map(share).sum()
}

pub(super) fn check_addresses(addresses: &[String]) -> anyhow::Result<()> {
    ensure!(
        addresses.len() <= ADDRESSES_MAX,
        "at most {ADDRESSES_MAX} source addresses are allowed"
    );
    for address in addresses {
        host_port::parse(address).with_context(|| format!("{address:?} is not HOST:PORT"))?;
    }
    Ok(())
}

/// An ID for two regions.
pub(super) fn random_id() -> u64 {
    u64::from_le_bytes(random_bytes()) >> (u64::BITS - PAIR_ID_BITS)
}

/// Checks that a node can hold its part of the source's data.
///
/// The primary accepts writes without asking the follower, so a write that the follower cannot
/// apply would stop its slot later.
fn check_follower(own: &NodeFacts, sources: &[NodeFacts], replace: bool) -> anyhow::Result<()> {
    let address = &own.address;

    for source in sources {
        ensure!(own.id != source.id, "a region cannot follow itself");
        ensure!(
            own.is_cluster == source.is_cluster,
            "a cluster can only follow a cluster, and a non-clustered group only such a group"
        );
        ensure!(
            own.databases == source.databases,
            "{address} has {} databases, but the source has {}",
            own.databases,
            source.databases
        );
        ensure!(
            own.bulk_bytes_max >= source.bulk_bytes_max,
            "{address} has a lower proto-max-bulk-len than the source ({})",
            source.bulk_bytes_max
        );
    }
    let bytes = expected_bytes(own, sources);
    ensure!(
        own.maxmemory == 0 || bytes < own.maxmemory,
        "{address} needs about {} for its slots, but its maxmemory is {}",
        human_bytes(bytes),
        human_bytes(own.maxmemory)
    );
    // Existing data has no position, so it does not count as diverged. The first copy replaces it
    // without a rollback file.
    ensure!(
        replace || !own.has_data,
        "{address} has keys, functions or indexes: --replace discards them"
    );
    Ok(())
}

/// Makes this region a follower. In a follower, changes the primary's addresses or resumes
/// diverged slots.
pub(crate) async fn follow(
    node: &Arc<Node>,
    by: String,
    options: FollowOptions,
) -> anyhow::Result<()> {
    ensure_not_active(node)?;
    check_addresses(&options.sources)?;
    if let Some(region) = committed(node) {
        return follow_again(node, by, region, options).await;
    }
    ensure!(!options.sources.is_empty(), "the source's address is missing");
    let own = region_facts(node).await.context("this region is not ready")?;
    let mut connection = dial::any(node, &options.sources, Hello { target: None, from: None })
        .await
        .context("cannot reach the source's region-port")?;
    let sources: Vec<NodeFacts> =
        connection.call(&Request::RegionFacts).await.context("the source is not ready")?;
    own.iter().try_for_each(|own| check_follower(own, &sources, options.replace))?;
    encrypted::check_peer(node, &options.sources).await?;
    if options.with_users {
        let users: Vec<u8> = connection.call(&Request::Users).await?;
        ensure!(
            admits_members(node, &users),
            "the source's users do not accept this region's masteruser and masterauth, so its replicas could not log in"
        );
    }
    let source_name = region_name(&sources);
    let own_name = region_name(&own);
    ensure!(source_name != own_name, "both regions are named {source_name}: set region-name");
    let id = random_id();
    let Pair { mut primary, mut follower } =
        Region::pair(id, source_name, own_name, options.with_users);
    primary.peer_addresses = announced_addresses(&own);
    follower.peer_addresses = announced_addresses(&sources);
    follower.seeds = options.sources;
    // The sentinels may be unable to commit. Find that out with an entry that changes nothing,
    // before the source is paired.
    update(node, by.clone(), Ok).await?;
    // No transaction spans the two logs. The source goes first, because a primary without a
    // follower still accepts writes, whereas a follower without a primary would be left read-only.
    connection.call::<()>(&Request::Pair(primary)).await.context("the source refuses")?;
    pair(node, by, &follower)
        .await
        .context("run slotward cluster unfollow on the source, then try again")
}

/// The first `region-name` of these nodes or, if none has one, the first address.
pub(super) fn region_name(nodes: &[NodeFacts]) -> &str {
    let names = nodes.iter().map(|node| node.region_name.as_str());
    let addresses = nodes.iter().map(|node| node.address.as_str());
    names.chain(addresses).find(|name| !name.is_empty()).unwrap_or_default()
}

pub(super) fn announced_addresses(nodes: &[NodeFacts]) -> Vec<String> {
    let distinct: BTreeSet<String> = nodes.iter().map(|node| node.announced.clone()).collect();
    distinct.into_iter().take(ADDRESSES_MAX).collect()
}

/// Changes the addresses of an existing follower's primary, or lets it replace diverged slots.
async fn follow_again(
    node: &Arc<Node>,
    by: String,
    region: Region,
    options: FollowOptions,
) -> anyhow::Result<()> {
    ensure!(
        region.role.is_follower(),
        "region {} is the primary of {}: run slotward cluster switch on that one, or unfollow",
        region.name,
        region.peer_name
    );
    ensure!(
        region.with_users || !options.with_users,
        "users cannot be added later: unfollow, then follow again"
    );
    if !options.sources.is_empty() {
        // Only the other region of this pair accepts this hello, so new addresses cannot lead to a
        // different primary.
        let hello = Hello { target: None, from: Some(region.clone()) };
        dial::any(node, &options.sources, hello).await.with_context(|| {
            format!(
                "this region already follows {} (slotward cluster unfollow ends that)",
                region.peer_name
            )
        })?;
    }
    let step = |own: &Region| {
        // The operator agreed to discard data in favor of this term's primary. After a switch, that
        // consent no longer applies.
        if own.term != region.term {
            return None;
        }
        let mut next = own.clone();
        if options.replace {
            next.resync = Resync::Replace;
        }
        if !options.sources.is_empty() {
            next.seeds.clone_from(&options.sources);
        }
        (next != *own).then_some(next)
    };
    transition_by(node, by, step).await?;
    ensure!(committed(node).is_some_and(|own| own.term == region.term), CHANGED_MEANWHILE);
    Ok(())
}

/// Makes this region independent. A follower also releases its primary, and returns whether that
/// succeeded. A primary's follower stays read-only.
///
/// This needs no consent, because it must work when the other region is lost. The two are separate
/// data sets afterwards.
pub(crate) async fn unfollow(node: &Arc<Node>, by: String) -> anyhow::Result<bool> {
    ensure_not_active(node)?;
    let region = committed(node).context(NO_REGION)?;
    update(node, by, |_| Ok(None)).await?;
    if !region.role.is_follower() {
        return Ok(false);
    }
    let release = async {
        let mut connection = dial::peer(node, &region, None, None).await?;
        connection.call::<()>(&Request::Unpair(region.clone())).await
    };
    Ok(matches!(timeout(PEER_TIMEOUT, release).await, Ok(Ok(()))))
}
