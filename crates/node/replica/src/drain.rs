//! Lets replicas catch up before a master shuts down (`shutdown-timeout`).
//!
//! Writes are paused in the meantime, so that the replicas can catch up. Reads are served.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_clients::pause::Paused;
use slotward_engine::node::Node;
use slotward_engine::state::replicas::{Replica, ReplicaState};
use slotward_engine::state::shutdown::ReplicaCatchUp;
use slotward_runtime::clock;
use slotward_storage::saves;
use slotward_types::{Millis, NodeId, ReplOffset};

/// Recheck interval when no acknowledgement arrives.
const TICK: Duration = Duration::from_millis(100);

/// After waiting this long for replicas, the master saves a snapshot while it waits.
const SAVE_DELAY: Duration = Duration::from_millis(500);

/// Share of the timeout reserved for the handover, in thousandths.
const HANDOVER_PERMILLE: u64 = 200;

/// The replicas that must catch up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DrainScope {
    /// Every connected replica and, in a managed shard, a promotable one.
    All,
    /// One promotable replica. The other replicas catch up from it after the failover.
    Successor,
}

/// The links that one shutdown waits for.
///
/// A handover that fails confirms the master in a new epoch, which closes its links. Those stay here
/// until their replicas reconnect, because the replicas still need the last writes.
struct Drain<'n> {
    node: &'n Node,
    deadline: Millis,
    links: Vec<Arc<Replica>>,
}

/// Waits up to `shutdown-timeout` seconds until the process can exit without data loss. In a
/// managed shard, `leave` asks the sentinels to promote a replica, if one is eligible.
pub async fn drain_for_shutdown(node: &Node, leave: impl Future<Output = ()>) {
    let seconds = node.live.load().settings.shutdown_timeout;
    let is_managed = node.role.load().is_managed();
    let millis_per_second = if is_managed { 1000 - HANDOVER_PERMILLE } else { 1000 };
    let deadline = clock::boot_now() + Millis(seconds.saturating_mul(millis_per_second));
    let mut drain = Drain::new(node, deadline);
    if is_managed {
        // Keep serving meanwhile. The last second is left for the replica to catch up.
        while has_no_usable_successor(node) && clock::boot_now() + Millis(1000) < deadline {
            tokio::time::sleep(TICK).await;
        }
        // Keep serving writes until there is a new master. Without a successor, and with the time
        // nearly used up, they might reach neither a replica nor the disk.
        if drain.wait(DrainScope::Successor).await {
            cancel_drain(node);
        }
    }
    leave.await;
    drain.wait(DrainScope::All).await;
}

/// Whether this master has replicas, but each awaits its DNS record or its search indexes.
fn has_no_usable_successor(node: &Node) -> bool {
    let map = node.cluster.slot_map.load();
    let replicas = connected_replicas(node);
    let host = |replica: &Replica| Some(&map.topology().nodes.get(&member_id(replica)?)?.host);
    !replicas.is_empty()
        && replicas.iter().all(|replica| {
            replica.is_indexing()
                || host(replica).is_some_and(|host| node.cluster.directory.is_dns_stale(host))
        })
}

/// Resumes the commands that the shutdown has paused.
pub fn cancel_drain(node: &Node) {
    node.process.shutdown.set_catch_up(None);
    node.pause.release_shutdown_hold();
}

/// Like [`drain_for_shutdown`], while a script keeps the barrier from being raised. There is no
/// handover: the sentinels promote a replica when the process exits.
pub async fn drain_around_script(node: &Node) {
    /// The script has taken most of the timeout. This share is left, in thousandths.
    const REMAINING_PERMILLE: u64 = 200;
    let seconds = node.live.load().settings.shutdown_timeout;
    let deadline = clock::boot_now() + Millis(seconds.saturating_mul(REMAINING_PERMILLE));
    node.pause.hold_for_shutdown(Paused::Writes);
    node.wait_for_workers().await;
    // The script's guard keeps any role change from running during this append.
    let end = request_catch_up(node, deadline);
    Drain::new(node, deadline).wait_for_acks(end, DrainScope::All).await;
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

impl<'n> Drain<'n> {
    fn new(node: &'n Node, deadline: Millis) -> Self {
        Drain { node, deadline, links: connected_replicas(node) }
    }

    /// Returns `false` if the time has run out.
    async fn wait(&mut self, scope: DrainScope) -> bool {
        let Drain { node, deadline, .. } = *self;
        self.update_links();
        let has_replicas = !self.links.is_empty() || !in_sync_replicas(node).is_empty();
        if clock::boot_now() >= deadline || !has_replicas {
            return !has_replicas;
        }
        // The pause begins in the barrier, so no write is still running and none follows `end`.
        let pause = || {
            node.pause.hold_for_shutdown(Paused::Writes);
            request_catch_up(node, deadline)
        };
        let end = node.barrier.run(pause).await;
        tokio::select! {
            () = self.wait_for_acks(end, scope) => {}
            never = save_meanwhile(node) => match never {},
        }
        self.is_caught_up(end, scope)
    }

    async fn wait_for_acks(&mut self, end: ReplOffset, scope: DrainScope) {
        if self.is_caught_up(end, scope) {
            return;
        }
        tracing::info!("Waiting for replicas before shutting down.");
        let acks = self.node.replication.replicas.ack_notify();
        loop {
            let mut acked = std::pin::pin!(acks.notified());
            acked.as_mut().enable();
            if self.is_caught_up(end, scope) || clock::boot_now() >= self.deadline {
                return;
            }
            let _result = tokio::time::timeout(TICK, acked).await;
        }
    }

    fn update_links(&mut self) {
        let connected = connected_replicas(self.node);
        let is_master = !self.node.replication.is_following();
        let has_link = |id| connected.iter().any(|link| member_id(link) == Some(id));
        self.links.retain(|link| {
            is_master && was_closed_here(link) && member_id(link).is_some_and(|id| !has_link(id))
        });
        self.links.extend(connected);
    }

    fn is_caught_up(&mut self, end: ReplOffset, scope: DrainScope) -> bool {
        self.update_links();
        // Nothing more can reach a closed link, and only client writes are worth a new one.
        let last_write = self.node.replication.last_write_offset().min(end);
        let has_data =
            |link: &Replica| link.acked() >= if was_closed_here(link) { last_write } else { end };
        let mut open_links = self.links.iter().filter(|link| !was_closed_here(link));
        if scope == DrainScope::All && !open_links.all(|link| has_data(link)) {
            return false;
        }
        let in_sync = in_sync_replicas(self.node);
        let mut expects_successor = false;
        for link in &self.links {
            let Some(id) = member_id(link) else { continue };
            if has_data(link) && in_sync.contains(&id) {
                return true;
            }
            // It joins the in-sync set when it has caught up.
            expects_successor |= !was_closed_here(link) || !has_data(link);
        }
        // A member without a link could be promoted as it is. It reconnects or leaves the set.
        let (replicated, _) = self.node.in_sync.status(last_write);
        !expects_successor && (in_sync.is_empty() || replicated >= last_write)
    }
}

/// Saves the data while writes are paused. A supervisor may allow no more time than the wait for a
/// stalled replica takes, as Docker does.
async fn save_meanwhile(node: &Node) -> Infallible {
    tokio::time::sleep(SAVE_DELAY).await;
    if saves::saves_on_shutdown(node, node.process.shutdown.options()) {
        // A running save may lack the last writes.
        if node.persistence.saves.pending_request() != Some(node.stats.changes()) {
            node.persistence.saves.stop();
        }
        node.request_save();
    }
    std::future::pending().await
}

/// Whether this node has ended the link for a role change.
fn was_closed_here(link: &Replica) -> bool {
    link.must_disconnect.load(Ordering::Acquire)
}

fn member_id(link: &Replica) -> Option<NodeId> {
    link.peer.member.map(|member| member.node)
}

/// The replicas that follow the log. Empty on a replica, whose master has all its data.
fn connected_replicas(node: &Node) -> Vec<Arc<Replica>> {
    if node.replication.is_following() {
        return Vec::new();
    }
    let mut replicas = node.replication.replicas.all();
    replicas.retain(|replica| replica.is_follower);
    replicas
}

/// The replicas that the sentinels may promote. Empty unless this node is the master of a shard.
fn in_sync_replicas(node: &Node) -> Vec<NodeId> {
    let identity = *node.replication.identity.lock();
    let Some(me) = identity.filter(|_| !node.replication.is_following()) else { return Vec::new() };
    let map = node.cluster.slot_map.load();
    let Some(shard) = map.topology().shard_of(me.node) else { return Vec::new() };
    shard.in_sync.members.iter().map(|member| member.node).filter(|&id| id != me.node).collect()
}

/// Logs how far each replica lags at shutdown.
pub fn report_lag(node: &Node) {
    let replicas = connected_replicas(node);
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
