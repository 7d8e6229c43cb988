//! Waits for the tier on behalf of a stream of commands: from a master, the AOF, a slot move or
//! another region.

use slotward_commands::{CommandId, ValueUse};
use slotward_keyspace::{DbIndex, Locked, loaded_bytes};
use slotward_resp::Args;
use slotward_tier::Prefetch;

use super::lookup::{Lookup, hold, locate, needed_keys};
use super::waits::ROUNDS_MAX;
use crate::memory::eviction::RETRY_DELAY;
use crate::node::Node;
use crate::state::tier::{Tier, TierStatus};
use crate::worker::Worker;

/// A command of a stream, with its database.
pub(crate) type StreamCommand<'a> = (CommandId, DbIndex, Args<'a>);

/// No further unit is read ahead once the values have this size.
const READ_AHEAD_BYTES: usize = 3 << 20;

/// The values of a stream's next units. Keep it until they have run.
#[derive(Default)]
pub(crate) struct Prepared {
    /// The number of units at the end that it does not cover. It covers at least one.
    pub(crate) units_left: usize,
    _values: Vec<Prefetch>,
}

/// Waits for free memory, and reads the values of the first of these units. The caller holds no
/// slot. Cancel safe.
pub(crate) async fn prepare_to_apply<'a>(
    worker: &Worker,
    tier: &Tier,
    mut units: impl ExactSizeIterator<Item = impl Iterator<Item = StreamCommand<'a>>>,
) -> Prepared {
    let node = &worker.node;
    while must_wait(node) {
        tier.wakeup.notify();
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let mut locations = Vec::new();
    let mut bytes = 0;
    let mut values = Vec::new();
    // Derived keys depend on the earlier units, so they are known only just before their own runs.
    let is_about_to_run = units.len() == 1;
    while bytes < READ_AHEAD_BYTES
        && let Some(commands) = units.next()
    {
        for (id, db, argv) in commands {
            let value_use = node.commands.registry().command(id).value_use;
            if is_about_to_run && matches!(value_use, ValueUse::Derived(_)) {
                values.extend(prefetch_derived(worker, tier, (id, db, argv)).await);
            }
            for key in needed_keys(node, id, argv) {
                if let Some(location) = locate(worker, db, key).await {
                    bytes += loaded_bytes(&location);
                    locations.push(location);
                }
            }
        }
    }
    match hold(&locations) {
        Some(held) => values.extend(held),
        None => values.extend(tier.prefetch(&locations).await),
    }
    Prepared { units_left: units.len(), _values: values }
}

/// Reads the values of a command such as `SORT`. Those of each round may name further keys.
async fn prefetch_derived(worker: &Worker, tier: &Tier, call: StreamCommand<'_>) -> Vec<Prefetch> {
    let (id, db, argv) = call;
    let mut values = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let locations = {
            let _barrier_guard = worker.participant.enter();
            let live = worker.node.live.load();
            let mut no_slots = Locked::new();
            let mut lookup = Lookup::new(&worker.node, &live, &mut no_slots, db);
            lookup.add_command(id, argv);
            lookup.finish()
        };
        match hold(&locations) {
            Some(held) => return held,
            None => values = tier.prefetch(&locations).await,
        }
    }
    values
}

/// A link must be able to finish what it has received, because a role change waits for that. Beside a
/// stalled tier, it stops receiving instead.
fn must_wait(node: &Node) -> bool {
    let is_behind = node.is_above_limit_with_tier(TierStatus::Working)
        || node.is_above_limit_with_tier(TierStatus::Stalled)
            && node.persistence.loading.is_active();
    is_behind && !node.process.shutdown.is_stopping()
}
