//! Executes *orders*, the slow data plane operations such as role changes, one at a time and
//! without blocking heartbeats.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slotward_clients::pause::Paused;
use slotward_engine::blocking;
use slotward_engine::node::Node;
use slotward_failover::{FOREVER, HaltId, MoveEvent, NodeEvent, Registration};
use slotward_replica::FollowOrder;
use slotward_runtime::clock;
use slotward_storage::rollback;
use slotward_topology::{Member, ReleasedGroup, SharedState, SharedStateKind, SlotMap, Topology};
use slotward_types::{Epoch, Millis};
use tokio::sync::{mpsc, oneshot};

use super::agent::Input;
use super::own_state::{Source, StateTracker};
use super::{ClusterChangeError, HANDOVER_TIMEOUT, changes, demotion, release};
use crate::{control, open_slots};

/// Maximum time that commands are paused for one step of a master change.
const PAUSE_MAX: Millis = Millis(1000);
/// The same on a master that has given up its lease. The sentinels decide within the timeout.
const HANDOVER_PAUSE_MAX: Millis = Millis(HANDOVER_TIMEOUT.as_millis() as u64 + PAUSE_MAX.0);
/// The time that a node keeps redirecting clients after a handover.
const LINGER: Duration = Duration::from_millis(50);
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A potentially slow data plane operation.
#[derive(Debug)]
pub(super) enum Order {
    Follow {
        epoch: Epoch,
        master: Member,
        host: String,
        port: u16,
    },
    BecomeMaster {
        epoch: Epoch,
    },
    Detach,
    Halt(HaltId),
    /// The sentinels stopped managing this group. No order follows.
    Release(ReleasedGroup),
    /// Prepares to exit. Notifies the senders once execution has stopped and all replies are
    /// written.
    Stop(Vec<oneshot::Sender<()>>),
    /// Undoes [`Order::Stop`]. The next lease ends its pause.
    Resume,
    /// Applies new cluster-wide state.
    ApplySharedState(SharedStateKind, Source, SharedState),
    /// Writes the keys of a shard that no longer exists to a rollback file.
    SaveAbandonedKeys,
    /// Flushes the data after the node has left its shard, then replies to the client.
    FlushData {
        reply: Result<String, ClusterChangeError>,
        to: oneshot::Sender<Result<String, ClusterChangeError>>,
    },
}

/// Data plane control state, shared by the agent and the order task on one thread.
pub(super) struct DataPlaneControl {
    node: Arc<Node>,
    me: Member,
    /// The state machine's current lease.
    lease: Cell<Option<(Epoch, Millis)>>,
    /// Whether the data belongs to a master rather than being a replica's copy.
    was_master: Cell<bool>,
    /// Whether the sentinels may have sent clients here since this node last followed a master.
    was_advertised: Cell<bool>,
    /// The progress of each kind of cluster-wide state.
    states: [StateTracker; SharedStateKind::ALL.len()],
}

impl DataPlaneControl {
    pub(super) fn new(node: Arc<Node>, me: Member) -> Rc<DataPlaneControl> {
        Rc::new(DataPlaneControl {
            states: SharedStateKind::ALL.map(|kind| StateTracker::new(&node, kind)),
            node,
            me,
            lease: Cell::new(None),
            was_master: Cell::new(false),
            was_advertised: Cell::new(false),
        })
    }

    /// Sets or clears the lease. Workers see it only while the node is master in that epoch, since
    /// the promotion may still be in progress.
    pub(super) fn set_lease(&self, lease: Option<(Epoch, Millis)>) {
        self.lease.set(lease);
        let role = &self.node.role;
        match lease {
            None => role.drop_lease(),
            Some((epoch, until)) => {
                let role_word = role.load();
                if role_word.is_master() && role_word.epoch() == epoch {
                    role.set_lease(until);
                    self.node.end_handover(None);
                }
            }
        }
    }

    /// Extends the lease. That ends no pause, which `DEBUG RELOAD` may hold for longer.
    pub(super) fn renew_lease(&self, epoch: Epoch, until: Millis) {
        let role = &self.node.role;
        let role_word = role.load();
        if role_word.is_master() && role_word.epoch() == epoch && role.holds_lease(role_word) {
            self.lease.set(Some((epoch, until)));
            role.set_lease(until);
        } else {
            self.set_lease(Some((epoch, until)));
        }
    }

    pub(super) fn state(&self, kind: SharedStateKind) -> &StateTracker {
        &self.states[kind as usize]
    }

    /// Whether all queued cluster-wide state has been applied.
    pub(super) fn is_shared_state_applied(&self) -> bool {
        self.states.iter().all(|state| state.is_applied(&self.node))
    }

    /// Notes whether a topology gives this node's address as a master's. After a restart it still does,
    /// until a successor is elected.
    pub(super) fn note_advertised(&self, topology: &Topology) {
        if topology.shard_of(self.me.node).is_some_and(|shard| shard.master.node == self.me.node) {
            self.was_advertised.set(true);
        }
    }

    /// Publishes the slot map. The node serves its slots only once it has become master in the
    /// shard's current epoch.
    pub(super) fn publish(&self, topology: &Arc<Topology>) {
        self.note_advertised(topology);
        let map = SlotMap::new(Arc::clone(topology), Some(self.me.node));
        let role_word = self.node.role.load();
        let shard_epoch = topology.shard_of(self.me.node).map(|shard| shard.epoch);
        let is_acting_master = role_word.is_master() && shard_epoch == Some(role_word.epoch());
        let map = if is_acting_master { map } else { map.with_pending_promotion() };
        let has_lost_shard = topology.has_lost_shard(&control::health(&self.node));
        let map = if has_lost_shard { map.with_lost_shard() } else { map };
        if self.node.is_cluster() {
            open_slots::publish(&self.node, &Arc::new(map));
        } else {
            self.node.cluster.slot_map.store(Arc::new(map));
        }
        self.node.on_slots_changed();
    }

    pub(super) fn republish(&self) {
        let topology = Arc::clone(self.node.cluster.slot_map.load().topology());
        self.publish(&topology);
    }

    fn set_role(&self, master: bool, epoch: Epoch) {
        if epoch > Epoch(0) {
            self.was_master.set(master);
        }
        let was_master = self.node.role.load().is_master();
        self.node.role.set_role(master, epoch);
        // A replica's blocked readers go on waiting under its new master.
        if was_master {
            blocking::on_role_changed(&self.node);
        }
        self.node.in_sync.tick();
        self.republish();
        self.set_lease(self.lease.get());
    }

    async fn execute(&self, order: Order) -> Option<Input> {
        let node = &self.node;
        match order {
            Order::Follow { epoch, master, host, port } => {
                let order = FollowOrder { epoch, master, identity: self.me, host, port };
                return self.follow(order).await.map(Input::Event);
            }
            Order::BecomeMaster { epoch } => {
                // Clients are sent here by now, and the pause of the halt may have ended.
                node.pause.hold(Paused::Everything, clock::boot_now() + PAUSE_MAX);
                slotward_replica::become_master(node, self.me, epoch).await;
                node.resume_regions(epoch).await;
                // The sentinels' next acknowledgements grant the lease, which ends this pause.
                node.pause.hold(Paused::Everything, clock::boot_now() + PAUSE_MAX);
                self.set_role(true, epoch);
                node.cluster.moves.notify(MoveEvent::BecameMaster(epoch));
            }
            Order::Detach => {
                node.cluster.moves.step_down().await;
                slotward_replica::leave_shard(node).await;
                self.was_advertised.set(false);
                self.set_role(true, Epoch(0));
                if node.is_cluster() {
                    // The node serves no slots, so split brain is impossible.
                    node.role.set_lease(FOREVER);
                }
                node.end_handover(None);
            }
            Order::ApplySharedState(kind, source, common) => {
                if let Some(entry) = self.state(kind).apply(node, source, common).await {
                    return Some(Input::Offer(entry));
                }
            }
            Order::SaveAbandonedKeys => {
                // The keys stay in memory either way.
                let slots = slotward_types::Slot::all().collect();
                if let Err(error) = rollback::save_slots(node, &slots).await {
                    tracing::error!("this node has keys of a shard that was given up: {error:#}");
                }
            }
            Order::FlushData { reply, to } => {
                let reply = self.flush_data().await.and(reply);
                // The client may have disconnected.
                drop(to.send(reply));
            }
            Order::Halt(id) => {
                tokio::select! {
                    () = self.drain_and_release_lease() => {}
                    () = interrupt_scripts(node) => {}
                }
                slotward_replica::stop_replicating(node).await;
                return Some(Input::Event(NodeEvent::Halted(id)));
            }
            Order::Release(released) => self.release(released).await,
            Order::Stop(done) => {
                if node.role.load().is_master() {
                    self.drain_and_release_lease().await;
                } else {
                    // Allow time to redirect paused and late clients.
                    tokio::time::sleep(LINGER).await;
                    node.wait_for_workers().await;
                }
                // The receiver may have been dropped.
                for done in done {
                    let _result = done.send(());
                }
            }
            Order::Resume => {
                let role_word = node.role.load();
                if role_word.is_master() && role_word.epoch() > Epoch(0) {
                    node.cluster.moves.notify(MoveEvent::BecameMaster(role_word.epoch()));
                }
                return Some(Input::Event(NodeEvent::Resumed));
            }
        }
        None
    }

    /// Makes this node a replica. If it was a master, returns where its history ended.
    async fn follow(&self, order: FollowOrder) -> Option<NodeEvent> {
        let node = &self.node;
        let before = node.role.load();
        let must_disconnect = self.was_advertised.take() && !node.is_cluster();
        let has_restarted = before.epoch() == Epoch(0);
        if must_disconnect && has_restarted {
            demotion::disconnect_clients_at_once(node);
        }
        let successor = (order.host.clone(), order.port);
        node.cluster.maintenance.set_successor(successor.clone());
        self.set_role(false, order.epoch);
        node.cluster.moves.step_down().await;
        let end = slotward_replica::follow_master(node, order).await;
        node.end_handover(Some(successor));
        if must_disconnect && !has_restarted {
            slotward_tasks::spawn_local(demotion::disconnect_clients(Arc::clone(node)));
        }
        if !before.is_master() || has_restarted {
            return None;
        }
        Some(NodeEvent::HistoryEnded { epoch: before.epoch(), end })
    }

    /// Flushes the data of a node that has left its shard. A master's keys have no other copy, so
    /// they go to a rollback file first.
    async fn flush_data(&self) -> Result<(), ClusterChangeError> {
        let node = &self.node;
        if self.was_master.get() && changes::has_keys(node) {
            let saved = rollback::save_slots(node, &slotward_types::Slot::all().collect()).await;
            saved.map_err(|error| format!("ERR {error:#}"))?;
        }
        changes::flush_data(node).await;
        Ok(())
    }

    async fn release(&self, released: ReleasedGroup) {
        if self.node.role.load().is_master() {
            self.drain_and_release_lease().await;
        }
        self.node.apply_regions(&SharedState::default()).await;
        release::become_unmanaged(&self.node, self.me.node, released).await;
    }

    /// Stops executing data commands, sends pending replies and gives up the lease. Clients are
    /// paused rather than refused: most master changes take a fraction of the maximum pause.
    async fn drain_and_release_lease(&self) {
        let node = &self.node;
        let is_master = node.role.load().is_master();
        if is_master {
            node.cluster.maintenance.begin_handover(&node.pubsub, &node.maintenance_context());
        }
        // A master's lease is no longer renewed, so an earlier end would only refuse its clients.
        let limit = if is_master { HANDOVER_PAUSE_MAX } else { PAUSE_MAX };
        let hold = || node.pause.hold(Paused::Everything, clock::boot_now() + limit);
        // Commands waiting on a paused slot must not execute when its move is abandoned.
        hold();
        node.cluster.moves.step_down().await;
        // The pause starts again here. A slow script may have used it up, and clients would then be
        // refused between the end of the lease and the news of the successor.
        node.barrier.run(hold).await;
        // Replies still pending after this are dropped with the lease.
        node.role.set_draining(true);
        node.flush_replies().await;
        let role_word = node.role.load();
        if role_word.is_master() {
            node.role.drop_lease();
            // Keep a lease of a later epoch, which belongs to a subsequent role change.
            if self.lease.get().is_some_and(|(epoch, _)| epoch == role_word.epoch()) {
                self.lease.set(None);
            }
        }
        node.role.set_draining(false);
    }
}

/// Ends the slow scripts that a handover would wait for. Never returns.
async fn interrupt_scripts(node: &Node) {
    loop {
        tokio::time::sleep(SCRIPT_POLL_INTERVAL).await;
        node.scripts.ask_to_stop();
    }
}

/// Executes orders in FIFO order.
pub(super) async fn run(
    data_plane: Rc<DataPlaneControl>,
    mut orders: mpsc::UnboundedReceiver<Order>,
    inbox: mpsc::UnboundedSender<Input>,
) {
    while let Some(order) = orders.recv().await {
        tracing::debug!(?order, "executing order");
        let is_last = matches!(order, Order::Release(_));
        let input = data_plane.execute(order).await;
        let input = if is_last { Some(Input::Released) } else { input };
        if input.is_some_and(|input| inbox.send(input).is_err()) {
            return;
        }
    }
}

/// Returns the topology with this node's desired registration, even if that is not committed yet.
pub(super) fn with_myself(topology: Arc<Topology>, myself: &Registration) -> Arc<Topology> {
    let me = myself.member;
    let known = topology.nodes.get(&me.node);
    let record = myself.to_node(known);
    if known.is_some_and(|known| known.member() != me || *known == record) {
        return topology;
    }
    let mut topology = Arc::unwrap_or_clone(topology);
    topology.nodes.insert(me.node, record);
    Arc::new(topology)
}
