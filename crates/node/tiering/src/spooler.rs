//! The thread that keeps snapshots from filling the tier. It moves the segments that only they still
//! need to the data directory, which is sized for snapshots.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_engine::state::tier::Spool;
use slotward_runtime::threads::pin_to_cpus;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(node: &Node) {
    pin_to_cpus(&node.live.load().settings.bio_cpulist);
    let tier = node.tier().expect("the tier is open");
    let segment_bytes = tier.store.geometry().segment_bytes as u64;
    let mut spool = Spool::default();
    let mut is_failing = false;
    while !node.process.shutdown.is_stopping() {
        spool.close_if_unused();
        let Some(segment) = tier.store.next_retained() else {
            tier.spooler_wakeup.wait(Some(IDLE_INTERVAL));
            continue;
        };
        let dir = node.live.load().settings.dir.clone();
        // The snapshot's own file must still fit.
        let room = spool.reserve(Path::new(&dir), segment_bytes, node.data_bytes());
        tier.is_spooling.store(room.is_ok(), Ordering::Relaxed);
        let outcome = room.and_then(|copy| segment.move_to(copy));
        tier.is_spooling.store(false, Ordering::Relaxed);
        if let Err(error) = &outcome {
            if !is_failing {
                tracing::warn!(
                    "A snapshot keeps the tier full, because its values cannot be moved to {dir}: \
                     {error}"
                );
            }
            std::thread::sleep(IDLE_INTERVAL);
        }
        is_failing = outcome.is_err();
    }
}
