//! Runs a module's code on a stack of its own.
//!
//! That lets a command wait for a slot without blocking its worker. It also lets an API function
//! end the callback when it has no result that the module could safely use.
//!
//! API functions find their state through the running fiber, not through their context argument. On
//! a thread that the module has started, there is none, and they do nothing.

use std::cell::{Cell, RefCell};
use std::ptr::{self, NonNull};
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use parking_lot::Mutex;

use crate::api::CallState;
use crate::host::{Host, Refusal};
use crate::module::Module;

/// As large as the main stack of Redis. Only the pages that are touched use memory.
const STACK_BYTES: usize = 8 << 20;
const SPARE_STACKS_MAX: usize = 64;

static SPARE_STACKS: Mutex<Vec<DefaultStack>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: Cell<*const Frame> = const { Cell::new(ptr::null()) };
}

enum Pause {
    Blocked,
    Abandoned,
}

/// What a fiber shares with the API functions that it calls.
struct Frame {
    yielder: Cell<*const Yielder<(), Pause>>,
    /// Set while a command runs.
    host: Cell<Option<NonNull<dyn Host>>>,
    state: RefCell<CallState>,
}

/// One call into a module.
pub(crate) struct Fiber {
    module: &'static Module,
    coroutine: Option<Coroutine<(), Pause, (), DefaultStack>>,
    frame: Rc<Frame>,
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
            work();
        };
        // SAFETY: guaranteed by the caller.
        let coroutine =
            stack.ok().map(|stack| unsafe { Coroutine::with_stack_unchecked(stack, body) });
        let frame = Frame {
            yielder: Cell::new(ptr::null()),
            host: Cell::new(None),
            state: RefCell::new(state),
        };
        Fiber { module, coroutine, frame: Rc::new(frame) }
    }

    /// Runs the module under its lock. Returns the final state, or `None` if it must wait for a slot.
    pub(crate) fn resume(&mut self, host: Option<&mut dyn Host>) -> Option<CallState> {
        if let Some(coroutine) = &mut self.coroutine {
            // SAFETY: only the lifetime changes, and the pointer is cleared before the borrow ends.
            self.frame.host.set(host.map(|host| unsafe {
                std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(
                    NonNull::from(host),
                )
            }));
            let outer = CURRENT.replace(Rc::as_ptr(&self.frame));
            let result = self.module.locked(|| coroutine.resume(()));
            CURRENT.set(outer);
            self.frame.host.set(None);
            if matches!(result, CoroutineResult::Yield(Pause::Blocked)) {
                return None;
            }
        }
        Some(self.frame.state.take())
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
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
    /// Runs a callback that has no access to keys. The error is the reason why it was ended.
    pub(crate) fn run<R>(&'static self, callback: impl FnOnce() -> R) -> Result<R, String> {
        let mut result = None;
        let work = Box::new(|| result = Some(callback()));
        // SAFETY: the fiber is dropped at the end of this statement.
        let state = unsafe { Fiber::new(self, CallState::default(), work) }.resume(None);
        let failure = state.expect("only a host can block").failure.unwrap_or_default();
        result.ok_or_else(|| failure.trim_start_matches("ERR ").to_owned())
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

/// Ends the running callback with an error about its module. Returns only if there is none.
pub(crate) fn abandon(what: std::fmt::Arguments<'_>) {
    if let Some(module) = crate::lock::running() {
        with_state(|state| state.fail(format!("ERR the module '{}' {what}", module.name())));
        pause(Pause::Abandoned);
    }
}

/// Calls the host, if a command is running.
pub(crate) fn with_host<R>(work: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    let mut host = with_frame(|frame| frame.host.get())??;
    // SAFETY: `resume` lends the host to this fiber. Callbacks that the host runs have other frames.
    Some(work(unsafe { host.as_mut() }))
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

/// Ends a callback other than a command, which has called this function.
pub(crate) fn require_command(function: &str) {
    if with_host(|_| ()).is_none() {
        abandon(format_args!(
            "called RedisModule_{function} outside a command, which is not supported"
        ));
    }
}
