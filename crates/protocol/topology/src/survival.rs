//! What a deployment survives: for each process, host and zone, whether every shard keeps a master
//! or a replica that can take over, and the sentinels a majority that those can reach.
//!
//! The sentinels compute it for the status and the metrics. The tools compute it before and after a
//! plan, and nodes before a replica migrates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use slotward_types::{NodeId, host_port};

use crate::fitness::Fitness;
use crate::topology::{Shard, Topology};

/// Where a process runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// The announced `host:port`. An embedded sentinel has its node's.
    pub address: String,
    /// The zone, or empty.
    pub zone: String,
}

/// A node of a shard.
#[derive(Debug, Clone)]
pub struct MemberLayout {
    /// Where it runs.
    pub place: Place,
    /// What it is good for.
    pub fitness: Fitness,
    /// The addresses of the sentinels to which it has no connection.
    pub unreached: Vec<String>,
}

/// A shard that holds data.
#[derive(Debug, Clone)]
pub struct ShardLayout {
    /// The shard's name.
    pub name: String,
    /// Its nodes, the master first.
    pub members: Vec<MemberLayout>,
}

/// A sentinel that counts towards the majority.
#[derive(Debug, Clone)]
pub struct VoterLayout {
    /// Where it runs.
    pub place: Place,
    /// Whether it is reachable.
    pub is_up: bool,
    /// Whether it leads the group.
    pub is_leader: bool,
}

/// The members of a deployment.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    /// The shards that hold data.
    pub shards: Vec<ShardLayout>,
    /// The voters. Without any, only the shards' copies are considered.
    pub voters: Vec<VoterLayout>,
}

/// The size of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainKind {
    /// One node or sentinel.
    Process,
    /// All processes that announce the same host.
    Host,
    /// All processes of a zone.
    Zone,
}

impl DomainKind {
    /// Every kind, smallest first.
    pub const ALL: [DomainKind; 3] = [DomainKind::Process, DomainKind::Host, DomainKind::Zone];

    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            DomainKind::Process => "process",
            DomainKind::Host => "host",
            DomainKind::Zone => "zone",
        }
    }
}

/// Processes that may fail together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domain<'a> {
    /// The size of the failure.
    pub kind: DomainKind,
    /// An address, a host or a zone.
    pub name: &'a str,
}

impl fmt::Display for Domain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            DomainKind::Process => f.write_str(self.name),
            kind => write!(f, "{} {}", kind.name(), self.name),
        }
    }
}

/// What needs an operator after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss<'a> {
    /// This shard has no master.
    Shard(&'a str),
    /// The sentinels have no majority.
    Majority,
}

impl<'a> Loss<'a> {
    /// The name in the status, and the one by which an operator accepts the risk.
    pub fn name(self) -> &'a str {
        match self {
            Loss::Shard(name) => name,
            Loss::Majority => "sentinels",
        }
    }
}

impl fmt::Display for Loss<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Shard(name) => f.write_str(name),
            Loss::Majority => f.write_str("the sentinels' majority"),
        }
    }
}

/// The outcome of one failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict<'a> {
    /// What fails.
    pub domain: Domain<'a>,
    /// Empty if the deployment survives.
    pub losses: Vec<Loss<'a>>,
    /// Whether the domain has every running node. No placement of those would survive it.
    pub has_all_nodes: bool,
}

impl Place {
    /// The name of this place's domain of that kind, if it has one.
    pub fn name_of(&self, kind: DomainKind) -> Option<&str> {
        let name = match kind {
            DomainKind::Process => &self.address,
            DomainKind::Host => host_port::host(&self.address),
            DomainKind::Zone => &self.zone,
        };
        Some(name).filter(|name| !name.is_empty())
    }

    fn domains(&self) -> impl Iterator<Item = Domain<'_>> {
        DomainKind::ALL
            .into_iter()
            .filter_map(|kind| Some(Domain { kind, name: self.name_of(kind)? }))
    }

    fn is_in(&self, domain: Domain<'_>) -> bool {
        self.name_of(domain.kind) == Some(domain.name)
    }
}

impl ShardLayout {
    /// Describes a shard of the topology. `observe` returns a node's fitness and the sentinels that
    /// it does not reach.
    pub fn new(
        topology: &Topology,
        shard: &Shard,
        observe: impl Fn(NodeId) -> (Fitness, Vec<String>),
    ) -> ShardLayout {
        let member = |id: NodeId| {
            let node = topology.nodes.get(&id)?;
            let place =
                Place { address: format!("{}:{}", node.host, node.port), zone: node.zone.clone() };
            let (fitness, unreached) = observe(id);
            Some(MemberLayout { place, fitness, unreached })
        };
        let ids = std::iter::once(shard.master.node).chain(shard.replicas());
        ShardLayout { name: shard.name.clone(), members: ids.filter_map(member).collect() }
    }

    fn running(&self) -> impl Iterator<Item = &MemberLayout> {
        self.members.iter().filter(|member| member.fitness.is_running())
    }

    /// `can_commit` tells whether a node can still take part in a change of the topology.
    fn survives(&self, domain: Domain<'_>, can_commit: impl Fn(&MemberLayout) -> bool) -> bool {
        let Some((master, replicas)) = self.members.split_first() else { return false };
        let mut promotable = replicas.iter().filter(|it| it.fitness == Fitness::Promotable);
        if master.fitness.has_data() && !master.place.is_in(domain) {
            // Without one of its in-sync replicas, a master depends on the sentinels.
            return can_commit(master) || promotable.all(|replica| !replica.place.is_in(domain));
        }
        promotable.any(|replica| !replica.place.is_in(domain) && can_commit(replica))
    }
}

impl Layout {
    /// The outcome of every failure of one running process, one host or one zone.
    pub fn verdicts(&self) -> Vec<Verdict<'_>> {
        // A failure leaves a shard as it is unless it takes one of its members, so the work grows
        // with the number of nodes and not with its square.
        let mut affected: BTreeMap<Domain<'_>, (BTreeSet<usize>, usize)> = BTreeMap::new();
        let mut node_count = 0;
        for (index, shard) in self.shards.iter().enumerate() {
            for member in shard.running() {
                node_count += 1;
                for domain in member.place.domains() {
                    let (shards, nodes) = affected.entry(domain).or_default();
                    shards.insert(index);
                    *nodes += 1;
                }
            }
        }
        let running_voters = self.voters.iter().filter(|voter| voter.is_up);
        for domain in running_voters.flat_map(|voter| voter.place.domains()) {
            affected.entry(domain).or_default();
        }
        let has_master =
            |shard: &ShardLayout| shard.members.first().is_some_and(|it| it.fitness.has_data());
        let masterless: Vec<usize> =
            (0..self.shards.len()).filter(|index| !has_master(&self.shards[*index])).collect();
        let verdict = |(domain, (mut shards, nodes)): (_, (BTreeSet<usize>, usize))| {
            shards.extend(&masterless);
            let losses =
                self.losses_among(domain, shards.into_iter().map(|index| &self.shards[index]));
            Verdict { domain, losses, has_all_nodes: nodes == node_count && nodes > 0 }
        };
        affected.into_iter().map(verdict).collect()
    }

    /// What the failure of one domain loses.
    pub fn losses(&self, domain: Domain<'_>) -> Vec<Loss<'_>> {
        self.losses_among(domain, self.shards.iter())
    }

    fn losses_among<'a>(
        &self,
        domain: Domain<'_>,
        shards: impl Iterator<Item = &'a ShardLayout>,
    ) -> Vec<Loss<'a>> {
        let survivors: Vec<&VoterLayout> =
            self.voters.iter().filter(|voter| voter.is_up && !voter.place.is_in(domain)).collect();
        let has_majority = self.voters.is_empty() || survivors.len() > self.voters.len() / 2;
        // Only the leader promotes, and only a node that it hears. Any survivor may succeed it.
        let keeps_leader = survivors.iter().any(|voter| voter.is_leader);
        let can_commit = |member: &MemberLayout| {
            let mut leaders = survivors.iter().filter(|voter| voter.is_leader || !keeps_leader);
            has_majority && leaders.all(|voter| !member.unreached.contains(&voter.place.address))
        };
        let lost = shards.filter(|shard| !shard.survives(domain, can_commit));
        let lost = lost.map(|shard| Loss::Shard(&shard.name));
        lost.chain((!has_majority).then_some(Loss::Majority)).collect()
    }

    /// For each thing that one failure can lose, and each size of such a failure, one example.
    fn risks(&self) -> BTreeMap<(Loss<'_>, DomainKind), Domain<'_>> {
        let mut risks = BTreeMap::new();
        for Verdict { domain, losses, .. } in self.verdicts() {
            for loss in losses {
                risks.entry((loss, domain.kind)).or_insert(domain);
            }
        }
        risks
    }

    /// What a smaller failure than in `before` can now lose, each with the smallest such failure.
    ///
    /// A new shard is compared with the safest of the earlier ones. The majority counts only while
    /// there is a replica to promote.
    pub fn new_risks<'a>(&'a self, before: &Layout) -> Vec<(Loss<'a>, Domain<'a>)> {
        let old_risks = before.risks();
        // What a process or a host loses, its zone loses too, even if that had no name yet.
        let mut members = before.shards.iter().flat_map(|shard| &shard.members);
        let lacked_zones = members.any(|member| member.place.zone.is_empty());
        let was_at_risk = |loss: Loss<'_>, kind: DomainKind| {
            [DomainKind::Process, kind].into_iter().any(|old| old_risks.contains_key(&(loss, old)))
                || (kind == DomainKind::Zone
                    && lacked_zones
                    && old_risks.contains_key(&(loss, DomainKind::Host)))
        };
        let is_new = |loss: Loss<'_>, kind: DomainKind| match loss {
            Loss::Majority => {
                self.shards.iter().any(|shard| shard.members.len() > 1) && !was_at_risk(loss, kind)
            }
            Loss::Shard(name) if before.shards.iter().any(|shard| shard.name == name) => {
                !was_at_risk(loss, kind)
            }
            Loss::Shard(_) => {
                before.shards.iter().any(|shard| !was_at_risk(Loss::Shard(&shard.name), kind))
            }
        };
        let risks = self.risks().into_iter().filter(|((loss, kind), _)| is_new(*loss, *kind));
        let mut risks: Vec<_> = risks.map(|((loss, _), domain)| (loss, domain)).collect();
        risks.dedup_by_key(|(loss, _)| *loss);
        risks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a1:5` is zone a, host a1 and port 5.
    fn place(word: &str) -> Place {
        let address = word.trim_end_matches(['-', '~']).to_owned();
        Place { zone: address[..1].to_owned(), address }
    }

    /// A member with `-` is down, and one with `~` is syncing. The first voter leads.
    fn layout(shards: &[&str], voters: &str) -> Layout {
        let member = |(index, word): (usize, &str)| {
            let fitness = match word.chars().last() {
                Some('-') => Fitness::Down,
                Some('~') => Fitness::Syncing,
                _ if index == 0 => Fitness::Serving,
                _ => Fitness::Promotable,
            };
            MemberLayout { place: place(word), fitness, unreached: Vec::new() }
        };
        let shard = |(index, words): (usize, &&str)| ShardLayout {
            name: format!("s{index}"),
            members: words.split(' ').enumerate().map(member).collect(),
        };
        let voter = |(index, word): (usize, &str)| VoterLayout {
            place: place(word),
            is_up: !word.ends_with('-'),
            is_leader: index == 0,
        };
        Layout {
            shards: shards.iter().enumerate().map(shard).collect(),
            voters: voters.split_whitespace().enumerate().map(voter).collect(),
        }
    }

    fn fatal(layout: &Layout, kind: DomainKind) -> String {
        let verdicts = layout.verdicts();
        for verdict in &verdicts {
            assert_eq!(
                verdict.losses,
                layout.losses(verdict.domain),
                "the shortcut changes nothing"
            );
        }
        let fatal = verdicts.iter().filter(|it| it.domain.kind == kind && !it.losses.is_empty());
        let describe = |it: &Verdict<'_>| {
            let names: Vec<&str> = it.losses.iter().map(|loss| loss.name()).collect();
            format!("{}={}", it.domain.name, names.join("+"))
        };
        fatal.map(describe).collect::<Vec<_>>().join(" ")
    }

    const SPREAD: &str = "a1:9 b1:9 c1:9";

    #[test]
    fn a_shard_needs_a_promotable_copy_and_a_majority() {
        use DomainKind::{Host, Process, Zone};
        for (why, shard, voters, kind, want) in [
            ("spread", "a1:1 b1:1", SPREAD, Zone, ""),
            ("no replica", "a1:1", SPREAD, Process, "a1:1=s0"),
            ("a dead replica", "a1:1 b1:1-", SPREAD, Process, "a1:1=s0"),
            ("a replica in its first sync", "a1:1 b1:1~", SPREAD, Process, "a1:1=s0"),
            ("one host", "a1:1 a1:2", SPREAD, Host, "a1=s0"),
            ("one zone", "a1:1 a2:1", SPREAD, Zone, "a=s0"),
            ("two voters beside the master", "a1:1 b1:1", "a1:9 a2:9 c1:9", Zone, "a=s0+sentinels"),
            (
                "two voters beside the replica",
                "b1:1 a1:1",
                "a1:9 a2:9 c1:9",
                Zone,
                "a=s0+sentinels",
            ),
            ("two voters elsewhere", "a1:1 b1:1", "c1:9 c2:9 a1:9", Zone, "c=sentinels"),
            (
                "a dead voter",
                "a1:1 b1:1",
                "a1:9 b1:9 c1:9-",
                Process,
                "a1:9=sentinels b1:9=sentinels",
            ),
            ("embedded, with one voter", "a1:1 b1:1", "a1:1", Process, "a1:1=s0+sentinels"),
        ] {
            assert_eq!(fatal(&layout(&[shard], voters), kind), want, "{why}");
        }
    }

    #[test]
    fn a_replica_must_reach_every_possible_leader() {
        let mut layout = layout(&["a1:1 b1:1"], SPREAD);
        layout.shards[0].members[1].unreached = vec!["c1:9".to_owned()];
        assert_eq!(fatal(&layout, DomainKind::Process), "", "the leader stays");
        assert_eq!(fatal(&layout, DomainKind::Host), "a1=s0", "c1 may be elected");
        layout.shards[0].members[1].unreached = vec!["a1:9".to_owned()];
        assert_eq!(fatal(&layout, DomainKind::Process), "a1:1=s0");
    }

    #[test]
    fn only_new_risks_make_a_plan_worse() {
        let safe = "a1:1 b1:1";
        for (why, before, after, want) in [
            ("the last replica leaves", &[safe][..], &["a1:1"][..], "s0 a1:1"),
            ("a dead replica leaves", &["a1:1 b1:1-"], &["a1:1"], ""),
            ("the only replica elsewhere leaves", &["a1:1 a2:1 b1:1"], &["a1:1 a2:1"], "s0 zone a"),
            ("a first replica, however close", &["a1:1"], &["a1:1 a1:2"], ""),
            ("a new shard without a replica", &[safe], &[safe, "c1:1"], "s1 c1:1"),
            ("like all others", &["a1:1"], &["a1:1", "c1:1"], ""),
            ("a new shard with a replica", &[safe], &[safe, "c1:1 b1:2"], ""),
        ] {
            let after = layout(after, SPREAD);
            let risks = after.new_risks(&layout(before, SPREAD));
            let risks = risks.iter().map(|(loss, domain)| format!("{} {domain}", loss.name()));
            assert_eq!(risks.collect::<Vec<_>>().join(", "), want, "{why}");
        }
        let fewer = |shard| layout(&[shard], "c1:9").new_risks(&layout(&[shard], SPREAD)).len();
        assert_eq!((fewer(safe), fewer("a1:1")), (1, 0), "without replicas, nobody needs voters");
    }
}
