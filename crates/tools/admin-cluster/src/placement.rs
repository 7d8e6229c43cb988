//! Replica placement: prefers masters with the fewest running replicas, in other zones and on other hosts.

use anyhow::ensure;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::host_port;

/// Returns a node's `zone` setting, or an empty string if it does not reply.
pub(super) fn zone(node: Result<Client, ClientError>) -> String {
    let info = node.and_then(|mut node| node.text(&["INFO", "server"])).unwrap_or_default();
    field(&info, "availability_zone").unwrap_or_default().to_owned()
}

/// Picks a master with slots for each of these nodes. `zone` returns a node's zone.
///
/// # Errors
/// Fails if no master has slots.
pub(super) fn masters_for<'l>(
    new_nodes: &[NodeLine],
    lines: &'l [NodeLine],
    zone: impl Fn(&NodeLine) -> String,
) -> anyhow::Result<Vec<&'l NodeLine>> {
    let is_candidate = |line: &&NodeLine| {
        line.has_flag("master")
            && !line.is_down()
            && !line.slots.is_empty()
            && !new_nodes.contains(line)
    };
    let masters: Vec<&NodeLine> = lines.iter().filter(is_candidate).collect();
    ensure!(new_nodes.is_empty() || !masters.is_empty(), "no master has slots");
    let domain = |line: &NodeLine| {
        let host = host_port::host(&line.address);
        FailureDomain { zone: zone(line), host: host.to_owned() }
    };
    let group = |master: &&NodeLine| {
        let replicas =
            master.replicas(lines).filter(|line| !line.is_down() && !new_nodes.contains(line));
        replicas.chain([*master]).map(domain).collect()
    };
    let groups = masters.iter().map(group).collect();
    let chosen = place(new_nodes.iter().map(domain).collect(), groups);
    Ok(chosen.into_iter().map(|group| masters[group]).collect())
}

/// A zone and host, whose failure may take down several nodes.
#[derive(Debug, Clone, PartialEq)]
struct FailureDomain {
    zone: String,
    host: String,
}

impl FailureDomain {
    /// The cost of sharing a shard with `others`. One shared zone outweighs any number of shared
    /// hosts.
    fn overlap(&self, others: &[FailureDomain]) -> usize {
        let one = |other: &FailureDomain| {
            let zone = !self.zone.is_empty() && self.zone == other.zone;
            usize::from(zone) << 32 | usize::from(self.host == other.host)
        };
        others.iter().map(one).sum()
    }
}

/// Returns the index of the group that each new node joins.
fn place(new_nodes: Vec<FailureDomain>, mut groups: Vec<Vec<FailureDomain>>) -> Vec<usize> {
    let mut chosen: Vec<usize> = Vec::new();
    for new_node in &new_nodes {
        let cost = |group: &usize| (groups[*group].len(), new_node.overlap(&groups[*group]));
        let best = (0..groups.len()).min_by_key(cost).expect("at least one group");
        groups[best].push(new_node.clone());
        chosen.push(best);
    }
    // The greedy pass may have taken another node's only good group, so swap pairs while that
    // lowers the cost.
    let pairs = || (0..new_nodes.len()).flat_map(|one| (0..one).map(move |other| (one, other)));
    while pairs().filter(|pair| try_swap(&new_nodes, &mut groups, &mut chosen, *pair)).count() > 0 {
    }
    chosen
}

/// Swaps the groups of two new nodes if that lowers the cost. Returns whether it did.
fn try_swap(
    new_nodes: &[FailureDomain],
    groups: &mut [Vec<FailureDomain>],
    chosen: &mut [usize],
    (one, other): (usize, usize),
) -> bool {
    let a = &new_nodes[one];
    let b = &new_nodes[other];
    let group_a = chosen[one];
    let group_b = chosen[other];
    if group_a == group_b || a == b {
        return false;
    }
    let cost_in = |domain: &FailureDomain, group: usize| domain.overlap(&groups[group]);
    let self_cost = |domain: &FailureDomain| domain.overlap(std::slice::from_ref(domain));
    // Each is in its group and counted there; after the exchange it would not be.
    let cost_before =
        cost_in(a, group_a) + cost_in(b, group_b) + 2 * a.overlap(std::slice::from_ref(b));
    let cost_after = cost_in(a, group_b) + cost_in(b, group_a) + self_cost(a) + self_cost(b);
    let at = |group: usize, domain| groups[group].iter().rposition(|other| other == domain);
    let at_a = at(group_a, a).expect("node is in its chosen group");
    let at_b = at(group_b, b).expect("node is in its chosen group");
    let exposure_before = exposure([&groups[group_a], &groups[group_b]]);
    let [to_a, to_b] = groups.get_disjoint_mut([group_a, group_b]).expect("the groups differ");
    std::mem::swap(&mut to_a[at_a], &mut to_b[at_b]);
    // Overlap alone cannot tell a shard that is all in one zone from a larger one that is not.
    let improves = (exposure([to_a, to_b]), cost_after) < (exposure_before, cost_before);
    if improves {
        chosen.swap(one, other);
    } else {
        std::mem::swap(&mut to_a[at_a], &mut to_b[at_b]);
    }
    improves
}

/// How many of these groups would be lost with a single zone, and how many with a single host.
fn exposure(groups: [&[FailureDomain]; 2]) -> (usize, usize) {
    let count = |name: fn(&FailureDomain) -> &str| {
        let is_confined = |group: &&[FailureDomain]| {
            group.iter().all(|it| !name(it).is_empty() && name(it) == name(&group[0]))
        };
        groups.into_iter().filter(is_confined).count()
    };
    (count(|it| &it.zone), count(|it| &it.host))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses words like `a1`: zone a, host 1.
    fn domains(words: &str) -> Vec<FailureDomain> {
        let domain = |word: &str| FailureDomain {
            zone: word[..1].trim().to_owned(),
            host: word[1..].to_owned(),
        };
        words.split(',').filter(|word| !word.is_empty()).map(domain).collect()
    }

    #[test]
    fn replicas_are_in_other_failure_domains() {
        for (why, new_nodes, groups, want) in [
            ("one each, in order", " 1, 1, 1", &[" 1", " 1", " 1"][..], &[0, 1, 2][..]),
            ("the fewest", "a1,a1", &["b1,c1", "a1", "b1"], &[2, 1]),
            ("another zone", "a1", &["a2", "b1"], &[1]),
            ("another host", "a1", &["b1", "b2"], &[1]),
            ("the first gives way", "a1,b1,c1", &["a1", "b1", "c1"], &[2, 0, 1]),
            ("so does a node that fits anywhere", "c1,a1", &["b1", "a1"], &[1, 0]),
            ("away from other replicas, too", "c1,b1", &["a1,b1", "a1,c1"], &[0, 1]),
            ("a node without a zone", " 1, 2", &[" 1", " 2"], &[1, 0]),
        ] {
            let groups = groups.iter().map(|group| domains(group)).collect();
            assert_eq!(place(domains(new_nodes), groups), want, "{why}");
        }
    }

    #[test]
    fn no_shard_is_left_in_the_zone_that_has_most_nodes() {
        for masters in ["a1,b1,c1", "b1,a1,c1", "b1,c1,a1"].map(domains) {
            for (b, c) in (0..8).flat_map(|b| (0..8).map(move |c| (b, c))).filter(|(b, c)| b != c) {
                let mut words = ["a1"; 8];
                words[b] = "b1";
                words[c] = "c1";
                let replicas = domains(&words.join(","));
                let chosen = place(replicas, masters.iter().map(|one| vec![one.clone()]).collect());
                let in_a = masters.iter().position(|master| master.zone == "a").unwrap();
                assert!(chosen[b] == in_a || chosen[c] == in_a, "{words:?}: {chosen:?}");
            }
        }
    }

    #[test]
    fn zones_are_shared_only_if_unavoidable() {
        // Masters first, then their replicas, over three zones in every rotation.
        for turn in 0..3 {
            let zone =
                |index: usize| FailureDomain { zone: (index % 3).to_string(), host: String::new() };
            let masters: Vec<FailureDomain> = (0..300).map(zone).collect();
            let replicas: Vec<FailureDomain> = (0..600).map(|index| zone(index + turn)).collect();
            let chosen =
                place(replicas.clone(), masters.iter().map(|one| vec![one.clone()]).collect());
            for (master, domain) in masters.iter().enumerate() {
                let its = (0..600).filter(|index| chosen[*index] == master);
                let its: Vec<FailureDomain> = its.map(|index| replicas[index].clone()).collect();
                assert_eq!(
                    (its.len(), domain.overlap(&its) >> 32, its[0].overlap(&its[1..]) >> 32),
                    (2, 0, 0)
                );
            }
        }
    }
}
