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
struct Gate {
    is_awaited: AtomicBool,
    opened: Notify,
}

/// Per-worker wakeup signals for connections with held replies.
#[derive(Debug)]
pub(crate) struct Gates(Vec<Gate>);

/// A worker's waiting connections.
#[derive(Debug)]
pub(crate) struct Held {
    /// The worker's index.
    worker: u16,
    connections: RefCell<Vec<Waker>>,
}

impl Held {
    /// Creates an empty list for this worker.
    pub(crate) fn new(worker: u16) -> Held {
        Held { worker, connections: RefCell::default() }
    }
}

impl Gates {
    /// Creates one signal per worker.
    pub(crate) fn new(workers: usize) -> Gates {
        Gates((0..workers).map(|_| Gate::default()).collect())
    }

    /// Wakes all waiters to recheck their condition.
    pub(crate) fn open(&self) {
        // A waiter sets the flag and then rechecks the state; a notifier updates the state and then
        // checks the flag. So at least one sees the other.
        for gate in &self.0 {
            if gate.is_awaited.swap(false, Ordering::SeqCst) {
                gate.opened.notify_one();
            }
        }
    }

    /// Waits until `verdict` returns `Some`, re-evaluating it on every wakeup.
    pub(crate) async fn pass<T>(&self, held: &Held, verdict: impl Fn() -> Option<T>) -> T {
        poll_fn(|context| {
            if let Some(verdict) = verdict() {
                return Poll::Ready(verdict);
            }
            held.connections.borrow_mut().push(context.waker().clone());
            self.0[usize::from(held.worker)].is_awaited.store(true, Ordering::SeqCst);
            match verdict() {
                Some(verdict) => Poll::Ready(verdict),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Forwards wakeups to a worker's connections. Runs for the life of the worker.
    pub(crate) async fn attend(&self, held: &Held) {
        let gate = &self.0[usize::from(held.worker)];
        loop {
            gate.opened.notified().await;
            let connections = std::mem::take(&mut *held.connections.borrow_mut());
            connections.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn who_waits_looks_again_when_the_gates_open() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let (gates, held, news) = (Gates::new(2), Held::new(1), Cell::new(None));
        runtime.block_on(async {
            let passed = gates.pass(&held, || news.get());
            let telling = async {
                tokio::task::yield_now().await;
                gates.open();
                tokio::task::yield_now().await;
                news.set(Some(7));
                gates.open();
                std::future::pending().await
            };
            tokio::select! {
                verdict = passed => assert_eq!(verdict, 7),
                () = gates.attend(&held) => unreachable!("it lasts as long as the worker"),
                () = telling => unreachable!("it has told"),
            }
        });
    }
}
