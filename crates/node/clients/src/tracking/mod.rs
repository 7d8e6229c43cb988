//! Client-side caching: key tracking and invalidation messages.
//!
//! In the default mode, every key of a client's read commands is tracked, and the client gets one
//! invalidation when the key changes. In `BCAST` mode no keys are tracked: the client gets an
//! invalidation for every change under its prefixes, to a key that its user may read at that time.
//!
//! Changes are collected on the writing thread and sent when the operation (or transaction) ends,
//! while its slots are still locked: [`Tracking::flush`].
//!
//! The clients of another node's proxy port are [`RemoteReader`]s, whose invalidations go to a feed.
//!
//! **Invariants:** a read is tracked under the same slot lock, so no later change is missed; a
//! client's replies and invalidations stay in order, since both use its connection; a key is in the
//! table with its readers or not at all.

mod table;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use parking_lot::RwLock;
use slotward_commands::SizeLimit;
use slotward_keyspace::{DbIndex, Keyspace, Listener};
use slotward_proxy::RemoteReader;
use slotward_types::Slot;
use smallvec::SmallVec;

use crate::pubsub::{Delivery, Invalidation, PubSub};
use crate::registry::{Client, Clients, mark};
use table::{Readers, Table};

/// A connection's tracking state.
#[derive(Debug, Default)]
pub struct TrackingState {
    /// `OPTIN` or `OPTOUT`, if set.
    pub opt_mode: Option<OptMode>,
    /// The state of the `CLIENT CACHING` override.
    pub caching: Caching,
    /// The `BCAST` prefixes.
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// Whether `CLIENT CACHING` selects the reads to track, or those not to track.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptMode {
    /// `OPTIN`.
    In,
    /// `OPTOUT`.
    Out,
}

/// The state of `CLIENT CACHING`, which applies to the next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Caching {
    /// It does not apply.
    #[default]
    Unset,
    /// Set by the current command.
    JustSet,
    /// Applies to the current command.
    Active,
}

impl TrackingState {
    /// Advances the override after a command. `in_transaction` means that the command was queued or
    /// began a transaction.
    pub fn after_command(&mut self, in_transaction: bool) {
        self.caching = match self.caching {
            Caching::JustSet => Caching::Active,
            Caching::Active if in_transaction => Caching::Active,
            _ => Caching::Unset,
        };
    }

    /// Memory used by the prefixes, here and in the prefix table.
    pub fn bytes(&self) -> u64 {
        self.prefixes.iter().map(|prefix| 2 * (prefix.len() as u64 + 64)).sum()
    }

    /// Whether the current command's keys are tracked.
    pub fn tracks_reads(&self) -> bool {
        match self.opt_mode {
            None => true,
            Some(OptMode::In) => self.caching != Caching::Unset,
            Some(OptMode::Out) => self.caching == Caching::Unset,
        }
    }
}

/// The changes to the keys of one name.
struct Change {
    /// The ID of the client that made them; 0 for none or several.
    actor: u64,
    databases: SmallVec<DbIndex, 2>,
}

type ChangedKeys = BTreeMap<Box<[u8]>, Change>;

/// Unsent invalidations of this thread's current operation.
#[derive(Default)]
pub struct PendingInvalidations {
    /// Tracked keys that changed, with their readers and the writer's ID.
    keys: Vec<(Box<[u8]>, Readers, u64)>,
    /// Changed keys by `BCAST` prefix.
    broadcast: BTreeMap<Box<[u8]>, ChangedKeys>,
    /// Slots in which keys were looked up.
    slots: BTreeSet<Slot>,
    all_keys: bool,
}

thread_local! {
    static PENDING: RefCell<PendingInvalidations> = RefCell::default();
}

/// A node's tracking state.
pub struct Tracking {
    keyspace: &'static Keyspace,
    /// All connections, including the tracking ones.
    connections: Arc<Clients>,
    pubsub: Arc<PubSub>,
    /// The number of tracking clients.
    clients: AtomicUsize,
    /// The clients that have read each key.
    table: Table,
    /// `BCAST` clients by prefix.
    prefixes: RwLock<BTreeMap<Box<[u8]>, BTreeSet<u64>>>,
}

impl Listener for Tracking {
    fn changed(&self, slot: Slot, db: DbIndex, key: &[u8], actor: u64) {
        // Queue nothing without tracking clients, or a later client would get stale invalidations.
        if !self.is_used() {
            return;
        }
        PENDING.with_borrow_mut(|pending| {
            pending.slots.insert(slot);
            if let Some(readers) = self.table.take(slot, key) {
                pending.keys.push((key.into(), readers, actor));
            }
            let prefixes = self.prefixes.read();
            for prefix in prefixes.keys().filter(|prefix| key.starts_with(prefix)) {
                let keys = pending.broadcast.entry(prefix.clone()).or_default();
                let change = Change { actor, databases: SmallVec::new() };
                let change = keys.entry(key.into()).or_insert(change);
                if change.actor != actor {
                    change.actor = 0;
                }
                if !change.databases.contains(&db) {
                    change.databases.push(db);
                }
            }
        });
    }

    fn all_changed(&self) {
        self.table.clear();
        if !self.is_used() {
            return;
        }
        PENDING.with_borrow_mut(|pending| pending.all_keys = true);
    }
}

impl Tracking {
    /// Creates an empty instance. Register it for key changes with [`Keyspace::set_listener`].
    pub fn new(
        keyspace: &'static Keyspace,
        connections: Arc<Clients>,
        pubsub: Arc<PubSub>,
    ) -> Arc<Tracking> {
        Arc::new(Tracking {
            keyspace,
            connections,
            pubsub,
            clients: AtomicUsize::new(0),
            table: Table::default(),
            prefixes: RwLock::default(),
        })
    }

    /// Whether any client has tracking enabled.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.clients.load(Ordering::Relaxed) > 0
    }

    /// The number of tracking clients.
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    /// The number of tracked keys.
    pub fn keys(&self) -> usize {
        self.table.keys()
    }

    /// The number of tracked (key, client) pairs.
    pub fn items(&self) -> usize {
        self.table.items()
    }

    /// The number of `BCAST` prefixes.
    pub fn prefixes(&self) -> usize {
        self.prefixes.read().len()
    }

    /// Counts a client that has enabled tracking.
    pub fn add_client(&self) {
        self.clients.fetch_add(1, Ordering::SeqCst);
    }

    /// Undoes [`Tracking::add_client`].
    pub fn remove_client(&self) {
        if self.clients.fetch_sub(1, Ordering::SeqCst) == 1 {
            // No tracking clients remain.
            self.table.slots().into_iter().for_each(|slot| self.invalidate_slot(slot));
        }
    }

    /// Subscribes a broadcasting client to a prefix.
    pub fn add_prefix(&self, client: u64, prefix: &[u8]) {
        let mut prefixes = self.prefixes.write();
        prefixes.entry(prefix.into()).or_default().insert(client);
        self.keyspace.listen_all_slots(true);
    }

    /// Ends that subscription.
    pub fn remove_prefix(&self, client: u64, prefix: &[u8]) {
        let mut prefixes = self.prefixes.write();
        if let Some(clients) = prefixes.get_mut(prefix) {
            clients.remove(&client);
            if clients.is_empty() {
                prefixes.remove(prefix);
            }
        }
        if prefixes.is_empty() {
            self.keyspace.listen_all_slots(false);
        }
    }
}

impl Tracking {
    /// Tracks a key that a client has read. The key's slot must be locked.
    pub fn track_key(&self, slot: Slot, key: &[u8], reader: u64) {
        let is_connected = |reader| match RemoteReader::from_id(reader) {
            Some(remote) => self.pubsub.feeds.has_reader(remote),
            None => self.connections.get(reader).is_some(),
        };
        self.table.add(slot, key, reader, is_connected, || self.keyspace.listen(slot, true));
    }

    /// Takes this thread's pending invalidations while its operation is suspended and others run.
    /// See [`restore_pending`].
    pub fn take_pending(&self) -> Option<Box<PendingInvalidations>> {
        self.is_used().then(|| Box::new(PENDING.take()))
    }

    /// Sends this thread's pending invalidations. Call at the end of the operation, with its slots
    /// still locked.
    #[inline]
    pub fn flush(&self) {
        if self.is_used() {
            self.flush_pending();
        }
    }

    #[cold]
    fn flush_pending(&self) {
        let pending = PENDING.take();
        for (key, readers, actor) in pending.keys {
            // A remote reader is the actor only under `NOLOOP`.
            let others = readers.iter().filter(|reader| **reader != actor);
            for remote in others.filter_map(|reader| RemoteReader::from_id(*reader)) {
                self.pubsub.feeds.invalidate(remote, vec![key.to_vec()]);
            }
            let keys = Invalidation::new(Some(Box::new([key])));
            for client in readers.iter().filter_map(|reader| self.connections.get(*reader)) {
                // A client that switched to `BCAST` must not be notified twice.
                let skip = client.has_flag(mark::BROADCAST)
                    || (client.has_flag(mark::NO_LOOP) && client.id == actor);
                if !skip {
                    self.send_invalidation(&client, keys.clone());
                }
            }
        }
        for (prefix, keys) in &pending.broadcast {
            self.broadcast_prefix(prefix, keys);
        }
        if pending.all_keys {
            self.flush_caches(|_| true);
            self.pubsub.feeds.invalidate_all();
        }
        for slot in pending.slots {
            self.table.close_if_empty(slot, || self.keyspace.listen(slot, false));
        }
    }

    fn broadcast_prefix(&self, prefix: &[u8], keys: &ChangedKeys) {
        let all = Invalidation::new(Some(keys.keys().cloned().collect()));
        let clients = self.prefixes.read().get(prefix).cloned().unwrap_or_default();
        for remote in clients.iter().filter_map(|client| RemoteReader::from_id(*client)) {
            self.broadcast_to_remote(remote, keys);
        }
        for client in clients.into_iter().filter_map(|client| self.connections.get(client)) {
            let Some(account) = client.account.load_full() else { continue };
            let user = account.user.load();
            let is_sent = |key: &[u8], change: &Change| {
                !(client.has_flag(mark::NO_LOOP) && change.actor == client.id)
                    && change.databases.iter().any(|db| user.may_read(db.0, key))
            };
            if keys.iter().all(|(key, change)| is_sent(key, change)) {
                self.send_invalidation(&client, all.clone());
                continue;
            }
            let sent = keys.iter().filter(|(key, change)| is_sent(key, change));
            let sent: Box<[_]> = sent.map(|(key, _)| key.clone()).collect();
            if !sent.is_empty() {
                self.send_invalidation(&client, Invalidation::new(Some(sent)));
            }
        }
    }

    /// Every node knows the reader's prefixes, but only one must report a change. A client that reads
    /// from replicas also needs theirs: it may have cached the old value after the master's report.
    fn broadcast_to_remote(&self, reader: RemoteReader, keys: &ChangedKeys) {
        let feeds = &self.pubsub.feeds;
        let keys = keys.iter().filter(|(key, change)| {
            change.actor != reader.id() && (reader.reads_replicas() || feeds.is_origin_of(key))
        });
        let keys: Vec<_> = keys.map(|(key, _)| key.to_vec()).collect();
        if !keys.is_empty() {
            feeds.invalidate(reader, keys);
        }
    }

    /// Passes another node's invalidation on to a client. `None` invalidates all keys.
    pub fn forward_invalidation(&self, client: u64, mut keys: Option<Vec<Vec<u8>>>) {
        let Some(client) = self.connections.get(client) else { return };
        if let Some(names) = &mut keys {
            let Some(account) = client.account.load_full() else { return };
            let user = account.user.load();
            let may_name = if client.has_flag(mark::BROADCAST) {
                names.retain(|key| user.may_read_in_any_db(key));
                // A feed does not name the database.
                names.iter().all(|key| user.may_read_in_every_db(key))
            } else {
                // A broadcast may have been under way when the client changed its mode.
                names.iter().all(|key| user.may_read_in_any_db(key))
            };
            if names.is_empty() {
                return;
            }
            // Invalidating everything reveals no name.
            keys = keys.filter(|_| may_name);
        }
        let keys = keys.map(|keys| keys.into_iter().map(Vec::into_boxed_slice).collect());
        self.send_invalidation(&client, Invalidation::new(keys));
    }

    /// Invalidates all keys for the tracking clients that pass a filter.
    pub fn flush_caches(&self, filter: impl Fn(&Client) -> bool) {
        let all = Invalidation::new(None);
        for client in self.connections.all().iter().filter(|client| filter(client)) {
            self.send_invalidation(client, all.clone());
        }
    }

    /// Sends an invalidation to a client or its redirect target.
    fn send_invalidation(&self, client: &Arc<Client>, keys: Arc<Invalidation>) {
        if !client.has_flag(mark::TRACKING) {
            return;
        }
        let redirect = client.redirect_id.load(Ordering::Relaxed);
        let redirected = redirect != 0;
        let recipient =
            if redirected { self.connections.get(redirect) } else { Some(Arc::clone(client)) };
        let (worker, delivery) = match recipient {
            Some(recipient) => (
                recipient.worker(),
                Delivery::Invalidated { client: recipient.id, redirected, keys },
            ),
            None => {
                client.set_flag(mark::REDIRECT_BROKEN, true);
                (client.worker(), Delivery::RedirectBroken { client: client.id, redirect })
            }
        };
        self.pubsub.push_queue(usize::from(worker)).put(delivery);
    }

    /// Evicts keys until at most `keys_max` remain (0 means unlimited) and they fit into their share
    /// of the memory limit. Sends invalidations to their readers.
    pub fn enforce_limit(&self, keys_max: u64, memory_limit: SizeLimit) {
        const MEMORY_DIVISOR: usize = 8;
        let is_over_limit = || {
            (1..self.table.keys() as u64).contains(&keys_max)
                || self.table.bytes() > memory_limit.bytes / MEMORY_DIVISOR
        };
        if !is_over_limit() {
            return;
        }
        while is_over_limit()
            && let Some((slot, key, readers)) = self.table.take_any()
        {
            PENDING.with_borrow_mut(|pending| {
                pending.slots.insert(slot);
                pending.keys.push((key, readers, 0));
            });
        }
        self.flush();
    }

    /// Invalidates the keys of slots that fail `may_read`, since changes on other nodes would go
    /// unnoticed. Call after the served slots change.
    pub fn on_slots_changed(&self, may_read: impl Fn(Slot) -> bool) {
        // Pairs with the fence between tracking a key and checking its slot: at least one side sees
        // the other.
        fence(Ordering::SeqCst);
        if !self.is_used() {
            return;
        }
        for slot in self.table.slots() {
            if !may_read(slot) {
                self.invalidate_slot(slot);
            }
        }
    }

    /// Invalidates all tracked keys of a slot.
    pub fn invalidate_slot(&self, slot: Slot) {
        let keys = self.table.take_slot(slot);
        PENDING.with_borrow_mut(|pending| {
            pending.slots.insert(slot);
            pending.keys.extend(keys.into_iter().map(|(key, readers)| (key, readers, 0)));
        });
        self.flush_pending();
    }
}

/// Restores pending invalidations when the operation resumes.
pub fn restore_pending(pending: Option<Box<PendingInvalidations>>) {
    if let Some(pending) = pending {
        PENDING.set(*pending);
    }
}

impl std::fmt::Debug for Tracking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tracking({} clients, {} keys)", self.clients(), self.keys())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_runtime::stream::Peer;
    use slotward_types::{UnixMillis, slot_of};

    #[test]
    fn a_reader_gets_one_invalidation_per_key() {
        let keyspace: &'static Keyspace = Box::leak(Box::new(Keyspace::new(1, 7)));
        let (connections, pubsub) = (Arc::<Clients>::default(), Arc::new(PubSub::new(1)));
        let tracking = Tracking::new(keyspace, connections.clone(), pubsub.clone());
        let reader = connections.register(-1, Peer::Named("".into()), UnixMillis(0), 0);
        reader.set_flag(mark::TRACKING, true);
        tracking.clients.fetch_add(1, Ordering::Relaxed);
        let slot = slot_of(b"key");
        tracking.track_key(slot, b"key", reader.id);
        assert_eq!((tracking.keys(), tracking.items()), (1, 1));
        tracking.changed(slot, DbIndex(0), b"other", 0);
        tracking.flush();
        assert!(!pubsub.push_queue(0).has_queued(), "it has not read that one");
        tracking.changed(slot, DbIndex(0), b"key", 0);
        assert!(!pubsub.push_queue(0).has_queued(), "the operation is not over");
        tracking.flush();
        assert!(pubsub.push_queue(0).has_queued());
        assert_eq!(tracking.keys(), 0, "no second invalidation until the key is read again");
    }

    #[test]
    fn keys_beyond_the_limit_and_of_lost_slots_are_invalidated() {
        let keyspace: &'static Keyspace = Box::leak(Box::new(Keyspace::new(1, 7)));
        let (connections, pubsub) = (Arc::<Clients>::default(), Arc::new(PubSub::new(1)));
        let tracking = Tracking::new(keyspace, connections.clone(), pubsub);
        let reader = connections.register(-1, Peer::Named("".into()), UnixMillis(0), 0);
        tracking.clients.fetch_add(1, Ordering::Relaxed);
        for key in [b"a", b"b", b"c"] {
            tracking.track_key(slot_of(key), key, reader.id);
        }
        tracking.enforce_limit(0, SizeLimit::NONE);
        assert_eq!(tracking.keys(), 3, "there is no limit");
        tracking.enforce_limit(2, SizeLimit::NONE);
        assert_eq!(tracking.keys(), 2);
        tracking.on_slots_changed(|_| false);
        assert_eq!(tracking.keys(), 0);
    }
}
