//! An interpreter that runs one script at a time and can suspend and resume it.
//!
//! Scripts run on their own stack, so a long-running or blocked script can be suspended and resumed
//! later: [`Machine::run`] and [`Machine::resume`] return when the script finishes or is suspended.
//!
//! Lua raises errors with `longjmp`, which runs no destructors. So across any fallible Lua call,
//! our callbacks keep owned data in [`Shared`], never in their own frame.
//!
//! **Invariants:** a host is used only during the call it was passed to; an interpreter runs no
//! other script until the current one has finished.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::c_int;
use std::mem::ManuallyDrop;
use std::sync::Arc;

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult, Yielder};
use hashbrown::HashMap;
use mlua::ffi::{self, lua_State};
use mlua::{Lua, LuaOptions, StdLib};
use slotward_resp::{Args, OwnedArgs, Protocol, Reply, Span};

use crate::debugger::{self, Debugger};
use crate::host::{CallOutcome, Host, Tick};
use crate::libraries::SharedSettings;
use crate::library::{LoadedFunction, LoadedLibrary};
use crate::text::{Script, Sha};
use crate::{failure, result, sandbox};

/// Virtual size of a script's stack; only touched pages use memory. Lua allows 200 nested C calls
/// per coroutine, each using up to 9 KiB.
const STACK_BYTES: usize = 8 << 20;
/// Free stack required to nest deeper: the maximum for one Lua coroutine, plus one command.
const STACK_HEADROOM_BYTES: usize = 3 << 20;
/// Instructions between clock checks: tens of microseconds.
const INSTRUCTIONS_PER_TICK: c_int = 4000;
/// Minimum number of newly compiled scripts between sweeps for removed ones.
const SWEEP_INTERVAL: usize = 256;
/// Compiling this much source causes a sweep sooner.
const SWEEP_BYTES: usize = 1 << 20;
/// Memory usage above which a full garbage collection follows a script.
const GC_THRESHOLD_BYTES: usize = 4 << 20;
/// Buffers that grew beyond this size are not reused for the next script.
const RETAINED_BUFFER_BYTES_MAX: usize = 64 << 10;

type HostPointer = *mut (dyn Host + 'static);
type GuardPointer = *const (dyn Fn() -> bool + 'static);

enum Control {
    /// Resume under this supervisor.
    Resume(Supervisor),
    /// Shut down the interpreter.
    Quit,
}

/// The supervisor of a running script.
#[derive(Clone, Copy)]
enum Supervisor {
    /// The script's host.
    Host(HostPointer),
    /// A callback that only decides whether the script may continue.
    Guard(GuardPointer),
}

/// The reason a script returned control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Finished: see [`Machine::take_outcome`].
    Done,
    /// Suspended after using up its time slice.
    Paused,
    /// Suspended until the host can proceed.
    Blocked,
    /// Stopped in the debugger, awaiting a client command: see [`Machine::attach_debugger`].
    Stopped,
}

/// The outcome of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptOutcome {
    /// The reply was written.
    Replied,
    /// The script failed.
    Failed {
        /// The error reply, starting with its code.
        text: String,
        /// The error came from a command and is already counted in the statistics.
        is_counted: bool,
    },
}

/// The work for an interpreter to run.
pub(crate) enum Job {
    Nothing,
    Call {
        /// Registry reference of the function.
        function: c_int,
        /// Whether this is a library function, which takes keys and arguments as parameters instead
        /// of globals.
        is_function: bool,
        keys: Args<'static>,
        args: Args<'static>,
    },
    /// Registers the functions of a library.
    Load(*const [u8]),
}

/// State shared with the callbacks that Lua invokes.
pub(crate) struct Shared {
    pub(crate) state: *mut lua_State,
    supervisor: Option<Supervisor>,
    yielder: *const Yielder<Control, Step>,
    pub(crate) job: Job,
    /// The limit on the Lua heap, and separately on arguments and replies.
    pub(crate) memory_bytes_max: usize,
    /// A command's arguments, or scratch space for building a string.
    pub(crate) text: Vec<u8>,
    pub(crate) spans: Vec<Span>,
    /// A command's reply.
    pub(crate) command_reply: Reply,
    /// The script or function name for error messages.
    pub(crate) name: Vec<u8>,
    pub(crate) is_compiling: bool,
    /// A script has changed a function's environment with `setfenv`, possibly its own.
    pub(crate) has_called_setfenv: bool,
    pub(crate) is_killed: bool,
    /// The last job has failed at the interpreter's memory limit.
    pub(crate) is_out_of_memory: bool,
    pub(crate) outcome: ScriptOutcome,
    /// Functions that a library has registered so far.
    pub(crate) pending_functions: Option<Vec<LoadedFunction>>,
    /// The state of `math.random`.
    pub(crate) rng_state: u64,
    pub(crate) refs: sandbox::RegistryRefs,
    pub(crate) debugger: Option<Box<Debugger>>,
}

thread_local! {
    /// The interpreter whose script runs on this thread.
    static CURRENT: Cell<*mut Shared> = const { Cell::new(std::ptr::null_mut()) };
    /// The lowest address that the running script's stack may reach.
    static STACK_END: Cell<usize> = const { Cell::new(0) };
}

/// Returns the shared state of the script running on this thread.
///
/// Never inlined, like [`has_stack_headroom`]: a script may resume on another thread, and an
/// inlined access could reuse a stale thread-local address.
#[inline(never)]
pub(crate) fn current() -> *mut Shared {
    CURRENT.get()
}

/// Whether enough native stack remains for another nesting level.
#[inline(never)]
pub(crate) fn has_stack_headroom() -> bool {
    let stack_marker = 0u8;
    (&raw const stack_marker as usize).saturating_sub(STACK_END.get()) > STACK_HEADROOM_BYTES
}

impl Shared {
    /// Returns the running script's host. A detached script is suspended until it is resumed with a
    /// host.
    ///
    /// # Safety
    /// Call only while a script runs. The reference must not be held across a suspension.
    #[inline]
    pub(crate) unsafe fn host<'h>(shared: *mut Shared) -> &'h mut dyn Host {
        loop {
            // SAFETY: the host is valid until the script is suspended or finishes.
            unsafe {
                match (*shared).supervisor {
                    Some(Supervisor::Host(host)) => return &mut *host,
                    _ => Shared::suspend(shared, Step::Blocked),
                }
            }
        }
    }

    /// Runs the command in `text` and `spans`, and stores its reply in `command_reply`.
    ///
    /// # Safety
    /// As for [`Shared::host`].
    #[inline]
    pub(crate) unsafe fn call(shared: *mut Shared) {
        loop {
            // SAFETY: `shared` belongs to the running interpreter, and access to it is exclusive.
            let outcome = unsafe {
                let host = Shared::host(shared);
                let Shared { text, spans, command_reply, .. } = &mut *shared;
                command_reply.truncate(0);
                host.call(Args::new(text, spans), command_reply)
            };
            match outcome {
                CallOutcome::Replied => return,
                // SAFETY: no reference to `Shared` is live.
                CallOutcome::WouldBlock => unsafe { Shared::suspend(shared, Step::Blocked) },
            }
        }
    }

    /// Yields if the time slice is used up. Returns whether the script must be killed.
    ///
    /// # Safety
    /// As for [`Shared::host`].
    pub(crate) unsafe fn tick(shared: *mut Shared) -> bool {
        loop {
            // SAFETY: see above.
            let tick = match unsafe { (*shared).supervisor } {
                // SAFETY: the callback is valid until the script is suspended or finishes.
                Some(Supervisor::Guard(may_continue)) if unsafe { (*may_continue)() } => {
                    Tick::Continue
                }
                Some(Supervisor::Guard(_)) => Tick::Pause,
                // SAFETY: see above.
                _ => unsafe { Shared::host(shared).tick() },
            };
            match tick {
                Tick::Continue => return false,
                Tick::Kill => return true,
                // SAFETY: no reference to `Shared` is live.
                Tick::Pause => unsafe { Shared::suspend(shared, Step::Paused) },
            }
        }
    }

    /// Suspends the script until it is resumed.
    ///
    /// # Safety
    /// As for [`Shared::host`].
    pub(crate) unsafe fn suspend(shared: *mut Shared, step: Step) {
        // SAFETY: the yielder lives at the bottom of the stack that we are on.
        unsafe {
            (*shared).supervisor = None;
            match (*(*shared).yielder).suspend(step) {
                Control::Resume(supervisor) => (*shared).supervisor = Some(supervisor),
                Control::Quit => unreachable!("a suspended script never receives Quit"),
            }
        }
    }
}

/// An interpreter.
pub struct Machine {
    coroutine: ManuallyDrop<Coroutine<Control, Step, ()>>,
    shared: *mut Shared,
    lua: ManuallyDrop<Lua>,
    scripts: HashMap<Sha, (Arc<Script>, c_int), foldhash::fast::FixedState>,
    sweep_threshold: usize,
    /// The source compiled since the last sweep.
    unswept_bytes: usize,
    /// Loaded functions by library ID.
    libraries: HashMap<u64, LoadedLibrary, foldhash::fast::FixedState>,
    /// Memory usage above which garbage is collected after a script.
    gc_threshold: usize,
    /// The `cjson` settings, which must not leak between scripts.
    cjson_settings: SharedSettings,
    stack_end: usize,
    is_busy: bool,
}

// SAFETY: the interpreter owns its data exclusively, and none of it is tied to a thread: the
// thread-locals that callbacks use are set on every resume and looked up afresh ([`current`]).
unsafe impl Send for Machine {}

impl Machine {
    /// Creates an interpreter with the given memory limit.
    ///
    /// # Errors
    /// If initialization runs out of memory.
    pub fn new(memory_bytes_max: usize, seed: u64) -> mlua::Result<Machine> {
        let options = LuaOptions::new().catch_rust_panics(true);
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, options)?;
        let (state, refs) = sandbox::build(&lua)?;
        let cjson_settings = SharedSettings::of(&lua)?;
        lua.set_memory_limit(memory_bytes_max)?;
        let shared = Box::into_raw(Box::new(Shared {
            state,
            supervisor: None,
            yielder: std::ptr::null(),
            job: Job::Nothing,
            memory_bytes_max: if memory_bytes_max == 0 { usize::MAX } else { memory_bytes_max },
            text: Vec::new(),
            spans: Vec::new(),
            command_reply: Reply::new(Vec::new(), Protocol::Resp2),
            name: Vec::new(),
            is_compiling: false,
            has_called_setfenv: false,
            is_killed: false,
            is_out_of_memory: false,
            outcome: ScriptOutcome::Replied,
            pending_functions: None,
            rng_state: seed,
            refs,
            debugger: None,
        }));
        // SAFETY: the state is new and nothing runs in it.
        unsafe { set_count_hook(state, INSTRUCTIONS_PER_TICK) };
        let stack = DefaultStack::new(STACK_BYTES).map_err(mlua::Error::external)?;
        let stack_end = stack.limit().get();
        let coroutine = Coroutine::with_stack(stack, move |yielder, command| {
            // SAFETY: `Shared` lives until the coroutine has ended.
            unsafe { (*shared).yielder = yielder };
            let mut command = command;
            while let Control::Resume(supervisor) = command {
                // SAFETY: as above; the supervisor is valid until the next suspension.
                unsafe {
                    (*shared).supervisor = Some(supervisor);
                    execute(shared);
                    (*shared).supervisor = None;
                }
                command = yielder.suspend(Step::Done);
            }
        });
        Ok(Machine {
            coroutine: ManuallyDrop::new(coroutine),
            shared,
            lua: ManuallyDrop::new(lua),
            scripts: HashMap::default(),
            sweep_threshold: SWEEP_INTERVAL,
            unswept_bytes: 0,
            libraries: HashMap::default(),
            gc_threshold: GC_THRESHOLD_BYTES,
            cjson_settings,
            stack_end,
            is_busy: false,
        })
    }

    /// Returns the script with this digest, if it was compiled here and has not been removed since.
    #[inline]
    pub fn compiled(&self, sha: &Sha) -> Option<&Arc<Script>> {
        self.scripts.get(sha).map(|(script, _)| script).filter(|script| !script.is_removed())
    }

    /// Compiles a script unless it is already compiled.
    ///
    /// # Errors
    /// Returns the compiler's message if the script is invalid.
    pub fn compile(&mut self, script: &Arc<Script>) -> Result<(), String> {
        assert!(!self.is_busy, "cannot compile while a script is running");
        if self.compiled(script.sha()).is_some() {
            return Ok(());
        }
        self.unswept_bytes += script.text().len();
        if self.scripts.len() >= self.sweep_threshold || self.unswept_bytes > SWEEP_BYTES {
            self.sweep();
        }
        // SAFETY: nothing runs in the state.
        let function = unsafe { self.compile_text(script.code(), c"@user_script") }?;
        if let Some((_, old)) = self.scripts.insert(*script.sha(), (script.clone(), function)) {
            self.release(old);
        }
        Ok(())
    }

    unsafe fn compile_text(&mut self, code: &[u8], name: &std::ffi::CStr) -> Result<c_int, String> {
        // SAFETY: the caller guarantees that no script is running; the call is protected.
        unsafe {
            let state = (*self.shared).state;
            let refs = (*self.shared).refs;
            ffi::lua_settop(state, 0);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.compile);
            ffi::lua_pushlightuserdata(state, (&raw const code).cast_mut().cast());
            ffi::lua_pushlightuserdata(state, name.as_ptr().cast_mut().cast());
            let status = ffi::lua_pcall(state, 2, 1, 0);
            let outcome = match status {
                ffi::LUA_OK => Ok(ffi::lua_tonumber(state, -1) as c_int),
                _ => Err(failure::text_at(state, -1)),
            };
            ffi::lua_settop(state, 0);
            outcome
        }
    }

    /// Releases removed scripts and runs a full garbage collection.
    pub fn collect_garbage(&mut self) {
        self.sweep();
        // SAFETY: nothing runs in the state.
        unsafe { ffi::lua_gc(self.state(), ffi::LUA_GCCOLLECT, 0) };
    }

    /// Releases excess memory left by the last script.
    pub fn trim(&mut self) {
        assert!(!self.is_busy, "cannot trim while a script is running");
        // SAFETY: access to `Shared` is exclusive while no script runs.
        let shared = unsafe { &mut *self.shared };
        if shared.command_reply.buffer_mut().capacity() > RETAINED_BUFFER_BYTES_MAX {
            shared.command_reply = Reply::new(Vec::new(), Protocol::Resp2);
        }
        if shared.text.capacity() > RETAINED_BUFFER_BYTES_MAX {
            shared.text = Vec::new();
        }
        if shared.spans.capacity() > RETAINED_BUFFER_BYTES_MAX / size_of::<Span>() {
            shared.spans = Vec::new();
        }
        if self.memory_used() > self.gc_threshold {
            self.collect_garbage();
            // The remainder is live; raise the threshold to avoid rescanning it after every script.
            self.gc_threshold = GC_THRESHOLD_BYTES.max(self.memory_used() * 2);
        }
    }

    fn sweep(&mut self) {
        let state = self.state();
        self.scripts.retain(|_, (script, function)| {
            if script.is_removed() {
                // SAFETY: the reference is ours, and is not used again.
                unsafe { ffi::luaL_unref(state, ffi::LUA_REGISTRYINDEX, *function) };
            }
            !script.is_removed()
        });
        self.unswept_bytes = 0;
        // Keeps the amortized sweep cost per new script constant.
        self.sweep_threshold = self.scripts.len() + SWEEP_INTERVAL.max(self.scripts.len() / 4);
    }

    fn state(&self) -> *mut lua_State {
        // SAFETY: `Shared` lives as long as the machine.
        unsafe { (*self.shared).state }
    }

    fn release(&mut self, function: c_int) {
        // SAFETY: the reference is ours, and is not used again.
        unsafe { ffi::luaL_unref(self.state(), ffi::LUA_REGISTRYINDEX, function) };
    }

    /// Runs a compiled script.
    ///
    /// # Panics
    /// If the script is not compiled, or another script is running.
    #[inline]
    pub fn run(&mut self, sha: &Sha, keys: Args<'_>, args: Args<'_>, host: &mut dyn Host) -> Step {
        let (_, function) = self.scripts.get(sha).expect("the script is compiled");
        let function = *function;
        let keys = extend_lifetime(keys);
        let args = extend_lifetime(args);
        let job = Job::Call { function, is_function: false, keys, args };
        self.begin(job, sha.as_bytes(), host)
    }

    /// Runs a function of a library that was loaded here: see [`Machine::load`].
    ///
    /// # Panics
    /// If the function does not exist, or another script is running.
    pub fn run_function(
        &mut self,
        library: u64,
        name: &[u8],
        keys: Args<'_>,
        args: Args<'_>,
        host: &mut dyn Host,
    ) -> Step {
        let loaded = self.libraries.get(&library).expect("the library is loaded");
        let function = loaded.function(name).expect("the library has the function");
        let keys = extend_lifetime(keys);
        let args = extend_lifetime(args);
        self.begin(Job::Call { function, is_function: true, keys, args }, name, host)
    }

    /// Starts loading a library. When done, [`Machine::take_loaded`] returns its functions.
    pub fn load(&mut self, code: &[u8], host: &mut dyn Host) -> Step {
        // SAFETY: access to `Shared` is exclusive while no script runs.
        unsafe { (*self.shared).pending_functions = Some(Vec::new()) };
        self.begin(Job::Load(&raw const *code), b"", host)
    }

    /// Whether the library with this ID is loaded here.
    pub fn has_library(&self, id: u64) -> bool {
        self.libraries.contains_key(&id)
    }

    /// Whether a library that was loaded here has registered a function of this name.
    pub fn has_function(&self, library: u64, name: &[u8]) -> bool {
        self.libraries.get(&library).is_some_and(|loaded| loaded.function(name).is_some())
    }

    /// The digest or function name of the current or last script.
    pub fn name(&self) -> &[u8] {
        // SAFETY: access to `Shared` is exclusive while no script runs on this thread.
        unsafe { &(*self.shared).name }
    }

    /// Takes the functions registered by a successful [`Machine::load`].
    pub fn take_loaded(&mut self) -> Vec<LoadedFunction> {
        // SAFETY: access to `Shared` is exclusive while no script runs.
        unsafe { (*self.shared).pending_functions.take() }.unwrap_or_default()
    }

    /// Stores loaded functions under their library ID.
    pub fn insert_library(&mut self, id: u64, functions: Vec<LoadedFunction>) {
        self.libraries.insert(id, LoadedLibrary::new(functions));
    }

    /// The number of libraries currently loaded.
    pub fn library_count(&self) -> usize {
        self.libraries.len()
    }

    /// Releases a library's functions.
    pub fn release_functions(&mut self, functions: &[LoadedFunction]) {
        functions.iter().for_each(|function| self.release(function.registry_ref));
    }

    /// Releases all libraries whose ID fails the predicate.
    pub fn retain_libraries(&mut self, keep: impl Fn(u64) -> bool) {
        let removed: Vec<u64> = self.libraries.keys().copied().filter(|id| !keep(*id)).collect();
        for id in removed {
            if let Some(library) = self.libraries.remove(&id) {
                self.release_functions(library.all());
            }
        }
    }

    fn begin(&mut self, job: Job, name: &[u8], host: &mut dyn Host) -> Step {
        assert!(!self.is_busy, "another script is already running");
        // SAFETY: access to `Shared` is exclusive while no script runs.
        unsafe {
            let shared = &mut *self.shared;
            shared.job = job;
            shared.name.clear();
            shared.name.extend_from_slice(name);
            shared.outcome = ScriptOutcome::Replied;
            shared.command_reply.set_protocol(Protocol::Resp2);
        }
        self.is_busy = true;
        self.resume(host)
    }

    /// Resumes the suspended script.
    ///
    /// # Panics
    /// If no script is suspended.
    pub fn resume(&mut self, host: &mut dyn Host) -> Step {
        // SAFETY: the pointer is not used after the coroutine suspends, which happens before this
        // function returns: see `Shared::suspend` and the coroutine's body.
        let host: HostPointer = unsafe { std::mem::transmute(std::ptr::from_mut(host)) };
        self.resume_with(Supervisor::Host(host))
    }

    /// Resumes the suspended script without a host, until it needs one or `may_continue` returns
    /// false. May run on any thread while the host does other work.
    ///
    /// # Panics
    /// If no script is suspended.
    pub fn resume_detached(&mut self, may_continue: &dyn Fn() -> bool) -> Step {
        // SAFETY: as in `resume`, the pointer is not used after this function returns.
        let guard: GuardPointer = unsafe { std::mem::transmute(std::ptr::from_ref(may_continue)) };
        self.resume_with(Supervisor::Guard(guard))
    }

    fn resume_with(&mut self, supervisor: Supervisor) -> Step {
        assert!(self.is_busy, "no script is suspended");
        let outer = (CURRENT.replace(self.shared), STACK_END.replace(self.stack_end));
        let result = self.coroutine.resume(Control::Resume(supervisor));
        CURRENT.set(outer.0);
        STACK_END.set(outer.1);
        let CoroutineResult::Yield(step) = result else {
            unreachable!("the coroutine returns only on Quit")
        };
        self.is_busy = step != Step::Done;
        if !self.is_busy {
            self.cjson_settings.reset();
        }
        step
    }

    /// Attaches a debugger for the script with this source, which will stop at its first line. The
    /// interpreter must not be reused afterwards.
    ///
    /// # Errors
    /// If Lua is out of memory.
    pub fn attach_debugger(&mut self, code: &[u8]) -> mlua::Result<()> {
        let script_thread = self.state();
        let mut thread = std::ptr::null_mut();
        // SAFETY: mlua has protected the call, and nothing runs in the state.
        unsafe {
            self.lua.exec_raw::<()>((), |state| {
                thread = ffi::lua_newthread(state);
                ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            })?;
            ffi::lua_pushvalue(script_thread, ffi::LUA_GLOBALSINDEX);
            ffi::lua_xmove(script_thread, thread, 1);
            ffi::lua_replace(thread, ffi::LUA_GLOBALSINDEX);
            set_count_hook(thread, INSTRUCTIONS_PER_TICK);
            let mask = ffi::LUA_MASKCOUNT | ffi::LUA_MASKLINE;
            ffi::lua_sethook(script_thread, Some(on_event), mask, INSTRUCTIONS_PER_TICK);
            (*self.shared).debugger = Some(Box::new(Debugger::new(code, thread)));
        }
        Ok(())
    }

    /// Whether a debugger is attached.
    pub fn is_debugged(&self) -> bool {
        // SAFETY: access to `Shared` is exclusive while no script runs on this thread.
        unsafe { (*self.shared).debugger.is_some() }
    }

    fn debugger(&mut self) -> &mut Debugger {
        // SAFETY: access to `Shared` is exclusive while no script runs on this thread.
        unsafe { (*self.shared).debugger.as_deref_mut().expect("a debugger is attached") }
    }

    /// Takes the debugger's output lines since the last call.
    ///
    /// # Panics
    /// If no debugger is attached.
    pub fn take_log(&mut self) -> Vec<Vec<u8>> {
        self.debugger().take_log()
    }

    /// Sets the next debugger command for a stopped script. `None` means the client disconnected,
    /// so the script runs to completion.
    ///
    /// # Panics
    /// If no debugger is attached.
    pub fn set_debug_command(&mut self, command: Option<OwnedArgs>) {
        self.debugger().set_command(command);
    }

    /// Stops a debugged script that has run too long.
    ///
    /// # Panics
    /// If no debugger is attached.
    pub fn interrupt(&mut self) {
        self.debugger().interrupt();
    }

    /// Takes the outcome of the last script.
    pub fn take_outcome(&mut self) -> ScriptOutcome {
        assert!(!self.is_busy, "the script is still running");
        // SAFETY: access to `Shared` is exclusive while no script runs.
        unsafe { std::mem::replace(&mut (*self.shared).outcome, ScriptOutcome::Replied) }
    }

    /// Whether a script has failed at the interpreter's memory limit since the last call.
    pub fn take_out_of_memory(&mut self) -> bool {
        assert!(!self.is_busy, "the script is still running");
        // SAFETY: access to `Shared` is exclusive while no script runs.
        unsafe { std::mem::take(&mut (*self.shared).is_out_of_memory) }
    }

    /// The interpreter's memory usage in bytes.
    pub fn memory_used(&self) -> usize {
        self.lua.used_memory()
    }

    /// Changes the memory limit of an idle interpreter; 0 for none.
    pub fn set_memory_limit(&mut self, bytes_max: usize) {
        self.lua.set_memory_limit(bytes_max).expect("the interpreter has a limited allocator");
        // SAFETY: no script is running, so access to `Shared` is exclusive.
        unsafe {
            (*self.shared).memory_bytes_max = if bytes_max == 0 { usize::MAX } else { bytes_max }
        };
    }
}

/// Extends the arguments' lifetime for script startup. The script copies them before it can be
/// suspended.
fn extend_lifetime(args: Args<'_>) -> Args<'static> {
    // SAFETY: only `entry` uses the arguments, and it copies them before the first suspension.
    unsafe { std::mem::transmute(args) }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.is_busy {
            // The suspended stack cannot be unwound safely. The node is shutting down, so leak it.
            // SAFETY: only the Lua state still refers to the stack, and the state is never used
            // again.
            unsafe { self.coroutine.force_reset() };
            return;
        }
        let _result = self.coroutine.resume(Control::Quit);
        // SAFETY: each is dropped once, and not used after.
        unsafe {
            ManuallyDrop::drop(&mut self.coroutine);
            ManuallyDrop::drop(&mut self.lua);
            drop(Box::from_raw(self.shared));
        }
    }
}

/// Runs the current job on the coroutine's stack.
unsafe fn execute(shared: *mut Shared) {
    // SAFETY: the caller's pointer is valid, and every call that may fail is protected.
    unsafe {
        let state = (*shared).state;
        let refs = (*shared).refs;
        ffi::lua_settop(state, 0);
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.handler);
        let entry = if matches!((*shared).job, Job::Load(_)) { refs.load } else { refs.entry };
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, entry);
        let status = ffi::lua_pcall(state, 0, 0, 1);
        if status != ffi::LUA_OK {
            failure::record(shared, status);
        }
        ffi::lua_settop(state, 0);
        (*shared).job = Job::Nothing;
        (*shared).is_compiling = false;
        if std::mem::take(&mut (*shared).is_killed) {
            set_count_hook(state, INSTRUCTIONS_PER_TICK);
        }
        if refs.load == entry {
            sandbox::end_load(state, refs);
        }
    }
}

/// Installs the hook that checks the clock every `instructions` instructions.
unsafe fn set_count_hook(state: *mut lua_State, instructions: c_int) {
    // SAFETY: the caller's state is alive.
    unsafe { ffi::lua_sethook(state, Some(on_event), ffi::LUA_MASKCOUNT, instructions) };
}

unsafe extern "C-unwind" fn on_event(state: *mut lua_State, event: *mut ffi::lua_Debug) {
    let shared = current();
    // SAFETY: Lua calls this while a script runs; nothing is owned here when the error is raised.
    unsafe {
        // Lua would start collecting only at twice the live data, which may be above the limit.
        if (ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0) as usize) << 10 > (*shared).memory_bytes_max / 2
        {
            ffi::lua_gc(state, ffi::LUA_GCSTEP, 0);
        }
        let is_new_line = (*event).event == ffi::LUA_HOOKLINE;
        if is_new_line || (!(*shared).is_killed && !Shared::tick(shared)) {
            return debugger::on_hook(state, shared, is_new_line);
        }
        // Hook every instruction from now on, so the script is killed even if it catches the error.
        // Each coroutine has its own hook.
        (*shared).is_killed = true;
        set_count_hook(state, 1);
        set_count_hook((*shared).state, 1);
        failure::raise(state, b"Script killed by user with SCRIPT KILL...")
    }
}

/// Calls the script with its keys and arguments and writes its result as a reply. Its upvalues are
/// the globals and [`result::NAMES`].
pub(crate) unsafe extern "C-unwind" fn entry(state: *mut lua_State) -> c_int {
    let shared = current();
    // SAFETY: Lua calls this at the start of the job; nothing is owned in this frame.
    unsafe {
        let Job::Call { function, is_function, keys, args } = (*shared).job else {
            return 0;
        };
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, function);
        if (*shared).has_called_setfenv && !is_function {
            ffi::lua_pushvalue(state, ffi::LUA_GLOBALSINDEX);
            ffi::lua_setfenv(state, -2);
        }
        if is_function {
            push_args(state, keys);
            push_args(state, args);
            ffi::lua_call(state, 2, 1);
        } else {
            for (name, args) in [(result::KEYS, keys), (result::ARGV, args)] {
                ffi::lua_pushvalue(state, name);
                push_args(state, args);
                ffi::lua_rawset(state, result::GLOBALS);
            }
            ffi::lua_call(state, 0, 1);
        }
        result::write(state, shared);
        0
    }
}

unsafe fn push_args(state: *mut lua_State, args: Args<'static>) {
    // SAFETY: the caller's state has two free stack slots.
    unsafe {
        ffi::lua_createtable(state, args.len() as c_int, 0);
        for (index, arg) in args.iter().enumerate() {
            ffi::lua_pushlstring_(state, arg.as_ptr().cast(), arg.len());
            ffi::lua_rawseti_(state, -2, index as c_int + 1);
        }
    }
}
