//! Models of the worker barrier: no command overlaps an action, and no wakeup is lost.
//!
//! Commands read the data and actions write it, so an overlap is a data race. Actions use
//! `try_run`, which makes the same attempt as `run`.
//!
//! Not modelled: the retries and holds of `run_when`, which need tokio's timers, and the multi-slot
//! lock, which is tokio's own. `SeqCst` stores are modelled with a fence (see [`crate::shim`]), so
//! the models find a store that is too weak, but not a `SeqCst` load that is relaxed to `Acquire`.

#[allow(dead_code, unused_parens, unreachable_pub, clippy::all, reason = "linted in its own crate")]
mod source {
    use crate::shim::{parking_lot, std};

    include!(concat!(env!("OUT_DIR"), "/barrier.rs"));
}

use std::rc::Rc;
use std::sync::Arc;

use self::source::{Barrier, Participant};
use crate::{Data, LeakOnPanic, Plant, check, run_threads};

#[derive(Clone, Default)]
struct Node {
    barrier: Arc<Barrier>,
    data: Rc<Data>,
}

impl Node {
    fn participant(&self) -> LeakOnPanic<Participant> {
        LeakOnPanic::new(self.barrier.participant())
    }

    fn run_command(&self, participant: &Participant) {
        let _guard = LeakOnPanic::new(participant.enter());
        self.data.read();
    }

    /// Returns whether the action ran.
    fn try_action(&self) -> bool {
        self.barrier.try_run(|| self.data.write()).is_some()
    }

    fn assert_idle(&self) {
        assert!(self.try_action(), "a flag is left set");
    }
}

/// A registered worker runs two commands during an action.
fn commands() {
    let node = Node::default();
    let participant = Rc::new(node.participant());
    let worker = {
        let node = node.clone();
        // The participant outlives the thread: unregistering would synchronize with the action.
        let participant = participant.clone();
        move || {
            node.run_command(&participant);
            node.run_command(&participant);
        }
    };
    run_threads(|| _ = node.try_action(), [Box::new(worker)]);
    node.assert_idle();
}

/// Two workers register, run a command and unregister during an action.
fn registration() {
    let node = Node::default();
    let worker = || -> Box<dyn FnOnce()> {
        let node = node.clone();
        Box::new(move || node.run_command(&node.participant()))
    };
    let _idle = node.participant();
    run_threads(|| _ = node.try_action(), [worker(), worker()]);
    node.assert_idle();
}

/// A worker yields between the commands of a batch, during two actions.
fn yielding() {
    let node = Node::default();
    let participant = node.participant();
    let actions = {
        let node = node.clone();
        move || {
            node.try_action();
            node.try_action();
        }
    };
    let mut guard = LeakOnPanic::new(participant.enter());
    let worker = || {
        node.data.read();
        guard.yield_to_action();
        node.data.read();
        drop(guard);
    };
    run_threads(worker, [Box::new(actions)]);
    node.assert_idle();
}

/// A script takes a long guard and outlives its worker's guard, during an action.
fn suspended_script() {
    let node = Node::default();
    let participant = node.participant();
    let action = {
        let node = node.clone();
        move || _ = node.try_action()
    };
    let worker = || {
        let guard = LeakOnPanic::new(participant.enter());
        let _long_guard = LeakOnPanic::new(node.barrier.long_guard());
        drop(guard);
        node.data.read();
    };
    run_threads(worker, [Box::new(action)]);
    node.assert_idle();
}

#[test]
fn no_command_overlaps_an_action() {
    check(None, 3, commands);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn weak_raise_is_found() {
    check(Some(Plant::RaiseIsNotSeqCst), 3, commands);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn relaxed_exit_is_found() {
    check(Some(Plant::RelaxedExit), 3, commands);
}

#[test]
#[should_panic(expected = "deadlock")]
fn notification_without_the_mutex_is_found() {
    check(Some(Plant::NotifiesWithoutMutex), 3, commands);
}

#[test]
fn new_participants_wait_for_an_action() {
    check(None, 3, registration);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn ignored_participant_is_found() {
    check(Some(Plant::IgnoresLaterFlags), 3, registration);
}

#[test]
fn yielding_worker_resumes_between_actions() {
    check(None, 3, yielding);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn resumption_without_a_check_is_found() {
    check(Some(Plant::ResumesWithoutCheck), 3, yielding);
}

#[test]
fn long_guard_excludes_actions() {
    check(None, 3, suspended_script);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn ignored_long_guard_is_found() {
    check(Some(Plant::IgnoresLaterFlags), 3, suspended_script);
}
