//! Events for changes of a region's role.

use std::collections::BTreeMap;

use slotward_regions::active::Membership;
use slotward_regions::{Region, Regions, Role};
use slotward_topology::{NodeKind, Topology};

use super::{ClusterEvent, EventKind};

pub(super) fn changes(before: &Topology, after: &Topology) -> Vec<ClusterEvent> {
    let Regions { pairs: mut old, active: was_active } = Regions::of(before);
    let Regions { pairs: new, active } = Regions::of(after);
    let mut events =
        Vec::from_iter(new.iter().filter_map(|(kind, region)| change(old.remove(kind), region)));
    events.extend(old.values().map(|Region { name, peer_name, .. }| {
        ClusterEvent::new(
            EventKind::RegionUnpaired,
            format!("region {name} is independent of {peer_name}"),
        )
    }));
    for (name, peer) in peers_missing_from(&active, &was_active) {
        let text = format!("regions {name} and {peer} both accept writes");
        events.push(ClusterEvent::new(EventKind::RegionPaired, text));
    }
    for (name, peer) in peers_missing_from(&was_active, &active) {
        let text = format!("region {name} is independent of {peer}");
        events.push(ClusterEvent::new(EventKind::RegionUnpaired, text));
    }
    events
}

/// The names of regions and their peers that are only in the first state.
fn peers_missing_from<'a>(
    first: &'a BTreeMap<NodeKind, Membership>,
    second: &BTreeMap<NodeKind, Membership>,
) -> Vec<(&'a str, &'a str)> {
    let mut missing = Vec::new();
    for (kind, own) in first {
        let is_kept = |name: &str| {
            second.get(kind).is_some_and(|it| it.peers().any(|peer| peer.name == name))
        };
        missing.extend(
            own.peers()
                .filter(|peer| !is_kept(&peer.name))
                .map(|peer| (&own.name[..], &peer.name[..])),
        );
    }
    missing
}

fn change(old: Option<Region>, new: &Region) -> Option<ClusterEvent> {
    let Region { name, peer_name, term, .. } = new;
    let (primary, follower) =
        if new.role.is_follower() { (peer_name, name) } else { (name, peer_name) };
    let (kind, text) = match (old.filter(|old| old.pair == new.pair), new.role) {
        (None, _) => (EventKind::RegionPaired, format!("region {follower} follows {primary}")),
        (Some(old), _) if old.term != *term => {
            let manner = if new.is_forced { "forced" } else { "planned" };
            (
                EventKind::RegionSwitched,
                format!("region {primary} is the primary after a {manner} switch (term {term})"),
            )
        }
        (Some(old), role) if old.role == role => return None,
        (_, Role::Claiming) => (
            EventKind::RegionSwitching,
            format!("region {name} requests the primary role of term {term}"),
        ),
        (_, Role::Yielding) => (
            EventKind::RegionSwitching,
            format!("region {name} pauses the writes of term {term} for a switch"),
        ),
        _ => (
            EventKind::RegionSwitchCancelled,
            format!("the switch timed out; region {primary} remains the primary"),
        ),
    };
    Some(ClusterEvent::new(kind, text))
}
