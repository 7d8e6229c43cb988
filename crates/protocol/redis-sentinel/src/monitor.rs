//! One sentinel's state machine: its events, its effects, and the state shared by its groups.

use std::collections::{BTreeMap, BTreeSet};

use slotward_resp::{ErrorCode, Value};
use slotward_types::{Millis, NodeId, glob_match};

use crate::failover::Trigger;
use crate::group::{Group, Settings};
use crate::hello::Hello;
use crate::peers::Peer;
use crate::server::ServerId;
use crate::{Address, FailoverRefused, Notice, PersistedGroup, PersistentState, Subject};

/// Identifies a connection. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// The kind of a request. Passed back with the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestKind {
    /// `PING`.
    Ping,
    /// `INFO`.
    Info,
    /// `SENTINEL IS-MASTER-DOWN-BY-ADDR` for this group's master.
    Down(String),
    /// The transaction in which a master starts to hand over.
    Handover,
    /// A command whose reply is ignored.
    Command,
}

/// The destination of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// A server of this group.
    Server {
        /// The group's name, which selects the password.
        group: String,
        /// The server's address.
        address: Address,
        /// Whether the connection subscribes to [`crate::CHANNEL`] instead of carrying commands.
        subscribes: bool,
    },
    /// Another sentinel.
    Sentinel(Address),
}

/// An action for the caller. Effects must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write [`Monitor::persistent_state`] to disk before executing any later effect.
    Persist,
    /// Connect and authenticate, then report [`Event::Opened`] or [`Event::Closed`].
    Connect(LinkId, Destination),
    /// Close a connection without reporting an event.
    Disconnect(LinkId),
    /// Send a request.
    Request {
        /// The connection to use.
        link: LinkId,
        /// The kind of request.
        request: RequestKind,
        /// The command.
        words: Vec<String>,
    },
    /// Publish an event to subscribers and log it.
    Publish(Notice),
    /// Run the group's client reconfiguration script.
    MasterChanged {
        /// The group.
        group: String,
        /// Whether this sentinel led the failover.
        is_leader: bool,
        /// The old master.
        from: Address,
        /// The new master.
        to: Address,
    },
    /// Exit immediately, for `SENTINEL SIMULATE-FAILURE`.
    Crash,
}

/// An input to the state machine.
#[derive(Debug)]
pub enum Event {
    /// A timer tick, at least ten times a second.
    Tick,
    /// A connection was established.
    Opened(LinkId, LinkAddresses),
    /// A connection was closed or could not be established.
    Closed(LinkId),
    /// A reply.
    Replied(LinkId, RequestKind, Value),
    /// A hello message, possibly our own.
    HelloReceived(LinkId, String),
}

/// The addresses of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkAddresses {
    /// The local address.
    pub local: String,
    /// The remote address.
    pub remote: String,
}

/// This sentinel's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Myself {
    /// The sentinel's permanent id.
    pub id: NodeId,
    /// The announced host. Defaults to the local address of each connection.
    pub host: Option<String>,
    /// The announced port.
    pub port: u16,
    /// Whether servers are announced by hostname instead of IP address.
    pub announces_hostnames: bool,
}

/// Intervals and timeouts shared by all groups. `SENTINEL DEBUG` changes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Periods {
    /// Interval between `INFO` requests.
    pub info: Millis,
    /// Maximum interval between pings.
    pub ping: Millis,
    /// Interval between `IS-MASTER-DOWN-BY-ADDR` queries.
    pub ask: Millis,
    /// Interval between hello messages.
    pub publish: Millis,
    /// Gap between two ticks that triggers TILT mode, in which timing is not trusted.
    pub tilt_trigger: Millis,
    /// Duration of TILT mode.
    pub tilt: Millis,
    /// Timeout for a replica to report its new master.
    pub replica_reconf: Millis,
    /// Minimum age of a connection before it is dropped as unresponsive.
    pub reconnect: Millis,
    /// The election timeout.
    pub election: Millis,
}

impl Default for Periods {
    fn default() -> Self {
        Periods {
            info: Millis(10_000),
            ping: Millis(1000),
            ask: Millis(100),
            publish: Millis(2000),
            tilt_trigger: Millis(2000),
            tilt: Millis(30_000),
            replica_reconf: Millis(10_000),
            reconnect: Millis(15_000),
            election: Millis(10_000),
        }
    }
}

/// Crashes requested with `SENTINEL SIMULATE-FAILURE`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SimulatedCrashes {
    /// Crash after winning the election.
    pub after_election: bool,
    /// Crash after promoting the replica.
    pub after_promotion: bool,
}

/// The result of a quorum check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    /// Number of reachable sentinels, including this one.
    pub usable: usize,
    /// Whether enough sentinels are reachable to agree that the master is down.
    pub can_agree: bool,
    /// Whether enough sentinels are reachable to elect a leader.
    pub can_elect: bool,
}

/// The owner of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LinkOwner {
    Server(String, ServerId),
    PubSub(String, ServerId),
    Peer(NodeId),
}

/// State shared by all groups.
#[derive(Debug)]
pub(crate) struct MonitorShared {
    pub(crate) now: Millis,
    pub(crate) me: Myself,
    pub(crate) epoch: u64,
    pub(crate) periods: Periods,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    pub(crate) tilt_since: Option<Millis>,
    pub(crate) crashes: SimulatedCrashes,
    pub(crate) effects: Vec<Effect>,
    links: BTreeMap<LinkId, LinkOwner>,
    last_link: u64,
    rng_state: u64,
}

impl MonitorShared {
    pub(crate) fn connect(&mut self, target: LinkOwner, to: Destination) -> LinkId {
        self.last_link += 1;
        let id = LinkId(self.last_link);
        self.links.insert(id, target);
        self.effects.push(Effect::Connect(id, to));
        id
    }

    pub(crate) fn disconnect(&mut self, id: LinkId) {
        if self.links.remove(&id).is_some() {
            self.effects.push(Effect::Disconnect(id));
        }
    }

    pub(crate) fn persist(&mut self) {
        self.effects.push(Effect::Persist);
    }

    pub(crate) fn publish(&mut self, notice: Notice) {
        self.effects.push(Effect::Publish(notice));
    }

    /// Adopts `epoch`, which was seen in this group, if it is higher.
    pub(crate) fn raise_epoch(&mut self, group: &str, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.persist();
            let notice = Notice::new("+new-epoch", group, Subject::Nothing);
            self.publish(notice.with_details(epoch.to_string()));
        }
    }

    /// Returns a random delay below `limit`, different on every sentinel.
    pub(crate) fn jitter(&mut self, limit: Millis) -> Millis {
        // Xorshift.
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        Millis(self.rng_state % limit.0.max(1))
    }
}

/// The state machine that monitors one sentinel's groups.
#[derive(Debug)]
pub struct Monitor {
    pub(crate) groups: BTreeMap<String, Group>,
    pub(crate) shared: MonitorShared,
    last_tick: Millis,
    tilt_count: u64,
}

impl Monitor {
    /// Creates a monitor at `epoch`, with no groups. `seed` seeds the jitter.
    pub fn new(now: Millis, me: Myself, epoch: u64, seed: u64) -> Monitor {
        let shared = MonitorShared {
            now,
            me,
            epoch,
            periods: Periods::default(),
            peers: BTreeMap::new(),
            tilt_since: None,
            crashes: SimulatedCrashes::default(),
            effects: Vec::new(),
            links: BTreeMap::new(),
            last_link: 0,
            rng_state: seed | 1,
        };
        Monitor { groups: BTreeMap::new(), shared, last_tick: now, tilt_count: 0 }
    }

    /// Drains the pending effects.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.shared.effects)
    }

    /// Starts monitoring a group from its persisted state.
    ///
    /// # Panics
    /// If a group with this name exists.
    pub fn watch(&mut self, now: Millis, name: &str, settings: Settings, state: PersistedGroup) {
        assert!(!self.groups.contains_key(name), "{name} is already monitored");
        self.shared.now = now;
        if self.groups.is_empty() {
            // There are no ticks without a group, so the gap must not trigger TILT mode.
            self.last_tick = now;
        }
        let group = Group::new(&mut self.shared, name, settings, state);
        self.groups.insert(name.to_owned(), group);
        self.shared.persist();
    }

    /// Removes a group. Returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(mut group) = self.groups.remove(name) else { return false };
        group.emit(&mut self.shared, "-monitor", group.master, &[]);
        group.disconnect_servers(&mut self.shared);
        self.remove_unused_peers();
        self.shared.persist();
        true
    }

    /// Whether a group of this name is watched.
    pub fn has_group(&self, name: &str) -> bool {
        self.groups.contains_key(name)
    }

    /// The names of the groups, in order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    /// Updates a group's settings.
    pub fn set_settings(&mut self, name: &str, settings: Settings) {
        if let Some(group) = self.groups.get_mut(name) {
            group.settings = settings;
        }
    }

    /// Reconnects to a group's servers, for example after a password change.
    pub fn reconnect(&mut self, name: &str) {
        if let Some(group) = self.groups.get_mut(name) {
            group.servers.values_mut().for_each(|server| server.disconnect(&mut self.shared));
        }
    }

    /// Reconnects to all other sentinels.
    pub fn reconnect_peers(&mut self) {
        let mut peers = std::mem::take(&mut self.shared.peers);
        peers.values_mut().for_each(|peer| peer.commands.close(&mut self.shared));
        self.shared.peers = peers;
    }

    /// Forgets the replicas and other sentinels of the matching groups, so that they are
    /// rediscovered. Returns the number of matching groups.
    pub fn reset(&mut self, now: Millis, pattern: &[u8]) -> usize {
        self.shared.now = now;
        let mut count = 0;
        for group in self.groups.values_mut() {
            if glob_match(pattern, group.name.as_bytes()) {
                group.reset(&mut self.shared);
                count += 1;
            }
        }
        self.remove_unused_peers();
        if count > 0 {
            self.shared.persist();
        }
        count
    }

    /// Starts a manual failover, without agreement that the master is down.
    ///
    /// # Errors
    /// If the failover cannot start.
    pub fn fail_over(&mut self, now: Millis, name: &str) -> Result<(), FailoverRefused> {
        self.shared.now = now;
        let group = self.groups.get_mut(name).ok_or(FailoverRefused::Unknown)?;
        group.start_manual_failover(&mut self.shared, Trigger::Manual)
    }

    /// Starts a manual failover in which the master hands over without losing writes.
    ///
    /// # Errors
    /// If the failover cannot start.
    pub fn fail_over_coordinated(
        &mut self,
        now: Millis,
        name: &str,
    ) -> Result<(), FailoverRefused> {
        self.shared.now = now;
        let group = self.groups.get_mut(name).ok_or(FailoverRefused::Unknown)?;
        group.start_manual_failover(&mut self.shared, Trigger::Coordinated)
    }

    /// Checks whether enough of a group's sentinels are reachable.
    pub fn quorum(&self, name: &str) -> Option<Quorum> {
        self.groups.get(name).map(|group| group.quorum(&self.shared))
    }

    /// This sentinel's identity.
    pub fn me(&self) -> &Myself {
        &self.shared.me
    }

    /// Updates the announced address and the hostname setting.
    pub fn set_me(&mut self, me: Myself) {
        self.shared.me = me;
    }

    /// The intervals in effect.
    pub fn periods(&mut self) -> &mut Periods {
        &mut self.shared.periods
    }

    /// The requested simulated crashes.
    pub fn crashes(&mut self) -> &mut SimulatedCrashes {
        &mut self.shared.crashes
    }

    /// Returns the time since TILT mode was triggered, if it is active.
    pub fn tilt_elapsed(&self, now: Millis) -> Option<Millis> {
        self.shared.tilt_since.map(|since| now.since(since))
    }

    /// The number of times that TILT mode has begun.
    pub fn tilt_count(&self) -> u64 {
        self.tilt_count
    }

    /// Returns the state to persist.
    pub fn persistent_state(&self) -> PersistentState {
        let groups = self.groups.iter();
        PersistentState {
            epoch: self.shared.epoch,
            groups: groups
                .map(|(name, group)| (name.clone(), group.persistent_state(&self.shared)))
                .collect(),
        }
    }

    /// Handles an event.
    pub fn step(&mut self, now: Millis, event: Event) {
        self.shared.now = now;
        match event {
            Event::Tick => self.on_tick(),
            Event::Opened(link, addresses) => self.on_opened(link, addresses),
            Event::Closed(link) => self.on_closed(link),
            Event::Replied(link, request, reply) => self.on_replied(link, &request, &reply),
            Event::HelloReceived(link, text) => self.on_hello_received(link, &text),
        }
    }

    fn on_tick(&mut self) {
        let shared = &mut self.shared;
        let now = shared.now;
        let since = shared.now.since(self.last_tick);
        self.last_tick = now;
        let tilt_event =
            |channel| Notice::new(channel, "", Subject::Nothing).with_details("#tilt mode");
        if since > shared.periods.tilt_trigger {
            if shared.tilt_since.replace(now).is_none() {
                self.tilt_count += 1;
                shared.publish(tilt_event("+tilt"));
            }
        } else if shared.tilt_since.is_some_and(|at| now.since(at) > shared.periods.tilt) {
            shared.tilt_since = None;
            shared.publish(tilt_event("-tilt"));
        }
        self.maintain_peers();
        self.groups.values_mut().for_each(|group| group.on_tick(&mut self.shared));
    }

    fn on_opened(&mut self, link: LinkId, addresses: LinkAddresses) {
        let shared = &mut self.shared;
        match shared.links.get(&link).cloned() {
            Some(LinkOwner::Peer(id)) => {
                if let Some(peer) = shared.peers.get_mut(&id) {
                    peer.commands.on_open(shared.now, addresses.local);
                }
            }
            Some(LinkOwner::Server(name, id)) => {
                if let Some(group) = self.groups.get_mut(&name) {
                    group.on_opened(shared, id, addresses);
                }
            }
            Some(LinkOwner::PubSub(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.pubsub.on_open(shared.now);
                    server.hello_received_at = shared.now;
                }
            }
            None => {}
        }
    }

    fn on_closed(&mut self, link: LinkId) {
        let now = self.shared.now;
        match self.shared.links.remove(&link) {
            Some(LinkOwner::Peer(id)) => {
                if let Some(peer) = self.shared.peers.get_mut(&id) {
                    peer.commands.on_closed(now);
                }
            }
            Some(LinkOwner::Server(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.commands.on_closed(now);
                }
            }
            Some(LinkOwner::PubSub(name, id)) => {
                if let Some(server) = server(&mut self.groups, &name, id) {
                    server.pubsub.on_closed(now);
                }
            }
            None => {}
        }
    }

    fn on_replied(&mut self, link: LinkId, request: &RequestKind, reply: &Value) {
        match self.shared.links.get(&link).cloned() {
            Some(LinkOwner::Server(name, id)) => {
                if let Some(group) = self.groups.get_mut(&name) {
                    group.on_replied(&mut self.shared, id, request, reply);
                }
            }
            Some(LinkOwner::Peer(id)) => {
                let now = self.shared.now;
                let Some(peer) = self.shared.peers.get_mut(&id) else { return };
                peer.commands.pending_requests = peer.commands.pending_requests.saturating_sub(1);
                match request {
                    RequestKind::Ping => peer.commands.on_pong(now, is_alive(reply)),
                    RequestKind::Down(name) => {
                        if let Some(group) = self.groups.get_mut(name) {
                            group.on_master_down_reply(&mut self.shared, id, reply);
                        }
                    }
                    RequestKind::Info | RequestKind::Handover | RequestKind::Command => {}
                }
            }
            Some(LinkOwner::PubSub(..)) | None => {}
        }
    }

    fn on_hello_received(&mut self, link: LinkId, text: &str) {
        if let Some(LinkOwner::PubSub(name, id)) = self.shared.links.get(&link)
            && let Some(server) = server(&mut self.groups, name, *id)
        {
            server.hello_received_at = self.shared.now;
        }
        self.on_hello(self.shared.now, text);
    }

    /// Handles another sentinel's hello message, from any source.
    pub fn on_hello(&mut self, now: Millis, text: &str) {
        self.shared.now = now;
        let Some(hello) = Hello::parse(text).filter(|hello| hello.id != self.shared.me.id) else {
            return;
        };
        let Some(group) = self.groups.get_mut(&hello.group) else { return };
        group.on_hello(&mut self.shared, &hello);
        self.remove_unused_peers();
    }

    /// Drops peers that no longer belong to any group.
    fn remove_unused_peers(&mut self) {
        let known: BTreeSet<NodeId> =
            self.groups.values().flat_map(|group| group.sentinels.keys().copied()).collect();
        let ids: Vec<NodeId> = self.shared.peers.keys().copied().collect();
        for id in ids.into_iter().filter(|id| !known.contains(id)) {
            if let Some(mut peer) = self.shared.peers.remove(&id) {
                peer.commands.close(&mut self.shared);
            }
        }
    }
}

fn server<'a>(
    groups: &'a mut BTreeMap<String, Group>,
    name: &str,
    id: ServerId,
) -> Option<&'a mut crate::server::Server> {
    groups.get_mut(name)?.servers.get_mut(&id)
}

/// Whether a `PING` reply comes from a server that is healthy or only waiting for its data.
pub(crate) fn is_alive(reply: &Value) -> bool {
    match reply {
        Value::Simple(text) => text == "PONG",
        Value::Error(text) => {
            ErrorCode::of(text) == ErrorCode::Loading
                || ErrorCode::of(text) == ErrorCode::MasterDown
        }
        _ => false,
    }
}
