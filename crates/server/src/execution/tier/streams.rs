//! Waits for the tier on behalf of a stream of commands: from a master, the AOF, a slot move or
//! another region.

use slotward_commands::CommandId;
use slotward_keyspace::{DbIndex, Locked};
use slotward_resp::Args;
use slotward_tier::Prefetch;

use super::lookup::Lookup;
use crate::execution::eviction::RETRY_DELAY;
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::services::tier::{Tier, TierStatus};

/// Waits for room in memory, and reads the values of these commands. Commands beyond `bytes_max` of
/// values are left out. Keep the result until they have run.
pub(crate) async fn prepare_to_apply<'a>(
    worker: &Worker,
    tier: &Tier,
    commands: impl Iterator<Item = (CommandId, DbIndex, Args<'a>)>,
    bytes_max: usize,
) -> Vec<Prefetch> {
    let node = &worker.node;
    while must_wait(node) {
        tier.wakeup.notify();
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let locations = {
        let _barrier_guard = worker.participant.enter();
        let live = node.live.load();
        let mut no_slots = Locked::new();
        let mut lookup = Lookup::new(node, &live, &mut no_slots, DbIndex(0));
        for (id, db, argv) in commands {
            if lookup.bytes >= bytes_max {
                break;
            }
            lookup.db = db;
            lookup.add_command(id, argv);
        }
        lookup.finish()
    };
    if locations.is_empty() { Vec::new() } else { tier.prefetch(&locations).await }
}

/// A link must be able to finish what it has received, because a role change waits for that. Beside a
/// stalled tier, it stops receiving instead.
fn must_wait(node: &Node) -> bool {
    let is_behind = node.is_above_limit_with_tier(TierStatus::Working)
        || node.is_above_limit_with_tier(TierStatus::Stalled)
            && node.persistence.loading.is_active();
    is_behind && !node.process.shutdown.is_stopping()
}
