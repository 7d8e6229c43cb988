//! Chooses the next action: a pure function of the status and the desired state.

use std::cmp::Reverse;
use std::fmt;

use slotward_types::{Slot, host_port};

use super::slots::{self, Range};
use super::{DesiredState, Sharding, is_same_address};
use crate::status::{NodeReport, Report, SentinelReport, ShardReport};

#[derive(Debug, Clone)]
pub(super) enum Action {
    /// Assigns the slots of a new cluster to this many masters.
    Form(usize),
    /// Rebuilds a sentinel group that is behind the nodes.
    Rebuild,
    /// Adds the node at this address.
    Meet(String),
    Follow {
        node: NodeReport,
        master: NodeReport,
    },
    Move {
        from: NodeReport,
        to: NodeReport,
        range: Range,
    },
    /// Completes a key-by-key migration.
    Migrate {
        from: NodeReport,
        to: NodeReport,
        slot: u16,
    },
    HandOver {
        to: NodeReport,
    },
    /// A running node leaves the cluster and deletes its copy of the data.
    Reset(NodeReport),
    /// Removes a stopped node.
    Forget(NodeReport),
    SetVoter(String, bool),
    /// Makes this leader remove the stopped sentinels.
    ForgetSentinels(String),
    /// Waits for something that needs no intervention.
    Wait(String),
    /// Waits for a member to start, stop or sync, which may never happen.
    Blocked(String),
    Refuse(String),
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Form(masters) => write!(f, "the cluster is formed with {masters} masters"),
            Action::Rebuild => write!(f, "the sentinel group is rebuilt from the nodes"),
            Action::Meet(node) => write!(f, "{node} joins the cluster"),
            Action::Follow { node, master } => {
                write!(f, "{} follows {}", node.address, master.address)
            }
            Action::Move { from, to, range: (first, last) } => {
                write!(f, "slots {first}-{last} go from {} to {}", from.address, to.address)
            }
            Action::Migrate { to, slot, .. } => {
                write!(f, "the migration of slot {slot} to {} is completed", to.address)
            }
            Action::HandOver { to } => write!(f, "{} takes over from its master", to.address),
            Action::Reset(node) => write!(f, "{} leaves the cluster", node.address),
            Action::Forget(node) => write!(f, "the stopped node {} is removed", node.address),
            Action::SetVoter(address, true) => write!(f, "sentinel {address} becomes a voter"),
            Action::SetVoter(address, false) => write!(f, "sentinel {address} gives up its vote"),
            Action::ForgetSentinels(_) => write!(f, "the stopped sentinels are removed"),
            Action::Wait(why) | Action::Blocked(why) | Action::Refuse(why) => f.write_str(why),
        }
    }
}

/// Returns the next action, or `None` if the desired state is reached.
pub(super) fn next_action(report: &Report, desired: &DesiredState) -> Option<Action> {
    let planner = Planner { report, desired };
    let action = planner.check_control_plane().or_else(|| {
        // A sentinel that is down does not hold up the nodes, nor the reverse.
        let actions = [planner.plan_sentinels(), planner.plan_nodes()].into_iter().flatten();
        actions.min_by_key(|action| match action {
            Action::Refuse(_) => 0,
            Action::Wait(_) => 2,
            Action::Blocked(_) => 3,
            _ => 1,
        })
    })?;
    let is_optional = matches!(action, Action::Blocked(_) | Action::Form(_));
    (!(is_optional && desired.before_scale_in && planner.can_stop_unlisted())).then_some(action)
}

struct Planner<'a> {
    report: &'a Report,
    desired: &'a DesiredState,
}

impl Planner<'_> {
    fn position(&self, node: &NodeReport) -> Option<usize> {
        // A node that lost its directory leaves a stopped identity at the same address.
        let is_successor = |other: &NodeReport| other.address == node.address && other.is_online();
        let is_replaced = !node.is_online() && self.report.nodes().any(is_successor);
        self.desired
            .nodes
            .iter()
            .position(|listed| is_same_address(listed, &node.address))
            .filter(|_| !is_replaced)
    }

    fn is_listed(&self, node: &NodeReport) -> bool {
        self.position(node).is_some()
    }

    fn listed<'s>(&self, shard: &'s ShardReport) -> Vec<&'s NodeReport> {
        shard.members.iter().filter(|node| self.is_listed(node)).collect()
    }

    fn unlisted_sentinels(&self) -> impl Iterator<Item = &SentinelReport> {
        let listed = &self.desired.sentinels;
        self.report
            .sentinels
            .iter()
            .filter(|one| !listed.is_empty() && !listed.contains(&one.address))
    }

    /// The shards of the cluster, or the group. Sentinels may monitor other groups too.
    fn shards(&self) -> impl Iterator<Item = &ShardReport> {
        self.report.shards.iter().filter(|shard| match &self.desired.sharding {
            Sharding::Group(name) => shard.name == *name && shard.slots.is_empty(),
            Sharding::Cluster(_) => {
                !shard.slots.is_empty() || shard.members.iter().any(|node| node.met)
            }
        })
    }

    fn can_stop_unlisted(&self) -> bool {
        let is_safe = |shard: &ShardReport| match self.desired.sharding {
            Sharding::Cluster(_) => self.listed(shard).len() == shard.members.len(),
            Sharding::Group(_) => {
                self.is_listed(&shard.members[0])
                    && (shard.state == "ok" || self.listed(shard).len() == shard.members.len())
            }
        };
        // A process that has just started, or has lost its directory, may know nothing.
        let is_known = self.shards().next().is_some()
            || (!self.report.sentinels.is_empty() && self.check_control_plane().is_none());
        is_known
            && !self.report.sentinels_silent
            && self.shards().all(is_safe)
            && self.unlisted_sentinels().all(|one| !one.voter)
    }

    fn check_control_plane(&self) -> Option<Action> {
        if let Some(why) = self.report.quorum_problem() {
            return Some(Action::Blocked(why));
        }
        let is_behind =
            self.report.sentinels_empty || self.report.nodes().any(|node| node.ahead == Some(true));
        is_behind.then_some(Action::Rebuild)
    }

    fn plan_sentinels(&self) -> Option<Action> {
        for address in &self.desired.sentinels {
            match self.report.sentinels.iter().find(|one| one.address == *address && !one.down) {
                Some(one) if one.voter => {}
                Some(_) => return Some(Action::SetVoter(address.clone(), true)),
                None => {
                    return Some(Action::Blocked(format!(
                        "sentinel {address} is down, or announces another address"
                    )));
                }
            }
        }
        if self.unlisted_sentinels().any(|one| one.down) {
            return self.report.leader.clone().map(Action::ForgetSentinels);
        }
        let voter = self.unlisted_sentinels().find(|one| one.voter)?;
        Some(Action::SetVoter(voter.address.clone(), false))
    }

    fn plan_nodes(&self) -> Option<Action> {
        if matches!(self.desired.sharding, Sharding::Group(_)) && !self.report.has_sentinels() {
            return Some(Action::Blocked("the nodes are not managed by sentinels yet".to_owned()));
        }
        let is_ours = |shard: &ShardReport| self.shards().any(|ours| ours.name == shard.name);
        let mut foreign = self.report.shards.iter().filter(|shard| !is_ours(shard));
        if let Some(shard) = foreign.find(|shard| !self.listed(shard).is_empty()) {
            return Some(Action::Refuse(format!(
                "a listed node belongs to {}: use --masters for a cluster, and --group NAME for a group",
                shard.name
            )));
        }
        if let Some((shard, why)) =
            self.report.unavailable_shards().find(|(shard, _)| is_ours(shard))
        {
            return Some(Action::Blocked(format!(
                "{why}. Start {}, or run `slotward cluster recover` if its data is lost",
                shard.members[0].address
            )));
        }
        match self.desired.sharding {
            Sharding::Cluster(masters) if self.report.slots_assigned < u64::from(Slot::COUNT) => {
                Some(Action::Form(masters))
            }
            Sharding::Cluster(masters) => {
                self.plan_cluster(masters).map(|action| self.after_dns(action))
            }
            Sharding::Group(_) => self.plan_group(),
        }
    }

    /// Postpones a change while clients cannot reach a listed node.
    fn after_dns(&self, action: Action) -> Action {
        let stale = self.report.nodes().find(|node| node.dns_stale && self.is_listed(node));
        match stale.filter(|_| !matches!(action, Action::Blocked(_))) {
            Some(node) => Action::Wait(format!("DNS does not return {} yet", node.address)),
            None => action,
        }
    }

    fn online(&self, address: &str) -> Option<&NodeReport> {
        self.report.nodes().find(|node| is_same_address(&node.address, address) && node.is_online())
    }

    fn plan_group(&self) -> Option<Action> {
        if let Some(address) =
            self.desired.nodes.iter().find(|address| self.online(address).is_none())
        {
            return Some(down(address));
        }
        let Some(shard) = self.shards().next() else {
            return Some(Action::Refuse("the nodes are not in a non-clustered group".to_owned()));
        };
        match self.remove_unlisted(shard) {
            // A running node would register again.
            Some(Action::Reset(node)) => {
                Some(Action::Blocked(format!("{} is still running: stop it", node.address)))
            }
            action => action.or_else(|| self.await_sync(shard)),
        }
    }

    fn plan_cluster(&self, masters: usize) -> Option<Action> {
        let is_known =
            |address: &str| self.report.nodes().any(|node| is_same_address(&node.address, address));
        let is_down = |address: &&String| {
            self.online(address).is_none() && (is_known(address) || self.desired.before_scale_in)
        };
        if let Some(address) = self.desired.nodes.iter().find(is_down) {
            // With an embedded sentinel, a node that lost its directory cannot register by itself.
            let is_embedded = self.report.sentinels.iter().any(|one| is_known(&one.address));
            let may_be_new = is_embedded && !self.desired.before_scale_in;
            return Some(if may_be_new { Action::Meet(address.clone()) } else { down(address) });
        }
        for address in &self.desired.nodes {
            match self.online(address) {
                Some(node) if node.met => {}
                _ => return Some(Action::Meet(address.clone())),
            }
        }
        if !self.report.moves.is_empty() {
            return Some(Action::Wait("slots are moving".to_owned()));
        }
        if let Some(action) = self.finish_migration() {
            return Some(action);
        }
        let shards = self.ranked_shards();
        let usable = shards.iter().take_while(|shard| self.is_usable(shard)).count();
        let (kept, surplus) = shards.split_at(usable.min(masters));
        let is_draining = surplus.iter().any(|shard| !shard.slots.is_empty());
        if kept.len() < masters {
            return self.free_node(kept, surplus);
        }
        self.attach_idle_node(kept, surplus)
            .or_else(|| self.move_slots(&shards, masters).filter(|_| is_draining))
            .or_else(|| self.spread_replicas(kept))
            .or_else(|| shards.iter().find_map(|shard| self.remove_unlisted(shard)))
            .or_else(|| self.move_slots(&shards, masters).filter(|_| self.needs_balance(kept)))
            .or_else(|| kept.iter().find_map(|shard| self.await_sync(shard)))
            .or_else(|| self.await_embedded_voters())
    }

    fn finish_migration(&self) -> Option<Action> {
        let (target, slot) =
            self.shards().find_map(|shard| Some((shard, *shard.importing.first()?)))?;
        let owner = self.shards().find(|shard| {
            shard.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
        })?;
        let from = owner.members[0].clone();
        let to = target.members[0].clone();
        Some(if to.is_online() {
            Action::Migrate { from, to, slot }
        } else {
            Action::Blocked(format!("{} is down, and has keys of slot {slot}", to.address))
        })
    }

    /// The sentinel inside a removed node gives up its vote automatically.
    fn await_embedded_voters(&self) -> Option<Action> {
        let has_left = |address| {
            self.report
                .unassigned
                .iter()
                .any(|node| !node.met && is_same_address(&node.address, address))
        };
        let voter = self.report.sentinels.iter().find(|one| one.voter && has_left(&one.address))?;
        Some(Action::Wait(format!("the sentinel in {} is still a voter", voter.address)))
    }

    fn is_usable(&self, shard: &ShardReport) -> bool {
        !shard.slots.is_empty() || self.is_listed(&shard.members[0])
    }

    /// The shards, starting with those to keep. An unassigned node counts as a shard without slots.
    /// The planned actions only reinforce this order, so the plan does not oscillate.
    fn ranked_shards(&self) -> Vec<ShardReport> {
        let idle = self.report.unassigned.iter().filter(|node| node.met);
        let idle =
            idle.map(|node| ShardReport { members: vec![node.clone()], ..ShardReport::default() });
        let mut shards = Vec::from_iter(self.shards().cloned().chain(idle));
        shards.sort_by_cached_key(|shard| {
            let slots = shard.slot_count();
            let listed = self.listed(shard).len();
            let rank = (slots > 0, self.is_usable(shard), listed > 0, slots, listed);
            (Reverse(rank), self.position(&shard.members[0]))
        });
        shards
    }

    /// Takes a replica out of its shard, to make it a master.
    fn free_node(&self, kept: &[ShardReport], surplus: &[ShardReport]) -> Option<Action> {
        let idle = surplus.iter().find(|shard| !self.listed(shard).is_empty());
        let shard = idle.or_else(|| kept.iter().max_by_key(|shard| self.listed(shard).len()))?;
        self.await_sync(shard).or_else(|| self.listed(shard).pop().cloned().map(Action::Reset))
    }

    fn attach_idle_node(&self, kept: &[ShardReport], surplus: &[ShardReport]) -> Option<Action> {
        // Replicas go first, because a master would take them along.
        let mut empty = surplus.iter().filter(|shard| shard.slots.is_empty());
        self.follow(empty.find_map(|shard| self.listed(shard).pop())?, kept)
    }

    fn spread_replicas(&self, kept: &[ShardReport]) -> Option<Action> {
        let size = |shard: &&ShardReport| self.listed(shard).len();
        let smallest = kept.iter().min_by_key(size)?;
        let largest = kept.iter().max_by_key(size)?;
        if size(&largest) <= size(&smallest) + 1 {
            return None;
        }
        self.await_sync(largest).or_else(|| self.follow(self.listed(largest).pop()?, kept))
    }

    /// Attaches a node to the smallest shard, preferably in another zone and on another host.
    fn follow(&self, node: &NodeReport, kept: &[ShardReport]) -> Option<Action> {
        let shard = kept.iter().min_by_key(|shard| {
            let others = self.listed(shard);
            let shares_zone =
                others.iter().any(|other| !node.zone.is_empty() && other.zone == node.zone);
            let host = host_port::host(&node.address);
            (
                others.len(),
                shares_zone,
                others.iter().any(|other| host_port::host(&other.address) == host),
            )
        })?;
        Some(Action::Follow { node: node.clone(), master: shard.members[0].clone() })
    }

    fn needs_balance(&self, kept: &[ShardReport]) -> bool {
        !self.desired.keep_slots || kept.iter().any(|shard| shard.slots.is_empty())
    }

    fn move_slots(&self, shards: &[ShardReport], kept: usize) -> Option<Action> {
        let owners = Vec::from_iter(shards.iter().map(|shard| &shard.slots[..]));
        let slots::Transfer { from, to, range } = slots::next_transfer(&owners, kept)?;
        // A new shard gets its replicas before its slots.
        let mut replicas =
            self.listed(&shards[to]).into_iter().filter(|node| node.role == "replica");
        if let Some(node) = replicas.find(|node| shards[to].slots.is_empty() && !node.has_synced())
        {
            return Some(Action::Wait(format!("{} is not in sync yet", node.address)));
        }
        let master = |index: usize| shards[index].members[0].clone();
        Some(Action::Move { from: master(from), to: master(to), range })
    }

    fn remove_unlisted(&self, shard: &ShardReport) -> Option<Action> {
        let node = shard.members.iter().rfind(|node| !self.is_listed(node))?.clone();
        if let Some(wait) = self.await_sync(shard) {
            return Some(wait);
        }
        let listed = self.listed(shard);
        if !self.is_listed(&shard.members[0]) && (!listed.is_empty() || !shard.slots.is_empty()) {
            return Some(match listed.into_iter().find(|node| node.can_take_over()) {
                Some(to) => Action::HandOver { to: to.clone() },
                None => Action::Wait(format!("no listed replica can take over {}", shard.name)),
            });
        }
        Some(if node.is_online() { Action::Reset(node) } else { Action::Forget(node) })
    }

    fn await_sync(&self, shard: &ShardReport) -> Option<Action> {
        let has_data =
            !shard.slots.is_empty() || matches!(self.desired.sharding, Sharding::Group(_));
        let node = self.listed(shard).into_iter().find(|node| has_data && !node.is_in_sync())?;
        Some(Action::Blocked(format!("{} is not in sync yet", node.address)))
    }
}

fn down(address: &str) -> Action {
    Action::Blocked(format!("{address} is down, or announces another address"))
}
