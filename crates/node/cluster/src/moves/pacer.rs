//! Spaces out the batches of a move's background work.

use std::time::Duration;

use slotward_engine::node::Node;

/// Gives clients CPU time on hosts with few cores.
const PAUSE: Duration = Duration::from_millis(1);

/// Pauses only while clients send requests: the pauses take longer than the work.
#[derive(Default)]
pub(super) struct Pacer {
    /// The node's count after the last batch.
    client_reads: u64,
}

impl Pacer {
    /// Also lets the thread's other tasks run.
    pub(super) async fn after_batch(&mut self, node: &Node) {
        node.replication.wake();
        let reads = node.stats.client_reads();
        if std::mem::replace(&mut self.client_reads, reads) == reads {
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
