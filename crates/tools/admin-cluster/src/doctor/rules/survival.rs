//! The rules for failures that would need an operator.

use slotward_topology::survival::{
    DomainKind, Layout, Loss, MemberLayout, Place, ShardLayout, Verdict,
};
use slotward_topology::{Fitness, NodeFacts, Standing};

use super::{Facts, Level, Node, RuleHit, hit_if_any, is_link_up};
use crate::status::describe_failures;

/// The sentinels' view or, without them, the nodes' own.
fn layout(facts: &Facts) -> Layout {
    if let Some(status) = facts.status.as_ref().filter(|status| !status.shards.is_empty()) {
        return status.layout();
    }
    let member = |node: &Node| {
        let info = |name| node.diagnostics().map_or("", |reply| reply.text(name));
        let fitness = Fitness::of(NodeFacts {
            standing: if node.master.is_some() { Standing::Candidate } else { Standing::Master },
            is_online: node.diagnostics().is_some(),
            is_loading: false,
            is_syncing: info("master_sync_in_progress") == "1",
            is_detached: !is_link_up(node),
            is_empty: false,
        });
        let place =
            Place { address: node.address.clone(), zone: info("availability_zone").to_owned() };
        MemberLayout { place, fitness, unreached: Vec::new() }
    };
    let shard = |(master, replicas): (&Node, Vec<&Node>)| ShardLayout {
        name: format!("the shard of {}", master.address),
        members: [master].into_iter().chain(replicas).map(member).collect(),
    };
    Layout { shards: facts.shards().map(shard).collect(), voters: Vec::new() }
}

/// Reports each loss once, with the smallest failure that causes it. A host or zone that has all
/// nodes is not reported: such a cluster is a test, or has no choice.
pub(super) fn fatal_failures(facts: &Facts) -> Vec<RuleHit> {
    if facts.status.as_ref().is_some_and(|status| status.quorum_problem().is_some()) {
        return Vec::new();
    }
    let layout = layout(facts);
    // Other rules report shards without a master or a linked replica, and missing sentinels.
    let is_unprotected = |shard: &&ShardLayout| {
        let has_copy = |member: &MemberLayout| member.fitness.has_data();
        !shard.members.first().is_some_and(has_copy) || !shard.members.iter().skip(1).any(has_copy)
    };
    let mut reported: Vec<Loss<'_>> =
        layout.shards.iter().filter(is_unprotected).map(|shard| Loss::Shard(&shard.name)).collect();
    if layout.voters.len() < 3 || layout.voters.iter().any(|voter| !voter.is_up) {
        reported.push(Loss::Majority);
    }
    let mut hits = Vec::new();
    for kind in DomainKind::ALL {
        let mut verdicts = layout.verdicts();
        verdicts.iter_mut().for_each(|it| it.losses.retain(|loss| !reported.contains(loss)));
        verdicts.retain(|it| it.domain.kind == kind && !it.has_all_nodes && !it.losses.is_empty());
        reported.extend(verdicts.iter().flat_map(|it| &it.losses));
        hits.extend(hit(&layout, kind, &verdicts));
    }
    hits
}

fn hit(layout: &Layout, kind: DomainKind, verdicts: &[Verdict<'_>]) -> Option<RuleHit> {
    if verdicts.is_empty() {
        return None;
    }
    let is_lost = |shard: &&ShardLayout| {
        verdicts.iter().any(|it| it.losses.contains(&Loss::Shard(&shard.name)))
    };
    let lost: Vec<&ShardLayout> = layout.shards.iter().filter(is_lost).collect();
    let level =
        if lost.is_empty() || kind == DomainKind::Zone { Level::Warning } else { Level::Serious };
    let failures = describe_failures(verdicts);
    let mut members = lost.iter().flat_map(|shard| &shard.members);
    let advice = match (members.find(|member| !member.unreached.is_empty()), kind) {
        (Some(member), _) => format!(
            "{} has no connection to the sentinel {}. Its log says why.",
            member.place.address,
            member.unreached.join(", ")
        ),
        (None, DomainKind::Process) => {
            "A failover needs a replica that is in sync and has a replica-priority \
            above 0, and a majority of sentinels without the failed process."
                .to_owned()
        }
        (None, _) => format!(
            "Give each shard a replica elsewhere, and no {} a majority of the sentinels: slotward cluster \
             add HOST:PORT --replica-of MASTER, or slotward cluster replace.",
            kind.name()
        ),
    };
    let masters = lost.iter().map(|shard| shard.members[0].place.address.clone()).collect();
    Some((level, format!("the cluster would not survive the loss of {failures}"), masters, advice))
}

/// Sentinels that watch a group subscribe to its hello channel until they have adopted it.
pub(super) fn not_adopted(facts: &Facts) -> Vec<RuleHit> {
    let is_adopted = facts.status.as_ref().is_some_and(|status| !status.shards.is_empty());
    let are_all_ours =
        facts.reachable().all(|(_, reply)| !reply.text("slotward_version").is_empty());
    let watched =
        facts.reachable().filter(|(_, reply)| !is_adopted && are_all_ours && reply.is_watched);
    let what =
        "sentinels watch this group, but have not adopted it: a partition can leave two masters";
    let advice = "Unless that is intended, the log of the sentinels' leader says why. The nodes and the other \
        sentinels must reach each sentinel's gRPC port, and its auth-user needs +slotward \
        (docs/operate/sentinel.md).";
    let nodes = watched.map(|(node, _)| node.address.clone()).collect();
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}
