//! Proposes entries on behalf of clients, and retries where that is safe.

use std::time::Duration;

use slotward_engine::node::Node;
use slotward_failover::{Entry, Outcome, Rejected, StateEdit};
use slotward_resp::known_error::UNKNOWN_OUTCOME;
use slotward_topology::{SharedState, SharedStateKind};
use slotward_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};

use super::ClusterChangeError;
use super::streams::{self, Proposal, Sentinel};

/// The total time and the interval for retrying a change.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of one attempt. Generous, because a busy group is slow and an unknown outcome is worse
/// than a delay.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The total time for verifying the sentinels' majority, and the interval between attempts.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
const QUORUM_INTERVAL: Duration = Duration::from_millis(250);

/// Whether the sentinels commit an entry now. Attempts overlap and take the sentinels in turn, so
/// that a hung one does not count as a lost majority.
pub(super) async fn can_commit(sentinels: Vec<Sentinel>) -> bool {
    let commit = async {
        let mut attempts = JoinSet::new();
        let mut ticks = interval(QUORUM_INTERVAL);
        let mut turns = sentinels.into_iter().cycle();
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let sentinel = turns.next();
                    attempts.spawn_local(async move {
                        let entry = Entry::no_op();
                        let proposal = Proposal::anonymous(&entry);
                        streams::propose(sentinel.as_slice(), proposal, QUORUM_TIMEOUT).await
                    });
                }
                Some(reply) = attempts.join_next() => {
                    if matches!(reply, Ok(Some((Outcome::Applied | Outcome::Rejected(_), _)))) {
                        return;
                    }
                }
            }
        }
    };
    timeout(QUORUM_TIMEOUT, commit).await.is_ok()
}

/// Proposes an entry, and returns a topology version that includes it. Retries while there is no
/// leader or a new node has not registered yet, because tools that create a cluster treat the first
/// error as final.
pub(super) async fn propose_with_retry(
    node: &Node,
    sentinels: &[Sentinel],
    me: NodeId,
    proposal: Proposal<'_>,
) -> Result<u64, ClusterChangeError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let refusal = match streams::propose(sentinels, proposal, PROPOSAL_TIMEOUT).await {
            None => "ERR no sentinel is accepting changes; nothing was changed".into(),
            Some((Outcome::Applied, version)) => return Ok(version),
            Some((Outcome::Rejected(rejected), _)) if awaits_registration(&rejected, me) => {
                rejected.into()
            }
            Some((Outcome::Rejected(rejected), _)) => return Err(rejected.into()),
            Some((Outcome::Unknown, _)) => {
                return resolve_lost_reply(node, sentinels, proposal, deadline).await;
            }
        };
        if Instant::now() >= deadline {
            return Err(refusal);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Finds the outcome of a proposal whose connection closed, as in a leader change or a key
/// rotation. Only a compare-and-swap is resent, because it applies at most once.
async fn resolve_lost_reply(
    node: &Node,
    sentinels: &[Sentinel],
    proposal: Proposal<'_>,
    deadline: Instant,
) -> Result<u64, ClusterChangeError> {
    let Entry::ChangeState { kind, version, edit: StateEdit::Replace(payload), .. } =
        proposal.entry
    else {
        return Err(UNKNOWN_OUTCOME.into());
    };
    loop {
        let map = node.cluster.slot_map.load_full();
        let current = map.topology().shared_state(*kind);
        if let Some(outcome) = swap_outcome(*kind, *version, payload, current) {
            return outcome.map(|()| map.topology().version);
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining < RETRY_INTERVAL {
            return Err(UNKNOWN_OUTCOME.into());
        }
        // A rejection says nothing about the first attempt.
        if let Some((Outcome::Applied, version)) =
            streams::propose(sentinels, proposal, remaining).await
        {
            return Ok(version);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The outcome of replacing version `base` with `payload`, or `None` while it is undecided.
fn swap_outcome(
    kind: SharedStateKind,
    base: u64,
    payload: &[u8],
    current: &SharedState,
) -> Option<Result<(), ClusterChangeError>> {
    match current.version.saturating_sub(base) {
        0 => None,
        _ if current.payload == payload => Some(Ok(())),
        1 => Some(Err(Rejected::StaleCommon { kind, version: current.version }.into())),
        _ => Some(Err(UNKNOWN_OUTCOME.into())),
    }
}

/// Whether a pending registration could resolve this rejection.
fn awaits_registration(rejected: &Rejected, me: NodeId) -> bool {
    match rejected {
        Rejected::UnknownNode(node) => *node == me,
        Rejected::UnknownAddress { .. } | Rejected::StaleIncarnation => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_conflicts_only_if_it_cannot_have_been_applied() {
        let outcome = |version, payload: &str| {
            let current = SharedState { version, payload: payload.into() };
            swap_outcome(SharedStateKind::Users, 4, b"ours", &current)
        };
        assert_eq!(outcome(3, "ours"), None);
        assert_eq!(outcome(4, "old"), None);
        assert_eq!(outcome(5, "ours"), Some(Ok(())));
        assert!(outcome(5, "theirs").unwrap().unwrap_err().is_conflict);
        assert_eq!(outcome(6, "theirs"), Some(Err(UNKNOWN_OUTCOME.into())));
    }
}
