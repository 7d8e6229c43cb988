//! Offloads CPU-bound scripts to a dedicated thread, so that their worker stays responsive.
//!
//! Host calls still run on the worker: the script moves back for every command. A script that
//! computes little between commands mostly stays on the worker, so the overhead is negligible.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use slotward_script::Step;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::machines::Interpreter;
use super::registry::Ticket;
use crate::platform::threads::stand_back;

/// Run time after which a script gets its own thread.
pub(super) const AT_HOME: Duration = Duration::from_millis(2);
/// Maximum time on the thread before the worker checks on the script.
const AWAY: Duration = Duration::from_millis(10);

/// The thread of a script.
pub(super) struct Thread {
    there: Sender<Box<Interpreter>>,
    back: UnboundedReceiver<(Box<Interpreter>, Step)>,
}

impl Thread {
    /// Spawns a thread that exits when this is dropped. Returns `None` on failure; the script then
    /// stays on its worker.
    pub(super) fn new(ticket: Arc<Ticket>) -> Option<Thread> {
        let (there, sent) = channel::<Box<Interpreter>>();
        let (returned, back) = unbounded_channel();
        let thread = std::thread::Builder::new().name("script".into()).stack_size(256 << 10);
        let spawned = thread.spawn(move || {
            stand_back();
            for mut interpreter in sent {
                let until = Instant::now() + AWAY;
                let may_go_on = || !ticket.is_killed() && Instant::now() < until;
                let step = interpreter.machine.resume_alone(&may_go_on);
                if returned.send((interpreter, step)).is_err() {
                    return;
                }
            }
        });
        spawned.is_ok().then_some(Thread { there, back })
    }

    /// Resumes the script on the thread until it needs the host, is killed, or its time slice ends.
    pub(super) async fn run(&mut self, interpreter: Box<Interpreter>) -> (Box<Interpreter>, Step) {
        self.there.send(interpreter).expect("the script thread is running");
        self.back.recv().await.expect("the script thread returns the interpreter")
    }
}
