//! Lets replicas catch up before a master shuts down (`shutdown-timeout`).
//!
//! Writes are paused in the meantime, so that the replicas can catch up. Reads are served.

use std::time::Duration;

use slotward_node_base::platform::clock;
use slotward_node_base::services::pause::Paused;
use slotward_node_base::services::shutdown::ReplicaCatchUp;
use slotward_types::{Millis, ReplOffset};

use crate::node::Node;
use crate::replication::UNTIL_RELEASED;
use crate::state::replicas::{Replica, ReplicaState};

/// Recheck interval when no acknowledgement arrives.
const TICK: Duration = Duration::from_millis(100);

/// Share of the timeout reserved for the handover, in thousandths.
const HANDOVER_PERMILLE: u64 = 200;

/// The replicas that must catch up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DrainScope {
    /// Every streaming replica.
    All,
    /// One promotable replica. The other replicas catch up from it after the failover.
    Successor,
}

/// Waits up to `shutdown-timeout` seconds until the process can exit without data loss. In a
/// managed shard, `leave` asks the sentinels to promote a replica, if one is eligible.
pub async fn drain_for_shutdown(node: &Node, leave: impl Future<Output = ()>) {
    let seconds = node.live.load().settings.shutdown_timeout;
    let is_managed = node.role.load().is_managed();
    let millis_per_second = if is_managed { 1000 - HANDOVER_PERMILLE } else { 1000 };
    let deadline = clock::boot_now() + Millis(seconds.saturating_mul(millis_per_second));
    if is_managed {
        // Keep serving meanwhile. The last second is left for the replica to catch up.
        while has_no_usable_successor(node) && clock::boot_now() + Millis(1000) < deadline {
            tokio::time::sleep(TICK).await;
        }
        wait(node, deadline, DrainScope::Successor).await;
        // Keep serving writes until there is a new master.
        cancel_drain(node);
    }
    leave.await;
    wait(node, deadline, DrainScope::All).await;
}

/// Whether this master has replicas, but each awaits its DNS record or its search indexes.
fn has_no_usable_successor(node: &Node) -> bool {
    let map = node.cluster.slot_map.load();
    let replicas = awaited_replicas(node);
    let host =
        |replica: &Replica| Some(&map.topology().nodes.get(&replica.peer.member?.node)?.host);
    !replicas.is_empty()
        && replicas.iter().all(|replica| {
            replica.is_indexing()
                || host(replica).is_some_and(|host| node.cluster.directory.is_dns_stale(host))
        })
}

/// Resumes the writes that [`drain_for_shutdown`] paused.
pub fn cancel_drain(node: &Node) {
    if node.process.shutdown.set_catch_up(None).is_some() {
        node.pause.release_hold();
    }
}

async fn wait(node: &Node, deadline: Millis, scope: DrainScope) {
    if clock::boot_now() >= deadline || awaited_replicas(node).is_empty() {
        return;
    }
    // The pause begins in the barrier, so no write is still running and none follows `end`.
    let pause = || {
        node.pause.hold(Paused::Writes, UNTIL_RELEASED);
        request_catch_up(node, deadline)
    };
    let end = node.barrier.run(pause).await;
    wait_for_acks(node, end, deadline, scope).await;
}

/// Like [`drain_for_shutdown`], while a script keeps the barrier from being raised. There is no
/// handover: the sentinels promote a replica when the process exits.
pub async fn drain_around_script(node: &Node) {
    /// The script has taken most of the timeout. This share is left, in thousandths.
    const REMAINING_PERMILLE: u64 = 200;
    let seconds = node.live.load().settings.shutdown_timeout;
    let deadline = clock::boot_now() + Millis(seconds.saturating_mul(REMAINING_PERMILLE));
    node.pause.hold(Paused::Writes, UNTIL_RELEASED);
    node.wait_for_workers().await;
    // The script's guard keeps any role change from running during this append.
    let end = request_catch_up(node, deadline);
    wait_for_acks(node, end, deadline, DrainScope::All).await;
}

/// Asks the replicas to acknowledge the end of the log, and returns it.
fn request_catch_up(node: &Node, deadline: Millis) -> ReplOffset {
    let end = node.replication.offset();
    node.process.shutdown.set_catch_up(Some(ReplicaCatchUp { target_offset: end, deadline }));
    // Do not append without a lease: a new master may already be writing from this offset.
    if node.role.holds_lease(node.role.load()) {
        node.replication.request_acks();
    }
    end
}

async fn wait_for_acks(node: &Node, end: ReplOffset, deadline: Millis, scope: DrainScope) {
    let replication = &node.replication;
    if is_caught_up(node, end, scope) {
        return;
    }
    tracing::info!("Waiting for replicas before shutting down.");
    loop {
        let mut acked = std::pin::pin!(replication.replicas.ack_notify().notified());
        acked.as_mut().enable();
        if is_caught_up(node, end, scope) || clock::boot_now() >= deadline {
            return;
        }
        let _result = tokio::time::timeout(TICK, acked).await;
    }
}

/// The replicas to wait for. Empty on a replica, whose master has all its data.
fn awaited_replicas(node: &Node) -> Vec<std::sync::Arc<Replica>> {
    if node.replication.is_following() {
        return Vec::new();
    }
    let mut replicas = node.replication.replicas.all();
    replicas.retain(|replica| replica.is_follower);
    replicas
}

fn is_caught_up(node: &Node, end: ReplOffset, scope: DrainScope) -> bool {
    let replicas = awaited_replicas(node);
    match scope {
        DrainScope::All => replicas.iter().all(|replica| replica.acked() >= end),
        DrainScope::Successor => {
            let map = node.cluster.slot_map.load();
            let identity = *node.replication.identity.lock();
            let shard = identity.and_then(|identity| map.topology().shard_of(identity.node));
            let is_promotable = |replica: &Replica| {
                let members = shard.map(|shard| &shard.in_sync.members);
                replica.peer.member.is_some_and(|member| {
                    members.is_some_and(|set| set.iter().any(|it| it.node == member.node))
                })
            };
            let has_acked = |replica: &&std::sync::Arc<Replica>| replica.acked() >= end;
            replicas.is_empty() || replicas.iter().filter(has_acked).any(|it| is_promotable(it))
        }
    }
}

/// Logs how far each replica lags at shutdown.
pub fn report_lag(node: &Node) {
    let replicas = awaited_replicas(node);
    // Later log entries are not client writes.
    let end = node
        .process
        .shutdown
        .catch_up()
        .map_or(node.replication.offset(), |catch_up| catch_up.target_offset);
    let mut in_sync = 0;
    for replica in &replicas {
        let behind = end.0.saturating_sub(replica.acked().0);
        if behind == 0 {
            in_sync += 1;
            continue;
        }
        let lag = if replica.state() == ReplicaState::Online { replica.lag_seconds() } else { 0 };
        tracing::warn!(
            "Lagging replica {}:{} reported offset {behind} behind master, lag={lag}, state={}.",
            replica.ip,
            replica.peer.listening_port,
            replica.state().name()
        );
    }
    if !replicas.is_empty() {
        let count = replicas.len();
        tracing::info!("{in_sync} of {count} replicas are in sync when shutting down.");
    }
}
