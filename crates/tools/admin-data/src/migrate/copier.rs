//! Brings changed keys to the target: by value, or for large keys by replaying their commands.
//!
//! **Invariant:** a key has a [`Baseline`] only while the target's value is known to be the source's
//! value at that position plus the replayed commands. Any doubt
//! removes the baseline, and the key is copied again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use anyhow::bail;
use parking_lot::Mutex;
use slotward_admin_client::output::warn;
use slotward_deployment::Request;
use slotward_keyspace::{Value, ValueRef};
use slotward_replication::Resume;
use slotward_resp::Value as Reply;
use slotward_types::slot_of;

use super::changes::{Changes, Key, NewExpiry};
use super::discovery::Product;
use super::side::{Side, is_transient};
use super::values::{SizedKey, Stored, describe};

/// The number of queued keys that one round copies.
pub(super) const ROUND_KEYS: usize = 4096;
const TRACKED_KEYS_MAX: usize = 100_000;
/// Anything that expires this soon may be gone on one side only.
const EXPIRY_MARGIN_MS: i64 = 1000;
/// Large keys are copied again only after this multiple of the time that the last copy took.
const COOLDOWN_FACTOR: u32 = 4;

struct Baseline {
    position: Resume,
    key_expiry: i64,
    /// A lower bound.
    member_expiry: i64,
    bytes: usize,
    has_replays: bool,
}

pub(super) struct Copier {
    pub(super) source: Side,
    pub(super) target: Side,
    pub(super) changes: Arc<Mutex<Changes>>,
    /// Whether each copy is read back and compared.
    pub(super) verifies: bool,
    /// Whether a changed key is compared before it is copied, which tells a write from an expiry.
    pub(super) compares_changes: bool,
    /// The last key that was found to differ, since this was reset.
    pub(super) last_difference: Option<String>,
    allows_eviction: bool,
    /// The number of copies and replayed commands.
    pub(super) update_count: u64,
    /// What the target cannot hold, each with the first key concerned.
    pub(super) losses: BTreeMap<&'static str, String>,
    /// The size and description of the largest key copied since this was reset.
    pub(super) largest_copy: Option<(usize, String)>,
    baselines: HashMap<Key, Baseline>,
    deferred: BTreeSet<Key>,
    cooldown_until: Instant,
}

impl Copier {
    pub(super) fn new(source: Side, target: Side, allows_eviction: bool) -> Copier {
        Copier {
            source,
            target,
            changes: Arc::default(),
            verifies: false,
            compares_changes: false,
            last_difference: None,
            allows_eviction,
            update_count: 0,
            losses: BTreeMap::new(),
            largest_copy: None,
            baselines: HashMap::new(),
            deferred: BTreeSet::new(),
            cooldown_until: Instant::now(),
        }
    }

    /// The number of changes that have not reached the target.
    pub(super) fn backlog(&self) -> usize {
        self.changes.lock().len() + self.deferred.len()
    }

    /// Whether a reported change of this key has yet to reach the target.
    pub(super) fn is_pending(&self, key: &Key) -> bool {
        self.changes.lock().is_pending(key) || self.deferred.contains(key)
    }

    pub(super) fn forget_baselines(&mut self) {
        self.baselines.clear();
        self.changes.lock().tracked.clear();
    }

    /// The keys that were updated by replay since their last copy, smallest first.
    pub(super) fn replayed_keys(&self) -> Vec<(usize, Key)> {
        let mut keys: Vec<_> = self
            .baselines
            .iter()
            .filter(|(_, baseline)| baseline.has_replays)
            .map(|(key, baseline)| (baseline.bytes, key.clone()))
            .collect();
        keys.sort_unstable();
        keys
    }

    /// Handles the logged commands and a batch of keys. After an error, they are still queued.
    pub(super) fn round(&mut self, is_urgent: bool) -> anyhow::Result<()> {
        self.replay()?;
        let mut keys = BTreeSet::from_iter(self.changes.lock().take_keys(ROUND_KEYS));
        let started = Instant::now();
        keys.append(&mut self.deferred);
        let is_tracked = |key: &Key| self.changes.lock().tracked.contains(key);
        if !is_urgent && started < self.cooldown_until {
            (self.deferred, keys) = keys.into_iter().partition(is_tracked);
        }
        let has_large = keys.iter().any(is_tracked);
        let keys = Vec::from_iter(keys);
        let outcome = keys.chunk_by(|one, next| one.0 == next.0).try_for_each(|keys| {
            let db = keys[0].0;
            let mut names = keys.iter().map(|key| key.1.clone()).collect();
            if self.compares_changes {
                names = self.differences(db, names)?;
            }
            self.copy(db, names)
        });
        if has_large {
            self.cooldown_until = Instant::now() + COOLDOWN_FACTOR * started.elapsed();
        }
        outcome.inspect_err(|_| keys.into_iter().for_each(|key| self.invalidate(key)))
    }

    fn invalidate(&mut self, key: Key) {
        self.baselines.remove(&key);
        self.changes.lock().mark(key);
    }

    /// Copies the keys' current values.
    pub(super) fn copy(&mut self, db: u16, names: Vec<Vec<u8>>) -> anyhow::Result<()> {
        for chunk in self.source.chunks(db, names)? {
            // A value may be refused because all of its members have just expired.
            self.copy_chunk(db, &chunk).or_else(|error| {
                if is_transient(&error) { Err(error) } else { self.copy_chunk(db, &chunk) }
            })?;
        }
        Ok(())
    }

    fn copy_chunk(&mut self, db: u16, keys: &[SizedKey]) -> anyhow::Result<()> {
        for key in keys {
            let id = (db, key.name.clone());
            let tracked = &mut self.changes.lock().tracked;
            self.baselines.remove(&id);
            tracked.remove(&id);
            if key.is_large() {
                self.largest_copy =
                    self.largest_copy.take().max(Some((key.bytes, describe(db, &key.name))));
            }
            if key.is_large() && tracked.len() < TRACKED_KEYS_MAX {
                tracked.insert(id);
            }
        }
        let values = self.source.read(db, keys)?;
        self.target.write(db, keys, &values)?;
        self.update_count += keys.len() as u64;
        if self.verifies {
            self.read_back(db, keys, &values)?;
        }
        for (key, stored) in
            keys.iter().zip(&values).filter_map(|(key, stored)| Some((key, stored.as_ref()?)))
        {
            self.note_loss(db, &key.name, stored.value.as_ref());
            // The stream does not name the keys that a compaction rule writes.
            stored.rules().iter().for_each(|rule| self.invalidate((db, rule.dest.to_vec())));
            if let Some(position) = stored
                .position
                .filter(|_| self.can_replay(stored) && self.baselines.len() < TRACKED_KEYS_MAX)
            {
                let member_expiry =
                    stored.value.as_ref().next_member_expiry().map_or(i64::MAX, |at| at.0);
                self.baselines.insert(
                    (db, key.name.clone()),
                    Baseline {
                        position,
                        key_expiry: stored.expires_at.unwrap_or(i64::MAX),
                        member_expiry,
                        bytes: key.bytes,
                        has_replays: false,
                    },
                );
            }
        }
        Ok(())
    }

    /// Whether the source's commands would change this value in the same way at the target.
    fn can_replay(&self, stored: &Stored) -> bool {
        // Valkey's JSON module selects other elements for some paths.
        let is_valkey = |side: &Side| side.product() == Product::Valkey;
        let has_other_paths = matches!(stored.value, Value::Json(_))
            && is_valkey(&self.source) != is_valkey(&self.target);
        stored.rules().is_empty() && !has_other_paths
    }

    fn read_back(
        &mut self,
        db: u16,
        keys: &[SizedKey],
        values: &[Option<Stored>],
    ) -> anyhow::Result<()> {
        let copies = self.target.read(db, keys)?;
        let is_equal = self.equality();
        for ((key, stored), copy) in keys.iter().zip(values).zip(&copies) {
            let may_be_evicted = self.allows_eviction && copy.is_none();
            if !may_be_evicted && !is_equal(stored.as_ref(), copy.as_ref()) {
                let type_name =
                    stored.as_ref().map_or("none", |stored| stored.value.as_ref().type_name());
                bail!(
                    "{} of type {type_name} differs at the target right after its copy: does another client write there?",
                    describe(db, &key.name)
                );
            }
        }
        Ok(())
    }

    /// Returns the keys whose contents differ.
    pub(super) fn differences(
        &mut self,
        db: u16,
        names: Vec<Vec<u8>>,
    ) -> anyhow::Result<Vec<Vec<u8>>> {
        let mut different = Vec::new();
        for keys in self.source.chunks(db, names)? {
            let values = self.source.read(db, &keys)?;
            let copies = self.target.read(db, &keys)?;
            let is_equal = self.equality();
            for ((key, stored), copy) in keys.into_iter().zip(values).zip(copies) {
                stored
                    .iter()
                    .for_each(|stored| self.note_loss(db, &key.name, stored.value.as_ref()));
                let has_same_state = stored
                    .as_ref()
                    .zip(copy.as_ref())
                    .is_none_or(|(one, other)| self.has_same_state(&key.name, one, other));
                if !has_same_state || !is_equal(stored.as_ref(), copy.as_ref()) {
                    let may_be_evicted = self.allows_eviction && copy.is_none();
                    if !may_be_evicted {
                        self.last_difference = Some(describe(db, &key.name));
                    }
                    different.push(key.name);
                }
            }
        }
        Ok(different)
    }

    /// Compares values that have already been read.
    fn equality(&self) -> impl Fn(Option<&Stored>, Option<&Stored>) -> bool + use<> {
        let time = self.source.now_ms().max(self.target.now_ms()) + EXPIRY_MARGIN_MS;
        let tolerance = if self.source.has_expiry_times() { 0 } else { EXPIRY_MARGIN_MS as u64 };
        let reencodes = self.target.product() != Product::Slotward;
        move |one, other| match [one, other]
            .map(|stored| Some((stored?.digest_at(time)?, stored?.expires_at.unwrap_or(0))))
        {
            [Some(a), Some(b)] => {
                let means_the_same = |(one, other): (&Stored, &Stored)| {
                    one.is_same_hyperloglog(other) || (reencodes && one.is_equivalent(other))
                };
                a.1.abs_diff(b.1) <= tolerance
                    && (a.0 == b.0 || one.zip(other).is_some_and(means_the_same))
            }
            // An inexact expiry time may fall on the other side of `time`.
            [Some((_, at)), None] | [None, Some((_, at))] => {
                at != 0 && at < time + tolerance as i64
            }
            [None, None] => true,
        }
    }

    /// Compares what digests do not cover.
    fn has_same_state(&self, name: &[u8], one: &Stored, other: &Stored) -> bool {
        match (&one.value, &other.value) {
            (value, _) if self.loss(name, value.as_ref()).is_some() => true,
            (Value::Stream(one), Value::Stream(other)) => {
                let [one, other] = [one, other].map(|stream| {
                    stream
                        .idempotency()
                        .map(|state| (state.duration_s(), state.iids_max(), state.iids_added()))
                });
                one == other
            }
            _ => {
                one.rules() == other.rules() && one.compaction_source() == other.compaction_source()
            }
        }
    }

    /// The part of a value that the target cannot hold.
    fn loss(&self, name: &[u8], value: ValueRef<'_>) -> Option<&'static str> {
        match value {
            ValueRef::Stream(stream)
                if stream.idempotency().is_some() && self.target.product() == Product::Valkey =>
            {
                Some("the IDMP state of streams")
            }
            ValueRef::Series(series)
                if series.has_rule_links() && self.target.product() != Product::Slotward =>
            {
                Some("compaction rules")
            }
            ValueRef::Series(series) if self.target.is_cluster => {
                let mut linked =
                    series.rules().iter().map(|rule| &*rule.dest).chain(series.source());
                linked
                    .any(|other| slot_of(other) != slot_of(name))
                    .then_some("compaction rules across slots")
            }
            _ => None,
        }
    }

    pub(super) fn note_loss(&mut self, db: u16, name: &[u8], value: ValueRef<'_>) {
        if let Some(loss) = self.loss(name, value).filter(|loss| !self.losses.contains_key(loss)) {
            warn(&format!("the target cannot hold {loss}, first at {}", describe(db, name)));
            self.losses.insert(loss, describe(db, name));
        }
    }

    /// Runs each key's logged commands as one transaction, so that a redirect cannot reorder them.
    fn replay(&mut self) -> anyhow::Result<()> {
        let (mut by_db, mut outcome) =
            (BTreeMap::<u16, BTreeMap<Key, (i64, Vec<Request>)>>::new(), Ok(()));
        let log = self.changes.lock().take_log();
        for logged in log {
            let Some(baseline) = self
                .baselines
                .get_mut(&logged.key)
                .filter(|baseline| baseline.position.id == logged.position.id)
            else {
                self.invalidate(logged.key);
                continue;
            };
            if logged.position.next <= baseline.position.next {
                continue;
            }
            let (earliest, requests) = by_db
                .entry(logged.key.0)
                .or_default()
                .entry(logged.key)
                .or_insert((baseline.key_expiry, Vec::new()));
            match logged.expiry {
                NewExpiry::None => {}
                NewExpiry::Key(at) => baseline.key_expiry = at,
                NewExpiry::Members(at) => baseline.member_expiry = baseline.member_expiry.min(at),
            }
            *earliest = baseline.key_expiry.min(baseline.member_expiry).min(*earliest);
            baseline.has_replays = true;
            requests.push(logged.request);
            self.update_count += 1;
        }
        for (db, batches) in by_db {
            let transaction = |(key, (earliest, requests)): (Key, (i64, Vec<Request>))| {
                (Request::transaction(&key.1, requests), (key, earliest))
            };
            let (requests, keys): (Vec<_>, Vec<_>) = batches.into_iter().map(transaction).unzip();
            let replies = self
                .target
                .run(db, &requests, requests.iter().map(Request::size).sum())
                .map_err(|error| outcome = Err(error))
                .unwrap_or_default();
            // The target may have expired something that was still alive when the source ran the command.
            let time = self.target.now_ms() + EXPIRY_MARGIN_MS;
            for (index, (key, earliest)) in keys.into_iter().enumerate() {
                let results = replies.get(index).and_then(Reply::as_array);
                if earliest < time
                    || results.is_none_or(|results| {
                        results.iter().any(|result| matches!(result, Reply::Error(_)))
                    })
                {
                    self.invalidate(key);
                }
            }
        }
        outcome
    }
}
