//! `FAILOVER`: a master without sentinels hands its role to one of its replicas.
//!
//! Writes are paused while the replica catches up. This node then becomes its replica and sends
//! `PSYNC FAILOVER`. The replica is promoted only by that request, so there is no split brain.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_clients::pause::{Paused, UNTIL_RELEASED};
use slotward_commands::{Arg, Arity, CmdError, Command, Flags, Group, Run, parse_integer};
use slotward_engine::apply::replicaof::{become_master, replicate_from};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::node::Node;
use slotward_engine::state::replicas::{Replica, ReplicaState};

use crate::ReplicaSubsystem;
use crate::handover_state::Attempt;

/// The command definition.
pub const COMMAND: NodeCommand = NodeCommand::new(
    Command {
        name: "failover",
        arity: Arity::AtLeast(1),
        flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::AUDITED),
        group: Group::Server,
        args: &[
            Arg::block(
                "target",
                &[
                    Arg::string("host").token("TO"),
                    Arg::integer("port"),
                    Arg::word("force", "FORCE").optional(),
                ],
            )
            .optional(),
            Arg::word("abort", "ABORT").optional(),
            Arg::integer("milliseconds").token("TIMEOUT").optional(),
        ],
        since: "6.2.0",
        summary: "Hands the master's role to one of its replicas.",
        run: Run::Node,
        ..Command::BLANK
    },
    Handler::Immediate(failover),
);

/// Recheck interval when no acknowledgement arrives.
const TICK: Duration = Duration::from_millis(100);

/// The arguments of `FAILOVER`.
#[derive(Debug, Default)]
struct FailoverRequest {
    /// Address of the replica; `None` for whichever is ready first.
    target: Option<(String, u16)>,
    /// Maximum time to wait for the replica, with writes paused.
    timeout: Option<Duration>,
    /// Fail over even after the timeout.
    is_forced: bool,
}

impl FailoverRequest {
    /// Whether this replica is an acceptable target.
    fn matches(&self, replica: &Replica) -> bool {
        let has_address = |(host, port): &(String, u16)| {
            replica.ip.eq_ignore_ascii_case(host) && replica.peer.listening_port == *port
        };
        self.target.as_ref().is_none_or(has_address)
    }
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`
fn failover(call: &mut NodeCall<'_>) -> CommandResult {
    let node = call.node.clone();
    if call.live.settings.cluster_enabled {
        return Err(CmdError::text("ERR FAILOVER not allowed in cluster mode."));
    }
    if node.role.load().is_managed() {
        return Err(CmdError::text(
            "ERR FAILOVER not allowed: ask a sentinel (SENTINEL FAILOVER), they decide who is master.",
        ));
    }
    let mut current = node.subsystem::<ReplicaSubsystem>().handover.current.lock();
    if call.argv.len() == 2 && call.is_word(1, "abort") {
        let attempt = current.as_ref().filter(|attempt| !attempt.is_aborted());
        let attempt = attempt.ok_or(CmdError::text("ERR No failover in progress."))?;
        attempt.is_aborted.store(true, Ordering::Release);
        attempt.abort_notify.notify_one();
        call.reply.ok();
        return Ok(());
    }
    let request = parse(call)?;
    if current.is_some() {
        return Err(CmdError::text("ERR FAILOVER already in progress."));
    }
    if node.replication.is_following() {
        return Err(CmdError::text("ERR FAILOVER is not valid when server is a replica."));
    }
    let replicas = node.replication.replicas.without_tools();
    if replicas.is_empty() {
        return Err(CmdError::text("ERR FAILOVER requires connected replicas."));
    }
    if request.target.is_some() {
        let target = replicas.iter().find(|replica| request.matches(replica));
        let target =
            target.ok_or(CmdError::text("ERR FAILOVER target HOST and PORT is not a replica."))?;
        if target.state() != ReplicaState::Online {
            return Err(CmdError::text("ERR FAILOVER target replica is not online."));
        }
    }
    let attempt = Arc::new(Attempt::default());
    *current = Some(attempt.clone());
    drop(current);
    tracing::info!(to = ?request.target, "FAILOVER requested");
    call.node.spawn_on_applier(move |_| async move { run(&node, &attempt, request).await });
    call.reply.ok();
    Ok(())
}

fn parse(call: &NodeCall<'_>) -> Result<FailoverRequest, CmdError> {
    let mut request = FailoverRequest::default();
    let mut index = 1;
    while index < call.argv.len() {
        let remaining = call.argv.len() - index - 1;
        if call.is_word(index, "timeout") && remaining >= 1 && request.timeout.is_none() {
            let millis = call.int(index + 1)?;
            let millis = u64::try_from(millis).ok().filter(|millis| *millis > 0);
            let millis =
                millis.ok_or(CmdError::text("ERR FAILOVER timeout must be greater than 0"))?;
            request.timeout = Some(Duration::from_millis(millis));
            index += 2;
        } else if call.is_word(index, "to") && remaining >= 2 && request.target.is_none() {
            let port = parse_integer(call.arg(index + 2)).and_then(|port| u16::try_from(port).ok());
            let port = port.ok_or(CmdError::NotAnInteger)?;
            request.target = Some((call.text(index + 1), port));
            index += 3;
        } else if call.is_word(index, "force") && !request.is_forced {
            request.is_forced = true;
            index += 1;
        } else {
            return Err(CmdError::Syntax);
        }
    }
    if request.is_forced && (request.target.is_none() || request.timeout.is_none()) {
        return Err(CmdError::text(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    Ok(request)
}

/// Runs the handover.
async fn run(node: &Arc<Node>, attempt: &Attempt, request: FailoverRequest) {
    let timeout = request.timeout.unwrap_or(Duration::MAX);
    let started = Instant::now();
    // Keep serving writes while the replica builds its indexes.
    while targets_are_indexing(node, &request)
        && !attempt.is_aborted()
        && started.elapsed() < timeout
    {
        if tokio::time::timeout(TICK, attempt.abort_notify.notified()).await.is_ok() {
            // Leave the notification for the wait below.
            attempt.abort_notify.notify_one();
        }
    }
    node.cluster.maintenance.begin_handover(&node.pubsub, &node.maintenance_context());
    // The pause begins in the barrier, so no write is still running. A replica that reaches the end
    // of the log then has every acknowledged write.
    node.barrier.run(|| node.pause.hold(Paused::Writes, UNTIL_RELEASED)).await;
    let timeout = timeout.saturating_sub(started.elapsed());
    let ready = tokio::select! {
        biased;
        () = attempt.abort_notify.notified() => None,
        ready = wait_for_catch_up(node, &request) => Some(ready),
        () = tokio::time::sleep(timeout) => {
            let outcome = if request.is_forced { "failing over" } else { "aborting" };
            tracing::info!("Replica never caught up before timeout: time out exceeded, {outcome}.");
            request.target.clone().filter(|_| request.is_forced)
        }
    };
    match ready.clone() {
        Some((host, port)) => {
            node.cluster.maintenance.set_successor((host.clone(), port));
            hand_over(node, attempt, host, port).await;
        }
        None => tracing::info!("FAILOVER aborted"),
    }
    node.end_handover(ready.filter(|_| !node.role.load().is_master()));
    *node.subsystem::<ReplicaSubsystem>().handover.current.lock() = None;
}

fn targets_are_indexing(node: &Node, request: &FailoverRequest) -> bool {
    let mut targets = node.replication.replicas.without_tools();
    targets.retain(|replica| request.matches(replica));
    !targets.is_empty() && targets.iter().all(|replica| replica.is_indexing())
}

/// Waits for a replica to catch up and returns its address.
async fn wait_for_catch_up(node: &Node, request: &FailoverRequest) -> (String, u16) {
    let replicas = &node.replication.replicas;
    node.replication.request_acks();
    loop {
        let mut acked = std::pin::pin!(replicas.ack_notify().notified());
        acked.as_mut().enable();
        let end = node.replication.offset();
        let all = replicas.without_tools();
        let mut online = all.iter().filter(|replica| replica.state() == ReplicaState::Online);
        if let Some(ready) = online.find(|replica| {
            request.matches(replica) && replica.acked() >= end && !replica.is_indexing()
        }) {
            return (ready.ip.clone(), ready.peer.listening_port);
        }
        // Key expiry may still extend the log, so reread the end offset on each iteration.
        let _result = tokio::time::timeout(TICK, acked).await;
    }
}

/// Follows the target replica and waits for it to accept the promotion. Reverts to master on
/// refusal or abort.
async fn hand_over(node: &Arc<Node>, attempt: &Attempt, host: String, port: u16) {
    tracing::info!(host, port, "following the new master");
    attempt.is_promoting.store(true, Ordering::Release);
    replicate_from(node, host, port).await;
    tokio::select! {
        biased;
        () = attempt.abort_notify.notified() => {}
        () = attempt.reply_notify.notified() => {
            if !attempt.is_refused.load(Ordering::Acquire) {
                tracing::info!("FAILOVER is complete");
                return;
            }
            tracing::warn!("Failover target rejected psync request");
        }
    }
    become_master(node).await;
}
