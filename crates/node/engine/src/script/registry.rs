//! The node's script cache, functions and long-running scripts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use slotward_commands::{Flags, KeyShape, Registry, SizeLimit};
use slotward_resp::OwnedArgs;
use slotward_script::{KeyPositions, Script, Sha};
use slotward_types::Slot;
use tokio::sync::Notify;

use super::functions::Functions;

/// Maximum number of scripts cached by `EVAL` alone. Eviction is LRU.
const EVALUATED_MAX: usize = 500;
/// Their source may take this fraction of the memory limit. The compiled code is several times that.
const EVALUATED_BYTES_DIVISOR: usize = 32;
const EVALUATED_BYTES_MIN: usize = 1 << 20;

/// The error reply while a script runs for too long.
pub const BUSY_SCRIPT: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
pub(crate) const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";
const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the \
                          dataset. You can either wait the script termination or kill the server in a \
                          hard way using the SHUTDOWN NOSAVE command.";

/// Scripts and functions of a node.
#[derive(Default)]
pub struct Scripts {
    cache: RwLock<ScriptCache>,
    evictions: AtomicU64,
    /// Number of times the script cache was flushed.
    flushes: AtomicU64,
    /// Lets scripts run `NOSCRIPT` commands (set by `DEBUG`, for tests).
    pub allows_noscript: AtomicBool,
    /// The functions. Commands that change them run one at a time.
    pub functions: ArcSwap<Functions>,
    running: Mutex<Vec<Arc<ScriptHandle>>>,
    /// Number of running scripts past `busy-reply-threshold`.
    busy: AtomicUsize,
    busy_changed: Notify,
    /// Total memory usage of all interpreters, in bytes.
    pub memory_bytes: AtomicUsize,
}

#[derive(Default)]
struct ScriptCache {
    /// Scripts added by `SCRIPT LOAD`.
    loaded: BTreeMap<Sha, Arc<Script>>,
    /// Scripts added only by `EVAL`: at most [`EVALUATED_MAX`].
    evaluated: BTreeMap<Sha, Arc<Script>>,
    bytes: usize,
}

impl ScriptCache {
    fn get(&self, sha: &Sha) -> Option<&Arc<Script>> {
        self.loaded.get(sha).or_else(|| self.evaluated.get(sha))
    }
}

impl Scripts {
    /// The installed version of the cluster's functions; 0 if the cluster never had any.
    pub fn cluster_version(&self) -> u64 {
        self.functions.load().cluster_version
    }

    /// Installs functions loaded from an RDB, unless the cluster manages them.
    pub fn install_loaded(&self, functions: Arc<Functions>) {
        self.functions
            .rcu(|current| if current.cluster_version == 0 { &functions } else { current }.clone());
    }

    /// Looks up a script by SHA1.
    pub fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.cache.read().get(sha).cloned()
    }

    /// Caches a valid script, either permanently or subject to LRU eviction.
    pub fn insert(&self, script: &Arc<Script>, permanent: bool) {
        let mut cache = self.cache.write();
        let sha = *script.sha();
        if cache.loaded.contains_key(&sha) {
            return;
        }
        if let Some(evaluated) = cache.evaluated.remove(&sha) {
            let map = if permanent { &mut cache.loaded } else { &mut cache.evaluated };
            map.insert(sha, evaluated);
            return;
        }
        cache.bytes += script.text().len();
        if permanent {
            cache.loaded.insert(sha, script.clone());
            return;
        }
        while cache.evaluated.len() >= EVALUATED_MAX {
            self.evict_lru(&mut cache);
        }
        cache.evaluated.insert(sha, script.clone());
    }

    /// Evicts scripts that only `EVAL` has cached, to make room for another of `new_bytes`.
    pub(super) fn make_room(&self, new_bytes: usize, limit: SizeLimit) {
        let bytes_max = (limit.bytes / EVALUATED_BYTES_DIVISOR).max(EVALUATED_BYTES_MIN);
        let mut cache = self.cache.write();
        if cache.bytes + new_bytes <= bytes_max {
            return;
        }
        let evaluated: usize = cache.evaluated.values().map(|script| script.text().len()).sum();
        let loaded = cache.bytes - evaluated;
        while !cache.evaluated.is_empty() && cache.bytes - loaded + new_bytes > bytes_max {
            self.evict_lru(&mut cache);
        }
    }

    fn evict_lru(&self, cache: &mut ScriptCache) {
        let oldest = cache.evaluated.values().min_by_key(|script| script.last_use());
        let sha = *oldest.expect("the cache is not empty").sha();
        let script = cache.evaluated.remove(&sha).expect("the script is cached");
        script.mark_removed();
        cache.bytes -= script.text().len();
        self.evictions.fetch_add(1, Ordering::Relaxed);
    }

    /// Clears the script cache.
    pub fn flush(&self) {
        let cache = std::mem::take(&mut *self.cache.write());
        cache
            .loaded
            .values()
            .chain(cache.evaluated.values())
            .for_each(|script| script.mark_removed());
        self.flushes.fetch_add(1, Ordering::Release);
    }

    /// Number of times the script cache was flushed.
    #[inline]
    pub(super) fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Acquire)
    }

    /// Returns the number of cached scripts, their size in bytes, and the eviction count.
    pub fn counts(&self) -> (usize, usize, u64) {
        let cache = self.cache.read();
        (
            cache.loaded.len() + cache.evaluated.len(),
            cache.bytes,
            self.evictions.load(Ordering::Relaxed),
        )
    }

    /// Registers a long-running script.
    pub(super) fn register(&self, handle: Arc<ScriptHandle>) {
        self.running.lock().push(handle);
    }

    /// Unregisters a finished script.
    pub(super) fn unregister(&self, handle: &Arc<ScriptHandle>) {
        self.running.lock().retain(|other| !Arc::ptr_eq(other, handle));
        if handle.busy.load(Ordering::Relaxed) {
            self.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Marks a script as past the threshold. Commands waiting for its locks get `BUSY`.
    pub(super) fn on_busy(&self, handle: &ScriptHandle) {
        if !handle.busy.swap(true, Ordering::Relaxed) {
            self.busy.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                script = %handle.name,
                millis = handle.started_at.elapsed().as_millis() as u64,
                "Slow script detected: SCRIPT KILL or FUNCTION KILL ends it if it has not written"
            );
        }
        self.busy_changed.notify_waiters();
    }

    /// The `BUSY` error, if any script is past the threshold.
    #[inline]
    pub(crate) fn busy(&self) -> Option<&'static str> {
        if self.busy.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let running = self.running.lock();
        running.iter().find(|handle| handle.is_busy()).map(|handle| handle.busy_error())
    }

    /// Resolves to the `BUSY` error once a script past the threshold holds one of these slots
    /// (`None` means all). Otherwise stays pending.
    pub(crate) async fn wait_for_busy(&self, slots: Option<&[Slot]>, flags: Flags) -> &'static str {
        if flags.contains(Flags::ALLOW_BUSY) {
            std::future::pending::<()>().await;
        }
        loop {
            let mut busy_changed = std::pin::pin!(self.busy_changed.notified());
            busy_changed.as_mut().enable();
            if self.busy.load(Ordering::Relaxed) > 0
                && let Some(handle) = self.running.lock().iter().find(|other| other.blocks(slots))
            {
                return handle.busy_error();
            }
            busy_changed.await;
        }
    }

    /// Kills the longest-running script or function that has not written.
    ///
    /// # Errors
    /// If no running script can be killed.
    pub fn kill(&self, is_function: bool) -> Result<(), &'static str> {
        let running = self.running.lock();
        let mut matching =
            running.iter().filter(|handle| handle.is_function == is_function).peekable();
        if matching.peek().is_none() {
            return Err(running.first().map_or(NOT_BUSY, |other| other.busy_error()));
        }
        let mut matching: Vec<&Arc<ScriptHandle>> = matching.collect();
        matching.sort_by_key(|handle| handle.started_at);
        let killed =
            matching.iter().find(|handle| handle.try_set_state(KILLED)).ok_or(UNKILLABLE)?;
        killed.kill_notify.notify_one();
        Ok(())
    }

    /// Asks slow scripts to stop, if they can do so without leaving a write. Returns the longest time
    /// for which one has gone on regardless.
    pub fn ask_to_stop(&self) -> Duration {
        /// Shorter scripts are left alone, because clients go on calling them during a handover.
        const RUN_TIME_MIN: Duration = Duration::from_secs(1);
        let running = self.running.lock();
        let slow = running.iter().filter(|handle| handle.running_for() >= RUN_TIME_MIN);
        let waits = slow.map(|handle| handle.asked_to_stop_at.get_or_init(Instant::now).elapsed());
        waits.max().unwrap_or_default()
    }

    /// The longest-running function or, if no function is running, the longest-running script.
    pub fn longest_running(&self) -> Option<Arc<ScriptHandle>> {
        let running = self.running.lock();
        running.iter().min_by_key(|handle| (!handle.is_function, handle.started_at)).cloned()
    }
}

/// Shared state of a long-running script.
pub struct ScriptHandle {
    /// The script's digest, or the function's name.
    pub name: String,
    /// The command that invoked the script.
    pub command: OwnedArgs,
    /// Whether `FCALL` has started it.
    pub is_function: bool,
    pub(super) started_at: Instant,
    pub(super) locks: Mutex<HeldLocks>,
    busy: AtomicBool,
    /// 0, `WRITTEN` or `KILLED`. The first transition wins.
    kill_state: AtomicU8,
    kill_notify: Notify,
    /// When a shutdown or a handover has asked the script to stop.
    asked_to_stop_at: OnceLock<Instant>,
}

const WRITTEN: u8 = 1;
const KILLED: u8 = 2;

/// The locks a script holds.
#[derive(Default)]
pub(super) struct HeldLocks {
    pub(super) slots: Vec<Slot>,
    /// Whether the script holds the multi-slot lock.
    pub(super) multi_slot: bool,
}

impl ScriptHandle {
    pub(super) fn new(
        name: String,
        command: OwnedArgs,
        is_function: bool,
        started_at: Instant,
    ) -> Self {
        ScriptHandle {
            name,
            command,
            is_function,
            started_at,
            locks: Mutex::default(),
            busy: AtomicBool::new(false),
            kill_state: AtomicU8::new(0),
            kill_notify: Notify::new(),
            asked_to_stop_at: OnceLock::new(),
        }
    }

    fn try_set_state(&self, kill_state: u8) -> bool {
        self.kill_state.compare_exchange(0, kill_state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Call before the first write. Returns `false` if the script was already killed.
    pub(super) fn try_mark_written(&self) -> bool {
        self.try_set_state(WRITTEN) || !self.is_killed()
    }

    pub(super) fn is_killed(&self) -> bool {
        self.kill_state.load(Ordering::Acquire) == KILLED
    }

    pub(super) fn is_asked_to_stop(&self) -> bool {
        self.asked_to_stop_at.get().is_some()
    }

    /// Completes when the script is killed.
    pub(super) async fn killed(&self) {
        while !self.is_killed() {
            self.kill_notify.notified().await;
        }
    }

    fn blocks(&self, slots: Option<&[Slot]>) -> bool {
        let locks = self.locks.lock();
        self.busy.load(Ordering::Relaxed)
            && slots.is_none_or(|slots| {
                (locks.multi_slot && slots.len() > 1)
                    || slots.iter().any(|slot| locks.slots.contains(slot))
            })
    }

    fn busy_error(&self) -> &'static str {
        if self.is_function { BUSY_FUNCTION } else { BUSY_SCRIPT }
    }

    /// Whether the script has exceeded `busy-reply-threshold`.
    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }

    /// The time since its start.
    pub fn running_for(&self) -> Duration {
        self.started_at.elapsed()
    }
}

/// A command's key positions, for the analysis that a script uses only declared keys.
pub(super) fn key_positions(registry: &Registry, name: &[u8]) -> Option<KeyPositions> {
    let id = registry.by_name(name)?;
    let flags = registry.flags(id);
    if flags.contains(Flags::TOUCHES_ARBITRARY_KEYS) || !registry.subcommands(id).is_empty() {
        return None;
    }
    match registry.key_shape(id) {
        // Whole-keyspace commands need more than the declared keys' slots.
        KeyShape::None if flags.accesses_data() => None,
        KeyShape::None => Some(KeyPositions::None),
        KeyShape::One(at) => {
            let at = usize::from(at);
            Some(KeyPositions::Range { first: at, last: at as isize, step: 1 })
        }
        KeyShape::Range { first, last, step } => {
            Some(KeyPositions::Range { first: first.into(), last: last.into(), step: step.into() })
        }
        KeyShape::Dynamic => None,
    }
}
