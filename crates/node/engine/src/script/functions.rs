//! Function libraries. The node stores their source, and each interpreter loads them on first use.
//!
//! **Invariant:** function names are unique across libraries, and the function set is replaced
//! atomically.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use immutable_chunkmap::map::Map;
use slotward_rdb::{ReadLimits, dump_functions, restore_functions};
use slotward_resp::{Args, Reply};
use slotward_script::{
    CallOutcome, Host, LoadedFunction, Machine, PropagationTargets, ScriptFlags, ScriptOutcome,
    Step, Tick, library_name, library_uses_only_declared_keys,
};
use slotward_topology::SharedState;
use tokio::sync::oneshot;

use super::machines::Interpreter;
use super::registry::key_positions;
use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::worker::Worker;

/// Timeout for a library to register its functions.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of deleted library names to remember.
const DELETED_MAX: usize = 1000;

/// A persistent map: a modified copy shares all but a few chunks of this size.
type SharedMap<K, V> = Map<K, V, 64>;

/// An immutable set of libraries and their functions. Versions share unchanged libraries.
#[derive(Default, Clone)]
pub struct Functions {
    /// Cumulative number of libraries removed in earlier versions.
    removals: u64,
    /// The cluster's function version this set is based on; 0 if the cluster never had functions.
    pub cluster_version: u64,
    /// The libraries, by name.
    pub libraries: SharedMap<Arc<str>, Arc<Library>>,
    /// Each function's library and index, keyed by lowercase name.
    by_name: SharedMap<Arc<[u8]>, (Arc<Library>, usize)>,
    /// Libraries deleted from the cluster.
    deleted_names: Arc<BTreeSet<Arc<str>>>,
}

/// A library.
pub struct Library {
    id: u64,
    /// The library's name.
    pub name: Arc<str>,
    /// Its source code.
    pub text: Vec<u8>,
    code_offset: usize,
    /// The functions that it registers.
    pub functions: Vec<Function>,
    /// Whether its functions provably access only their declared keys.
    is_proven: bool,
}

/// A function of a library.
pub struct Function {
    /// The function's name.
    pub name: Vec<u8>,
    /// Its description.
    pub description: Option<Vec<u8>>,
    /// Its declared flags.
    pub flags: ScriptFlags,
}

/// Identifies a function loaded in an interpreter.
pub(super) struct FunctionRef {
    pub(super) library: u64,
    pub(super) name: Vec<u8>,
    pub(super) flags: ScriptFlags,
    /// See [`Library::is_proven`].
    pub(super) is_proven: bool,
}

/// Returns a unique library ID.
fn next_library_id() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

impl Functions {
    /// Creates an empty function set.
    pub fn empty() -> Functions {
        Functions::default()
    }

    /// A copy with all libraries removed.
    pub fn emptied(&self) -> Functions {
        let removals = self.removals + self.libraries.len() as u64;
        Functions { cluster_version: self.cluster_version, removals, ..Functions::empty() }
    }

    /// Whether this library was deleted from the cluster.
    pub fn was_deleted(&self, name: &str) -> bool {
        self.deleted_names.contains(name)
    }

    /// Records which libraries were deleted relative to `before`.
    fn with_deletions_since(mut self, before: &Functions) -> Functions {
        let names = before.libraries.into_iter().map(|(name, _)| name);
        let known = before.deleted_names.iter().chain(names);
        let removed = known.filter(|name| self.libraries.get(*name).is_none());
        self.deleted_names = Arc::new(removed.take(DELETED_MAX).cloned().collect());
        self
    }

    /// The number of functions.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The number of libraries.
    pub fn libraries(&self) -> usize {
        self.libraries.len()
    }

    /// A function's declared flags.
    pub(super) fn flags(&self, name: &[u8]) -> Option<ScriptFlags> {
        let (library, index) = self.find(name)?;
        Some(library.functions[*index].flags)
    }

    /// Whether the function provably accesses only its declared keys.
    pub(super) fn is_proven(&self, name: &[u8]) -> bool {
        self.find(name).is_some_and(|(library, _)| library.is_proven)
    }

    fn find(&self, name: &[u8]) -> Option<&(Arc<Library>, usize)> {
        self.by_name.get(name).or_else(|| self.by_name.get(name.to_ascii_lowercase().as_slice()))
    }

    /// The source of all libraries.
    pub fn sources(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries.into_iter().map(|(_, library)| library.text.as_slice())
    }

    /// Returns a copy with the library added. `replace` allows overwriting one of the same name.
    pub fn with(&self, library: Library, replace: bool) -> Result<Functions, String> {
        let mut new = self.clone();
        if new.libraries.get(&library.name).is_some() {
            if !replace {
                return Err(format!("ERR Library '{}' already exists", library.name));
            }
            new.remove(&library.name);
        }
        let library = Arc::new(library);
        for (index, function) in library.functions.iter().enumerate() {
            let key = function.name.to_ascii_lowercase().into();
            if new.by_name.insert_cow(key, (library.clone(), index)).is_some() {
                let name = String::from_utf8_lossy(&function.name);
                return Err(format!("ERR Function {name} already exists"));
            }
        }
        new.libraries.insert_cow(library.name.clone(), library);
        Ok(new)
    }

    /// Adds the libraries of an RDB or dump payload.
    pub fn with_all(
        mut self,
        (node, interpreter): (&Node, &mut Interpreter),
        sources: &[Vec<u8>],
        LoadOptions { replace, has_timeout }: LoadOptions,
    ) -> Result<Functions, String> {
        for text in sources {
            let library = interpreter.new_library(node, text, has_timeout)?;
            if !replace && self.libraries.get(&library.name).is_some() {
                // Without the quotes of `FUNCTION LOAD`, as in Redis.
                return Err(format!("ERR Library {} already exists", library.name));
            }
            self = self.with(library, replace)?;
        }
        Ok(self)
    }

    /// Returns a copy without the library, or `None` if it does not exist.
    pub fn without(&self, name: &str) -> Option<Functions> {
        let mut new = self.clone();
        new.remove(name).then_some(new)
    }

    fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.remove_cow(&Arc::from(name)) else { return false };
        for function in &library.functions {
            self.by_name.remove_cow(&Arc::from(function.name.to_ascii_lowercase()));
        }
        self.removals += 1;
        true
    }
}

/// The minimal host used while a library is loading.
struct Loader {
    reply: Reply,
    deadline: Option<Instant>,
}

impl Host for Loader {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply) -> CallOutcome {
        reply.error("ERR A library cannot call commands while it is loading");
        CallOutcome::Replied
    }

    fn tick(&mut self) -> Tick {
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            Tick::Kill
        } else {
            Tick::Continue
        }
    }

    fn reply(&mut self) -> &mut Reply {
        &mut self.reply
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        super::host::log(level, text);
    }

    fn allows(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn set_propagation(&mut self, _: PropagationTargets) {}

    fn cpu_seconds(&mut self) -> f64 {
        0.0
    }
}

/// Runs a library's code and returns the functions it registers.
fn load(
    machine: &mut Machine,
    code: &[u8],
    has_timeout: bool,
) -> Result<Vec<LoadedFunction>, String> {
    let deadline = has_timeout.then(|| Instant::now() + LOAD_TIMEOUT);
    let mut loader = Loader { reply: Reply::default(), deadline };
    let step = machine.load(code, &mut loader);
    assert!(step == Step::Done, "library loading must not yield");
    let functions = machine.take_loaded();
    match machine.take_outcome() {
        ScriptOutcome::Replied => Ok(functions),
        ScriptOutcome::Failed { text, .. } => {
            machine.release_functions(&functions);
            // The hook's own error message refers to scripts.
            Err(
                if has_timeout && loader.deadline.is_some_and(|deadline| Instant::now() > deadline)
                {
                    "ERR FUNCTION LOAD timeout".into()
                } else {
                    text
                },
            )
        }
    }
}

impl Interpreter {
    /// Builds a library from source. `has_timeout` applies the load timeout.
    pub fn new_library(
        &mut self,
        node: &Node,
        text: &[u8],
        has_timeout: bool,
    ) -> Result<Library, String> {
        let (name, code_offset) = library_name(text).map_err(|text| format!("ERR {text}"))?;
        let loaded = load(&mut self.machine, &text[code_offset..], has_timeout)?;
        if loaded.is_empty() {
            return Err("ERR No functions registered".into());
        }
        let functions = loaded.iter().map(|function| Function {
            name: function.name.clone(),
            description: function.description.clone(),
            flags: function.flags,
        });
        let id = next_library_id();
        let keys_of = |command: &[u8]| key_positions(node.commands.registry(), command);
        let library = Library {
            id,
            name: name.into(),
            text: text.to_vec(),
            code_offset,
            functions: functions.collect(),
            is_proven: library_uses_only_declared_keys(&text[code_offset..], &keys_of),
        };
        self.machine.insert_library(id, loaded);
        Ok(library)
    }

    /// Unloads deleted libraries once they are a significant fraction of those loaded, to amortize
    /// the scan.
    fn prune_libraries(&mut self, functions: &Functions) {
        let removed = functions.removals.abs_diff(self.removals_seen);
        if removed > self.machine.library_count() as u64 / 16 {
            let live_ids = functions.libraries.into_iter().map(|(_, library)| library.id);
            let live_ids: HashSet<u64> = live_ids.collect();
            self.machine.retain_libraries(|id| live_ids.contains(&id));
            self.removals_seen = functions.removals;
        }
    }
}

impl ExecutionContext<'_> {
    /// Finds a function and loads its library into the interpreter.
    pub(super) fn find_function(
        &self,
        interpreter: &mut Interpreter,
        name: &[u8],
    ) -> Result<FunctionRef, String> {
        let functions = self.node.scripts.functions.load();
        let (library, index) = functions.find(name).ok_or("ERR Function not found")?;
        interpreter.prune_libraries(&functions);
        if !interpreter.machine.has_library(library.id) {
            // Loading succeeded before, but may be nondeterministic.
            let loaded =
                load(&mut interpreter.machine, &library.text[library.code_offset..], false)?;
            interpreter.machine.insert_library(library.id, loaded);
        }
        let function = &library.functions[*index];
        if !interpreter.machine.has_function(library.id, &function.name) {
            return Err("ERR Function not found".into());
        }
        Ok(FunctionRef {
            library: library.id,
            name: function.name.clone(),
            flags: function.flags,
            is_proven: library.is_proven,
        })
    }
}

/// How [`Functions::with_all`] adds libraries.
#[derive(Debug, Default, Clone, Copy)]
pub struct LoadOptions {
    /// A library may overwrite one of the same name.
    pub replace: bool,
    /// The load timeout applies. It does not to libraries that another node has accepted.
    pub has_timeout: bool,
}

/// `DEBUG RELOAD`: adds the RDB's libraries to `base`, and makes the result the node's functions.
pub fn reload_functions(
    worker: &Worker,
    base: Functions,
    sources: &[Vec<u8>],
    options: LoadOptions,
) -> Result<(), String> {
    let scripts = &worker.node.scripts;
    let mut interpreter =
        worker.interpreters.take(worker, true).expect("the pool limit is bypassed");
    let functions = base.with_all((&worker.node, &mut interpreter), sources, options);
    worker.interpreters.release(&worker.node, interpreter);
    scripts.install_loaded(Arc::new(functions?));
    Ok(())
}

/// Serializes the node's functions for cluster storage; `None` if there are none.
pub fn stored_functions(node: &Node) -> Option<Vec<u8>> {
    let functions = node.scripts.functions.load();
    (functions.libraries() > 0).then(|| dump_functions(functions.sources(), true))
}

/// Replaces the node's functions with the cluster's.
pub async fn install_cluster_functions(node: &Arc<Node>, functions: SharedState) {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let scripts = &worker.node.scripts;
        match restore_functions(&functions.payload, ReadLimits::default()) {
            Ok(sources) => {
                let loaded = Functions::from_cluster(&worker, &sources);
                let loaded = Functions { cluster_version: functions.version, ..loaded };
                let before = scripts.functions.load_full();
                scripts.functions.store(Arc::new(loaded.with_deletions_since(&before)));
            }
            Err(error) => tracing::error!(%error, "the cluster's functions cannot be read"),
        }
        // The receiver is gone if the process is shutting down.
        let _sent = sender.send(());
    });
    let _result = receiver.await;
}

impl Functions {
    /// Loads the libraries stored in an RDB.
    ///
    /// # Errors
    /// If any library fails to load, since the data set would be incomplete.
    pub fn from_rdb(worker: &Worker, sources: &[Vec<u8>]) -> Result<Functions, String> {
        let mut interpreter =
            worker.interpreters.take(worker, true).expect("the pool limit is bypassed");
        let functions = Functions::empty().with_all(
            (&worker.node, &mut interpreter),
            sources,
            LoadOptions::default(),
        );
        worker.interpreters.release(&worker.node, interpreter);
        functions
    }

    /// Loads the cluster's libraries. A library that fails to load is logged and skipped; the
    /// sentinels still store it.
    fn from_cluster(worker: &Worker, sources: &[Vec<u8>]) -> Functions {
        let mut functions = Functions::empty();
        let mut interpreter =
            worker.interpreters.take(worker, true).expect("the pool limit is bypassed");
        for text in sources {
            let library = interpreter.new_library(&worker.node, text, false);
            match library.and_then(|library| functions.with(library, false)) {
                Ok(updated) => functions = updated,
                Err(error) => tracing::error!(%error, "a library of the cluster cannot be loaded"),
            }
        }
        worker.interpreters.release(&worker.node, interpreter);
        functions
    }
}
