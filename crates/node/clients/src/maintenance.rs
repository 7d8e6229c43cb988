//! Maintenance notifications: RESP3 push messages about handovers and slot moves.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_resp::{Protocol, Reply};
use slotward_runtime::clock;
use slotward_topology::{MoveId, SlotMap, SlotRanges, Viewpoint};
use slotward_types::{NodeId, UnixMillis};

use crate::pubsub::PubSub;
use crate::pubsub::message::Body;
use crate::registry::{Client, mark};

/// The duration announced for a handover, and how long writers are redirected after it.
pub const GRACE_SECONDS: i64 = 15;
/// Some clients expect a JSON list of shard IDs.
const SHARD_IDS: &[u8] = b"[\"1\"]";

/// The client libraries that need other messages than the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Library {
    NodeRedis,
    Ioredis,
    GoRedis,
    Other,
}

impl Library {
    /// Some clients send their name after they have enabled notifications, so it is read each time.
    fn of(client: &Client) -> Library {
        match client.names.lock().lib_name.split('(').next() {
            Some("node-redis") => Library::NodeRedis,
            Some("ioredis") => Library::Ioredis,
            Some("go-redis") => Library::GoRedis,
            _ => Library::Other,
        }
    }
}

/// One message, which is rendered per client.
#[derive(Debug)]
pub struct Notification {
    /// Clients deduplicate by this number across nodes, so it is a time rather than a counter.
    sequence: i64,
    is_end: bool,
    slots: SlotRanges,
    context: MaintenanceContext,
}

/// The node's state at the time of a notification.
#[derive(Debug, Clone)]
pub struct MaintenanceContext {
    /// Slot ownership.
    pub map: Arc<SlotMap>,
    /// The settings.
    pub settings: Arc<Settings>,
}

impl Notification {
    /// The message without its first byte, or `None` if the client must not get it. Call once
    /// per delivery.
    pub fn render(&self, client: &Client, protocol: Protocol) -> Option<Body> {
        let is_wanted = protocol == Protocol::Resp3 && client.has_flag(mark::MAINTENANCE);
        let was_started = client.has_flag(mark::IN_MAINTENANCE);
        client.set_flag(mark::IN_MAINTENANCE, is_wanted && !self.is_end);
        // Starts and ends alternate on each connection. Some clients count them, and others restore
        // their timeouts at the first end.
        if !is_wanted || was_started != self.is_end {
            return None;
        }
        let mut reply = Reply::default();
        let settings = &self.context.settings;
        let mut begin = |name: &[u8], arguments: usize| {
            reply.push(2 + arguments);
            reply.bulk(name);
            reply.integer(self.sequence);
        };
        match (settings.cluster_enabled, self.is_end) {
            (true, false) => {
                begin(b"SMIGRATING", 1);
                write_slots(&mut reply, &self.slots);
            }
            (true, true) => {
                begin(b"SMIGRATED", 1);
                self.write_owners(&mut reply, &client.viewpoint(settings), Library::of(client));
            }
            (false, false) => {
                begin(b"FAILING_OVER", 2);
                reply.integer(GRACE_SECONDS);
                reply.bulk(SHARD_IDS);
            }
            (false, true) => {
                begin(b"FAILED_OVER", 1);
                reply.bulk(SHARD_IDS);
            }
        }
        Some(reply.into())
    }

    /// Writes `[source, destination, slots]` per owner. After a cancelled move, both are this node.
    fn write_owners(&self, reply: &mut Reply, client: &Viewpoint, library: Library) {
        // node-redis raises an error for a destination that it knows as a replica, and drops its
        // connection to a source that is one. It follows `MOVED` instead.
        if library == Library::NodeRedis {
            return reply.array(0);
        }
        let map = &self.context.map;
        let topology = self.context.map.topology();
        let address = |id: NodeId| {
            let node = topology.nodes.get(&id)?;
            let host = Some(client.endpoint(node)).filter(|host| !matches!(*host, "" | "?"));
            let host = host.unwrap_or(client.ip(node));
            let port = client.port(node);
            // Each client compares the address with its own notation.
            Some(match library {
                Library::GoRedis if host.contains(':') => format!("[{host}]:{port}"),
                _ => format!("{host}:{port}"),
            })
        };
        let owners = topology.shards.values().filter(|shard| shard.slots.intersects(&self.slots));
        let owners: Vec<_> = owners
            .filter_map(|shard| Some((address(map.me()?)?, address(shard.master.node)?, shard)))
            .collect();
        reply.array(owners.len());
        for (source, destination, shard) in owners {
            reply.array(3);
            reply.bulk(source.as_bytes());
            reply.bulk(destination.as_bytes());
            write_slots(reply, &shard.slots.intersection(&self.slots));
        }
    }
}

fn write_slots(reply: &mut Reply, slots: &SlotRanges) {
    reply.bulk(slots.to_string().replace(' ', ",").as_bytes());
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Handover,
    Move(MoveId),
}

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<Operation, Arc<Notification>>,
    sequence: i64,
    /// Lives while a worker has yet to deliver it.
    latest: Weak<Notification>,
    /// The end of the last handover, and the new master's host and port.
    successor: Option<(UnixMillis, (String, u16))>,
}

/// The contents of a `MOVING` message.
struct Moving {
    /// `None` tells the client to reconnect to its configured address.
    endpoint: Option<String>,
}

impl State {
    /// The message for this client, if there is one that it can handle.
    fn moving_for(&self, client: &Client, settings: &Settings) -> Option<Moving> {
        let (ended, (host, port)) = self.successor.as_ref()?;
        // A later client may have chosen this node on purpose.
        let has_lost_master =
            client.connected_at <= *ended && clock::unix_now().0 <= ended.0 + GRACE_SECONDS * 1000;
        if !has_lost_master || !client.has_flag(mark::MAINTENANCE) {
            return None;
        }
        // A null that it has not asked for ends a node-redis application.
        if client.has_flag(mark::MOVING_NULL) {
            return Some(Moving { endpoint: None });
        }
        let can_follow = client.has_flag(mark::MOVING_ENDPOINT)
            && !client.is_forwarded()
            // redis-py takes only the host, which with another port would lead to an unrelated server.
            && *port == settings.own_port()
            // No notation for IPv6 addresses works in all clients.
            && !host.contains(':')
            // node-redis would never return to a configured name that follows the master.
            && Library::of(client) != Library::NodeRedis;
        can_follow.then(|| Moving { endpoint: Some(format!("{host}:{port}")) })
    }

    fn publish(
        &mut self,
        pubsub: &PubSub,
        context: &MaintenanceContext,
        slots: SlotRanges,
        is_end: bool,
    ) -> Arc<Notification> {
        self.sequence = (self.sequence + 1).max(clock::unix_micros());
        let notification = Arc::new(Notification {
            sequence: self.sequence,
            is_end,
            slots,
            context: context.clone(),
        });
        self.latest = Arc::downgrade(&notification);
        pubsub.notify_maintenance(&notification);
        notification
    }

    fn begin(
        &mut self,
        pubsub: &PubSub,
        context: &MaintenanceContext,
        operation: Operation,
        slots: &SlotRanges,
    ) {
        if !self.running.contains_key(&operation) {
            let notification = self.publish(pubsub, context, slots.clone(), false);
            self.running.insert(operation, notification);
        }
    }

    fn end(&mut self, pubsub: &PubSub, context: &MaintenanceContext, operation: Operation) -> bool {
        let Some(started) = self.running.remove(&operation) else { return false };
        self.publish(pubsub, context, started.slots.clone(), true);
        // That end has restored the clients' timeouts, so an operation that continues starts again.
        self.running.values().take(1).for_each(|other| pubsub.notify_maintenance(other));
        true
    }
}

/// The operations that have been announced.
#[derive(Debug, Default)]
pub struct Maintenance(Mutex<State>);

impl Maintenance {
    /// The notifications that a new client has missed.
    pub fn running(&self) -> Vec<Arc<Notification>> {
        self.0.lock().running.values().cloned().collect()
    }

    /// Assigns the client to another worker, unless it is pinned or a notification is under way.
    /// Each worker delivers to its own clients, so one that moved meanwhile could miss it.
    pub fn try_set_worker(&self, client: &Client, worker: u16) -> bool {
        let state = self.0.lock();
        let is_quiet = state.running.is_empty() && state.latest.strong_count() == 0;
        (is_quiet || !client.has_flag(mark::MAINTENANCE)) && client.try_set_worker(worker)
    }

    /// Call before a master pauses its clients.
    pub fn begin_handover(&self, pubsub: &PubSub, context: &MaintenanceContext) {
        let shard = context.map.me().and_then(|me| context.map.topology().shard_of(me));
        let slots = shard.map(|shard| shard.slots.clone()).unwrap_or_default();
        if !slots.is_empty() || !context.settings.cluster_enabled {
            self.0.lock().begin(pubsub, context, Operation::Handover, &slots);
        }
    }

    /// Call before blocked clients are interrupted. Does nothing outside a handover.
    pub fn set_successor(&self, address: (String, u16)) {
        let mut state = self.0.lock();
        if state.running.contains_key(&Operation::Handover) {
            state.successor = Some((clock::unix_now(), address));
        }
    }

    /// Call before the clients resume. Does nothing outside a handover.
    pub fn end_handover(
        &self,
        pubsub: &PubSub,
        context: &MaintenanceContext,
        successor: Option<(String, u16)>,
    ) {
        let mut state = self.0.lock();
        if state.end(pubsub, context, Operation::Handover) {
            state.successor = successor.map(|address| (clock::unix_now(), address));
        }
    }

    /// Announces the moves out of this node's shard that have started or ended.
    pub fn on_topology(&self, pubsub: &PubSub, context: &MaintenanceContext) {
        let mut state = self.0.lock();
        let topology = context.map.topology();
        let moves = &topology.moves.running;
        let shard = context.map.me().and_then(|me| Some(topology.shard_of(me)?.id));
        for operation in Vec::from_iter(state.running.keys().copied()) {
            if matches!(operation, Operation::Move(id) if !moves.contains_key(&id)) {
                state.end(pubsub, context, operation);
            }
        }
        for (id, slot_move) in moves.iter().filter(|(_, slot_move)| Some(slot_move.source) == shard)
        {
            state.begin(pubsub, context, Operation::Move(*id), &slot_move.slots);
        }
    }

    /// Whether this client gets `MOVING` at its next write.
    pub fn will_redirect(&self, client: &Client, settings: &Settings) -> bool {
        self.0.lock().moving_for(client, settings).is_some()
    }

    /// Writes `MOVING` for a writer that has just lost its master in a handover, if it can follow.
    /// Returns whether the connection must close in place of a reply, which makes the client retry.
    pub fn redirect(&self, client: &Client, settings: &Settings, reply: &mut Reply) -> bool {
        let state = self.0.lock();
        let Some(moving) = state.moving_for(client, settings) else { return false };
        reply.push(4);
        reply.bulk(b"MOVING");
        reply.integer(state.sequence + 1);
        reply.integer(GRACE_SECONDS);
        reply.bulk_or_null(moving.endpoint.as_deref().map(str::as_bytes));
        client.set_flag(mark::MOVING_ENDPOINT | mark::MOVING_NULL, false);
        // These forget the new address if the connection closes before they have moved.
        !matches!(Library::of(client), Library::GoRedis | Library::Ioredis)
    }
}
