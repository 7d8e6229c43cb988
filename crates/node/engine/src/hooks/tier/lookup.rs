//! Finds the offloaded values that commands will need.

use std::collections::BTreeSet;

use slotward_commands::{CommandId, Flags, ValueProbe, ValueUse};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Locked, ValueRef, loaded_bytes};
use slotward_resp::Args;
use slotward_tier::{Location, Prefetch};
use slotward_types::{Slot, UnixMillis};

use crate::commands::call::{CommandInfo, Exec};
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::worker::Worker;

/// A slot that stays locked for this many attempts is skipped. Its holder may be a long script.
const LOCK_ATTEMPTS: usize = 64;

/// Locks a slot if it is free, or becomes free at once.
pub fn lock_briefly(node: &Node, slot: Slot) -> Option<Locked<'static>> {
    let attempt = |_| {
        std::hint::spin_loop();
        node.keyspace.try_lock(slot)
    };
    node.keyspace.try_lock(slot).or_else(|| (0..LOCK_ATTEMPTS).find_map(attempt)).map(Locked::from)
}

/// A view for moving values, which must not expire keys.
pub fn view<'a>(
    node: &Node,
    live: &'a LiveSettings,
    locked: &'a mut Locked<'static>,
    db: DbIndex,
    now: UnixMillis,
) -> Db<'a> {
    Db::new(node.keyspace, locked, db, now, ExpiryPolicy::Ignore, &live.data.limits)
}

/// Whether the command may bring values back into memory. Even a write that only removes elements
/// does, and so does any access by a module.
pub(super) fn may_load(info: &CommandInfo) -> bool {
    match info.exec {
        Exec::Script(invocation) => !invocation.read_only,
        Exec::Module(_) => true,
        _ => info.flags.contains(Flags::WRITE),
    }
}

/// The declared keys whose values a command needs.
pub(super) fn needed_keys<'a>(
    node: &Node,
    id: CommandId,
    argv: Args<'a>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let registry = node.commands.registry();
    let info = node.commands.info(id);
    let may_read = !matches!(info.exec, Exec::Node(_)) || info.flags.contains(Flags::WRITE);
    let mut indexes = Vec::new();
    if may_read
        && registry.command(id).needs_values(argv)
        && registry.key_indexes(id, argv, &mut indexes).is_err()
    {
        // The handler reports invalid key arguments.
        indexes.clear();
    }
    indexes.into_iter().filter_map(move |index| argv.get(index))
}

/// Where a key's value is, if it is offloaded. Waits for its slot, so the caller must hold none.
pub(super) async fn locate(worker: &Worker, db: DbIndex, key: &[u8]) -> Option<Location> {
    let node = &worker.node;
    let key = node.keyspace.key(key);
    let (_barrier_guard, guard) = worker.lock(key.slot).await;
    let mut locked = Locked::from(guard);
    let live = node.live.load();
    view(node, &live, &mut locked, db, UnixMillis(0)).offloaded_at(&key)
}

/// Keeps these records in memory, if all have been read. Another client may have read them, and
/// could otherwise drop them before they are used.
pub(crate) fn hold(locations: &[Location]) -> Option<Vec<Prefetch>> {
    locations.iter().map(|location| location.find_prefetch().filter(Prefetch::is_done)).collect()
}

/// Collects the records of commands' declared keys. Its user is inside the barrier.
pub(super) struct Lookup<'a> {
    node: &'a Node,
    live: &'a LiveSettings,
    /// The slots that the user holds. Others are locked one at a time, or skipped.
    locked: &'a mut Locked<'static>,
    db: DbIndex,
    locations: Vec<Location>,
    /// The size of their values, counting repeated ones again.
    pub(super) bytes: usize,
    /// Whether a command [may load](may_load) one of them.
    pub(super) needs_memory: bool,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(
        node: &'a Node,
        live: &'a LiveSettings,
        locked: &'a mut Locked<'static>,
        db: DbIndex,
    ) -> Lookup<'a> {
        Lookup { node, live, locked, db, locations: Vec::new(), bytes: 0, needs_memory: false }
    }

    /// Returns `None` if another thread keeps the slot locked.
    fn in_slot<R>(&mut self, slot: Slot, work: impl FnOnce(Db<'_>) -> R) -> Option<R> {
        let work = |locked: &mut Locked<'static>| {
            work(view(self.node, self.live, locked, self.db, UnixMillis(0)))
        };
        if self.locked.holds(slot) {
            Some(work(self.locked))
        } else {
            lock_briefly(self.node, slot).map(|mut locked| work(&mut locked))
        }
    }

    pub(super) fn add_key(&mut self, key: &Key<'_>) {
        let location = self.in_slot(key.slot, |db| db.offloaded_at(key)).flatten();
        self.bytes += location.as_ref().map_or(0, loaded_bytes);
        self.locations.extend(location);
    }

    /// Adds a command's declared keys, if it needs their values. Follows `SELECT`.
    pub(super) fn add_declared_keys(&mut self, id: CommandId, argv: Args<'_>) {
        let node = self.node;
        self.db = node.database_after(self.db, id, argv);
        let bytes_before = self.bytes;
        for key in needed_keys(node, id, argv) {
            self.add_key(&node.keyspace.key(key));
        }
        self.needs_memory |= self.bytes > bytes_before && may_load(node.commands.info(id));
    }

    /// Adds the keys of an admitted command, with those that it derives from values.
    pub(super) fn add_command(&mut self, id: CommandId, argv: Args<'_>) {
        let node = self.node;
        self.add_declared_keys(id, argv);
        if let ValueUse::Derived(probe) = node.commands.registry().command(id).value_use
            && node.tier().is_some_and(|tier| tier.store.live_bytes() > 0)
        {
            probe(argv, &mut Probe { lookup: self, seen: BTreeSet::new() });
        }
    }

    /// The distinct records.
    #[inline]
    pub(super) fn finish(mut self) -> Vec<Location> {
        if self.locations.len() > 1 {
            self.locations.sort_unstable_by_key(Location::id);
            self.locations.dedup_by_key(|location| location.id());
        }
        self.locations
    }
}

/// Adds the keys that a command derives.
struct Probe<'l, 'a> {
    lookup: &'l mut Lookup<'a>,
    /// Their hashes.
    seen: BTreeSet<u64>,
}

impl ValueProbe for Probe<'_, '_> {
    fn announce(&mut self, key: &[u8]) {
        let key = self.lookup.node.keyspace.key(key);
        // A command that asked for more would be refused. It reads the rest one by one instead.
        let has_room = self.lookup.bytes <= self.lookup.live.atomic_memory_limit.bytes / 2;
        if has_room && self.seen.insert(key.hash) {
            self.lookup.add_key(&key);
        }
    }

    fn read(&mut self, key: &[u8], visit: &mut dyn FnMut(ValueRef<'_>)) -> bool {
        self.announce(key);
        let key = self.lookup.node.keyspace.key(key);
        let show = |mut db: Db<'_>| {
            let _held = hold(db.offloaded_at(&key).as_slice())?;
            db.peek(&key).into_iter().for_each(visit);
            Some(())
        };
        self.lookup.in_slot(key.slot, show).flatten().is_some()
    }
}
