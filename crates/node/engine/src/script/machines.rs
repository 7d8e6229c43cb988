//! A worker's pool of Lua interpreters.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_runtime::working_memory::WorkingMemory;
use slotward_script::{Machine, Script};
use tokio::sync::Notify;

use crate::node::Node;
use crate::worker::Worker;

/// Maximum suspended scripts per worker. Further scripts wait to start.
const INTERPRETERS_MAX: usize = 16;
/// Size of the cache that finds `EVAL` scripts by source, without computing their SHA1.
const SOURCE_CACHE_SIZE: usize = 128;

/// A worker's pool of Lua interpreters.
#[derive(Default)]
pub struct InterpreterPool {
    #[allow(clippy::vec_box)] // Boxed, so that take and release move a pointer.
    free: RefCell<Vec<Box<Interpreter>>>,
    in_use: Cell<usize>,
    on_release: Notify,
    source_cache: RefCell<Vec<Option<Arc<Script>>>>,
    hasher: RandomState,
}

/// A Lua VM and its pool bookkeeping.
pub struct Interpreter {
    /// The memory limit in effect.
    memory_max: usize,
    pub(super) machine: Machine,
    /// The library removal count at the last pruning.
    pub(super) removals_seen: u64,
    /// The `SCRIPT FLUSH` count at the last cleanup.
    flushes_seen: u64,
    /// The memory usage last reported to the node.
    reported_bytes: usize,
    /// The heap growth of a suspended script.
    pub(super) working: WorkingMemory,
}

impl InterpreterPool {
    /// Takes an interpreter. Returns `None` if too many are in use, unless the caller holds locks
    /// that the suspended scripts may be waiting for.
    pub fn take(&self, worker: &Worker, holds_locks: bool) -> Option<Box<Interpreter>> {
        if self.in_use.get() >= INTERPRETERS_MAX && !holds_locks {
            return None;
        }
        self.in_use.set(self.in_use.get() + 1);
        let free = self.free.borrow_mut().pop();
        let mut interpreter = free.unwrap_or_else(|| Interpreter::new(worker));
        let memory_max = worker.node.live.load().script_memory_max;
        if std::mem::replace(&mut interpreter.memory_max, memory_max) != memory_max {
            interpreter.machine.set_memory_limit(memory_max);
        }
        let flushes = worker.node.scripts.flushes();
        if interpreter.flushes_seen != flushes {
            interpreter.flushes_seen = flushes;
            interpreter.machine.collect_garbage();
        }
        Some(interpreter)
    }

    /// Returns an interpreter to the pool. A debugging interpreter is not pooled and is dropped.
    pub fn release(&self, node: &Node, mut interpreter: Box<Interpreter>) {
        if interpreter.machine.is_debugged() {
            return;
        }
        interpreter.machine.trim();
        interpreter.working.set(0);
        interpreter.report_memory(node);
        self.free.borrow_mut().push(interpreter);
        if self.in_use.replace(self.in_use.get() - 1) >= INTERPRETERS_MAX {
            self.on_release.notify_waiters();
        }
    }

    /// Drops removed scripts from idle interpreters.
    pub fn collect_garbage(&self, node: &Node) {
        self.drop_removed_sources();
        for interpreter in self.free.borrow_mut().iter_mut() {
            interpreter.flushes_seen = node.scripts.flushes();
            interpreter.machine.collect_garbage();
            interpreter.report_memory(node);
        }
    }

    /// Waits until an interpreter is available.
    pub(super) async fn wait(&self) {
        while self.in_use.get() >= INTERPRETERS_MAX {
            self.on_release.notified().await;
        }
    }

    /// Looks up a recently run script by its source.
    pub(super) fn get_cached<R>(
        &self,
        text: &[u8],
        on_hit: impl FnOnce(&Arc<Script>) -> R,
    ) -> Option<R> {
        let source_cache = self.source_cache.borrow();
        let script = source_cache.get(self.cache_index(text))?.as_ref()?;
        (script.text() == text && !script.is_removed()).then(|| on_hit(script))
    }

    /// Caches a script by its source.
    pub(super) fn cache(&self, script: &Arc<Script>) {
        self.drop_removed_sources();
        let mut source_cache = self.source_cache.borrow_mut();
        source_cache.resize(SOURCE_CACHE_SIZE, None);
        source_cache[self.cache_index(script.text())] = Some(script.clone());
    }

    fn drop_removed_sources(&self) {
        for entry in self.source_cache.borrow_mut().iter_mut() {
            entry.take_if(|script| script.is_removed());
        }
    }

    fn cache_index(&self, text: &[u8]) -> usize {
        self.hasher.hash_one(text) as usize % SOURCE_CACHE_SIZE
    }
}

impl Interpreter {
    pub(super) fn new(worker: &Worker) -> Box<Interpreter> {
        let node = &worker.node;
        let limit = node.live.load().script_memory_max;
        let seed = worker.random.borrow_mut().next_u64();
        // Allocation failure is fatal, as it is everywhere else.
        let machine = Machine::new(limit, seed).expect("interpreter is allocated");
        Box::new(Interpreter {
            machine,
            memory_max: limit,
            removals_seen: 0,
            flushes_seen: node.scripts.flushes(),
            reported_bytes: 0,
            working: WorkingMemory::default(),
        })
    }

    /// Excludes the heap growth of a suspended script from eviction.
    pub(super) fn report_growth(&mut self) {
        let growth = self.machine.memory_used().saturating_sub(self.reported_bytes);
        // Lua counts neither alignment nor size classes, which can double small objects.
        self.working.set(2 * growth);
    }

    /// Reports memory usage to the node if it changed significantly.
    fn report_memory(&mut self, node: &Node) {
        const THRESHOLD_BYTES: usize = 16 << 10;
        let used = self.machine.memory_used();
        if used.abs_diff(self.reported_bytes) >= THRESHOLD_BYTES {
            node.scripts
                .memory_bytes
                .fetch_add(used.wrapping_sub(self.reported_bytes), Ordering::Relaxed);
            self.reported_bytes = used;
        }
    }
}
