//! Limits connection setups and teardowns per worker round, so that churn does not starve
//! established clients.
//!
//! A connection takes a permit when it is set up, before its first command, and when it closes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Poll, Waker};

use slotward_engine::output::writing::RoundEnd;
use slotward_engine::worker::Worker;

/// A per-worker limiter and its wait queue.
#[derive(Debug, Default)]
pub(crate) struct ConnectionLimiter {
    waiters: RefCell<VecDeque<Waker>>,
    /// Permits taken since the last refill.
    used_permits: Cell<u32>,
    is_refilling: Cell<bool>,
}

impl ConnectionLimiter {
    /// Waits for a permit. Returns immediately unless churn is high.
    pub(crate) async fn acquire(self: &Rc<Self>, worker: &Rc<Worker>) {
        let per_round = worker.node.live.load().settings.max_new_connections_per_cycle;
        let used = self.used_permits.get();
        // A refill costs an extra poll, so it is put off while permits are plentiful.
        if used >= per_round / 2 && !self.is_refilling.replace(true) {
            slotward_tasks::spawn_local(refill(self.clone(), worker.clone()));
        }
        if used < per_round {
            return self.used_permits.set(used + 1);
        }
        let mut is_waiting = false;
        std::future::poll_fn(|context| {
            if !is_waiting {
                is_waiting = true;
                self.waiters.borrow_mut().push_back(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }
}

/// Refills the permits and wakes waiters each round, until a round has no waiters.
async fn refill(limiter: Rc<ConnectionLimiter>, worker: Rc<Worker>) {
    loop {
        // Resumes after the runtime has polled for I/O.
        tokio::task::yield_now().await;
        // Let this round's replies go out before admitting more connections.
        RoundEnd::default().await;
        let per_round = worker.node.live.load().settings.max_new_connections_per_cycle;
        let mut waiters = limiter.waiters.borrow_mut();
        let woken = waiters.len().min(per_round as usize);
        limiter.used_permits.set(woken as u32);
        if woken == 0 {
            return limiter.is_refilling.set(false);
        }
        // A local client that just got its reply may be waiting for this CPU.
        std::thread::yield_now();
        waiters.drain(..woken).for_each(Waker::wake);
    }
}
