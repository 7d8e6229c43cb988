//! Finds the slots that are migrating key by key. Their keys are on two masters, so a scan may miss some.

use slotward_deployment::probe;
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_topology::{SlotRanges, cluster_nodes};
use slotward_types::Slot;

use crate::Error;
use crate::router::Router;

/// Fails unless each slot's keys are on exactly one master.
pub(crate) async fn check_none(router: &mut Router) -> Result<(), Error> {
    slots(router).await?.slots().next().map_or(Ok(()), |slot| Err(error(slot)))
}

pub(crate) fn error(slot: Slot) -> Error {
    Error::Unavailable(format!(
        "slot {slot} is being moved key by key, so a scan may miss keys: finish the move first"
    ))
}

/// The migrating slots of the whole cluster. Fails if a slot has no master, or if the user cannot tell.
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
    probe(router, &Vec::from_iter(Slot::all().take(1))).await?;
    let mut migrating = SlotRanges::new();
    for shard in router.topology().shards.clone() {
        migrating.extend(&probe(router, &Vec::from_iter(shard.slot_ranges().slots())).await?);
    }
    Ok(migrating)
}

/// The slots that these replies to `CLUSTER NODES` mark as migrating.
pub(crate) fn listed_in(replies: &[Value]) -> SlotRanges {
    let lines = replies.iter().filter_map(Value::as_str).flat_map(cluster_nodes::parse);
    let numbers = lines.flat_map(|line| line.migrating);
    numbers.filter_map(|number| Slot::new(number.into()).ok()).collect()
}

/// Asks the master of the first of these slots which of them it is migrating, without `CLUSTER NODES`:
/// only in such a slot does a missing key get `ASK`.
pub(crate) async fn probe(router: &mut Router, slots: &[Slot]) -> Result<SlotRanges, Error> {
    let Some(first) = slots.first() else { return Ok(SlotRanges::new()) };
    let address = router.master_of(*first)?.to_owned();
    let mut commands = Vec::new();
    for slot in slots {
        let key = probe::key(*slot, ":slotward-export-probe");
        encode_command(&mut commands, [&b"TYPE"[..], key.as_bytes()]);
    }
    let replies = router.exchange(&address, commands, slots.len()).await?;
    if replies.iter().any(|reply| reply.error_code() == Some(ErrorCode::NoPerm)) {
        let why = "NOPERM this user cannot see moving slots, so a scan could miss keys: grant it +cluster|nodes";
        return Err(Error::Reply(why.to_owned()));
    }
    let probed = slots.iter().zip(&replies);
    let asked = probed.filter(|(_, reply)| reply.error_code() == Some(ErrorCode::Ask));
    Ok(asked.map(|(slot, _)| *slot).collect())
}
