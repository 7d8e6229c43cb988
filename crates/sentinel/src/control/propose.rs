//! Forwards proposals from nodes and operators to the leader, and reports their outcome, which may
//! be unknown.

use std::time::Duration;

use slotward_failover::{Entry, Outcome};
use slotward_proto::control as wire;
use slotward_proto::control::control_client::ControlClient;
use slotward_proto::control::propose_reply::Outcome as Reply;
use slotward_resp::known_error;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::Peers;
use crate::raft::{Group, ProposeError, RaftOutcome, is_connect_error};

/// Time reserved for the leader's reply to a forwarded proposal.
const REPLY_MARGIN: Duration = Duration::from_millis(50);

/// Converts a Raft result to the state machines' outcome.
pub(super) fn outcome(result: Result<RaftOutcome, ProposeError>) -> Outcome {
    match result {
        Ok(Ok(_)) => Outcome::Applied,
        Ok(Err(rejected)) => Outcome::Rejected(rejected),
        Err(_) => Outcome::Unknown,
    }
}

/// Converts a proposal's result to a client reply.
pub(super) fn for_client(reply: Result<wire::ProposeReply, Status>) -> Result<(), String> {
    let reply = reply.map_err(|status| format!("ERR nothing was changed: {}", status.message()))?;
    match Outcome::try_from(reply) {
        Ok(Outcome::Applied) => Ok(()),
        Ok(Outcome::Rejected(rejected)) => Err(rejected.to_string()),
        Ok(Outcome::Unknown) | Err(_) => Err(known_error::UNKNOWN_OUTCOME.to_owned()),
    }
}

/// Proposes the entry locally or through the leader, retrying for `limit` while there is no leader.
/// `by` names the requesting user or program, if any.
///
/// # Errors
/// If no leader accepted the entry, in which case it has no effect.
pub(super) async fn submit(
    group: &Group,
    peers: &Peers,
    (entry, by): (Entry, &str),
    limit: Duration,
    forwarded: bool,
) -> Result<wire::ProposeReply, Status> {
    if group.is_disk_stalled() && group.status().voters.len() > 1 {
        // Raft may be blocked, and this sentinel's idea of the leader outdated.
        return Err(Status::unavailable("this sentinel's disk does not respond"));
    }
    let deadline = Instant::now() + limit;
    let mut status = group.watch();
    loop {
        let current = status.borrow_and_update().clone();
        let remaining = deadline.saturating_duration_since(Instant::now());
        let leader = current.leader.and_then(|leader| current.members.get(&leader));
        let result = match leader {
            _ if current.is_leader => propose_locally(group, entry.clone(), remaining).await,
            Some(leader) if !forwarded => {
                forward(peers, &leader.grpc, (&entry, by), remaining).await
            }
            _ => None,
        };
        if let Some(reply) = result {
            return Ok(reply);
        }
        // Not accepted: wait for a new leader, but retry soon, since a dead leader is still
        // reported for a while.
        let retry_at = (Instant::now() + Duration::from_millis(100)).min(deadline);
        let _ = timeout_at(retry_at, status.changed()).await;
        if Instant::now() >= deadline {
            return Err(Status::unavailable("no sentinel leads the group"));
        }
    }
}

/// Proposes on this sentinel. Returns `None` if the entry was not accepted.
async fn propose_locally(
    group: &Group,
    entry: Entry,
    limit: Duration,
) -> Option<wire::ProposeReply> {
    if matches!(entry, Entry::Register(_)) && group.can_start_separated() {
        // If this fails, the registration does too, or the periodic check makes up for it.
        let _result = group.propose(Entry::SeparateState, limit).await;
    }
    let outcome = match group.propose(entry, limit).await {
        Ok(Ok(version)) => Reply::Applied(version),
        Ok(Err(rejected)) => Reply::Rejected((&rejected).into()),
        Err(ProposeError::NotLeader) => return None,
        Err(ProposeError::Unknown(why)) => Reply::Unknown(why),
    };
    Some(wire::ProposeReply { outcome: Some(outcome) })
}

/// Forwards to the leader. Returns `None` if the entry was not accepted.
async fn forward(
    peers: &Peers,
    grpc: &str,
    (entry, by): (&Entry, &str),
    limit: Duration,
) -> Option<wire::ProposeReply> {
    let mut client = ControlClient::new(peers.channel(grpc)?);
    let remaining_ms = limit.saturating_sub(REPLY_MARGIN).as_millis() as u32;
    let request = wire::ProposeRequest {
        entry: Some(entry.into()),
        timeout_ms: remaining_ms.max(1),
        forwarded: true,
        by: by.to_owned(),
    };
    let unknown = |why: String| Some(wire::ProposeReply { outcome: Some(Reply::Unknown(why)) });
    match tokio::time::timeout(limit, client.propose(request)).await {
        Ok(Ok(reply)) => Some(reply.into_inner()),
        Ok(Err(status)) if is_connect_error(&status) => None,
        Ok(Err(status)) if status.code() == tonic::Code::Unavailable && from_peer(&status) => None,
        Ok(Err(status)) => unknown(status.message().to_owned()),
        Err(_) => unknown("the leader did not reply in time".into()),
    }
}

/// Whether the status came from the peer rather than from a transport failure.
fn from_peer(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

#[cfg(test)]
mod tests {
    use slotward_failover::Rejected;
    use slotward_resp::KnownError;

    /// `failover` does not depend on `resp`, so its texts cannot be the shared constants.
    #[test]
    fn tools_recognize_the_rejections_that_they_retry() {
        let node = "a".repeat(40).parse().unwrap();
        for (rejected, known) in [
            (Rejected::UnknownNode(node), KnownError::UnknownNode),
            (Rejected::SlotBusy(1), KnownError::SlotAssigned),
            (Rejected::SlotMoving(1), KnownError::SlotMoving),
        ] {
            assert!(known.matches(&rejected.to_string()), "{rejected}");
        }
    }
}
