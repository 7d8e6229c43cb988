//! Many new vectors are linked by all processors, as after a start.
//!
//! Threads find places side by side, under the index's lock for readers. Each then takes the lock for writers, for
//! a fraction of that time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::helpers::thread_count;
use super::index::SearchIndex;
use crate::platform::threads::Courtesy;

/// Fewer vectors are not worth other threads.
const VECTORS_MIN: usize = 256;
/// So many are linked before the threads end, and other work has its turn.
const VECTORS_MAX: usize = 2048;

/// Links some of the vectors that wait, if they are many, until something else is urgent. Says whether it tried.
pub(super) fn link_many(index: &SearchIndex, is_urgent: impl Fn() -> bool + Sync) -> bool {
    let vectors: Vec<_> = index.content.read().index.new_vectors().take(VECTORS_MAX).collect();
    if vectors.len() < VECTORS_MIN {
        return false;
    }
    let next = AtomicUsize::new(0);
    let link = || {
        let mut courtesy = Courtesy::new();
        while let Some(vector) = vectors.get(next.fetch_add(1, Ordering::Relaxed)) {
            let place = index.content.read().index.place_vector(*vector);
            if let Some(place) = place {
                index.content.write().index.link_vector(&place);
            }
            if is_urgent() || index.dropped.load(Ordering::Relaxed) {
                break;
            }
            courtesy.give_way();
        }
    };
    thread::scope(|scope| {
        for _ in 1..thread_count() {
            // It stands back as this one does. Without it the others do its share.
            let _helper =
                thread::Builder::new().name("search-link".into()).spawn_scoped(scope, link);
        }
        link();
    });
    true
}
