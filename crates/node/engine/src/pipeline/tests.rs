//! Takes a command from each origin through the checks, on a node without threads or sockets.

use std::rc::Rc;
use std::sync::Arc;

use slotward_clients::pause::{Paused, UNTIL_RELEASED};
use slotward_clients::registry::Client;
use slotward_commands::CommandLookup;
use slotward_keyspace::Locked;
use slotward_modules::CallOptions;
use slotward_resp::OwnedArgs;
use slotward_types::{Epoch, Millis, slot_of};

use super::{Check, ModuleCaller, Origin, Request, ScriptCaller, Stop};
use crate::connection::Conn;
use crate::connection::batch::Batch;
use crate::connection::caller::Caller;
use crate::node::Node;
use crate::pipeline::admission::Admission;
use crate::pipeline::context::Wait;
use crate::testing;
use crate::unit::transaction::Transaction;
use crate::worker::Worker;

/// A state in which one check fails for a write.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Condition {
    WrongArity,
    NotLoggedIn,
    BusyScript,
    NoReplicas,
    OutOfMemory,
    Pause,
    Killed,
    SlotNotServed,
    /// The lease arrives after the admission has found none.
    LateLease,
}

const CONDITIONS: [(Condition, Check); 8] = [
    (Condition::WrongArity, Check::Arity),
    (Condition::NotLoggedIn, Check::Permissions),
    (Condition::BusyScript, Check::Busy),
    (Condition::NoReplicas, Check::Role),
    (Condition::OutOfMemory, Check::Memory),
    (Condition::Pause, Check::Pause),
    (Condition::Killed, Check::StillAdmitted),
    (Condition::SlotNotServed, Check::RoutingLocked),
];

const MODULE: ModuleCaller =
    ModuleCaller { name: "module.read", is_admitted_write: false, is_read_only: false };
const SCRIPT: ScriptCaller =
    ScriptCaller { is_read_only: false, has_written: false, is_out_of_memory: true };

/// Each origin, and an `x` for each of the [`CONDITIONS`] that must stop its write. This repeats the
/// table on purpose: a change there must be made twice.
fn expectations(transaction: &Transaction) -> Vec<(&'static str, Origin<'_>, &'static str)> {
    let options = CallOptions { checks_acl: true, checks_memory: true, ..CallOptions::default() };
    vec![
        ("Client", Origin::Client, "xxxxxxxx"),
        ("Resumed", Origin::Resumed, ".x.x.xxx"),
        ("Unblocked", Origin::Unblocked, ".x.x...."),
        ("Forwarded", Origin::Forwarded, ".x...x.."),
        ("Queueing", Origin::Queueing, "xxxxx..x"),
        ("TransactionUnlocked", Origin::TransactionUnlocked, "....xx.."),
        ("TransactionLocked", Origin::TransactionLocked(transaction), "...x.xxx"),
        ("InTransaction", Origin::InTransaction, ".x......"),
        ("Eval", Origin::Eval, "xxx....."),
        ("ScriptStart", Origin::ScriptStart { was_parked: false }, "...xxxxx"),
        ("QueuedScript", Origin::QueuedScript, "...xx..."),
        ("Script", Origin::Script(SCRIPT), "xx.xx..."),
        ("Module", Origin::Module(MODULE, options), "xx.xxx.."),
        ("ModuleKey", Origin::ModuleKey(MODULE), "...x.x.."),
    ]
}

fn node_in(condition: Option<Condition>) -> Arc<Node> {
    let setting = match condition {
        Some(Condition::NotLoggedIn) => Some(("requirepass", "secret")),
        Some(Condition::NoReplicas) => Some(("min-replicas-to-write", "1")),
        Some(Condition::OutOfMemory) => Some(("maxmemory", "1")),
        Some(Condition::SlotNotServed) => Some(("cluster-enabled", "yes")),
        _ => None,
    };
    let node = testing::node(setting.as_slice());
    node.persistence.loading.end();
    node.measure_memory();
    if condition == Some(Condition::Pause) {
        node.pause.begin(Paused::Writes, UNTIL_RELEASED);
    }
    node
}

/// Runs `admit` and `check_locked`. Returns the check that has stopped it.
fn failed_check(
    worker: &Rc<Worker>,
    condition: Option<Condition>,
    origin: Origin<'_>,
    words: &[&str],
) -> Option<Check> {
    let node = &worker.node;
    let args: OwnedArgs = words.iter().map(|word| word.as_bytes()).collect();
    let CommandLookup::Command(id) = node.commands.find(args.as_args()) else {
        panic!("unknown command")
    };
    let slots = [slot_of(b"key")];
    let request = Request { slots: &slots, ..Request::new(node, id, args.as_args()) };
    let account = node.acl.implicit_account();
    let mut conn = Conn::local(Caller::new(Client::for_master(), account));
    conn.caller.last_command = id.0;
    let mut admission = Admission::new(node);
    match condition {
        Some(Condition::BusyScript) => admission.busy_error = Some("BUSY"),
        Some(Condition::Killed) => conn.caller.client.kill(),
        Some(Condition::LateLease) => node.role.set_lease(Millis(u64::MAX)),
        _ => {}
    }
    let mut scratch = worker.take_scratch();
    let mut batch = Batch::new(worker, &mut conn, &mut scratch, admission);
    let mut context = batch.context();
    let _barrier_guard = worker.participant.enter();
    let verdict = context.admit(origin, &request).and_then(|admitted| {
        let mut locked = Locked::from(node.keyspace.try_lock(slots[0]).unwrap());
        context.check_locked(admitted, &mut locked)
    });
    match verdict.err()? {
        Stop::Reject(Check::RoutingUnlocked, _) => Some(Check::RoutingLocked),
        Stop::Reject(check, _) => Some(check),
        Stop::Wait(Wait::Pause { .. }) => Some(Check::Pause),
        Stop::Wait(wait) => panic!("unexpected {wait:?}"),
        Stop::Readmit => Some(Check::StillAdmitted),
    }
}

const SET: &[&str] = &["SET", "key", "value"];
const GET: &[&str] = &["GET", "key"];

#[test]
fn each_origin_is_stopped_by_exactly_its_checks() {
    let transaction = Transaction::default();
    for (column, (condition, check)) in CONDITIONS.into_iter().enumerate() {
        let worker = Worker::new(&node_in(Some(condition)), 0);
        let words = if condition == Condition::WrongArity { &SET[..2] } else { SET };
        for (name, origin, row) in expectations(&transaction) {
            let expected = (row.as_bytes()[column] == b'x').then_some(check);
            let found = failed_check(&worker, Some(condition), origin, words);
            assert_eq!(found, expected, "{name} with {condition:?}");
        }
    }
}

#[test]
fn a_healthy_node_admits_a_write_from_each_origin() {
    let worker = Worker::new(&node_in(None), 0);
    for (name, origin, _) in expectations(&Transaction::default()) {
        assert_eq!(failed_check(&worker, None, origin, SET), None, "{name}");
    }
}

#[test]
fn a_command_that_is_queued_during_a_handover_waits_for_its_route() {
    let worker = Worker::new(&node_in(Some(Condition::SlotNotServed)), 0);
    worker.node.pause.hold(Paused::Everything, UNTIL_RELEASED);
    assert_eq!(failed_check(&worker, None, Origin::Queueing, SET), Some(Check::Pause));
}

#[test]
fn a_command_is_admitted_again_if_the_lease_has_just_arrived() {
    let worker = Worker::new(&node_in(None), 0);
    worker.node.role.enter_managed_mode();
    worker.node.role.set_role(true, Epoch(1));
    assert_eq!(failed_check(&worker, None, Origin::Client, SET), Some(Check::Role));
    let late = failed_check(&worker, Some(Condition::LateLease), Origin::Client, SET);
    assert_eq!(late, Some(Check::Pause));
}

#[test]
fn reads_pass_the_checks_that_stop_writes() {
    for condition in [Condition::NoReplicas, Condition::OutOfMemory, Condition::Pause] {
        let worker = Worker::new(&node_in(Some(condition)), 0);
        for (name, origin, _) in expectations(&Transaction::default()) {
            let found = failed_check(&worker, Some(condition), origin, GET);
            assert_eq!(found, None, "{name} with {condition:?}");
        }
    }
}

#[test]
fn a_script_or_module_that_may_have_written_is_not_stopped_halfway() {
    let script = Origin::Script(ScriptCaller { has_written: true, ..SCRIPT });
    let module = Origin::ModuleKey(ModuleCaller { is_admitted_write: true, ..MODULE });
    for condition in [Condition::NoReplicas, Condition::OutOfMemory, Condition::Pause] {
        let worker = Worker::new(&node_in(Some(condition)), 0);
        for origin in [script, module] {
            assert_eq!(failed_check(&worker, Some(condition), origin, SET), None, "{condition:?}");
        }
    }
}

#[test]
fn a_read_only_script_cannot_write_directly_or_through_a_module() {
    let worker = Worker::new(&node_in(None), 0);
    let script = Origin::Script(ScriptCaller { is_read_only: true, ..SCRIPT });
    let module = Origin::ModuleKey(ModuleCaller { is_read_only: true, ..MODULE });
    for origin in [script, module] {
        assert_eq!(failed_check(&worker, None, origin, SET), Some(Check::Role));
        assert_eq!(failed_check(&worker, None, origin, GET), None);
    }
}

/// [`Stop::into_nested_error`] relies on this.
#[test]
fn nested_origins_take_no_check_that_waits() {
    let waits = [
        Check::Barrier,
        Check::FreeMemory,
        Check::StillAdmitted,
        Check::LargeKeys,
        Check::Snapshot,
        Check::ValuesInMemory,
    ];
    for (name, origin, _) in expectations(&Transaction::default()) {
        if ["InTransaction", "QueuedScript", "Script", "Module", "ModuleKey"].contains(&name) {
            assert!(!waits.iter().any(|check| origin.runs(*check)), "{name}");
        }
    }
}
