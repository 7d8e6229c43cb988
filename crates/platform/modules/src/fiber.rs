//! Runs a module's code on a stack of its own.
//!
//! That lets a command wait for a slot without blocking its worker. It also lets an API function
//! end the callback when it has no result that the module could safely use. For each request to the
//! host, the fiber pauses and its caller does the work: the fiber may be on another thread.
//!
//! API functions find their state through the running fiber, not through their context argument. On
//! a thread that the module has started, there is none, and they do nothing.

use std::cell::{Cell, RefCell};
use std::fmt::Arguments;
use std::ptr;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};
use parking_lot::Mutex;

use crate::api::CallState;
use crate::host::{Host, Refusal};
use crate::lock::running;
use crate::module::Module;
use crate::recovery;

/// As large as the main stack of Redis. Only the pages that are touched use memory.
const STACK_BYTES: usize = 8 << 20;
const SPARE_STACKS_MAX: usize = 64;

static SPARE_STACKS: Mutex<Vec<DefaultStack>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: Cell<*const Frame> = const { Cell::new(ptr::null()) };
}

type Request<'r> = dyn FnMut(Option<&mut dyn Host>) + 'r;

enum Pause {
    Request(*mut Request<'static>),
    Blocked,
    Abandoned,
}

/// What a fiber shares with the API functions that it calls.
struct Frame {
    yielder: Cell<*const Yielder<(), Pause>>,
    state: RefCell<CallState>,
}

/// One call into a module.
pub(crate) struct Fiber {
    module: &'static Module,
    coroutine: Option<Coroutine<(), Pause, (), DefaultStack>>,
    frame: Rc<Frame>,
    /// It has started and not ended.
    is_open: bool,
}

impl Fiber {
    /// # Safety
    /// Whatever `work` borrows must outlive the fiber.
    pub(crate) unsafe fn new(
        module: &'static Module,
        mut state: CallState,
        work: Box<dyn FnOnce() + '_>,
    ) -> Fiber {
        let spare = SPARE_STACKS.lock().pop();
        let stack = spare.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok);
        if let Err(error) = &stack {
            state.fail(format!("ERR cannot allocate a stack for the module: {error}"));
        }
        let body = move |yielder: &Yielder<(), Pause>, ()| {
            with_frame(|frame| frame.yielder.set(yielder));
            recovery::let_panics_unwind(work);
        };
        // SAFETY: guaranteed by the caller.
        let coroutine =
            stack.ok().map(|stack| unsafe { Coroutine::with_stack_unchecked(stack, body) });
        let frame = Frame { yielder: Cell::new(ptr::null()), state: RefCell::new(state) };
        Fiber { module, coroutine, frame: Rc::new(frame), is_open: false }
    }

    /// Runs the module under its lock. Returns the final state, or `None` if it must wait for a slot.
    pub(crate) fn resume(&mut self, mut host: Option<&mut dyn Host>) -> Option<CallState> {
        let module = self.module;
        let is_blocked = module.locked(|| {
            self.set_open(true);
            loop {
                match self.step() {
                    // SAFETY: the closure is on the fiber's stack, which is paused until the next step.
                    Some(Pause::Request(work)) => unsafe {
                        (*work)(host.as_deref_mut().map(|it| it as _))
                    },
                    Some(Pause::Blocked) => break,
                    Some(Pause::Abandoned) | None => {
                        self.set_open(false);
                        return false;
                    }
                }
            }
            module.waits_for_slots.store(true, Ordering::Relaxed);
            true
        });
        (!is_blocked).then(|| self.frame.state.take())
    }

    /// Runs the module's code until it pauses or returns.
    fn step(&mut self) -> Option<Pause> {
        let coroutine = self.coroutine.as_mut()?;
        let frame = Rc::as_ptr(&self.frame);
        self.module.on_own_thread(|| {
            let outer = CURRENT.replace(frame);
            let result = coroutine.resume(());
            CURRENT.set(outer);
            result.as_yield()
        })
    }

    fn set_open(&mut self, is_open: bool) {
        let count = &self.module.lock.open_calls;
        match (std::mem::replace(&mut self.is_open, is_open), is_open) {
            (false, true) => count.fetch_add(1, Ordering::Relaxed),
            (true, false) => count.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        self.set_open(false);
        let Some(mut coroutine) = self.coroutine.take() else { return };
        if !coroutine.done() {
            // SAFETY: C frames cannot be unwound, so their contents leak. Ours hold no lock and no
            // borrow at the points where a fiber pauses.
            unsafe { coroutine.force_reset() };
            return;
        }
        let mut spare = SPARE_STACKS.lock();
        if spare.len() < SPARE_STACKS_MAX {
            spare.push(coroutine.into_stack());
        }
    }
}

impl Module {
    /// Runs a callback that has no access to keys. The error is the reason why it has failed.
    pub(crate) fn run<R>(&'static self, callback: impl FnOnce() -> R) -> Result<R, String> {
        if let Some(reason) = self.disabled.get().filter(|_| self.is_stuck.load(Ordering::Relaxed))
        {
            return Err(reason.clone());
        }
        let mut result = None;
        let work = Box::new(|| result = Some(callback()));
        // SAFETY: the fiber is dropped at the end of this statement.
        let state = unsafe { Fiber::new(self, CallState::default(), work) }.resume(None);
        match state.expect("only a host can block").failure {
            Some(failure) => Err(failure.trim_start_matches("ERR ").to_owned()),
            None => Ok(result.expect("the callback has returned")),
        }
    }
}

fn with_frame<R>(work: impl FnOnce(&Frame) -> R) -> Option<R> {
    // SAFETY: the pointer is set only while its fiber runs.
    unsafe { CURRENT.get().as_ref() }.map(work)
}

fn pause(reason: Pause) {
    // SAFETY: the yielder lives at the bottom of the stack that this runs on.
    with_frame(|frame| unsafe { &*frame.yielder.get() }.suspend(reason));
}

/// Accesses the running callback's state. `work` must not call the host.
pub(crate) fn with_state<R: Default>(work: impl FnOnce(&mut CallState) -> R) -> R {
    with_frame(|frame| work(&mut frame.state.borrow_mut())).unwrap_or_default()
}

/// What a signal handler may know about the running callback.
pub(crate) struct StateAtSignal {
    pub(crate) has_failed: bool,
}

/// `None` outside a callback, and while an API function is changing its state.
pub(crate) fn state_at_signal() -> Option<StateAtSignal> {
    with_frame(|frame| {
        let state = frame.state.try_borrow_mut().ok()?;
        Some(StateAtSignal { has_failed: state.failure.is_some() })
    })?
}

fn record_failure(module: &Module, what: Arguments<'_>) {
    with_state(|state| state.fail(format!("ERR the module '{}' {what}", module.name())));
}

/// Fails the running callback with an error about its module. A module that may hold locks goes on, so
/// that it can release them, but all of its requests are refused. Any other is ended here.
pub(crate) fn fail(what: Arguments<'_>) {
    match running() {
        Some(module) if module.traits.has_locks => record_failure(module, what),
        _ => abandon_unlocked(what),
    }
}

/// Ends the running callback with an error about its module. Returns only if there is none.
pub(crate) fn abandon(what: Arguments<'_>) {
    let is_command = with_state(|state| state.command.is_some());
    if let Some(module) = running().filter(|module| module.traits.has_locks && is_command) {
        module.disable(format!("it {what}, and may have been left holding a lock"));
    }
    abandon_unlocked(what);
}

/// Like [`abandon`], if the module is known to hold no lock of its own.
pub(crate) fn abandon_unlocked(what: Arguments<'_>) {
    if let Some(module) = running() {
        record_failure(module, what);
        pause(Pause::Abandoned);
    }
}

/// Runs `work` on the thread that has called the module, which passes its host if it has one. `work`
/// cannot access the callback's state.
pub(crate) fn on_caller<R>(work: impl FnOnce(Option<&mut dyn Host>) -> R) -> R {
    if CURRENT.get().is_null() {
        return work(None);
    }
    let mut work = Some(work);
    let mut result = None;
    let request: &mut Request<'_> = &mut |host| result = work.take().map(|work| work(host));
    // SAFETY: only the lifetime changes. The caller has finished with it when it resumes this fiber.
    pause(Pause::Request(unsafe {
        std::mem::transmute::<&mut Request<'_>, *mut Request<'static>>(request)
    }));
    result.expect("the caller has run the request")
}

/// Calls the host, if a command is running.
pub(crate) fn with_host<R>(work: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    if with_state(|state| state.command.is_none()) {
        return None;
    }
    on_caller(|host| host.map(work))
}

/// Makes a request that may have to wait. Once the command has failed, all are refused: the module
/// would otherwise go on writing in the belief that a key it was denied is empty.
pub(crate) fn request<R>(
    mut work: impl FnMut(&mut dyn Host) -> Result<R, Refusal>,
) -> Result<R, Refusal> {
    loop {
        if let Some(failure) = with_state(|state| state.failure.clone()) {
            return Err(Refusal::Fatal(failure));
        }
        match with_host(&mut work) {
            Some(Err(Refusal::WouldBlock)) => pause(Pause::Blocked),
            Some(Err(Refusal::Fatal(text))) => with_state(|state| state.fail(text)),
            Some(result) => return result,
            None => {
                return Err(Refusal::Rejected(libc::ENOTSUP, "ERR no command is running".into()));
            }
        }
    }
}

/// Whether a command or a timer is running. Fails any other callback, which has called this function.
pub(crate) fn require_command(function: &str) -> bool {
    let is_command = with_state(|state| state.command.is_some());
    if !is_command {
        fail(format_args!(
            "called RedisModule_{function} outside a command or timer, which is not supported"
        ));
    }
    is_command
}
