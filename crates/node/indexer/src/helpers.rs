//! A thread pool for bulk indexing, such as after startup.

use std::num::NonZero;
use std::thread;

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use slotward_search::{Job, Threads};

/// More threads would not help: part of the work is serial.
const THREADS_MAX: usize = 8;

/// The number of threads that build an index.
pub(super) fn thread_count() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX)
}

/// A thread pool that includes its creating thread, so the creator never waits for a job that has
/// not started.
pub(super) struct IndexingPool(ThreadPool);

impl IndexingPool {
    /// Returns `None` on a single CPU or if spawning fails. Call at most once per thread.
    pub(super) fn start() -> Option<IndexingPool> {
        let pool = ThreadPoolBuilder::new()
            .num_threads(Some(thread_count()).filter(|count| *count > 1)?)
            .use_current_thread()
            .thread_name(|number| format!("search-{number}"));
        pool.build().ok().map(IndexingPool)
    }
}

impl Threads for IndexingPool {
    fn count(&self) -> usize {
        self.0.current_num_threads()
    }

    fn run(&self, jobs: Vec<Job<'_>>) {
        self.0.scope_fifo(|scope| jobs.into_iter().for_each(|job| scope.spawn_fifo(|_| job())));
    }
}
