//! Replies that tell of data and have not been written yet.
//!
//! A connection may hold them for a while: it rests in a long batch, or waits for a slot, the disk or replicas.
//! They can leave only under the master's lease. So a master that hands over waits for them first.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::node::role::RoleWord;

/// Rounds of a worker in which connections get on that wait for nothing but their turn.
const ROUNDS: usize = 16;
/// How long those are waited for that need more. Commands are held meanwhile.
const PATIENCE: Duration = Duration::from_millis(100);

/// How many connections of a worker owe replies.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwedCount(Rc<Cell<usize>>);

/// The replies that one connection owes. It is counted while this exists.
#[derive(Debug)]
pub(crate) struct Owed {
    /// The role in which they were made.
    pub(crate) made_in: RoleWord,
    count: OwedCount,
}

impl OwedCount {
    /// Counts one more connection.
    #[inline]
    pub(crate) fn add(&self, made_in: RoleWord) -> Owed {
        self.0.update(|count| count + 1);
        Owed { made_in, count: self.clone() }
    }

    /// Whether nobody owes anything.
    pub(crate) fn is_zero(&self) -> bool {
        self.0.get() == 0
    }

    /// Waits a moment until nobody owes anything. The caller sees to it that nothing more is executed.
    pub(crate) async fn settled(&self) {
        let begun = Instant::now();
        for round in 0.. {
            match round {
                _ if self.is_zero() => return,
                ..ROUNDS => tokio::task::yield_now().await,
                _ if begun.elapsed() >= PATIENCE => return,
                _ => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }
}

impl Drop for Owed {
    #[inline]
    fn drop(&mut self) {
        self.count.0.update(|count| count - 1);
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
    fn a_connection_that_rests_is_waited_for() {
        let count = OwedCount::default();
        let owed = count.add(RoleView::new(true).load());
        run(async {
            tokio::task::spawn_local(async move {
                for _ in 0..ROUNDS / 2 {
                    tokio::task::yield_now().await;
                }
                drop(owed);
            });
            count.settled().await;
        });
        assert!(count.is_zero());
    }

    #[test]
    fn nobody_is_waited_for_without_end() {
        let count = OwedCount::default();
        let _stuck = count.add(RoleView::new(true).load());
        run(count.settled());
        assert!(!count.is_zero());
    }
}
