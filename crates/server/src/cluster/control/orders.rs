//! What the machine orders of the data plane, carried out one after the other beside the heartbeats.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slotward_failover::{HaltId, MoveEvent, NodeEvent, Registration};
use slotward_topology::{Common, CommonKind, Member, Released, SlotMap, Topology};
use slotward_types::{Epoch, Millis};
use tokio::sync::{mpsc, oneshot};

use super::agent::Input;
use super::{NotChanged, changes, release};
use crate::cluster::control;
use crate::cluster::open_slots;
use crate::execution::{self, blocking};
use crate::node::Node;
use crate::persistence::rollback;
use crate::platform::clock;
use crate::replication::FollowOrder;
use crate::services::acl;
use crate::services::pause::Paused;
use crate::{commands::settings, execution::script};

/// How long commands are held at most while the shard changes its master.
const HOLD: Millis = Millis(1000);
/// For how long a node that has handed over goes on telling clients where to go.
const LINGER: Duration = Duration::from_millis(50);

/// An order that takes time.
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
    /// The group was released: the last order.
    Release(Released),
    /// The process is about to end: tells so when nothing more is executed and everything executed
    /// has been answered.
    Stop(Vec<oneshot::Sender<()>>),
    /// This is what all nodes have alike now.
    TakeCommon(CommonKind, Common),
    /// The node has left its shard: lets go of the data, then answers who asked for that.
    Empty {
        answer: Result<String, NotChanged>,
        to: oneshot::Sender<Result<String, NotChanged>>,
    },
}

/// What the data plane has been told: shared by the agent and the orders, on one thread.
pub(super) struct DataPlaneControl {
    node: Arc<Node>,
    me: Member,
    /// The lease that the machine holds now.
    lease: Cell<Option<(Epoch, Millis)>>,
    /// Whether the data are those of a master, and so not a copy.
    was_master: Cell<bool>,
    /// The versions of what all nodes have alike that were last ordered, by kind.
    common: [Cell<u64>; CommonKind::ALL.len()],
}

impl DataPlaneControl {
    pub(super) fn new(node: Arc<Node>, me: Member) -> Rc<DataPlaneControl> {
        Rc::new(DataPlaneControl {
            node,
            me,
            lease: Cell::new(None),
            was_master: Cell::new(false),
            common: Default::default(),
        })
    }

    /// The machine holds this lease, or none. It reaches the workers only while the node has the
    /// role of that epoch: an order to become master may still be under way.
    pub(super) fn set_lease(&self, lease: Option<(Epoch, Millis)>) {
        self.lease.set(lease);
        let role = &self.node.role;
        match lease {
            None => role.end_lease(),
            Some((epoch, until)) => {
                let word = role.load();
                if word.is_master() && word.epoch() == epoch {
                    role.set_lease(until);
                    self.node.pause.let_go();
                }
            }
        }
    }

    /// Whether the topology has another version than was last ordered; it is to be, then.
    pub(super) fn lacks(&self, kind: CommonKind, topology: &Topology) -> bool {
        let version = topology.common(kind).version;
        self.common[kind as usize].replace(version) != version
    }

    /// Whether what was ordered is in force.
    pub(super) fn is_complete(&self) -> bool {
        let is_in_force =
            |kind| super::versions::in_force(&self.node, kind) == self.common[kind as usize].get();
        CommonKind::ALL.into_iter().all(is_in_force)
    }

    /// Publishes who owns what; slots are served only by a node that has become their master, in
    /// this very epoch.
    pub(super) fn publish(&self, topology: &Arc<Topology>) {
        let map = SlotMap::new(Arc::clone(topology), Some(self.me.node));
        let word = self.node.role.load();
        let appointed = topology.shard_of(self.me.node).map(|shard| shard.epoch);
        let acts = word.is_master() && appointed == Some(word.epoch());
        let map = if acts { map } else { map.not_yet_master() };
        let has_lost = topology.has_lost_shard(&control::health(&self.node));
        let map = if has_lost { map.with_a_lost_shard() } else { map };
        if self.node.is_cluster() {
            open_slots::publish(&self.node, &map);
        }
        self.node.slot_map.store(Arc::new(map));
        execution::on_slots(&self.node);
    }

    pub(super) fn publish_again(&self) {
        let topology = Arc::clone(self.node.slot_map.load().topology());
        self.publish(&topology);
    }

    fn set_role(&self, master: bool, epoch: Epoch) {
        if epoch > Epoch(0) {
            self.was_master.set(master);
        }
        self.node.role.set_role(master, epoch);
        blocking::on_role(&self.node);
        self.node.in_sync.tick();
        self.publish_again();
        self.set_lease(self.lease.get());
    }

    async fn carry_out(&self, order: Order) -> Option<NodeEvent> {
        let (node, replication) = (&self.node, &self.node.replication);
        match order {
            Order::Follow { epoch, master, host, port } => {
                let before = node.role.load();
                self.set_role(false, epoch);
                node.moves.step_down().await;
                let order = FollowOrder { epoch, master, us: self.me, host, port };
                let end = replication.follow(node, order).await;
                node.pause.let_go();
                if before.is_master() && before.epoch() > Epoch(0) {
                    return Some(NodeEvent::HistoryEnded { epoch: before.epoch(), end });
                }
            }
            Order::BecomeMaster { epoch } => {
                replication.become_master(node, self.me, epoch).await;
                // Its lease comes with the next answers of the sentinels; then this lets go.
                node.pause.hold(Paused::Everything, clock::boot_now() + HOLD);
                self.set_role(true, epoch);
                node.moves.tell(MoveEvent::BecameMaster(epoch));
            }
            Order::Detach => {
                node.moves.step_down().await;
                replication.detach(node).await;
                self.set_role(true, Epoch(0));
                if node.is_cluster() {
                    // It serves no slot; there is nothing that two could do at once.
                    node.role.set_lease(Millis(u64::MAX));
                }
                node.pause.let_go();
            }
            Order::TakeCommon(CommonKind::Functions, common) => {
                script::take_functions(node, common).await;
            }
            Order::TakeCommon(CommonKind::Users, common) => acl::take_over(node, common).await,
            Order::TakeCommon(CommonKind::Settings, common) => {
                settings::shared::take_over(node, common).await;
            }
            Order::TakeCommon(CommonKind::Indexes, Common { version, payload }) => {
                node.barrier.run(|| node.search.take_common(version, &payload)).await;
            }
            Order::TakeCommon(CommonKind::AuthKeys, common) => node.adopt_keys(&common),
            Order::Empty { answer, to } => {
                let answer = self.empty().await.and(answer);
                // The client may have gone.
                drop(to.send(answer));
            }
            Order::Halt(id) => {
                self.hand_in().await;
                replication.halt(node).await;
                return Some(NodeEvent::Halted(id));
            }
            Order::Release(released) => self.release(released).await,
            Order::Stop(done) => {
                if node.role.load().is_master() {
                    self.hand_in().await;
                } else {
                    // Clients that were held, or that come a moment too late, learn where to go.
                    tokio::time::sleep(LINGER).await;
                    node.workers_caught_up().await;
                }
                // Who asked may have gone.
                for done in done {
                    let _gone = done.send(());
                }
            }
        }
        None
    }

    /// Removes the data of a node that has left its shard. Keys that a master still holds then are nowhere else.
    async fn empty(&self) -> Result<(), NotChanged> {
        let node = &self.node;
        if self.was_master.get() && changes::has_keys(node) {
            let saved = rollback::save_slots(node, &slotward_types::Slot::all().collect()).await;
            saved.map_err(|error| format!("ERR {error:#}"))?;
        }
        changes::empty(node).await;
        Ok(())
    }

    async fn release(&self, released: Released) {
        if self.node.role.load().is_master() {
            self.hand_in().await;
        }
        release::go_on_alone(&self.node, self.me.node, released).await;
    }

    /// Executes no more commands on data, answers those that were executed, gives up the lease.
    /// Clients are held for a while instead of being refused: most changes of a master take a
    /// fraction of that.
    async fn hand_in(&self) {
        let node = &self.node;
        let until = clock::boot_now() + HOLD;
        // Who waits for a slot that was to move must not execute when that is given up.
        node.pause.hold(Paused::Everything, until);
        node.moves.step_down().await;
        node.barrier.run(|| node.pause.hold(Paused::Everything, until)).await;
        // Those that are left are dropped with the lease.
        node.replies_written().await;
        let word = node.role.load();
        if word.is_master() {
            node.role.end_lease();
            // A lease of a later epoch may have come meanwhile; it is for an order that follows.
            if self.lease.get().is_some_and(|(epoch, _)| epoch == word.epoch()) {
                self.lease.set(None);
            }
        }
    }
}

/// Carries out orders in the order in which they are given.
pub(super) async fn run(
    data_plane: Rc<DataPlaneControl>,
    mut orders: mpsc::UnboundedReceiver<Order>,
    inbox: mpsc::UnboundedSender<Input>,
) {
    while let Some(order) = orders.recv().await {
        tracing::debug!(?order, "ordered");
        let is_last = matches!(order, Order::Release(_));
        let event = data_plane.carry_out(order).await.map(Input::Event);
        let input = if is_last { Some(Input::Released) } else { event };
        if input.is_some_and(|input| inbox.send(input).is_err()) {
            return;
        }
    }
}

/// The topology as this node shows it: with itself in it as it wants to be known, even before others
/// have heard of that.
pub(super) fn with_myself(topology: Arc<Topology>, myself: &Registration) -> Arc<Topology> {
    let me = myself.member;
    let known = topology.nodes.get(&me.node);
    let shown = myself.to_node(known);
    if known.is_some_and(|known| known.member() != me || *known == shown) {
        return topology;
    }
    let mut topology = Arc::unwrap_or_clone(topology);
    topology.nodes.insert(me.node, shown);
    Arc::new(topology)
}
