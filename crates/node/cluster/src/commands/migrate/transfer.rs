//! Dumps keys, and deletes them once the target has them.
//!
//! A key stays accessible while it is sent. If it changes, it is resent, and the last attempt holds
//! its slot's lock.
//!
//! **Invariant:** a key is deleted here only if the target has its current value.

use std::collections::BTreeSet;
use std::time::Duration;

use slotward_commands::{CmdError, EventClass};
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_keyspace::{Db, ExpiryPolicy, Locked, Str, ValueRef, Watch};
use slotward_resp::{OwnedArgs, Value};
use slotward_runtime::clock;
use slotward_types::slot_of;

use super::Options;
use super::target::{Target, target_error};
use crate::open_slots::InFlightKey;

/// Maximum number of attempts without the slot's lock.
const UNLOCKED_ATTEMPTS: usize = 3;
/// Maximum wait for the target under a slot's lock, during which the node cannot change its role.
const LOCKED_TIMEOUT: Duration = Duration::from_secs(2);
/// A key with a shorter TTL than this could expire here and at the target, and be reported twice.
const SHORT_TTL_MS: i64 = 1000;

/// A key that has not been migrated yet.
pub(super) struct PendingKey {
    pub(super) name: Vec<u8>,
    /// Whether the target has an older copy.
    pub(super) was_sent: bool,
    in_flight: Option<InFlightKey>,
}

/// A serialized snapshot of a key.
pub(super) struct SerializedKey {
    pub(super) key: PendingKey,
    pub(super) payload: Vec<u8>,
    /// The TTL in milliseconds, or 0 for no expiry. `None` if the key was deleted after being sent.
    pub(super) ttl_ms: Option<i64>,
    /// In a migrating slot, the time series linked to this one by compaction rules. They must move
    /// together, or each would drop the rule.
    linked_keys: Vec<Vec<u8>>,
    /// Whether it may be sent only under its slot's lock.
    needs_lock: bool,
    watch: Watch,
}

struct Transfer<'o> {
    options: &'o Options,
    target: Target,
    sent_any: bool,
    /// The target's first error reply.
    first_error: Option<String>,
}

impl PendingKey {
    fn new(name: Vec<u8>) -> PendingKey {
        PendingKey { name, was_sent: false, in_flight: None }
    }
}

/// Migrates the keys. Returns false if none exist.
pub(super) async fn run(
    call: &mut NodeCall<'_>,
    options: &Options,
    target: Target,
) -> Result<bool, CmdError> {
    let mut transfer = Transfer { options, target, sent_any: false, first_error: None };
    let names: BTreeSet<&Vec<u8>> = options.keys.iter().collect();
    let mut keys: Vec<PendingKey> = names.into_iter().cloned().map(PendingKey::new).collect();
    if let Some(locked) = call.locked.take() {
        let result = transfer.send_locked(call, locked, keys).await;
        call.locked = Some(locked);
        result?;
    } else {
        let mut deferred = Vec::new();
        for _ in 0..UNLOCKED_ATTEMPTS {
            keys = transfer.send_unlocked(call, keys, &mut deferred).await?;
        }
        transfer.target.timeout = transfer.target.timeout.min(LOCKED_TIMEOUT);
        let worker = call.worker;
        for key in keys.into_iter().chain(deferred) {
            let (barrier_guard, guard) = worker.lock(slot_of(&key.name)).await;
            let _long_guard = worker.node.barrier.long_guard();
            drop(barrier_guard);
            transfer.send_locked(call, &mut Locked::from(guard), vec![key]).await?;
        }
    }
    transfer.first_error.map_or(Ok(transfer.sent_any), |text| Err(target_error(&text)))
}

impl Transfer<'_> {
    /// Sends keys without holding their locks, and returns those modified meanwhile. Those that
    /// need their lock are put into `deferred`.
    async fn send_unlocked(
        &mut self,
        call: &mut NodeCall<'_>,
        keys: Vec<PendingKey>,
        deferred: &mut Vec<PendingKey>,
    ) -> Result<Vec<PendingKey>, CmdError> {
        let worker = call.worker;
        call.try_prefetch_keys(keys.iter().map(|key| &key.name[..])).await?;
        let mut batch = Vec::new();
        let mut changed = Vec::new();
        for key in keys {
            let (_barrier_guard, guard) = worker.lock(slot_of(&key.name)).await;
            match self.dump(call, &mut Locked::from(guard), key) {
                Some(dumped) if dumped.needs_lock => deferred.push(dumped.key),
                dumped => batch.extend(dumped),
            }
        }
        for dumped in self.send(call, batch).await? {
            let (_barrier_guard, guard) = worker.lock(slot_of(&dumped.key.name)).await;
            if dumped.watch.is_dirty() {
                changed.push(PendingKey { was_sent: true, ..dumped.key });
            } else {
                remove(call, &mut Locked::from(guard), dumped.key)?;
            }
        }
        Ok(changed)
    }

    /// Sends keys and their linked keys while holding their slot locks.
    async fn send_locked(
        &mut self,
        call: &mut NodeCall<'_>,
        locked: &mut Locked<'static>,
        mut keys: Vec<PendingKey>,
    ) -> CommandResult {
        let mut names: BTreeSet<Vec<u8>> = keys.iter().map(|key| key.name.clone()).collect();
        let mut batch = Vec::new();
        while let Some(key) = keys.pop() {
            let Some(mut dumped) = self.dump(call, locked, key) else { continue };
            keys.extend(
                dumped
                    .linked_keys
                    .drain(..)
                    .filter(|name| names.insert(name.clone()))
                    .map(PendingKey::new),
            );
            batch.push(dumped);
        }
        self.send(call, batch)
            .await?
            .into_iter()
            .try_for_each(|dumped| remove(call, locked, dumped.key))
    }

    /// Sends the keys, and returns those to delete locally.
    async fn send(
        &mut self,
        call: &NodeCall<'_>,
        batch: Vec<SerializedKey>,
    ) -> Result<Vec<SerializedKey>, CmdError> {
        if batch.is_empty() {
            return Ok(batch);
        }
        let replies = self.target.send(call, self.options, &batch).await?;
        let mut moved = Vec::new();
        self.sent_any = true;
        for (dumped, reply) in batch.into_iter().zip(replies) {
            match reply {
                Value::Error(text) => _ = self.first_error.get_or_insert(text),
                _ if self.options.copy => {}
                _ => moved.push(dumped),
            }
        }
        Ok(moved)
    }

    /// Serializes a key and starts watching it. Returns `None` if there is nothing to send.
    fn dump(
        &self,
        call: &mut NodeCall<'_>,
        locked: &mut Locked<'static>,
        mut key: PendingKey,
    ) -> Option<SerializedKey> {
        let node = call.node;
        let db = call.caller.db;
        let hashed_key = node.keyspace.key(&key.name);
        let is_moving = !self.options.copy && node.cluster.open_slots.is_open(hashed_key.slot);
        let now = clock::unix_now();
        let policy = node.expiry_policy();
        let mut view = Db::new(node.keyspace, locked, db, now, policy, &call.live.data.limits);
        let watch = view.watch(&hashed_key);
        let ttl_ms =
            view.expires_at(&hashed_key).map(|at| at.map_or(0, |at| (at.0 - now.0).max(1)));
        let value = view.peek(&hashed_key).unwrap_or(ValueRef::String(Str::Int(0)));
        let payload = slotward_rdb::dump(&value, true);
        let mut linked = Vec::new();
        if let (ValueRef::Series(series), true) = (value, is_moving) {
            let linked_names = series.rules().iter().map(|rule| &*rule.dest).chain(series.source());
            linked.extend(
                linked_names.filter(|name| slot_of(name) == hashed_key.slot).map(<[u8]>::to_vec),
            );
        }
        linked.retain(|name| view.peek_series(&node.keyspace.key(name)).is_some());
        call.propagate_expired(&mut view);
        // If the key is missing because another migration moved it, the target may hold the only
        // copy.
        let deletes_copy = key.was_sent
            && key.in_flight.as_ref().is_some_and(InFlightKey::is_exclusive)
            && node.role.load() == call.role
            && (is_moving || node.cluster.served_slots.contains(hashed_key.slot));
        if !self.options.copy {
            key.in_flight.get_or_insert_with(|| InFlightKey::new(node, db, &key.name));
        }
        let expires_soon = is_moving && ttl_ms.is_some_and(|ttl| (1..SHORT_TTL_MS).contains(&ttl));
        (ttl_ms.is_some() || deletes_copy).then_some(SerializedKey {
            key,
            payload,
            ttl_ms,
            needs_lock: expires_soon || !linked.is_empty(),
            linked_keys: linked,
            watch,
        })
    }
}

/// Deletes a key that the target has stored.
fn remove(
    call: &mut NodeCall<'_>,
    locked: &mut Locked<'static>,
    moved: PendingKey,
) -> CommandResult {
    let node = call.node;
    let db = call.caller.db;
    if node.role.load() != call.role {
        return Err(CmdError::text("UNBLOCKED this node's role changed while the keys were sent"));
    }
    node.regions.gate().check_writable()?;
    if node.is_active_region() {
        return Err(slotward_commands::unmergeable_error("MIGRATE"));
    }
    let key = node.keyspace.key(&moved.name);
    let now = clock::unix_now();
    let is_moving = node.cluster.open_slots.is_open(key.slot);
    // Within a cluster, it is the target that reports the expiry from now on.
    let policy = if is_moving { ExpiryPolicy::Ignore } else { node.expiry_policy() };
    let mut view = Db::new(node.keyspace, locked, db, now, policy, &call.live.data.limits);
    if view.remove(&key) {
        call.worker.stats.changes.add(1);
        let command: OwnedArgs = [&b"DEL"[..], key.bytes].into_iter().collect();
        call.output.has_written = true;
        if let Some(effects) = &mut call.unit.pending_effects {
            effects.push((db, command));
        } else {
            node.replication.append_timestamp(now);
            call.caller.last_write =
                node.replication.append(Some(key.slot), &[(db, command.as_args())]);
        }
        // A key that only changes its shard is not deleted for those who listen to all shards.
        let notifier = node.pubsub.notifier(call.live.data.notify).local_if(is_moving);
        notifier.notify((EventClass::GENERIC, "del"), db, key.bytes);
    }
    call.propagate_expired(&mut view);
    node.tracking.flush();
    Ok(())
}
