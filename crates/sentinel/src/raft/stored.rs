//! The snapshot encoding of the topology, on disk and on the wire.
//!
//! ```text
//! postcard(Topology)  [ 1  postcard(Unmanaged)  [ 2  postcard(indexes) ]  [ 4  postcard(features used, open slots) ]
//!                       [ 5  postcard(authentication keys) ]  [ 6  postcard(regions) ]
//!                       [ 7  postcard(the nodes' safety reports) ]  [ 8  postcard(each deployment's state) ]
//!                       [ 3  the cluster's history ] ]
//! ```
//!
//! Sections in brackets were added later. Older readers skip them, and a missing section reads as
//! empty, so that mixed versions can form a group. Section 4 is written only once an entry has
//! needed a feature, since version 0.2 rejects it.

use std::io;

use slotward_topology::{Features, SafetyReport, Sharing, Topology};
use slotward_types::NodeId;

use super::history::ClusterHistory;

/// Tag of the unmanaged groups section.
const TAG_UNMANAGED: u8 = 1;
/// Tag of the indexes section.
const TAG_INDEXES: u8 = 2;
/// Tag of the features section.
const TAG_FEATURES: u8 = 4;
const TAG_AUTH_KEYS: u8 = 5;
const TAG_REGIONS: u8 = 6;
const TAG_SAFETY: u8 = 7;
const TAG_DEPLOYMENTS: u8 = 8;
/// Tag of the history section, which comes last.
const TAG_HISTORY: u8 = 3;

/// Encodes a topology and the cluster history.
pub(super) fn encode(topology: &Topology, history: &ClusterHistory) -> io::Result<Vec<u8>> {
    let mut bytes = postcard::to_vec(topology).map_err(io::Error::other)?;
    let section =
        postcard::to_vec(&(TAG_UNMANAGED, &topology.unmanaged)).map_err(io::Error::other)?;
    bytes.extend(section);
    if topology.indexes.version > 0 {
        let section = postcard::to_vec(&(TAG_INDEXES, &topology.indexes));
        bytes.extend(section.map_err(io::Error::other)?);
    }
    if topology.features_used != Features::NONE {
        let section = (TAG_FEATURES, topology.features_used, &topology.moves.open);
        bytes.extend(postcard::to_vec(&section).map_err(io::Error::other)?);
    }
    if topology.auth_keys.version > 0 {
        let section = (TAG_AUTH_KEYS, &topology.auth_keys);
        bytes.extend(postcard::to_vec(&section).map_err(io::Error::other)?);
    }
    if topology.regions.version > 0 {
        bytes
            .extend(postcard::to_vec(&(TAG_REGIONS, &topology.regions)).map_err(io::Error::other)?);
    }
    let reporters = topology.nodes.values().filter(|node| node.safety.version > 0);
    let reports: Vec<_> = reporters.map(|node| (node.id, node.safety)).collect();
    if !reports.is_empty() {
        bytes.extend(postcard::to_vec(&(TAG_SAFETY, reports)).map_err(io::Error::other)?);
    }
    if let Sharing::Separate(states) = &topology.sharing {
        bytes.extend(postcard::to_vec(&(TAG_DEPLOYMENTS, states)).map_err(io::Error::other)?);
    }
    bytes.push(TAG_HISTORY);
    bytes.extend(history.encode()?);
    Ok(bytes)
}

/// Decodes a snapshot from any version. Older ones have no history.
pub(super) fn decode(bytes: &[u8]) -> io::Result<(Topology, Option<ClusterHistory>)> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let (mut topology, rest) = postcard::take_from_bytes::<Topology>(bytes).map_err(invalid)?;
    let text = "the topology was written by a newer version of Slotward";
    let newer = || io::Error::new(io::ErrorKind::InvalidData, text);
    let mut rest = match rest {
        [] => return Ok((topology, None)),
        [TAG_UNMANAGED, rest @ ..] => {
            let (unmanaged, rest) = postcard::take_from_bytes(rest).map_err(invalid)?;
            topology.unmanaged = unmanaged;
            rest
        }
        _ => return Err(newer()),
    };
    if let [TAG_INDEXES, section @ ..] = rest {
        (topology.indexes, rest) = postcard::take_from_bytes(section).map_err(invalid)?;
    }
    if let [TAG_FEATURES, section @ ..] = rest {
        ((topology.features_used, topology.moves.open), rest) =
            postcard::take_from_bytes(section).map_err(invalid)?;
        if !Features::ALL.includes(topology.features_used) {
            return Err(newer());
        }
    }
    if let [TAG_AUTH_KEYS, section @ ..] = rest {
        (topology.auth_keys, rest) = postcard::take_from_bytes(section).map_err(invalid)?;
    }
    if let [TAG_REGIONS, section @ ..] = rest {
        (topology.regions, rest) = postcard::take_from_bytes(section).map_err(invalid)?;
    }
    if let [TAG_SAFETY, section @ ..] = rest {
        let reports: Vec<(NodeId, SafetyReport)>;
        (reports, rest) = postcard::take_from_bytes(section).map_err(invalid)?;
        for (id, report) in reports {
            topology.nodes.entry(id).and_modify(|node| node.safety = report);
        }
    }
    if let [TAG_DEPLOYMENTS, section @ ..] = rest {
        let states;
        (states, rest) = postcard::take_from_bytes(section).map_err(invalid)?;
        topology.sharing = Sharing::Separate(states);
    }
    match rest {
        [] => Ok((topology, None)),
        [TAG_HISTORY, history @ ..] => Ok((topology, ClusterHistory::decode(history)?)),
        _ => Err(newer()),
    }
}

#[cfg(test)]
mod tests {
    use slotward_failover::{ClusterEvent, Entry, EventKind, Proposer, StateEdit};
    use slotward_topology::{Deployment, ReleasedGroup, SharedState, SharedStateKind};

    use super::*;

    #[test]
    fn snapshots_of_both_versions_decode() {
        let mut topology = Topology { version: 7, ..Topology::default() };
        topology.unmanaged.claimed.insert("a".to_owned());
        topology.unmanaged.released.insert("b".to_owned(), ReleasedGroup::default());
        let mut history = ClusterHistory::default();
        history.add(3, vec![ClusterEvent::new(EventKind::Silent, "somebody")]);
        let bytes = encode(&topology, &history).unwrap();
        assert_eq!(decode(&bytes).unwrap(), (topology.clone(), Some(history.clone())));
        let before = postcard::to_vec(&topology).unwrap();
        assert!(
            bytes.starts_with(&before),
            "a version that knows no released groups reads the rest"
        );
        let without = Topology { unmanaged: Default::default(), ..topology.clone() };
        assert_eq!(decode(&before).unwrap(), (without, None));
        let unmanaged = postcard::to_vec(&(TAG_UNMANAGED, &topology.unmanaged)).unwrap();
        let no_history = [&before[..], &unmanaged].concat();
        assert_eq!(decode(&no_history).unwrap(), (topology.clone(), None));
        assert!(decode(&bytes[..bytes.len() - 1]).is_err(), "truncated");
        assert!(decode(&[&before[..], &[9, 0]].concat()).is_err(), "a later version");
        let indexes = SharedState { version: 2, payload: b"x".to_vec() };
        let with_indexes = Topology { auth_keys: indexes.clone(), indexes, ..topology };
        let longer = encode(&with_indexes, &history).unwrap();
        assert!(longer.starts_with(&no_history), "a version that knows no indexes reads the rest");
        assert_eq!(decode(&longer).unwrap(), (with_indexes, Some(history)));
    }

    #[test]
    fn the_settings_of_nodes_and_the_state_of_deployments_are_stored() {
        let mut topology = Topology::default();
        let by = slotward_topology::Member {
            node: NodeId::from_bytes([1; 20]),
            incarnation: Default::default(),
        };
        let registration = slotward_failover::Registration {
            member: by,
            host: "a".to_owned(),
            port: 1,
            cport: 2,
            tls_port: 0,
            kind: slotward_topology::NodeKind::Cluster,
            zone: String::new(),
            priority: 1,
            for_clients: Default::default(),
        };
        let report = SafetyReport { version: 1, needs_sentinels: true, ..SafetyReport::default() };
        let users = Entry::ChangeState {
            by: Proposer { member: by, deployment: Deployment::Cluster },
            kind: SharedStateKind::Users,
            version: 0,
            edit: StateEdit::Replace(b"user default on".to_vec()),
        };
        for (index, entry) in (1..).zip([
            Entry::Register(registration),
            Entry::ReportSafety { by, report },
            Entry::SeparateState,
            users,
        ]) {
            slotward_failover::apply(&mut topology, index, &entry).unwrap();
        }
        let bytes = encode(&topology, &ClusterHistory::default()).unwrap();
        assert_eq!(decode(&bytes).unwrap().0.nodes[&by.node].safety, report);
        assert_eq!(decode(&bytes).unwrap().0, topology);
    }

    #[test]
    fn entry_tags_are_stable() {
        // New kinds come last.
        let move_id = Default::default();
        for (number, entry) in [
            (19, Entry::CancelMove { id: move_id }),
            (20, Entry::Claim { group: String::new() }),
            (21, Entry::Release { group: String::new(), epoch: Default::default() }),
        ] {
            assert_eq!(postcard::to_vec(&entry).unwrap()[0], number, "{entry:?}");
        }
    }
}
