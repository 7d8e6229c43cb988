//! Finds the slots that are migrating key by key. Their keys are on two masters, so a scan may miss some.

use slotward_deployment::probe;
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_topology::{SlotRanges, cluster_nodes};
use slotward_types::Slot;

use crate::Error;
use crate::router::Router;

/// Fails unless each slot's keys are on exactly one master.
pub(crate) async fn check_none(router: &mut Router) -> Result<(), Error> {
    refuse(&slots(router).await?)
}

/// Fails if there are any migrating slots.
pub(crate) fn refuse(migrating: &SlotRanges) -> Result<(), Error> {
    migrating.slots().next().map_or(Ok(()), |slot| Err(error(slot)))
}

pub(crate) fn error(slot: Slot) -> Error {
    Error::Unavailable(format!(
        "slot {slot} is being moved key by key, so a scan may miss keys: finish the move first"
    ))
}

/// The migrating slots of the whole cluster. Fails if a slot has no master.
pub(crate) async fn slots(router: &mut Router) -> Result<SlotRanges, Error> {
    if !router.topology().is_cluster {
        return Ok(SlotRanges::new());
    }
    Slot::all().try_for_each(|slot| router.master_of(slot).map(drop))?;
    let replies = router.broadcast(&[b"CLUSTER", b"NODES"]).await?;
    if replies.iter().all(|reply| reply.error_code().is_none()) {
        return Ok(listed_in(&replies));
    }
    // One first: a user who is limited to some keys would fill the ACL log with denials.
    check_by_probes(router, &Vec::from_iter(Slot::all().take(1))).await?;
    for shard in router.topology().shards.clone() {
        check_by_probes(router, &Vec::from_iter(shard.slot_ranges().slots())).await?;
    }
    Ok(SlotRanges::new())
}

/// The slots that these replies to `CLUSTER NODES` mark as migrating or importing. While a move is
/// undone, the target may still have keys although the source has closed the slot.
pub(crate) fn listed_in(replies: &[Value]) -> SlotRanges {
    let lines = replies.iter().filter_map(Value::as_str).flat_map(cluster_nodes::parse);
    let numbers = lines.flat_map(|line| [line.migrating, line.importing].concat());
    numbers.filter_map(|number| Slot::new(number.into()).ok()).collect()
}

/// Fails if the master of the first of these slots is migrating one of them: only then does a missing
/// key get `ASK`. Without `CLUSTER NODES`, the end of a move cannot be seen, so there is no waiting.
pub(crate) async fn check_by_probes(router: &mut Router, slots: &[Slot]) -> Result<(), Error> {
    let Some(first) = slots.first() else { return Ok(()) };
    let address = router.master_of(*first)?.to_owned();
    let mut commands = Vec::new();
    for slot in slots {
        let key = probe::key(*slot, ":slotward-export-probe");
        encode_command(&mut commands, [&b"TYPE"[..], key.as_bytes()]);
    }
    let replies = router.exchange(&address, commands, slots.len()).await?;
    let refusal =
        slots.iter().zip(&replies).find_map(|(slot, reply)| match reply.error_code()? {
            ErrorCode::NoPerm => Some("this user cannot see moving slots".to_owned()),
            ErrorCode::Ask => Some(format!(
                "slot {slot} is being moved key by key, which this user cannot follow"
            )),
            _ => None,
        });
    refusal.map_or(Ok(()), |why| {
        Err(Error::Reply(format!("NOPERM {why}, so a scan may miss keys: grant it +cluster|nodes")))
    })
}
