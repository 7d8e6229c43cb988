//! Moves CPU-bound scripts to a dedicated thread, so that their worker stays responsive.
//!
//! Host calls still run on the worker: the script moves back for every command. A script that
//! computes little between commands mostly stays on the worker, so the overhead is negligible.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use slotward_allocator::thread_allocated_bytes;
use slotward_runtime::threads::allow_preemption;
use slotward_script::Step;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::machines::Interpreter;
use super::registry::ScriptHandle;

/// Run time after which a script gets its own thread.
pub(super) const OWN_THREAD_AFTER: Duration = Duration::from_millis(2);
/// Maximum time on the thread before the worker checks on the script.
const THREAD_SLICE: Duration = Duration::from_millis(10);

/// The thread of a script.
pub(super) struct ScriptThread {
    to_thread: Sender<Box<Interpreter>>,
    from_thread: UnboundedReceiver<(Box<Interpreter>, Step)>,
}

impl ScriptThread {
    /// Spawns a thread that exits when this is dropped. Returns `None` on failure; the script then
    /// stays on its worker.
    pub(super) fn new(handle: Arc<ScriptHandle>) -> Option<ScriptThread> {
        let (to_thread, from_worker) = channel::<Box<Interpreter>>();
        let (to_worker, from_thread) = unbounded_channel();
        let thread = std::thread::Builder::new().name("script".into()).stack_size(256 << 10);
        let spawned = thread.spawn(move || {
            // The script holds slots, so it needs a fair share of the CPU.
            allow_preemption();
            for mut interpreter in from_worker {
                let step = run_slice(&mut interpreter, &handle);
                if to_worker.send((interpreter, step)).is_err() {
                    return;
                }
            }
        });
        spawned.is_ok().then_some(ScriptThread { to_thread, from_thread })
    }

    /// Resumes the script on the thread until it needs the host, is killed, or its time slice ends.
    pub(super) async fn run(&mut self, interpreter: Box<Interpreter>) -> (Box<Interpreter>, Step) {
        self.to_thread.send(interpreter).expect("the script thread is running");
        self.from_thread.recv().await.expect("the script thread returns the interpreter")
    }
}

fn run_slice(interpreter: &mut Interpreter, handle: &ScriptHandle) -> Step {
    let deadline = Instant::now() + THREAD_SLICE;
    let working = RefCell::new(&mut interpreter.working);
    let reported = Cell::new(thread_allocated_bytes());
    let step = interpreter.machine.resume_detached(&|| {
        let allocated = thread_allocated_bytes();
        working.borrow_mut().add(allocated - reported.replace(allocated));
        !handle.is_killed() && Instant::now() < deadline
    });
    interpreter.report_growth();
    step
}
