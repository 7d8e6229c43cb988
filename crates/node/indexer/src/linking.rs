//! Links a backlog of new vectors into the HNSW graph in parallel, such as after startup.
//!
//! Threads search for neighbours concurrently under the index's read lock, then each briefly takes
//! the write lock to link.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use slotward_runtime::threads::Yielder;

use super::helpers::thread_count;
use super::index::SearchIndex;

/// Minimum backlog that justifies extra threads.
const VECTORS_MIN: usize = 256;
/// Maximum vectors per pass, after which the threads exit and other work can run.
const VECTORS_MAX: usize = 2048;

/// Links pending vectors until `should_stop` returns true. Returns false, without linking, if the
/// backlog is too small.
pub(super) fn link_vector_backlog(
    index: &SearchIndex,
    should_stop: impl Fn() -> bool + Sync,
) -> bool {
    let vectors: Vec<_> = index.content.read().index.new_vectors().take(VECTORS_MAX).collect();
    if vectors.len() < VECTORS_MIN {
        return false;
    }
    let next = AtomicUsize::new(0);
    let link = || {
        let mut yielder = Yielder::new();
        while let Some(vector) = vectors.get(next.fetch_add(1, Ordering::Relaxed)) {
            let placement = index.content.read().index.place_vector(*vector);
            if let Some(placement) = placement {
                index.content.write().index.link_vector(&placement);
            }
            if should_stop() || index.dropped.load(Ordering::Relaxed) {
                break;
            }
            yielder.maybe_yield();
        }
    };
    thread::scope(|scope| {
        for _ in 1..thread_count() {
            // If spawning fails, the others do its work.
            let _helper =
                thread::Builder::new().name("search-link".into()).spawn_scoped(scope, link);
        }
        link();
    });
    true
}
