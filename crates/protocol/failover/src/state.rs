//! The topology state machine: each entry's preconditions and effect.
//!
//! Every entry is conditional (rule 3): it carries the state that its proposer expected, and is
//! rejected if that no longer holds. Applying entries is deterministic.

use std::collections::BTreeSet;

use slotward_topology::{
    DivergencePoint, InSyncSet, Member, Node, PROMOTIONS_MAX, Phase, PromotionRecord, SafetyReport,
    Shard, ShardId, SlotRanges, Topology,
};
use slotward_types::{Epoch, NodeId, ReplOffset};

use crate::entry::{Change, Entry, PromotionBasis, Rejected};
use crate::plant::{Plant, enforced, is_broken, planted};

mod common;
mod deployments;
mod groups;
mod moves;
mod regions;
mod slots;

type ApplyResult = Result<Vec<Change>, Rejected>;

/// Applies the log entry at `index`. Rejected and no-op entries do not change the version or the
/// replicated configuration.
///
/// # Errors
/// When the entry's condition does not hold.
pub fn apply(topology: &mut Topology, index: u64, entry: &Entry) -> ApplyResult {
    assert!(index > topology.version, "entry {index} applied to version {}", topology.version);
    // A rejected entry counts too, since it is in the log.
    topology.features_used = topology.features_used.union(entry.required_features());
    regions::check(topology, entry)?;
    let changes = match entry {
        Entry::Register(registration) => groups::register(topology, registration),
        Entry::Meet { by, host, port } => meet(topology, *by, host, *port),
        Entry::Forget { by, node } => {
            deployments::remove_node(topology, *node, |topology| forget(topology, *by, *node))
        }
        Entry::AddSlots { node, slots } => add_slots(topology, *node, slots),
        Entry::DelSlots { node, slots } => del_slots(topology, *node, slots),
        Entry::GiveSlots { by, slots, to } => slots::reassign(topology, *by, slots, *to),
        Entry::SetConfigEpoch { node, epoch } => set_config_epoch(topology, *node, *epoch),
        Entry::BumpEpoch { node } => bump_epoch(topology, *node),
        Entry::Replicate { node, master } => replicate(topology, *node, *master),
        Entry::Reset { node } => {
            deployments::remove_node(topology, node.node, |topology| reset(topology, *node))
        }
        Entry::Serve { shard, epoch, by } => mark_serving(topology, *shard, *epoch, *by),
        Entry::SetInSync { shard, epoch, version, by, members } => {
            set_in_sync(topology, *shard, *epoch, *version, *by, members)
        }
        Entry::Promote { shard, epoch, to, basis, cut } => {
            promote(topology, *shard, *epoch, *to, *basis, *cut)
        }
        Entry::StepBack { node } => leave_in_sync_set(topology, *node),
        Entry::ReportEnd { shard, epoch, by, end } => {
            record_final_offset(topology, *shard, *epoch, *by, *end)
        }
        Entry::SetTiming(timing) => {
            timing.check().map_err(|error| Rejected::Refused(error.to_string()))?;
            topology.timing = timing.clone();
            Ok(vec![Change::Timing])
        }
        Entry::SetCommon { kind, version, payload } => {
            common::set(topology, *kind, *version, payload)
        }
        Entry::BeginMove { slots, source, source_epoch, target, target_epoch } => {
            moves::begin(topology, slots, *source, *source_epoch, *target, *target_epoch)
        }
        Entry::CommitMove { id, source_epoch, target_epoch, by } => {
            moves::commit(topology, *id, *source_epoch, *target_epoch, *by)
        }
        Entry::CancelMove { id } => moves::cancel(topology, *id),
        Entry::Claim { group } => groups::claim(topology, group),
        Entry::Release { group, epoch } => groups::release(topology, group, *epoch),
        Entry::PatchCommon { kind, version, prefix, suffix, middle } => {
            common::patch(topology, *kind, *version, *prefix, *suffix, middle)
        }
        Entry::SetOpenSlot { by, slot, open } => slots::set_open(topology, *by, *slot, *open),
        Entry::ReportSafety { by, report } => report_safety(topology, *by, *report),
        Entry::SeparateState => Ok(deployments::separate(topology)),
        Entry::ChangeState { by, kind, version, edit } => {
            deployments::change(topology, *by, *kind, *version, edit)
        }
    }?;
    deployments::prune(topology);
    slots::close_finished_migrations(topology);
    let cancelled = moves::prune_stale(topology);
    assert!(
        cancelled.is_empty() || !changes.is_empty(),
        "{entry:?} cancelled a move without any other change"
    );
    let changes = changes.into_iter().chain(cancelled).collect::<Vec<_>>();
    if !changes.is_empty() {
        topology.version = index;
    }
    check_invariants(topology);
    Ok(changes)
}

/// Asserts the invariants that hold after every entry.
fn check_invariants(topology: &Topology) {
    let mut members = 0;
    let mut all_members = BTreeSet::new();
    for (id, shard) in &topology.shards {
        assert!(shard.members.contains(&shard.master.node), "the master of {id} is not a member");
        assert!(
            shard.in_sync.members.contains(&shard.master),
            "the master of {id} is not in its in-sync set"
        );
        assert!(
            shard.in_sync.members.iter().all(|member| shard.members.contains(&member.node)),
            "an in-sync node is not a member of {id}"
        );
        members += shard.members.len();
        all_members.extend(shard.members.iter().copied());
    }
    assert_eq!(members, all_members.len(), "a node is in two shards");
    assert!(
        all_members.iter().all(|node| topology.nodes.contains_key(node)),
        "unregistered member"
    );
    groups::check_invariants(topology);
    moves::check_invariants(topology);
}

fn refused<T>(message: &str) -> Result<T, Rejected> {
    Err(Rejected::Refused(message.to_owned()))
}

/// Returns the node if `member` is its registered incarnation.
fn registered_node(topology: &Topology, member: Member) -> Result<&Node, Rejected> {
    let node = topology.nodes.get(&member.node).ok_or(Rejected::UnknownNode(member.node))?;
    if node.incarnation == member.incarnation { Ok(node) } else { Err(Rejected::StaleIncarnation) }
}

/// Returns the shard that `member` is master of, or `None` if the node is in no shard.
fn mastered_by(topology: &Topology, member: Member) -> Result<Option<ShardId>, Rejected> {
    registered_node(topology, member)?;
    match topology.shard_of(member.node) {
        None => Ok(None),
        Some(shard) if shard.master == member => Ok(Some(shard.id)),
        Some(_) => Err(Rejected::NotMaster),
    }
}

/// The shard, if it is still in this epoch.
fn shard_at_epoch(
    topology: &mut Topology,
    id: ShardId,
    epoch: Epoch,
) -> Result<&mut Shard, Rejected> {
    let shard = topology.shards.get_mut(&id).ok_or(Rejected::UnknownShard)?;
    if shard.epoch == epoch { Ok(shard) } else { Err(Rejected::StaleEpoch(shard.epoch)) }
}

fn shard_mut(topology: &mut Topology, id: ShardId) -> &mut Shard {
    topology.shards.get_mut(&id).expect("the shard was looked up in the same entry")
}

/// Creates a shard with `master` as its only member. No other shard may have `epoch`.
fn create_shard(
    topology: &mut Topology,
    master: Member,
    name: Option<String>,
    epoch: Epoch,
) -> ShardId {
    topology.shards_ever += 1;
    let id = ShardId(topology.shards_ever);
    let shard = Shard {
        id,
        name: name.unwrap_or_else(|| format!("shard-{id}")),
        epoch,
        master,
        waived: false,
        members: BTreeSet::from([master.node]),
        in_sync: InSyncSet { version: 1, members: BTreeSet::from([master]) },
        slots: SlotRanges::new(),
        phase: Phase::New,
        takeovers: Vec::new(),
    };
    topology.shards.insert(id, shard);
    id
}

/// Versions keep a delayed report from replacing a newer one.
fn report_safety(topology: &mut Topology, by: Member, report: SafetyReport) -> ApplyResult {
    if registered_node(topology, by)?.safety.version.checked_add(1) != Some(report.version) {
        return refused("the node has reported its settings again");
    }
    topology.nodes.get_mut(&by.node).expect("looked up above").safety = report;
    Ok(vec![Change::Node(by.node)])
}

fn meet(topology: &mut Topology, by: NodeId, host: &str, port: u16) -> ApplyResult {
    let other = topology
        .node_at(host, port)
        .map(|node| node.id)
        .ok_or_else(|| Rejected::UnknownAddress { host: host.to_owned(), port })?;
    let both = [by, other];
    for id in both {
        let node = topology.nodes.get(&id).ok_or(Rejected::UnknownNode(id))?;
        if !node.is_cluster() {
            return refused("a node of a plain group cannot join the cluster");
        }
    }
    let mut changes = Vec::new();
    for id in both {
        let node = topology.nodes.get_mut(&id).expect("looked up above");
        if !node.met {
            node.met = true;
            changes.push(Change::Node(id));
        }
    }
    Ok(changes)
}

fn forget(topology: &mut Topology, by: NodeId, node: NodeId) -> ApplyResult {
    if by == node {
        return refused("I tried hard but I can't forget myself...");
    }
    // `redis-cli --cluster del-node` sends this to every node; only the first has an effect.
    if !topology.nodes.contains_key(&node) {
        return Ok(Vec::new());
    }
    let mut changes = Vec::new();
    if let Some(shard) = topology.shard_of(node) {
        if shard.master.node == node && shard.members.contains(&by) {
            return refused("Can't forget my master!");
        }
        if shard.master.node == node && (!shard.slots.is_empty() || shard.members.len() > 1) {
            return refused("Can't forget a master that owns slots or has replicas");
        }
        let id = shard.id;
        changes.extend(leave_shard(topology, id, node));
    }
    topology.nodes.remove(&node);
    changes.push(Change::NodeForgotten(node));
    Ok(changes)
}

/// Removes the node from the shard, or removes the shard if the node is its master. Shrinking the
/// in-sync set needs no consent: the master keeps requiring that member's promises until it learns
/// of the change.
fn leave_shard(topology: &mut Topology, id: ShardId, node: NodeId) -> Vec<Change> {
    let shard = shard_mut(topology, id);
    if shard.master.node == node {
        topology.shards.remove(&id);
        return vec![Change::ShardDissolved(id)];
    }
    shard.members.remove(&node);
    let before = shard.in_sync.members.len();
    shard.in_sync.members.retain(|member| member.node != node);
    if shard.in_sync.members.len() < before {
        shard.in_sync.version += 1;
    }
    vec![Change::Members(id)]
}

fn add_slots(topology: &mut Topology, node: Member, slots: &SlotRanges) -> ApplyResult {
    let mastered = mastered_by(topology, node)?;
    let registered = registered_node(topology, node)?;
    if !registered.is_cluster() {
        return refused("This instance has cluster support disabled");
    }
    if let Some(slot) =
        slots.slots().find(|&slot| topology.shards.values().any(|s| s.slots.contains(slot)))
    {
        return Err(Rejected::SlotBusy(slot.get()));
    }
    if slots.is_empty() {
        return Ok(Vec::new());
    }
    let mut changes = Vec::new();
    let id = mastered.unwrap_or_else(|| create_shard_for(topology, node, &mut changes));
    shard_mut(topology, id).slots.extend(slots);
    changes.push(Change::Slots(id));
    Ok(changes)
}

/// Creates a shard for an unassigned node.
fn create_shard_for(topology: &mut Topology, node: Member, changes: &mut Vec<Change>) -> ShardId {
    let requested = topology.nodes[&node.node].config_epoch;
    let epoch = if requested > Epoch(0) && !epoch_in_use(topology, requested, node.node) {
        requested
    } else {
        topology.current_epoch().next()
    };
    let id = create_shard(topology, node, None, epoch);
    changes.push(Change::ShardCreated(id));
    id
}

/// Whether a shard uses the epoch, or another node is configured with it.
fn epoch_in_use(topology: &Topology, epoch: Epoch, except: NodeId) -> bool {
    topology.shards.values().any(|shard| topology.config_epoch(shard) == epoch)
        || topology.nodes.values().any(|node| node.id != except && node.config_epoch == epoch)
}

fn del_slots(topology: &mut Topology, node: Member, slots: &SlotRanges) -> ApplyResult {
    let missing = |slot: slotward_types::Slot| Err(Rejected::SlotUnassigned(slot.get()));
    let first = slots.slots().next();
    let Some(id) = mastered_by(topology, node)? else {
        return first.map_or(Ok(Vec::new()), missing);
    };
    if let Some(slot) = topology.shards[&id].slots.first_missing(slots) {
        return missing(slot);
    }
    moves::ensure_not_moving(topology, slots)?;
    shard_mut(topology, id).slots.remove(slots);
    Ok(if first.is_some() { vec![Change::Slots(id)] } else { Vec::new() })
}

fn set_config_epoch(topology: &mut Topology, node: Member, epoch: Epoch) -> ApplyResult {
    let mastered = mastered_by(topology, node)?;
    let registered = registered_node(topology, node)?;
    let current_epoch = match mastered {
        Some(id) => topology.shards[&id].epoch,
        None => registered.config_epoch,
    };
    if epoch == current_epoch {
        return Ok(Vec::new());
    }
    if registered.met {
        return refused(
            "The user can assign a config epoch only when the node does not know any other node.",
        );
    }
    if epoch_in_use(topology, epoch, node.node) || epoch < current_epoch {
        return refused("Node config epoch is already non-zero");
    }
    match mastered {
        Some(id) => Ok(vec![raise_epoch(topology, id, epoch)]),
        None => {
            topology.nodes.get_mut(&node.node).expect("looked up above").config_epoch = epoch;
            Ok(vec![Change::Node(node.node)])
        }
    }
}

/// Raises the shard's epoch without changing its master.
fn raise_epoch(topology: &mut Topology, id: ShardId, epoch: Epoch) -> Change {
    let shard = shard_mut(topology, id);
    assert!(epoch > shard.epoch, "epoch of shard {id} must increase");
    shard.epoch = epoch;
    shard.waived = false;
    Change::Epoch { shard: id, from: shard.master, to: shard.master, epoch }
}

fn bump_epoch(topology: &mut Topology, node: Member) -> ApplyResult {
    let highest = topology.current_epoch();
    let next = highest.next();
    let has_highest = |shard: &&Shard| topology.config_epoch(shard) == highest;
    let is_unique = topology.shards.values().filter(has_highest).count() == 1;
    match mastered_by(topology, node)? {
        Some(id) if is_unique && has_highest(&&topology.shards[&id]) => Ok(Vec::new()),
        Some(id) => Ok(vec![raise_epoch(topology, id, next)]),
        None => {
            topology.nodes.get_mut(&node.node).expect("looked up by mastered_by").config_epoch =
                next;
            Ok(vec![Change::Node(node.node)])
        }
    }
}

fn replicate(topology: &mut Topology, node: Member, master: NodeId) -> ApplyResult {
    let replica = registered_node(topology, node)?;
    let target = topology.nodes.get(&master).ok_or(Rejected::UnknownNode(master))?;
    if node.node == master {
        return refused("Can't replicate myself");
    }
    if !replica.is_cluster() || !target.is_cluster() {
        return refused("members of a plain group follow the master that the group elects");
    }
    if !replica.met || !target.met {
        return Err(Rejected::UnknownNode(master));
    }
    let target = target.member();
    let target_shard = topology.shard_of(master);
    if target_shard.is_some_and(|shard| shard.master.node != master) {
        return refused("I can only replicate a master, not a replica.");
    }
    let target_shard = target_shard.map(|shard| shard.id);
    let mut changes = Vec::new();
    let mut new_members = BTreeSet::from([node.node]);
    if let Some(shard) = topology.shard_of(node.node) {
        if target_shard == Some(shard.id) {
            return Ok(Vec::new());
        }
        let id = shard.id;
        if shard.master.node == node.node {
            if !shard.slots.is_empty() {
                return refused(
                    "To set a master the node must be empty and without assigned slots.",
                );
            }
            new_members.extend(&shard.members);
        }
        changes.extend(leave_shard(topology, id, node.node));
    }
    let target_shard = target_shard.unwrap_or_else(|| {
        let epoch = topology.current_epoch().next();
        let id = create_shard(topology, target, None, epoch);
        changes.push(Change::ShardCreated(id));
        id
    });
    shard_mut(topology, target_shard).members.extend(new_members);
    changes.push(Change::Members(target_shard));
    Ok(changes)
}

fn reset(topology: &mut Topology, node: Member) -> ApplyResult {
    // A node that was forgotten has nothing left to reset.
    if !topology.nodes.contains_key(&node.node) {
        return Ok(Vec::new());
    }
    registered_node(topology, node)?;
    let mut changes = Vec::new();
    if let Some(shard) = topology.shard_of(node.node) {
        // The replicas of a restarted master may have data that it lost.
        if shard.master.node == node.node && shard.master != node {
            return refused("the node has restarted and its shard awaits a new master");
        }
        let id = shard.id;
        changes.extend(leave_shard(topology, id, node.node));
    }
    let registered = topology.nodes.get_mut(&node.node).expect("looked up above");
    if registered.met || registered.config_epoch > Epoch(0) {
        registered.met = false;
        registered.config_epoch = Epoch(0);
        changes.push(Change::Node(node.node));
    }
    Ok(changes)
}

fn mark_serving(topology: &mut Topology, id: ShardId, epoch: Epoch, by: Member) -> ApplyResult {
    registered_node(topology, by)?;
    let shard = shard_at_epoch(topology, id, epoch)?;
    if shard.master != by {
        return Err(Rejected::NotMaster);
    }
    if shard.phase == Phase::Served {
        return Ok(Vec::new());
    }
    shard.phase = Phase::Served;
    Ok(vec![Change::Served(id)])
}

fn set_in_sync(
    topology: &mut Topology,
    id: ShardId,
    epoch: Epoch,
    version: u64,
    by: Member,
    members: &BTreeSet<Member>,
) -> ApplyResult {
    registered_node(topology, by)?;
    let registered: BTreeSet<Member> = topology.nodes.values().map(Node::member).collect();
    let shard = shard_at_epoch(topology, id, epoch)?;
    if shard.master != by {
        return Err(Rejected::NotMaster);
    }
    if !version_matches(&shard.in_sync, version) {
        return Err(Rejected::StaleVersion(shard.in_sync.version));
    }
    if !members.contains(&by) {
        return refused("the master is always in sync");
    }
    // Rule 4: a new member must be the running incarnation. A restarted node may have lost what its
    // predecessor acknowledged.
    for member in members {
        let known = shard.members.contains(&member.node) && registered.contains(member);
        if !known && !shard.in_sync.members.contains(member) {
            return Err(Rejected::StaleIncarnation);
        }
    }
    shard.in_sync = InSyncSet { version: version + 1, members: members.clone() };
    Ok(vec![Change::InSync(id)])
}

/// Rule 3: an in-sync set change must name the current version. A delayed proposal could otherwise
/// restore a member whose acknowledgements the master has stopped waiting for.
fn version_matches(set: &InSyncSet, version: u64) -> bool {
    set.version == version || planted(Plant::NoVersionCheck)
}

/// Rule 3: only a member of the in-sync set may be promoted.
fn is_promotable(shard: &Shard, to: Member) -> bool {
    shard.in_sync.members.contains(&to)
        || planted(Plant::NoMembershipCheck)
        || planted(Plant::PromotesAnyReplica)
        || planted(Plant::IgnoresIncarnation)
}

/// Rule 4: only the incarnation that was master can be confirmed.
fn is_master(shard: &Shard, member: Member) -> bool {
    shard.master == member
        || (planted(Plant::ConfirmedByOffset) && shard.master.node == member.node)
}

/// The only place where a master changes. The old master stays in the in-sync set until the new
/// master removes it (rule 5), unless the basis resets the set.
fn promote(
    topology: &mut Topology,
    id: ShardId,
    epoch: Epoch,
    to: Member,
    basis: PromotionBasis,
    cut: Option<DivergencePoint>,
) -> ApplyResult {
    // Rule 3: the leader decided on a view that may be outdated, or it may no longer be the leader.
    // The epoch admits only the first of competing promotions, and the incarnation excludes a
    // candidate that has restarted since it replied (rule 4).
    shard_at_epoch(topology, id, epoch)?;
    registered_node(topology, to)?;
    let shard = &topology.shards[&id];
    let allowed = match basis {
        // The master may have removed the candidate since the decision. It would then hold a lease,
        // and acknowledge writes, without that node.
        PromotionBasis::RanOut | PromotionBasis::Gone | PromotionBasis::Consent => {
            is_promotable(shard, to)
        }
        PromotionBasis::Confirmed => is_master(shard, to),
        // Every incarnation in the set has ended, so none of them can still serve or renew a lease.
        PromotionBasis::AllRestarted => {
            shard.members.contains(&to.node)
                && shard.in_sync.members.iter().all(|member| has_restarted(topology, *member))
        }
        // A master serves only after its `Serve` entry. If that came first, this one fails.
        PromotionBasis::NeverServed => {
            shard.phase == Phase::New && shard.members.contains(&to.node)
        }
        PromotionBasis::Forced => shard.members.contains(&to.node),
        // Since the decision, the master may have come to need neither that member nor the sentinels.
        PromotionBasis::FencedByMember { in_sync_version } => {
            shard.members.contains(&to.node) && shard.in_sync.version == in_sync_version
        }
        PromotionBasis::FencedBySentinels => {
            shard.members.contains(&to.node) && topology.master_needs_sentinels(shard)
        }
    };
    if !allowed {
        return Err(Rejected::NotInSync);
    }
    let shard = shard_mut(topology, id);
    let before = shard.clone();
    let from = shard.master;
    shard.epoch = epoch.next();
    shard.master = to;
    shard.waived = basis.waives_promises();
    if let Some(cut) = cut.filter(|_| from != to) {
        let cut = DivergencePoint { end: cut.end.max(cut.taken), ..cut };
        shard.takeovers.push(PromotionRecord { epoch: epoch.next(), from, to, cut });
        let surplus = shard.takeovers.len().saturating_sub(PROMOTIONS_MAX);
        shard.takeovers.drain(..surplus);
    }
    // The new master was not chosen as a member of the old set, which therefore says nothing about
    // who has its data.
    if basis.resets_in_sync_set() {
        shard.in_sync.version += 1;
        shard.in_sync.members = BTreeSet::from([to]);
    }
    plant_in_sync_bugs(&mut shard.in_sync.members, from, to);
    check_promotion(&before, &topology.shards[&id], basis);
    if from.node != to.node {
        let new_epoch = topology.current_epoch().next();
        topology.nodes.get_mut(&to.node).expect("new master is registered").config_epoch =
            new_epoch;
    }
    Ok(vec![Change::Epoch { shard: id, from, to, epoch: epoch.next() }])
}

/// Asserts the invariants of a promotion.
fn check_promotion(before: &Shard, after: &Shard, basis: PromotionBasis) {
    let resets_set = basis.resets_in_sync_set();
    let was_in_sync = before.in_sync.members.contains(&after.master) || resets_set;
    enforced!(3, was_in_sync || is_broken(4), "{basis:?} of a node outside the in-sync set");
    let kept = after.in_sync.members.is_superset(&before.in_sync.members) || resets_set;
    enforced!(5, kept || is_broken(3) || is_broken(4), "promotion shrank the in-sync set");
    assert_eq!(after.epoch, before.epoch.next(), "rule 7: every promotion begins the next epoch");
}

/// Applies planted bugs to the in-sync set.
fn plant_in_sync_bugs(members: &mut BTreeSet<Member>, from: Member, to: Member) {
    if planted(Plant::OldMasterDropped) && from != to {
        members.remove(&from);
    }
    if planted(Plant::NoMembershipCheck)
        || planted(Plant::PromotesAnyReplica)
        || planted(Plant::IgnoresIncarnation)
        || planted(Plant::ConfirmedByOffset)
    {
        members.retain(|member| member.node != to.node);
        members.insert(to);
    }
}

/// Removes a replica from the in-sync set. This is safe without the master's consent: the master
/// keeps requiring every member that it believes to be in the set.
fn leave_in_sync_set(topology: &mut Topology, node: Member) -> ApplyResult {
    registered_node(topology, node)?;
    let shard = topology.shards.values_mut().find(|shard| shard.members.contains(&node.node));
    let Some(shard) = shard else { return Ok(Vec::new()) };
    if shard.master.node == node.node {
        return refused("a master cannot leave the in-sync set");
    }
    if !shard.in_sync.members.remove(&node) {
        return Ok(Vec::new());
    }
    shard.in_sync.version += 1;
    Ok(vec![Change::InSync(shard.id)])
}

/// Records a deposed master's final offset, replacing the estimate from its last heartbeat.
fn record_final_offset(
    topology: &mut Topology,
    id: ShardId,
    epoch: Epoch,
    by: Member,
    end: ReplOffset,
) -> ApplyResult {
    let shard = topology.shards.get_mut(&id).ok_or(Rejected::UnknownShard)?;
    let takeover = shard.takeovers.iter_mut().find(|takeover| takeover.epoch == epoch);
    let Some(takeover) = takeover else { return refused("no takeover is recorded for this epoch") };
    if takeover.from != by {
        return Err(Rejected::NotMaster);
    }
    if takeover.cut.exact {
        return Ok(Vec::new());
    }
    takeover.cut.end = end.max(takeover.cut.taken);
    takeover.cut.exact = true;
    Ok(vec![Change::Takeover { shard: id, epoch }])
}

fn has_restarted(topology: &Topology, member: Member) -> bool {
    topology.nodes.get(&member.node).is_some_and(|node| node.incarnation > member.incarnation)
}

#[cfg(test)]
mod tests;
