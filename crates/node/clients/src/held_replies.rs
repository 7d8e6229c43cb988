//! Held replies: replies delayed until the writes they reflect are on disk or replicated.
//!
//! Each worker keeps a list of waiting connections. A notifier wakes one task per worker, which
//! wakes them all, so it takes a single system call.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

/// The wakeup signal of one worker.
#[derive(Debug, Default)]
struct WorkerSignal {
    has_waiters: AtomicBool,
    notify: Notify,
}

/// Per-worker wakeup signals for connections with held replies.
#[derive(Debug)]
pub struct HeldReplies(Vec<WorkerSignal>);

/// A worker's waiting connections.
#[derive(Debug)]
pub struct ReplyWaiters {
    /// The worker's index.
    worker: u16,
    connections: RefCell<Vec<Waker>>,
}

impl ReplyWaiters {
    /// Creates an empty list for this worker.
    pub fn new(worker: u16) -> ReplyWaiters {
        ReplyWaiters { worker, connections: RefCell::default() }
    }
}

impl HeldReplies {
    /// Creates one signal per worker.
    pub fn new(workers: usize) -> HeldReplies {
        HeldReplies((0..workers).map(|_| WorkerSignal::default()).collect())
    }

    /// Wakes all waiters to recheck their condition.
    pub fn wake_all(&self) {
        // A waiter sets the flag and then rechecks the state; a notifier updates the state and then
        // checks the flag. So at least one sees the other.
        for signal in &self.0 {
            if signal.has_waiters.swap(false, Ordering::SeqCst) {
                signal.notify.notify_one();
            }
        }
    }

    /// Waits until `verdict` returns `Some`, re-evaluating it on every wakeup.
    pub async fn wait_for<T>(&self, waiters: &ReplyWaiters, verdict: impl Fn() -> Option<T>) -> T {
        poll_fn(|context| {
            if let Some(verdict) = verdict() {
                return Poll::Ready(verdict);
            }
            waiters.connections.borrow_mut().push(context.waker().clone());
            self.0[usize::from(waiters.worker)].has_waiters.store(true, Ordering::SeqCst);
            match verdict() {
                Some(verdict) => Poll::Ready(verdict),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Forwards wakeups to a worker's connections. Runs for the life of the worker.
    pub async fn forward_wakeups(&self, waiters: &ReplyWaiters) {
        let signal = &self.0[usize::from(waiters.worker)];
        loop {
            signal.notify.notified().await;
            let connections = std::mem::take(&mut *waiters.connections.borrow_mut());
            connections.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn waiters_recheck_when_woken() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let (held_replies, waiters, news) =
            (HeldReplies::new(2), ReplyWaiters::new(1), Cell::new(None));
        runtime.block_on(async {
            let passed = held_replies.wait_for(&waiters, || news.get());
            let notifier = async {
                tokio::task::yield_now().await;
                held_replies.wake_all();
                tokio::task::yield_now().await;
                news.set(Some(7));
                held_replies.wake_all();
                std::future::pending().await
            };
            tokio::select! {
                verdict = passed => assert_eq!(verdict, 7),
                () = held_replies.forward_wakeups(&waiters) => unreachable!("it lasts as long as the worker"),
                () = notifier => unreachable!("the notifier does not finish first"),
            }
        });
    }
}
