//! Threads that help to index many documents, as after a start.

use std::num::NonZero;
use std::thread;

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use slotward_search::{Job, Threads};

/// More would only wait: some of the work is left to one thread.
const THREADS_MAX: usize = 8;

/// How many threads build an index.
pub(super) fn thread_count() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX)
}

/// A pool of threads, of which the one that made it is the first. So it never waits for a job that nobody has begun.
/// The others stand back as it does.
pub(super) struct Helpers(ThreadPool);

impl Helpers {
    /// `None` if there is one processor, or there can be no more threads. A thread can call it once.
    pub(super) fn start() -> Option<Helpers> {
        let pool = ThreadPoolBuilder::new()
            .num_threads(Some(thread_count()).filter(|count| *count > 1)?)
            .use_current_thread()
            .thread_name(|number| format!("search-{number}"));
        pool.build().ok().map(Helpers)
    }
}

impl Threads for Helpers {
    fn count(&self) -> usize {
        self.0.current_num_threads()
    }

    fn run(&self, jobs: Vec<Job<'_>>) {
        self.0.scope_fifo(|scope| jobs.into_iter().for_each(|job| scope.spawn_fifo(|_| job())));
    }
}
