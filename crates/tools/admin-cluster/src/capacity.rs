//! Checks that keys fit before a change: into the targets of slot moves, or into a new `maxmemory`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_config::{LimitChange, LimitTooLow};
use slotward_resp::Value;
use slotward_resp::info::field;
use slotward_transfer::{NoRoom, NodeMemory};
use slotward_types::Slot;

/// Measuring the slots of a master visits all of its keys.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(300);
/// Masters that free less than this in that time have nothing left to delete.
const FREED_BYTES_MIN: u64 = 1 << 20;
const FREEING_INTERVAL: Duration = Duration::from_millis(500);

/// A range of slots that moves between the masters at two addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PlannedMove {
    pub(super) from: String,
    pub(super) to: String,
    /// Inclusive.
    pub(super) range: (u16, u16),
}

/// The keys of the moves do not fit.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}, so no slots are moved. Raise it{advice}", advice = if .0.evicts { EVICTION_ADVICE } else { "" })]
pub struct DoesNotFit(NoRoom);

const EVICTION_ADVICE: &str =
    ", or accept evictions with --allow-eviction (allowEviction in Kubernetes)";

/// Fails with [`DoesNotFit`] if a target would refuse writes, or would evict keys without permission.
pub(super) fn check(
    access: &Access,
    moves: &[PlannedMove],
    allow_eviction: bool,
) -> anyhow::Result<()> {
    let masters: BTreeSet<_> = moves.iter().flat_map(|one| [&one.from, &one.to]).collect();
    let data_bytes = || -> anyhow::Result<u64> {
        masters.iter().map(|address| Ok(memory_of(access, address)?.data_bytes())).sum()
    };
    let mut before = None;
    loop {
        let refusal = match check_now(access, moves, allow_eviction) {
            Err(error) if error.is::<DoesNotFit>() => error,
            outcome => return outcome,
        };
        // A master may still be deleting the keys of an earlier move.
        let now = data_bytes()?;
        if before.replace(now).is_some_and(|before| before < now + FREED_BYTES_MIN) {
            return Err(refusal);
        }
        std::thread::sleep(FREEING_INTERVAL);
    }
}

fn memory_of(access: &Access, address: &str) -> anyhow::Result<NodeMemory> {
    Ok(NodeMemory::new(address, &access.connect(address)?.text(&["INFO"])?))
}

fn check_now(access: &Access, moves: &[PlannedMove], allow_eviction: bool) -> anyhow::Result<()> {
    let memory = |address| memory_of(access, address);
    let mut targets = BTreeMap::new();
    for address in moves.iter().map(|one| one.to.as_str()).collect::<BTreeSet<_>>() {
        let target = memory(address)?;
        if target.is_limited() && !(allow_eviction && target.evicts()) {
            targets.insert(address, target);
        }
    }
    if targets.is_empty() {
        return Ok(());
    }
    let mut sources = BTreeMap::new();
    for address in moves.iter().map(|one| one.from.as_str()).collect::<BTreeSet<_>>() {
        sources.insert(address, memory(address)?);
    }
    let total = sources.values().map(NodeMemory::data_bytes).sum();
    if targets.values().all(|target| target.check(total).is_ok()) {
        return Ok(());
    }
    let mut sizes = vec![0; Slot::COUNT.into()];
    for (address, source) in &sources {
        measure(access, address, source, &mut sizes)
            .with_context(|| format!("cannot measure the slots of {address}"))?;
    }
    for (address, target) in &targets {
        let incoming = moves.iter().filter(|one| one.to == *address);
        let slots = incoming.flat_map(|one| one.range.0..=one.range.1);
        target.check(slots.map(|slot| sizes[usize::from(slot)]).sum()).map_err(DoesNotFit)?;
    }
    Ok(())
}

/// Fails if the node at `new` could not take over the keys of `master`. It may have some already.
pub(super) fn check_successor(
    access: &Access,
    master: &str,
    new: &str,
    allow_eviction: bool,
) -> anyhow::Result<()> {
    let target = memory_of(access, new)?;
    if !target.is_limited() || (allow_eviction && target.evicts()) {
        return Ok(());
    }
    let source = memory_of(access, master)?;
    // A cache is always at its limit, and is no worse off with the same one.
    if source.is_limited() && source.limit() <= target.limit() {
        return Ok(());
    }
    target.check(source.data_bytes().saturating_sub(target.data_bytes())).map_err(|error| {
        let advice = if error.evicts { ", or accept evictions with --allow-eviction" } else { "" };
        anyhow::anyhow!("{error}, so it cannot take over from {master}. Raise it{advice}")
    })
}

/// A node's keys do not fit into a new `maxmemory`.
#[derive(Debug, thiserror::Error)]
#[error("{0}. Check the unit and raise the limit{EVICTION_ADVICE}")]
struct AboveLimit(LimitTooLow);

/// Fails if the node holds more than `change` allows.
pub(super) fn check_limit(
    client: &mut Client,
    address: &str,
    change: &LimitChange,
) -> anyhow::Result<()> {
    let info = client.text(&["INFO", "memory"])?;
    Ok(change.check(address, |name| field(&info, name)).map_err(AboveLimit)?)
}

/// Fails if a running node holds more than it could after a restart with these settings of its own.
/// The other nodes are skipped, because the restart may be what repairs them.
pub(super) fn check_restart(
    access: &Access,
    nodes: &[String],
    next: &LimitChange,
) -> anyhow::Result<()> {
    if next.is_empty() {
        return Ok(());
    }
    for address in nodes {
        let Ok(mut client) = access.connect(address) else { continue };
        let mut change = next.clone();
        // Cluster-wide settings override a node's own.
        if let Ok(Value::Array(parts)) = client.call(&["SLOTWARD", "SETTINGS"]) {
            let pairs = parts.get(1).and_then(Value::as_array).unwrap_or_default();
            for name in pairs.iter().step_by(2).filter_map(Value::as_str) {
                change.set(name, None);
            }
        }
        match check_limit(&mut client, address, &change) {
            Err(error) if error.is::<AboveLimit>() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn measure(
    access: &Access,
    address: &str,
    source: &NodeMemory,
    sizes: &mut [u64],
) -> Result<(), ClientError> {
    let mut client = access.connect_with_timeout(address, MEASURE_TIMEOUT)?;
    let mut read = |metric| {
        let stats = client.call(&["CLUSTER", "SLOT-STATS", "ORDERBY", metric])?;
        source.add_slot_sizes(&stats, metric, sizes);
        Ok(())
    };
    match read("memory-bytes") {
        // Valkey lacks this metric.
        Err(ClientError::ErrorReply(..)) => read("key-count"),
        outcome => outcome,
    }
}
