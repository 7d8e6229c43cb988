//! Deletes or expires the keys that match a pattern.
//!
//! One scan is not enough. A failover can bring back keys whose deletion had not reached the replica,
//! and a key-by-key migration can move keys past the cursor. A sweep therefore consists of *passes*.
//! Each covers the slots whose master has changed or failed during the one before. Both actions can be
//! repeated safely.
//!
//! **Invariant:** a sweep ends without an error only after each slot has been scanned while it was not
//! migrating, by a master that has kept it to the end.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use serde::Serialize;
use slotward_deployment::{Request, Shard};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, Value};
use slotward_topology::SlotRanges;
use tokio::time::sleep;

use crate::Error;
use crate::migrating;
use crate::reader::is_key_denied;
use crate::router::{Router, checked, key_command};
use crate::scan::{self, Scan, Selection};

/// The commands are quick, so a master that takes longer is taken for frozen.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a sweep waits for a failover or for the migration of one slot.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const BATCH_KEYS_MAX: usize = 1000;
/// Under a rate limit, the keys of one second are sent in this many batches.
const BATCHES_PER_SECOND: u32 = 20;
/// How long the end of a sweep waits for replicas.
const REPLICA_TIMEOUT_MS: &[u8] = b"5000";
/// Checks the type and changes the key in one step, so that no client can replace it in between.
const IF_TYPE: &[u8] =
    b"if redis.call('TYPE', KEYS[1]).ok:lower() ~= ARGV[1]:lower() then return 0 end \
    return redis.pcall(ARGV[2], KEYS[1], unpack(ARGV, 3))";

/// What a sweep does to each key.
#[derive(Debug, Clone, Copy)]
pub enum Action {
    /// `UNLINK`.
    Delete,
    /// `EXPIRE`.
    Expire {
        /// The TTL.
        seconds: u64,
        /// Which keys get it, if not all.
        condition: Option<TtlCondition>,
    },
}

/// An option of `EXPIRE`.
#[derive(Debug, Clone, Copy)]
pub enum TtlCondition {
    /// `NX`.
    HasNone,
    /// `LT`.
    IsLonger,
}

/// The progress of a sweep. A key that a later pass finds again counts again.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct SweepCounts {
    /// An estimate of the keys that were examined.
    pub scanned: u64,
    /// Keys that matched. A dry run leaves out those that it would not change.
    pub found: u64,
    /// Keys that were deleted, or got the TTL.
    pub changed: u64,
    /// Keys that the user may list but not change.
    pub denied: u64,
    /// Masters whose replicas have not confirmed the changes. Set at the end.
    pub unconfirmed: u64,
}

/// One scan of some slots.
struct Pass {
    slots: SlotRanges,
    /// The layout at its start.
    masters: Vec<Shard>,
    /// The slots that were migrating at its start.
    migrating: SlotRanges,
    scans: VecDeque<Scan>,
}

/// A running sweep.
pub struct Sweep {
    router: Router,
    selection: Selection,
    action: Action,
    is_dry_run: bool,
    keys_per_second: Option<NonZeroU32>,
    /// The slots that the next pass must cover.
    remaining: SlotRanges,
    pass: Option<Pass>,
    /// Keys that have been found but not changed.
    queue: VecDeque<Vec<u8>>,
    counts: SweepCounts,
    next_batch_at: Instant,
    /// When the sweep first had to wait, unless it has advanced since.
    stalled_at: Option<Instant>,
}

impl Sweep {
    /// Prepares a sweep that changes at most `keys_per_second`, if that is set.
    pub fn new(
        mut router: Router,
        selection: Selection,
        action: Action,
        keys_per_second: Option<NonZeroU32>,
    ) -> Sweep {
        router.deployment.connector.reply_timeout = REPLY_TIMEOUT;
        Sweep {
            router,
            selection,
            action,
            is_dry_run: false,
            keys_per_second,
            remaining: SlotRanges::full(),
            pass: None,
            queue: VecDeque::new(),
            counts: SweepCounts::default(),
            next_batch_at: Instant::now(),
            stalled_at: None,
        }
    }

    /// Whether only to report the keys that would be changed.
    #[must_use]
    pub fn dry_run(self, is_dry_run: bool) -> Sweep {
        Sweep { is_dry_run, ..self }
    }

    /// The progress so far.
    pub fn counts(&self) -> SweepCounts {
        self.counts
    }

    /// The number of keys in the database, if available.
    pub async fn total_keys(&mut self) -> Option<u64> {
        self.router.total_keys().await
    }

    /// Takes one step. Returns the keys that it has handled, or `None` at the end.
    ///
    /// # Errors
    /// If a server refuses a command, or some slots stay unavailable.
    pub async fn step(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let error = match self.try_step().await {
            Err(error) if is_transient(&error) => error,
            outcome => return outcome,
        };
        if self.stalled_at.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT {
            return Err(error);
        }
        // It is unknown what the failure has undone, so everything is scanned again.
        self.remaining = SlotRanges::full();
        self.pass = None;
        self.queue.clear();
        if self.is_dry_run {
            self.counts = SweepCounts::default();
        }
        sleep(RETRY_INTERVAL).await;
        Ok(Some(Vec::new()))
    }

    async fn try_step(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        if !self.queue.is_empty() {
            return self.change_batch().await.map(Some);
        }
        let Some(pass) = &mut self.pass else {
            if self.remaining.is_empty() {
                return Ok(None);
            }
            self.pass = Some(self.start_pass().await?);
            return Ok(Some(Vec::new()));
        };
        match pass.scans.front_mut() {
            Some(scan) => match scan.next(&mut self.router).await? {
                Some(keys) => {
                    self.counts.scanned += scan::COUNT;
                    self.counts.found += keys.len() as u64;
                    self.queue = keys.into();
                }
                None => {
                    pass.migrating.extend(&scan.take_seen_migrating());
                    pass.scans.pop_front();
                }
            },
            None => self.end_pass().await?,
        }
        Ok(Some(Vec::new()))
    }

    async fn start_pass(&mut self) -> Result<Pass, Error> {
        let router = &mut self.router;
        router.refresh().await?;
        let migrating = migrating::slots(router).await?;
        if self.is_dry_run {
            migrating::refuse(&migrating)?;
        }
        router.deployment.forget_broken();
        let scans = Scan::of_slots(router, &self.selection, &self.remaining).await?;
        let slots = std::mem::take(&mut self.remaining);
        Ok(Pass { slots, masters: router.topology().shards.clone(), migrating, scans })
    }

    /// Finds the slots that need another pass.
    async fn end_pass(&mut self) -> Result<(), Error> {
        let Some(pass) = self.pass.take() else { return Ok(()) };
        // A dry run changes nothing that could be undone, and would count keys twice.
        if self.is_dry_run {
            return migrating::refuse(&pass.migrating);
        }
        // First, so that a failover after the checks below loses nothing.
        self.counts.unconfirmed = self.wait_for_replicas().await?;
        let router = &mut self.router;
        // A migration that ends between these two calls shows in the second.
        let mut migrating = migrating::slots(router).await?;
        router.refresh().await?;
        migrating.extend(&pass.migrating);
        let migrating = migrating.intersection(&pass.slots);
        self.remaining = migrating.clone();
        for before in &pass.masters {
            let mut slots = before.slot_ranges();
            let now = router.topology().shards.iter().find(|now| now.master == before.master);
            if let Some(now) = now.filter(|now| !router.deployment.broken().contains(&now.master)) {
                // A slot that has moved since an earlier pass has taken its changes along.
                slots = slots.intersection(&pass.slots);
                slots.remove(&now.slot_ranges());
            }
            self.remaining.extend(&slots);
        }
        let Some(slot) = migrating.slots().next().filter(|_| migrating == pass.slots) else {
            self.stalled_at = None;
            return Ok(());
        };
        if self.stalled_at.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT {
            return Err(migrating::error(slot));
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Returns the number of masters whose replicas have not caught up. A user who may not ask gets 0.
    async fn wait_for_replicas(&mut self) -> Result<u64, Error> {
        let mut unconfirmed = 0;
        for address in self.router.masters() {
            let info = self.router.call(&address, &[b"INFO", b"replication"]).await?;
            let Some(count) = info.as_str().and_then(|info| field(info, "connected_slaves")) else {
                continue;
            };
            let wait = [b"WAIT", count.as_bytes(), REPLICA_TIMEOUT_MS];
            let confirmed = self.router.call(&address, &wait).await?.as_integer();
            unconfirmed += u64::from(confirmed.is_some_and(|it| Some(it) < count.parse().ok()));
        }
        Ok(unconfirmed)
    }

    async fn change_batch(&mut self) -> Result<Vec<Vec<u8>>, Error> {
        let per_batch = self.keys_per_second.map(|rate| rate.get().div_ceil(BATCHES_PER_SECOND));
        let count = per_batch.map_or(usize::MAX, |count| count as usize).min(BATCH_KEYS_MAX);
        let keys: Vec<_> = self.queue.drain(..count.min(self.queue.len())).collect();
        if self.is_dry_run {
            return self.keep_changeable(keys).await;
        }
        let (name, arguments) = match self.action {
            Action::Delete => ("UNLINK", Vec::new()),
            Action::Expire { seconds, condition } => {
                let condition = condition.map(|condition| match condition {
                    TtlCondition::HasNone => "NX".to_owned(),
                    TtlCondition::IsLonger => "LT".to_owned(),
                });
                ("EXPIRE", [seconds.to_string()].into_iter().chain(condition).collect())
            }
        };
        if let Some(rate) = self.keys_per_second {
            // Time without work earns no credit, so that a burst cannot follow it.
            let start = self.next_batch_at.max(Instant::now());
            tokio::time::sleep_until(start.into()).await;
            self.next_batch_at = start + Duration::from_secs(keys.len() as u64) / rate.get();
        }
        let arguments: Vec<&[u8]> = arguments.iter().map(String::as_bytes).collect();
        let requests: Vec<_> = keys.iter().map(|key| self.request(name, key, &arguments)).collect();
        let replies = self.router.read(&requests).await?;
        // The commands after a failed one have run too.
        let changed = replies.iter().filter(|reply| reply.as_integer() == Some(1)).count();
        self.counts.changed += changed as u64;
        let (denied, others): (Vec<Value>, _) = replies.into_iter().partition(is_key_denied);
        self.counts.denied += denied.len() as u64;
        others.into_iter().try_for_each(|reply| checked(reply).map(drop))?;
        // A new key in a slot that stays open must not count as progress.
        if changed > 0 && self.pass.as_ref().is_some_and(|pass| pass.migrating.is_empty()) {
            self.stalled_at = None;
        }
        Ok(keys)
    }

    /// The request that runs a command on a key, if the key still has the selected type.
    fn request(&self, name: &str, key: &[u8], arguments: &[&[u8]]) -> Request {
        let Selection::Matching { type_name: Some(wanted), .. } = &self.selection else {
            return key_command(name, key, arguments);
        };
        let head: [&[u8]; _] = [b"EVAL", IF_TYPE, b"1", key, wanted.as_bytes(), name.as_bytes()];
        Request::new(key, &[&head[..], arguments].concat())
    }

    /// Drops the keys that the condition of `EXPIRE` would skip. Keys that the user may not read are
    /// kept.
    async fn keep_changeable(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Error> {
        let Action::Expire { seconds, condition: Some(condition) } = self.action else {
            return Ok(keys);
        };
        let is_met = |ttl: i64| match condition {
            TtlCondition::HasNone => ttl == -1,
            TtlCondition::IsLonger => ttl == -1 || ttl > seconds.cast_signed(),
        };
        let requests: Vec<_> = keys.iter().map(|key| key_command("TTL", key, &[])).collect();
        let mut kept = Vec::new();
        for (key, reply) in keys.into_iter().zip(self.router.read(&requests).await?) {
            if is_key_denied(&reply) || checked(reply)?.as_integer().is_some_and(is_met) {
                kept.push(key);
            } else {
                self.counts.found -= 1;
            }
        }
        Ok(kept)
    }
}

fn is_transient(error: &Error) -> bool {
    match error {
        Error::Connection(..) | Error::Unavailable(_) => true,
        Error::Reply(text) => ErrorCode::of(text).is_transient(),
        Error::Line(..) | Error::TooLarge(_) | Error::NoRoom(_) => false,
    }
}
