//! The Raft messages whose wire format differs from openraft's types. Members of all released
//! versions exchange them, so their layout must not change.

use openraft::alias::{LogIdOf, VoteOf};
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Serialize};

use super::TypeConfig;

type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// A request for a vote or a pre-vote.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidacy {
    pub(super) vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has asked the candidate to take over.
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: VoteRequest<TypeConfig>) -> Candidacy {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Candidacy { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl Candidacy {
    /// The request for a member whose current vote is `own`.
    ///
    /// A transfer overrides only the lease of the leader that has asked for it. A term has one
    /// leader, so the term identifies it.
    pub(super) fn into_request(self, own: Option<Vote>) -> VoteRequest<TypeConfig> {
        let previous_term = self.vote.leader_id().term().checked_sub(1);
        let has_handed_over = |own: &Vote| Some(own.leader_id().term()) == previous_term;
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: own.filter(|own| self.is_transfer && has_handed_over(own)),
        }
    }
}

/// The reply to entries or to a heartbeat.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AppendReply {
    Success,
    /// The entries up to this one were accepted.
    PartialSuccess(Option<LogId>),
    /// The entry before the first one does not match.
    Conflict,
    HigherVote(Vote),
}

impl AppendReply {
    /// The reply to a request that ends with the entry `last`.
    pub(super) fn new(result: AppendResult<TypeConfig>, last: Option<LogId>) -> AppendReply {
        match result {
            Ok(matched) if matched == last => AppendReply::Success,
            Ok(matched) => AppendReply::PartialSuccess(matched),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        }
    }

    /// The result of a request for the entries after `previous`, up to `last`. `None` if no such
    /// request can have this reply.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            AppendReply::Success => Ok(last),
            AppendReply::PartialSuccess(matched) => Ok(matched),
            AppendReply::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::network::{decode, encode};

    #[test]
    fn the_layout_is_that_of_released_versions() {
        let candidacy = Candidacy { vote: Vote::new(5, 7), last_log_id: None, is_transfer: true };
        assert_eq!(encode(&candidacy).unwrap(), [5, 1, 7, 0, 0, 1]);
        assert_eq!(decode::<AppendReply>(&[0]).unwrap(), AppendReply::Success);
        assert_eq!(decode::<AppendReply>(&[2]).unwrap(), AppendReply::Conflict);
        let higher = AppendReply::HigherVote(Vote::new_committed(5, 7));
        assert_eq!(decode::<AppendReply>(&[3, 5, 1, 7, 1]).unwrap(), higher);
    }

    #[test]
    fn a_transfer_overrides_only_the_leader_of_the_previous_term() {
        for (own_term, is_transfer, overrides) in
            [(4, true, true), (3, true, false), (4, false, false)]
        {
            let candidacy = Candidacy { vote: Vote::new(5, 7), last_log_id: None, is_transfer };
            let request = candidacy.into_request(Some(Vote::new_committed(own_term, 1)));
            assert_eq!(request.leadership_transfer_from.is_some(), overrides);
        }
    }
}
