//! Tracks unwritten replies that expose data.
//!
//! A connection may hold them while it yields in a long batch, or waits for a slot, the disk or
//! replicas. They can be sent only under the master's lease, so a handover waits for them first.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::node::role::RoleWord;

/// Worker rounds to yield, so that runnable connections can write.
const YIELD_ROUNDS: usize = 16;
/// Maximum wait for the remaining connections. Commands are paused in the meantime.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The number of a worker's connections with pending replies.
#[derive(Debug, Clone, Default)]
pub struct PendingReplyCount(Rc<Cell<usize>>);

/// Counts one connection as having pending replies, until dropped.
#[derive(Debug)]
pub(crate) struct PendingReplies {
    /// The role under which the replies were produced.
    pub role: RoleWord,
    count: Option<PendingReplyCount>,
}

impl PendingReplies {
    /// Adds one to `count`, if the replies are for a socket.
    #[inline]
    pub(crate) fn new(role: RoleWord, count: Option<PendingReplyCount>) -> PendingReplies {
        count.iter().for_each(|count| count.0.update(|count| count + 1));
        PendingReplies { role, count }
    }
}

impl PendingReplyCount {
    /// Whether no replies are pending.
    pub fn is_zero(&self) -> bool {
        self.0.get() == 0
    }

    /// Waits briefly until no replies are pending. The caller must have paused execution.
    pub(crate) async fn drained(&self) {
        let started_at = Instant::now();
        for round in 0.. {
            match round {
                _ if self.is_zero() => return,
                ..YIELD_ROUNDS => tokio::task::yield_now().await,
                _ if started_at.elapsed() >= DRAIN_TIMEOUT => return,
                _ => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }
}

impl Drop for PendingReplies {
    #[inline]
    fn drop(&mut self) {
        self.count.iter().for_each(|count| count.0.update(|count| count - 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::role::RoleView;

    fn run(test: impl Future<Output = ()>) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().build_local(tokio::runtime::LocalOptions::default());
        runtime.expect("a runtime without i/o").block_on(test);
    }

    #[test]
    fn waits_for_a_yielding_connection() {
        let count = PendingReplyCount::default();
        let owed = PendingReplies::new(RoleView::new(true).load(), Some(count.clone()));
        run(async {
            tokio::task::spawn_local(async move {
                for _ in 0..YIELD_ROUNDS / 2 {
                    tokio::task::yield_now().await;
                }
                drop(owed);
            });
            count.drained().await;
        });
        assert!(count.is_zero());
    }

    #[test]
    fn wait_times_out() {
        let count = PendingReplyCount::default();
        let _stuck = PendingReplies::new(RoleView::new(true).load(), Some(count.clone()));
        run(count.drained());
        assert!(!count.is_zero());
    }
}
