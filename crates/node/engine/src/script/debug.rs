//! `SCRIPT DEBUG`, and the debugging session that the next `EVAL` starts.
//!
//! As in Redis, the session takes over the connection, treats input as debugger commands, and
//! closes it at the end. With `YES` the script works on copies of its keys ([`DebugSandbox`]) and
//! blocks no other client. With `SYNC` it runs normally and holds its slots while waiting for
//! input.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_clients::acl::Account;
use slotward_commands::{CmdError, CommandId};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits, OwnedArgs, Protocol};
use slotward_script::Step;

use super::copies::DebugSandbox;
use super::host::ScriptLocks;
use super::machines::Interpreter;
use super::running::{RunningScript, check_busy, run_to_completion};
use super::start::acquire_locks;
use super::{ParkReason, ScriptInvocation, ScriptSource};
use crate::commands::call::{CommandResult, NodeCall};
use crate::connection::batch::Batch;
use crate::connection::caller::Caller;
use crate::connection::{Conn, DetachedConnection};
use crate::pipeline::Request;
use crate::pipeline::admission::Admission;
use crate::pipeline::context::{ExecutionContext, Flow, Wait};
use crate::worker::Worker;

/// Maximum size of a debugger command.
const INPUT_BYTES_MAX: usize = 1 << 20;
const LIMITS: Limits =
    Limits { bulk_bytes_max: INPUT_BYTES_MAX, args_max: 1024, inline_bytes_max: 64 << 10 };
/// Interval between checks whether a stopped script must abort.
const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection's debugging state.
pub(crate) enum Debug {
    /// The next script is to be debugged, optionally in a sandbox.
    Requested { is_sandboxed: bool },
    /// A session is in progress.
    Active(Box<DebugSession>),
}

/// A debugged script's interpreter and optional sandbox.
type Debuggee = (Box<Interpreter>, Option<Box<DebugSandbox>>);

/// A debugging session.
pub(crate) struct DebugSession {
    connection: Rc<DetachedConnection>,
    input: Vec<u8>,
    /// The interpreter and sandbox, until the script starts.
    debuggee: Option<Debuggee>,
    /// The time the script last resumed.
    resumed_at: Instant,
    /// Debugger output between the last stop and the end of the script.
    final_log: Vec<Vec<u8>>,
}

/// The script to debug, and its client's state.
struct DebugRequest {
    id: CommandId,
    argv: OwnedArgs,
    is_sandboxed: bool,
    db: slotward_keyspace::DbIndex,
    protocol: Protocol,
    account: Option<Arc<Account>>,
}

/// `SCRIPT DEBUG`.
pub fn script_debug(call: &mut NodeCall<'_>) -> CommandResult {
    if !call.reply.is_empty() {
        return Err(CmdError::text("ERR SCRIPT DEBUG must be called outside a pipeline"));
    }
    call.session.debug = match call.argv[2].to_ascii_uppercase().as_slice() {
        b"NO" => None,
        b"YES" => Some(Debug::Requested { is_sandboxed: true }),
        b"SYNC" => Some(Debug::Requested { is_sandboxed: false }),
        _ => return Err(CmdError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    };
    call.reply.ok();
    Ok(())
}

impl ExecutionContext<'_> {
    /// Hands the connection to a debugging session, if the client requested one.
    pub(super) fn start_debugging(
        &mut self,
        id: CommandId,
        invocation: ScriptInvocation,
        argv: Args<'_>,
    ) -> Option<Flow> {
        let Some(Debug::Requested { is_sandboxed }) = self.session.debug else { return None };
        match invocation.source {
            ScriptSource::Function => return None,
            ScriptSource::Digest => {
                let text = "ERR Please use EVAL instead of EVALSHA for debugging";
                return Some(self.reject(id, text));
            }
            ScriptSource::Text => {}
        }
        let Caller { db, protocol, .. } = *self.caller;
        let account = self.caller.account.clone();
        let request = DebugRequest { id, argv: argv.into(), is_sandboxed, db, protocol, account };
        self.session.takeover =
            Some(Box::new(move |detached| Box::pin(run_session(detached, request))));
        Some(Flow::Next)
    }

    /// Takes an interpreter for a new script, if available, along with any debug sandbox.
    pub(super) fn take_interpreter(&mut self, in_transaction: bool) -> Option<Debuggee> {
        match &mut self.session.debug {
            Some(Debug::Active(session)) => session.debuggee.take(),
            _ => Some((self.worker.interpreters.take(self.worker, in_transaction)?, None)),
        }
    }

    /// Saves the remaining debugger output of a finished script.
    pub(super) fn save_final_log(&mut self, interpreter: &mut Interpreter) {
        if let Some(Debug::Active(session)) = &mut self.session.debug
            && interpreter.machine.is_debugged()
        {
            session.final_log = interpreter.machine.take_log();
        }
    }
}

async fn run_session(detached: Rc<DetachedConnection>, request: DebugRequest) {
    let worker = &detached.worker.clone();
    let mut conn = Conn::local(Caller::new(detached.client.clone(), request.account.clone()));
    let mut scratch = worker.take_scratch();
    conn.caller.db = request.db;
    conn.caller.set_protocol(request.protocol, &mut scratch.reply);
    let mut batch = Batch::new(worker, &mut conn, &mut scratch, Admission::new(&worker.node));
    batch.conn.session.debug = Some(Debug::Active(Box::new(DebugSession {
        input: detached.unread.clone(),
        connection: detached.clone(),
        debuggee: None,
        resumed_at: Instant::now(),
        final_log: Vec::new(),
    })));
    run(&mut batch, &request).await;
    let mut log = match batch.conn.session.debug.take() {
        Some(Debug::Active(session)) => session.final_log,
        _ => Vec::new(),
    };
    log.push(b"<endsession>".to_vec());
    let mut output = encode_log(&log);
    output.extend_from_slice(batch.scratch.reply.as_bytes());
    // A write error only means that the client has disconnected.
    let _result = detached.stream.write_all(&output).await;
}

/// Runs the script to completion.
async fn run(batch: &mut Batch<'_>, request: &DebugRequest) {
    let worker = batch.worker;
    let argv = request.argv.as_args();
    let node = &worker.node;
    let mut indexes = Vec::new();
    // With an invalid key count, the script fails to start.
    let _ = node.commands.registry().key_indexes(request.id, argv, &mut indexes);
    let mut slots: Vec<_> =
        indexes.iter().map(|index| slotward_types::slot_of(&argv[*index])).collect();
    slots.sort_unstable();
    slots.dedup();
    let script = Request { slots: &slots, ..Request::new(node, request.id, argv) };
    let mut exclusive = false;
    loop {
        let locks = if request.is_sandboxed {
            (None, ScriptLocks::none())
        } else {
            let (barrier_guard, locks) =
                acquire_locks(worker, if exclusive { &[] } else { &slots }, exclusive).await;
            (Some(barrier_guard), locks)
        };
        if batch.refresh_admission().is_err() {
            return;
        }
        let barrier_guard = locks.0;
        let mut locks = Some(locks.1);
        if let Some(Debug::Active(session)) = &mut batch.conn.session.debug {
            let Ok(debuggee) = debugged(worker, request) else {
                batch.scratch.reply.error("ERR not enough memory to debug a script");
                return;
            };
            session.debuggee = Some(debuggee);
        }
        let flow = batch.context().begin_script(&script, &mut locks);
        drop(barrier_guard);
        match flow {
            Flow::Next => return,
            Flow::Wait(Wait::Script(ParkReason::Suspended)) => break,
            Flow::Wait(Wait::Script(ParkReason::MultiSlotLock)) => exclusive = true,
            Flow::Wait(Wait::Pause { may_write }) => node.pause.wait(may_write).await,
            Flow::Wait(Wait::Order) => {
                drop(locks);
                node.replication.read_order.wait().await;
            }
            Flow::Wait(_) | Flow::Outdated => {}
        }
    }
    let mut running = batch.unit.script.take().expect("the script is suspended");
    prompt(batch, &mut running).await;
    drop(run_to_completion(batch, running, argv).await);
}

/// Creates an interpreter that stops at the first line. Fails if that exceeds
/// `script-memory-limit`.
fn debugged(worker: &Worker, request: &DebugRequest) -> anyhow::Result<Debuggee> {
    let mut interpreter = Interpreter::new(worker);
    let attached = interpreter.machine.attach_debugger(&request.argv.as_args()[1]);
    attached.map_err(|error| anyhow::anyhow!("{error}"))?;
    let sandbox = request.is_sandboxed.then(|| {
        let seed = worker.random.borrow_mut().next_u64();
        Box::new(DebugSandbox::new(worker.node.keyspace.databases(), seed))
    });
    Ok((interpreter, sandbox))
}

/// Sends a stopped script's output and waits for the next debugger command.
pub(super) async fn prompt(batch: &mut Batch<'_>, running: &mut RunningScript) {
    let Some(Debug::Active(mut session)) = batch.conn.session.debug.take() else {
        unreachable!("only debugged scripts stop")
    };
    let log = running.interpreter.machine.take_log();
    // A failure means that the client disconnected, which the next read detects.
    let _result = session.connection.stream.write_all(&encode_log(&log)).await;
    let request = loop {
        tokio::select! {
            request = session.next_command() => break request,
            () = tokio::time::sleep(ABORT_CHECK_INTERVAL) => {
                if running.session.must_abort(&batch.context()) {
                    break None;
                }
                running.session.handle.iter().for_each(|handle| check_busy(batch, handle));
            }
        }
    };
    running.interpreter.machine.set_debug_command(request);
    session.resumed_at = Instant::now();
    batch.conn.session.debug = Some(Debug::Active(session));
}

/// Stops a debugged script that has run for `busy-reply-threshold` since it resumed.
pub(super) fn interrupt_if_slow(batch: &mut Batch<'_>, running: &mut RunningScript, step: Step) {
    let threshold = Duration::from_millis(batch.admission.live.settings.busy_reply_threshold);
    if let Some(Debug::Active(session)) = &batch.conn.session.debug
        && step == Step::Paused
        && !threshold.is_zero()
        && session.resumed_at.elapsed() >= threshold
    {
        running.interpreter.machine.interrupt();
    }
}

impl DebugSession {
    /// The next debugger command; `None` on disconnect or protocol error.
    async fn next_command(&mut self) -> Option<OwnedArgs> {
        loop {
            let mut spans = Vec::new();
            let decoded = CommandDecoder::default().decode(&mut self.input, 0, &mut spans, &LIMITS);
            match decoded.ok()? {
                Decoded::Command { end } => {
                    let command = OwnedArgs::from(Args::new(&self.input, &spans));
                    self.input.drain(..end);
                    if !spans.is_empty() {
                        return Some(command);
                    }
                }
                Decoded::Incomplete { .. } if self.input.len() > INPUT_BYTES_MAX => return None,
                Decoded::Incomplete { .. } => {
                    let mut bytes = [0; 4096];
                    self.connection.stream.readable().await.ok()?;
                    match self.connection.stream.try_read(&mut bytes) {
                        Ok(0) => return None,
                        Ok(read) => self.input.extend_from_slice(&bytes[..read]),
                        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                        Err(_) => return None,
                    }
                }
            }
        }
    }
}

/// Encodes debugger output as an array of simple strings.
fn encode_log(log: &[Vec<u8>]) -> Vec<u8> {
    let mut text = format!("*{}\r\n", log.len()).into_bytes();
    for line in log {
        text.push(b'+');
        text.extend(
            line.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }),
        );
        text.extend_from_slice(b"\r\n");
    }
    text
}
