//! A thread pool for long queries, which keeps the workers free for other clients.
//!
//! Queries are scheduled round-robin. Threads start on demand and exit after an idle timeout.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use slotward_runtime::barrier::{Barrier, Participant};
use slotward_runtime::threads::{Yielder, prefer_low_latency};
use tokio::sync::oneshot;

/// A query's time slice.
const TIME_SLICE: Duration = Duration::from_micros(250);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one step of work. Returns whether more remains.
type Job = Box<dyn FnMut(&Participant) -> bool + Send>;

/// A node's query thread pool.
#[derive(Default)]
pub struct QueryThreads {
    state: Mutex<State>,
    has_jobs: Condvar,
    /// One per CPU available to the workers; 0 on a single CPU, where a thread gains nothing.
    threads_max: OnceLock<usize>,
}

#[derive(Default)]
struct State {
    /// The run queue.
    jobs: VecDeque<Job>,
    /// The number of running jobs.
    running_jobs: usize,
    threads: usize,
}

impl QueryThreads {
    /// Runs `step` on a pool thread until it returns false, then returns `work`. Dropping the
    /// future cancels the job. If there is no thread, returns `work` untouched.
    pub async fn run<W: Send + 'static>(
        self: &Arc<Self>,
        barrier: &Arc<Barrier>,
        work: W,
        step: fn(&mut W, &Participant) -> bool,
    ) -> W {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if !self.ensure_thread(&mut state, barrier) {
                return work;
            }
            let mut pending = Some((work, sender));
            state.jobs.push_back(Box::new(move |participant| {
                let finished = pending
                    .take_if(|(work, sender)| sender.is_closed() || !step(work, participant));
                finished.map(|(work, sender)| sender.send(work)).is_none()
            }));
        }
        self.has_jobs.notify_one();
        receiver.await.expect("pool threads drain the queue before exiting")
    }

    /// Spawns a thread if all are busy and the limit allows. Returns whether any thread exists.
    fn ensure_thread(self: &Arc<Self>, state: &mut State, barrier: &Arc<Barrier>) -> bool {
        let cpus = || thread::available_parallelism().map_or(1, NonZero::get);
        let limit =
            *self.threads_max.get_or_init(|| Some(cpus()).filter(|count| *count > 1).unwrap_or(0));
        if state.threads < limit.min(state.running_jobs + state.jobs.len() + 1) {
            let threads = self.clone();
            let barrier = barrier.clone();
            let spawned = thread::Builder::new()
                .name("query".into())
                .spawn(move || threads.serve(&barrier.participant()));
            state.threads += usize::from(spawned.is_ok());
        }
        state.threads > 0
    }

    fn serve(&self, participant: &Participant) {
        // Keep normal priority: on a busy machine, queries would otherwise run 100 times slower and
        // time out.
        prefer_low_latency();
        let mut state = self.state.lock();
        let mut yielder = Yielder::low_latency();
        loop {
            let Some(mut job) = state.jobs.pop_front() else {
                if self.has_jobs.wait_for(&mut state, IDLE_TIMEOUT).timed_out()
                    && state.jobs.is_empty()
                {
                    state.threads -= 1;
                    return;
                }
                continue;
            };
            state.running_jobs += 1;
            let unfinished = MutexGuard::unlocked(&mut state, || {
                let deadline = Instant::now() + TIME_SLICE;
                while job(participant) {
                    yielder.maybe_yield();
                    if Instant::now() >= deadline {
                        return Some(job);
                    }
                }
                None
            });
            state.running_jobs -= 1;
            state.jobs.extend(unfinished);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn threads(limit: usize) -> (Arc<QueryThreads>, Arc<Barrier>) {
        let threads = QueryThreads { threads_max: limit.into(), ..QueryThreads::default() };
        (Arc::new(threads), Arc::default())
    }

    #[tokio::test]
    async fn empty_pool_returns_work_unchanged() {
        let (threads, barrier) = threads(0);
        assert_eq!(threads.run(&barrier, 7, |_, _| panic!("the job must not start")).await, 7);
    }

    #[tokio::test]
    async fn one_thread_interleaves_all_queries() {
        let ((threads, barrier), is_over) = (threads(1), Arc::new(AtomicBool::new(false)));
        let long =
            threads.run(&barrier, is_over.clone(), |is_over, _| !is_over.load(Ordering::Relaxed));
        let short = async {
            let counted = threads.run(&barrier, 0, |count, _| {
                *count += 1;
                *count < 1000
            });
            assert_eq!(counted.await, 1000);
            is_over.store(true, Ordering::Relaxed);
        };
        tokio::join!(biased; long, short);
        assert_eq!(threads.state.lock().threads, 1);
    }

    #[tokio::test]
    async fn cancelled_work_is_dropped() {
        let ((threads, barrier), (held, dropped)) = (threads(1), oneshot::channel::<()>());
        tokio::select! {
            biased;
            _ = threads.run(&barrier, held, |_, _| true) => panic!("it has no end"),
            () = std::future::ready(()) => {}
        }
        assert!(dropped.await.is_err());
    }
}
