//! The status as the input of [`slotward_topology::survival`], and the result in words.

use slotward_topology::survival::{
    DomainKind, Layout, Loss, MemberLayout, Place, ShardLayout, Verdict, VoterLayout,
};
use slotward_topology::{Fitness, NodeFacts, Standing};

use super::report::{NodeReport, Report, SentinelReport, ShardReport};

/// The most failures that a sentence lists.
const EXAMPLES_MAX: usize = 4;

impl NodeReport {
    /// What the node is good for.
    pub(crate) fn fitness(&self) -> Fitness {
        let standing = match self.role.as_str() {
            "master" => Standing::Master,
            "replica" if self.promotable && self.priority != Some(0) => Standing::Candidate,
            "replica" => Standing::Replica,
            _ if self.met => Standing::Unassigned,
            _ => Standing::Outside,
        };
        let is_detached = self.link.as_deref() != Some("up");
        Fitness::of(NodeFacts {
            standing,
            is_online: self.is_online(),
            is_loading: self.figures.loading,
            is_syncing: self.link.as_deref() == Some("syncing"),
            is_detached,
            is_empty: is_detached && self.history_epoch == Some(0),
        })
    }

    pub(crate) fn place(&self) -> Place {
        Place { address: self.address.clone(), zone: self.zone.clone() }
    }
}

impl ShardReport {
    /// Whether it is a non-clustered group.
    pub(crate) fn is_group(&self) -> bool {
        self.slots.is_empty() && !self.members.iter().any(|node| node.met)
    }

    fn layout(&self) -> ShardLayout {
        let member = |node: &NodeReport| {
            let is_failed_master = node.role == "master" && self.state != "ok";
            let fitness = if is_failed_master { Fitness::Down } else { node.fitness() };
            MemberLayout { place: node.place(), fitness, unreached: node.unreached.clone() }
        };
        ShardLayout { name: self.name.clone(), members: self.members.iter().map(member).collect() }
    }
}

impl Report {
    /// The shards with data, and the voters.
    pub(crate) fn layout(&self) -> Layout {
        let voter = |one: &SentinelReport| VoterLayout {
            place: Place { address: one.address.clone(), zone: one.zone.clone() },
            is_up: !one.down,
            is_leader: self.leader.as_ref() == Some(&one.address),
        };
        let with_data =
            self.shards.iter().filter(|shard| !shard.slots.is_empty() || shard.is_group());
        Layout {
            shards: with_data.map(ShardReport::layout).collect(),
            voters: self.sentinels.iter().filter(|one| one.voter).map(voter).collect(),
        }
    }

    /// Says which failures the deployment survives, unless it is down already.
    pub(super) fn survival_notes(&self) -> Vec<String> {
        let is_down = self.quorum_problem().is_some() || self.unavailable_shards().next().is_some();
        let layout = self.layout();
        if is_down || layout.voters.is_empty() || layout.shards.is_empty() {
            return Vec::new();
        }
        let verdicts = layout.verdicts();
        let mut survived = Vec::new();
        let mut notes = Vec::new();
        let mut reported = Vec::new();
        for kind in DomainKind::ALL {
            let mut fatal: Vec<Verdict<'_>> =
                verdicts.iter().filter(|it| it.domain.kind == kind).cloned().collect();
            if !fatal.is_empty() && fatal.iter().all(|it| it.losses.is_empty()) {
                survived.push(kind.name());
            }
            // A larger failure also loses what the smaller ones within it do.
            fatal.retain(|it| it.losses.iter().any(|loss| !reported.contains(loss)));
            reported.extend(fatal.iter().filter(|it| !it.has_all_nodes).flat_map(|it| &it.losses));
            if !fatal.is_empty() {
                notes.push(format!("would not survive the loss of {}", describe(&fatal)));
            }
        }
        if !survived.is_empty() {
            notes.insert(0, format!("survives the loss of any one {}", survived.join(" or ")));
        }
        notes
    }
}

/// Lists failures, each with what it loses.
pub(crate) fn describe(verdicts: &[Verdict<'_>]) -> String {
    let one = |verdict: &Verdict<'_>| {
        let losses: Vec<String> = verdict.losses.iter().map(Loss::to_string).collect();
        format!("{} ({})", verdict.domain, abridge(&losses))
    };
    abridge(&verdicts.iter().map(one).collect::<Vec<_>>())
}

fn abridge(items: &[String]) -> String {
    match items.split_at_checked(EXAMPLES_MAX) {
        Some((shown, more @ [_, ..])) => format!("{} and {} more", shown.join(", "), more.len()),
        _ => items.join(", "),
    }
}
