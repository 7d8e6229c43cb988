//! `WAIT` and `WAITAOF`: waiting until a connection's writes are replicated or fsynced.

use std::pin::pin;

use slotward_clients::pause::Paused;
use slotward_commands::CmdError;
use slotward_resp::Reply;
use slotward_types::{ReplOffset, UnixMillis};

use crate::blocking;
use crate::commands::call::{CommandResult, NodeCall};
use crate::node::Node;

const AOF_DISABLED: &str =
    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// The acknowledgements required for a log offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckTarget {
    /// The offset to be acknowledged.
    pub(crate) offset: ReplOffset,
    min_replicas: usize,
    /// For `WAITAOF`, the required local count. If set, only fsynced data counts.
    local_fsyncs: Option<usize>,
}

impl AckTarget {
    /// Returns the local and replica acknowledgement counts.
    fn count(&self, node: &Node) -> (usize, usize) {
        let min_replicas = &node.replication.replicas;
        match self.local_fsyncs {
            None => (0, min_replicas.count_acked(self.offset)),
            Some(_) => {
                let local = node
                    .persistence
                    .aof
                    .durable_offset()
                    .is_some_and(|durable| durable >= self.offset);
                (usize::from(local), min_replicas.count_durable(self.offset))
            }
        }
    }

    fn is_met(&self, node: &Node) -> bool {
        let (local, remote) = self.count(node);
        local >= self.local_fsyncs.unwrap_or(0) && remote >= self.min_replicas
    }

    /// The error reply if the target can never be met.
    fn refusal(&self, node: &Node) -> Option<&'static str> {
        let wants_local = self.local_fsyncs.is_some_and(|required| required > 0);
        (wants_local && node.persistence.aof.is_off()).then_some(AOF_DISABLED)
    }

    /// Writes the current counts as the reply.
    pub(crate) fn write(&self, node: &Node, reply: &mut Reply) {
        let (local, remote) = self.count(node);
        if self.local_fsyncs.is_some() {
            reply.array(2);
            reply.integer(local as i64);
        }
        reply.integer(remote as i64);
    }

    /// Waits until the target is met.
    ///
    /// # Errors
    /// The error reply if the target can never be met.
    pub(crate) async fn wait_until_met(&self, node: &Node) -> Result<(), &'static str> {
        loop {
            let mut acked = pin!(node.replication.replicas.ack_notify().notified());
            let mut synced = pin!(node.persistence.aof.synced().notified());
            // Register before checking, to avoid a lost wakeup.
            acked.as_mut().enable();
            synced.as_mut().enable();
            if let Some(refusal) = self.refusal(node) {
                return Err(refusal);
            }
            if self.is_met(node) {
                return Ok(());
            }
            tokio::select! {
                () = acked => {}
                () = synced => {}
            }
        }
    }
}

/// `WAIT numreplicas timeout`
pub fn wait(call: &mut NodeCall<'_>) -> CommandResult {
    let replicas = usize::try_from(call.int(1)?).map_err(|_| CmdError::NotAnInteger)?;
    let until = deadline(call, 2)?;
    if call.node.replication.is_following() {
        return Err(CmdError::text(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis \
             4.0 if a replica is configured to be writable (which is not the default) writes \
             to replicas are just local and are not propagated.",
        ));
    }
    let offset = call.caller.last_write;
    wait_for(call, AckTarget { offset, min_replicas: replicas, local_fsyncs: None }, until)
}

/// `WAITAOF numlocal numreplicas timeout`
pub fn waitaof(call: &mut NodeCall<'_>) -> CommandResult {
    let local = usize::try_from(call.int(1)?)
        .ok()
        .filter(|count| *count <= 1)
        .ok_or(CmdError::text("ERR value is out of range, value must between 0 and 1"))?;
    let replicas = usize::try_from(call.int(2)?)
        .map_err(|_| CmdError::text("ERR value is out of range, must be positive"))?;
    let until = deadline(call, 3)?;
    if call.node.replication.is_following() {
        return Err(CmdError::text(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to \
             replicas are just local and are not propagated.",
        ));
    }
    let offset = call.caller.last_write;
    let target = AckTarget { offset, min_replicas: replicas, local_fsyncs: Some(local) };
    if let Some(refusal) = target.refusal(call.node) {
        return Err(CmdError::text(refusal));
    }
    wait_for(call, target, until)
}

fn deadline(call: &NodeCall<'_>, index: usize) -> Result<Option<UnixMillis>, CmdError> {
    let millis = call.int(index)?;
    if millis < 0 {
        return Err(CmdError::text("ERR timeout is negative"));
    }
    let until = call.now.0.checked_add(millis).map(UnixMillis);
    let until = until.ok_or(CmdError::text("ERR timeout is out of range"))?;
    Ok((millis > 0).then_some(until))
}

fn wait_for(
    call: &mut NodeCall<'_>,
    target: AckTarget,
    until: Option<UnixMillis>,
) -> CommandResult {
    // Acknowledgements are valid only while the node keeps its current role.
    call.output.pin_role(call.role);
    // A transaction holds its slots, so it replies without blocking.
    if target.is_met(call.node) || call.locked.is_some() {
        target.write(call.node, call.reply);
        return Ok(());
    }
    // After a handover has fixed the log's end, the request would count as a lost write.
    let may_append =
        call.node.pause.hold_mode() == Paused::Nothing && call.node.role.may_reply(call.role);
    if target.min_replicas > 0 && may_append {
        call.node.replication.request_acks();
    }
    blocking::wait_for_acks(call.caller, call.session, target, until);
    Ok(())
}
