//! Lets replicas catch up before a master shuts down (`shutdown-timeout`).
//!
//! Writes are paused in the meantime, so that the replicas can catch up. Reads are served.

use std::time::Duration;

use slotward_types::{Millis, ReplOffset};

use crate::node::Node;
use crate::node::shutdown::Awaited;
use crate::platform::clock;
use crate::replication::session::{Replica, State};
use crate::services::pause::Paused;

/// Recheck interval when no acknowledgement arrives.
const TICK: Duration = Duration::from_millis(100);

/// Share of the timeout reserved for the handover, in thousandths.
const HANDOVER_SHARE: u64 = 200;

/// The replicas that must catch up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Who {
    /// Every streaming replica.
    All,
    /// One that the sentinels could promote; the others get the rest from it.
    Successor,
}

/// Waits up to `shutdown-timeout` seconds until the process can exit without data loss. In a
/// managed shard, `leave` asks the sentinels to promote a replica, if one is eligible.
pub(crate) async fn leave_in_order(node: &Node, leave: impl Future<Output = ()>) {
    let seconds = node.live.load().settings.shutdown_timeout;
    let is_managed = node.role.load().is_managed();
    let millis_per_second = if is_managed { 1000 - HANDOVER_SHARE } else { 1000 };
    let deadline = clock::boot_now() + Millis(seconds.saturating_mul(millis_per_second));
    if is_managed {
        wait(node, deadline, Who::Successor).await;
        // Keep serving writes until there is a new master.
        stay(node);
    }
    leave.await;
    wait(node, deadline, Who::All).await;
}

/// Resumes the writes that [`drain_for_shutdown`] paused.
pub(crate) fn stay(node: &Node) {
    if node.shutdown.set_awaited(None).is_some() {
        node.pause.let_go();
    }
}

async fn wait(node: &Node, deadline: Millis, who: Who) {
    if clock::boot_now() >= deadline || followers(node).is_empty() {
        return;
    }
    let replication = &node.replication;
    let end = node
        .barrier
        .run(|| {
            node.pause.hold(Paused::Writes, Millis(u64::MAX));
            let end = replication.offset();
            node.shutdown.set_awaited(Some(Awaited { end, deadline }));
            // Without a lease nothing is appended: a successor may have begun where the log ends.
            if node.role.holds_lease(node.role.load()) {
                replication.ask_for_acks();
            }
            end
        })
        .await;
    if has_arrived(node, end, who) {
        return;
    }
    tracing::info!("Waiting for replicas before shutting down.");
    loop {
        let mut acked = std::pin::pin!(replication.replicas.acked().notified());
        acked.as_mut().enable();
        if has_arrived(node, end, who) || clock::boot_now() >= deadline {
            return;
        }
        let _either = tokio::time::timeout(TICK, acked).await;
    }
}

/// The replicas to wait for. Empty on a replica, whose master has all its data.
fn followers(node: &Node) -> Vec<std::sync::Arc<Replica>> {
    if node.replication.is_following() {
        return Vec::new();
    }
    let mut replicas = node.replication.replicas.all();
    replicas.retain(|replica| replica.follows);
    replicas
}

fn has_arrived(node: &Node, end: ReplOffset, who: Who) -> bool {
    let followers = followers(node);
    match who {
        Who::All => followers.iter().all(|replica| replica.acked() >= end),
        Who::Successor => {
            let map = node.slot_map.load();
            let us = *node.replication.us.lock();
            let shard = us.and_then(|us| map.topology().shard_of(us.node));
            let is_promotable = |replica: &Replica| {
                let members = shard.map(|shard| &shard.in_sync.members);
                replica.peer.member.is_some_and(|member| {
                    members.is_some_and(|them| them.iter().any(|it| it.node == member.node))
                })
            };
            let has_all = |replica: &&std::sync::Arc<Replica>| replica.acked() >= end;
            followers.is_empty() || followers.iter().filter(has_all).any(|it| is_promotable(it))
        }
    }
}

/// Logs how far each replica lags at shutdown.
pub(crate) fn report_lag(node: &Node) {
    let followers = followers(node);
    // Later log entries are not client writes.
    let end = node.shutdown.awaited().map_or(node.replication.offset(), |awaited| awaited.end);
    let mut in_sync = 0;
    for replica in &followers {
        let behind = end.0.saturating_sub(replica.acked().0);
        if behind == 0 {
            in_sync += 1;
            continue;
        }
        let lag = if replica.state() == State::Online { replica.lag_seconds() } else { 0 };
        tracing::warn!(
            "Lagging replica {}:{} reported offset {behind} behind master, lag={lag}, state={}.",
            replica.ip,
            replica.peer.listening_port,
            replica.state().word()
        );
    }
    if !followers.is_empty() {
        let count = followers.len();
        tracing::info!("{in_sync} of {count} replicas are in sync when shutting down.");
    }
}
