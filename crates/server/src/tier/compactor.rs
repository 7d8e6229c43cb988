//! The thread that frees segments, by moving their last values to a new one.

use std::ops::ControlFlow;
use std::time::Duration;

use slotward_keyspace::DbIndex;
use slotward_node::execution::eviction::RETRY_DELAY;
use slotward_node::execution::tier::{lock_briefly, view};
use slotward_node::node::Node;
use slotward_node_base::platform::barrier::Participant;
use slotward_node_base::platform::threads::{Yielder, pin_to_cpus};
use slotward_tier::{AppendError, Item, Location};
use slotward_types::{UnixMillis, slot_of};

const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Writers may be waiting for a full tier.
const FULL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn run(node: &Node) {
    pin_to_cpus(&node.live.load().settings.bio_cpulist);
    let store = &node.tier().expect("the tier is open").store;
    let participant = node.barrier.participant();
    let mut yielder = Yielder::new();
    while !node.process.shutdown.is_stopping() {
        // Without a segment to fill, the victim would be read in vain.
        let Some(victim) = store.next_victim().filter(|_| store.can_compact()) else {
            std::thread::sleep(if store.is_full() { FULL_INTERVAL } else { IDLE_INTERVAL });
            continue;
        };
        victim.scan(|location, item| {
            yielder.maybe_yield();
            move_record(node, &participant, location, item)
        });
    }
}

/// Moves a record if it is live. Waits for its slot and for the disk with nothing locked.
fn move_record(
    node: &Node,
    participant: &Participant,
    location: &Location,
    item: Item<'_>,
) -> ControlFlow<()> {
    let attempt = || {
        let _barrier_guard = participant.enter();
        let mut locked = lock_briefly(node, slot_of(item.key)).ok_or(AppendError::Busy)?;
        let live = node.live.load();
        view(node, &live, &mut locked, DbIndex(0), UnixMillis(0)).move_record(location, item)
    };
    while !node.process.shutdown.is_stopping() {
        match attempt() {
            Ok(()) => return ControlFlow::Continue(()),
            Err(AppendError::Busy) => std::thread::sleep(RETRY_DELAY),
            Err(AppendError::Full | AppendError::TooLarge) => break,
        }
    }
    ControlFlow::Break(())
}
