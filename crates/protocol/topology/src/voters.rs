//! Selects five, three or one of the embedded sentinels as voters, spread over zones and hosts.
//! The leader applies the choice, and the tools predict it.

use std::collections::BTreeSet;

use crate::survival::{DomainKind, Place};

/// An embedded sentinel whose node is in the cluster.
#[derive(Debug, Clone)]
pub struct VoterCandidate {
    /// Where it runs.
    pub place: Place,
    /// Whether it can be given a vote or, if it has one, may keep it.
    pub is_available: bool,
    /// Whether it has a vote.
    pub is_voter: bool,
    /// Whether it leads the group.
    pub is_leader: bool,
}

/// Returns the indexes of the voters. The current ones stay unless others are safer.
pub fn choose_voters(candidates: &[VoterCandidate]) -> BTreeSet<usize> {
    let sizes: &[usize] = match candidates.len() {
        0 => &[0],
        1..=2 => &[1],
        3..=4 => &[3],
        // With zones of 7, 1 and 1 nodes, three voters survive the loss of a zone, and five do not.
        _ => &[5, 3],
    };
    let current: BTreeSet<usize> =
        (0..candidates.len()).filter(|it| candidates[*it].is_voter).collect();
    let current = Some(current).filter(|current| sizes.contains(&current.len()));
    let choices = current.into_iter().chain(sizes.iter().map(|size| spread(candidates, *size)));
    // The first of equal choices wins, so the voters cannot oscillate.
    choices.min_by_key(|voters| weakness(candidates, voters)).expect("there is at least one size")
}

/// The number of these voters in the place's domain of that kind.
fn neighbours(
    candidates: &[VoterCandidate],
    voters: &BTreeSet<usize>,
    place: &Place,
    kind: DomainKind,
) -> usize {
    let Some(name) = place.name_of(kind) else { return 0 };
    voters.iter().filter(|it| candidates[**it].place.name_of(kind) == Some(name)).count()
}

fn spread(candidates: &[VoterCandidate], size: usize) -> BTreeSet<usize> {
    let mut voters = BTreeSet::new();
    while voters.len() < size {
        let cost = |index: &usize| {
            let it = &candidates[*index];
            let in_zone = neighbours(candidates, &voters, &it.place, DomainKind::Zone);
            let on_host = neighbours(candidates, &voters, &it.place, DomainKind::Host);
            (!it.is_available, in_zone, on_host, !it.is_leader, !it.is_voter)
        };
        let next = (0..candidates.len()).filter(|index| !voters.contains(index)).min_by_key(cost);
        voters.insert(next.expect("there are at least as many candidates as voters"));
    }
    voters
}

/// Lower is better: whether one host or zone has the majority, then how few failures it takes.
fn weakness(candidates: &[VoterCandidate], voters: &BTreeSet<usize>) -> impl Ord + use<> {
    let available: BTreeSet<usize> =
        voters.iter().copied().filter(|it| candidates[*it].is_available).collect();
    let spare = available.len() as isize - (voters.len() / 2 + 1) as isize;
    let is_fatal = |kind| {
        let size = |it: &usize| neighbours(candidates, &available, &candidates[*it].place, kind);
        available.iter().any(|it| size(it) as isize > spare)
    };
    (is_fatal(DomainKind::Host), is_fatal(DomainKind::Zone), -spare, voters.len() - available.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character per candidate, which is its zone. A capital has a vote. Each has its own host.
    fn chosen(zones: &str, unavailable: &[usize]) -> String {
        let candidate = |(index, zone): (usize, char)| VoterCandidate {
            place: Place { address: format!("h{index}:1"), zone: zone.to_lowercase().to_string() },
            is_available: !unavailable.contains(&index),
            is_voter: zone.is_uppercase(),
            is_leader: index == 0,
        };
        let voters = choose_voters(&zones.chars().enumerate().map(candidate).collect::<Vec<_>>());
        let show = |(index, zone): (usize, char)| {
            if voters.contains(&index) {
                zone.to_ascii_uppercase()
            } else {
                zone.to_ascii_lowercase()
            }
        };
        zones.chars().enumerate().map(show).collect()
    }

    #[test]
    fn voters_are_spread_and_replaced_when_unavailable() {
        for (why, before, unavailable, want) in [
            ("alone", "A", &[][..], "A"),
            ("of two one votes", "Aa", &[], "Aa"),
            ("with the third there are three", "Aaa", &[], "AAA"),
            ("a fourth listens", "AAAa", &[], "AAAa"),
            ("a silent one is replaced", "AAAa", &[2], "AAaA"),
            ("no replacement is available", "AAA", &[2], "AAA"),
            ("five of many", "AAaAaaaaa", &[1], "AaAAAAaaa"),
            ("no voter is demoted just for ordering", "AaaaaAAAA", &[], "AaaaaAAAA"),
            ("no zone has the majority", "ABCAAaaaabc", &[], "ABCAaaaaaBc"),
            ("three, if five cannot be spread", "AAAAAabc", &[], "AaaaaaBC"),
            ("five, if three cannot either", "AAAaab", &[], "AAAAaB"),
            ("a new voter must be up", "AAAaaa", &[3], "AAAaAA"),
        ] {
            assert_eq!(chosen(before, unavailable), want, "{why}");
            assert_eq!(chosen(want, unavailable), want, "{why}: the choice is stable");
        }
    }
}
