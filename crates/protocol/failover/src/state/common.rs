//! Updates to the state that all deployments have in common.

use slotward_topology::{SHARED_STATE_BYTES_MAX, SharedState, SharedStateKind, Topology};

use super::{ApplyResult, refused};
use crate::entry::{Change, Rejected};

/// Replaces the middle of the payload, if `version` is current.
pub(super) fn patch(
    topology: &mut Topology,
    kind: SharedStateKind,
    version: u64,
    prefix: u64,
    suffix: u64,
    middle: &[u8],
) -> ApplyResult {
    let old = topology.shared_state(kind);
    if old.version != version {
        return Err(Rejected::StaleCommon { kind, version: old.version });
    }
    let payload = patched(kind, &old.payload, prefix, suffix, middle)?;
    set(topology, kind, version, &payload)
}

/// Returns `old` with its middle replaced.
pub(super) fn patched(
    kind: SharedStateKind,
    old: &[u8],
    prefix: u64,
    suffix: u64,
    middle: &[u8],
) -> Result<Vec<u8>, Rejected> {
    if prefix.saturating_add(suffix) > old.len() as u64 {
        return refused(&format!("the delta does not fit the {kind}"));
    }
    Ok([&old[..prefix as usize], middle, &old[old.len() - suffix as usize..]].concat())
}

pub(super) fn check_size(kind: SharedStateKind, payload: &[u8]) -> Result<(), Rejected> {
    if payload.len() > SHARED_STATE_BYTES_MAX {
        return refused(&format!("the {kind} are too long for a cluster"));
    }
    Ok(())
}

/// Replaces the payload, if `version` is current.
pub(super) fn set(
    topology: &mut Topology,
    kind: SharedStateKind,
    version: u64,
    payload: &[u8],
) -> ApplyResult {
    let common = topology.shared_state(kind);
    // An entry that the separation has overtaken names no deployment.
    if common.version != version || (kind.is_per_deployment() && topology.is_separated()) {
        return Err(Rejected::StaleCommon { kind, version: common.version });
    }
    check_size(kind, payload)?;
    let mut changes = vec![Change::Common(kind)];
    if kind == SharedStateKind::Regions {
        changes.extend(super::regions::prepare_change(topology, payload)?);
    }
    *topology.shared_state_mut(kind) =
        SharedState { version: version + 1, payload: payload.to_vec() };
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, apply};

    #[test]
    fn second_concurrent_update_is_rejected() {
        for kind in SharedStateKind::ALL {
            let mut topology = Topology::default();
            let mut change = |index, version, payload: &[u8]| {
                let entry = Entry::SetCommon { kind, version, payload: payload.to_vec() };
                let outcome = apply(&mut topology, index, &entry);
                (outcome, topology.shared_state(kind).clone())
            };
            let first = SharedState { version: 1, payload: b"one".to_vec() };
            assert_eq!(change(1, 0, b"one"), (Ok(vec![Change::Common(kind)]), first.clone()));
            let stale = Rejected::StaleCommon { kind, version: 1 };
            assert_eq!(change(2, 0, b"two"), (Err(stale), first.clone()));
            let (outcome, common) = change(3, 1, &vec![0; SHARED_STATE_BYTES_MAX + 1]);
            assert!(matches!(outcome, Err(Rejected::Refused(_))), "{outcome:?}");
            assert_eq!(common, first);
        }
    }

    #[test]
    fn delta_matches_full_replacement() {
        let (a, b) = (vec![b'a'; 1000], vec![b'b'; 1000]);
        let old = [&a[..], b"xyz", &b].concat();
        for middle in [&b""[..], b"xyz", b"a", b"ab", b"longer than before"] {
            let mut topology = Topology::default();
            set(&mut topology, SharedStateKind::Users, 0, &old).unwrap();
            let payload = [&a[..], middle, &b].concat();
            let whole = Entry::SetCommon {
                kind: SharedStateKind::Users,
                version: 1,
                payload: payload.clone(),
            };
            let delta = whole.as_delta(&topology).expect("most of it stays");
            apply(&mut topology, 1, &delta).unwrap();
            assert_eq!(topology.users, SharedState { version: 2, payload });
            assert_eq!(topology.features_used, slotward_topology::Features::SHARED_STATE_DELTAS);
            assert!(matches!(apply(&mut topology, 2, &delta), Err(Rejected::StaleCommon { .. })));
        }
    }

    #[test]
    fn a_delta_that_does_not_fit_is_refused() {
        let mut topology = Topology::default();
        assert!(patch(&mut topology, SharedStateKind::Users, 0, u64::MAX, 1, b"").is_err());
    }
}
