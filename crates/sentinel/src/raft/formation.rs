//! Bootstrap consensus: sentinels that discover each other agree exactly once on the group to form.
//!
//! Single-decree Paxos, as a state machine without I/O, time or randomness. The value is a
//! [`Plan`]: the group's name and initial members. An acceptor keeps its promises in a [`Ledger`],
//! which is persisted before it replies. A plan is chosen when `quorum` sentinels have accepted it
//! under one ballot. Any later attempt learns of it, since two quorums intersect as long as
//! `quorum` is a majority of all sentinels.
//!
//! **Invariant:** once a sentinel belongs to a group, by decision or by contact with a member, it
//! replies to every attempt with that group and never leaves it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use slotward_types::NodeId;

use super::{Member, RaftId};

/// Sanity limit on the number of members in a plan.
const MEMBERS_MAX: usize = 64;

/// The name of a group: random, chosen with its plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct GroupId(pub(crate) u128);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl GroupId {
    /// Parses the [`fmt::Display`] format.
    pub(crate) fn parse(text: &str) -> Option<GroupId> {
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        digits.then(|| u128::from_str_radix(text, 16).ok().map(GroupId)).flatten()
    }
}

/// A Paxos ballot number: increasing, and unique per sentinel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(crate) struct Ballot {
    round: u64,
    by: RaftId,
}

/// A proposed group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The Raft group's name.
    pub(crate) group: GroupId,
    /// The Raft group's initial members.
    pub(crate) members: BTreeMap<RaftId, Member>,
}

impl Plan {
    /// Validates a plan from an untrusted source.
    pub(crate) fn is_valid(&self) -> bool {
        let valid = |(id, member): (&RaftId, &Member)| {
            member.id.parse::<NodeId>().is_ok() && super::raft_id(member) == *id
        };
        (1..=MEMBERS_MAX).contains(&self.members.len()) && self.members.iter().all(valid)
    }
}

/// The acceptor's durable state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    promised: Ballot,
    accepted: Option<(Ballot, Plan)>,
    group: Option<GroupId>,
    /// The group's plan, if known.
    plan: Option<Plan>,
}

/// A Paxos request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PaxosRequest {
    /// Phase 1: promise to reject lower ballots, and return any accepted plan.
    Prepare(Ballot),
    /// Phase 2: accept the plan under this ballot.
    Accept(Ballot, Plan),
    /// Announces the chosen plan.
    Decided(Plan),
}

/// A Paxos reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PaxosReply {
    /// A promise for the ballot, with any plan accepted under a lower one.
    Promised(Ballot, Option<(Ballot, Plan)>),
    /// The plan is accepted under the ballot.
    Accepted(Ballot),
    /// A higher ballot has been promised.
    Refused(Ballot),
    /// The acceptor already belongs to a group. Includes the plan, if known.
    Formed(GroupId, Option<Plan>),
}

impl PaxosRequest {
    /// Whether the request is well-formed.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            PaxosRequest::Prepare(_) => true,
            PaxosRequest::Accept(_, plan) | PaxosRequest::Decided(plan) => plan.is_valid(),
        }
    }
}

impl PaxosReply {
    /// Whether the reply is well-formed.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            PaxosReply::Promised(_, Some((_, plan))) | PaxosReply::Formed(_, Some(plan)) => {
                plan.is_valid()
            }
            _ => true,
        }
    }
}

/// One sentinel's proposer and acceptor state.
#[derive(Debug, Clone)]
pub(crate) struct Formation {
    id: RaftId,
    ledger: Ledger,
    attempt: Option<Attempt>,
}

#[derive(Debug, Clone)]
struct Attempt {
    ballot: Ballot,
    quorum: usize,
    /// The plan to propose if no acceptor has accepted one.
    preferred: Plan,
    promises: BTreeMap<RaftId, Option<(Ballot, Plan)>>,
    /// The proposed plan, once a quorum has promised.
    plan: Option<Plan>,
    accepted: BTreeSet<RaftId>,
}

impl Formation {
    /// Resumes from the persisted ledger of `id`.
    pub(crate) fn new(id: RaftId, ledger: Ledger) -> Formation {
        Formation { id, ledger, attempt: None }
    }

    /// The state to persist before sending any returned message.
    pub(crate) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The group that this sentinel belongs to.
    pub(crate) fn group(&self) -> Option<GroupId> {
        self.ledger.group
    }

    /// The decided plan, if this sentinel is one of the first members.
    pub(crate) fn plan(&self) -> Option<&Plan> {
        self.ledger.plan.as_ref().filter(|plan| plan.members.contains_key(&self.id))
    }

    /// Handles another sentinel's request.
    pub(crate) fn on_request(&mut self, request: PaxosRequest) -> PaxosReply {
        if let Some(group) = self.ledger.group {
            return PaxosReply::Formed(group, self.ledger.plan.clone());
        }
        match request {
            PaxosRequest::Prepare(ballot) | PaxosRequest::Accept(ballot, _)
                if ballot < self.ledger.promised =>
            {
                PaxosReply::Refused(self.ledger.promised)
            }
            PaxosRequest::Prepare(ballot) => {
                self.ledger.promised = ballot;
                PaxosReply::Promised(ballot, self.ledger.accepted.clone())
            }
            PaxosRequest::Accept(ballot, plan) => {
                self.ledger.promised = ballot;
                self.ledger.accepted = Some((ballot, plan));
                PaxosReply::Accepted(ballot)
            }
            PaxosRequest::Decided(plan) => {
                self.bind_to_group(plan.group, Some(plan.clone()));
                PaxosReply::Formed(plan.group, Some(plan))
            }
        }
    }

    /// Starts an attempt that needs `quorum` acceptors, including this sentinel. Returns `None` if
    /// this sentinel already belongs to a group.
    pub(crate) fn begin(&mut self, quorum: usize, preferred: Plan) -> Option<PaxosRequest> {
        assert!(
            quorum > 0 && preferred.members.contains_key(&self.id),
            "the proposer must be a member of its plan"
        );
        if self.ledger.group.is_some() {
            return None;
        }
        let ballot = Ballot { round: self.ledger.promised.round + 1, by: self.id };
        let promises = BTreeMap::new();
        let accepted = BTreeSet::new();
        self.attempt = Some(Attempt { ballot, quorum, preferred, promises, plan: None, accepted });
        let local_reply = self.on_request(PaxosRequest::Prepare(ballot));
        let next = self.on_reply(self.id, local_reply);
        Some(next.unwrap_or(PaxosRequest::Prepare(ballot)))
    }

    /// Handles a reply. Returns the next request to broadcast, if any.
    pub(crate) fn on_reply(&mut self, from: RaftId, reply: PaxosReply) -> Option<PaxosRequest> {
        match reply {
            PaxosReply::Formed(group, plan) => {
                self.bind_to_group(group, plan);
                None
            }
            PaxosReply::Refused(ballot) => {
                // The next attempt uses a higher ballot.
                self.ledger.promised = self.ledger.promised.max(ballot);
                self.attempt = None;
                None
            }
            PaxosReply::Promised(ballot, accepted) => self.on_promise(from, ballot, accepted),
            PaxosReply::Accepted(ballot) => self.on_accepted(from, ballot),
        }
    }

    /// Joins `group` after contact with a member. Returns `false` if this sentinel belongs to
    /// another group.
    pub(crate) fn bind_to_group(&mut self, group: GroupId, plan: Option<Plan>) -> bool {
        if self.ledger.group.is_some_and(|current| current != group) {
            return false;
        }
        self.attempt = None;
        self.ledger.group = Some(group);
        if self.ledger.plan.is_none() {
            self.ledger.plan = plan.filter(|plan| plan.group == group);
        }
        true
    }

    fn on_promise(
        &mut self,
        from: RaftId,
        ballot: Ballot,
        accepted: Option<(Ballot, Plan)>,
    ) -> Option<PaxosRequest> {
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.ballot == ballot)?;
        if attempt.plan.is_some() {
            return None;
        }
        attempt.promises.insert(from, accepted);
        if attempt.promises.len() < attempt.quorum {
            return None;
        }
        // The plan accepted under the highest ballot may already be chosen.
        let accepted = attempt.promises.values().flatten();
        let plan =
            accepted.max_by_key(|(ballot, _)| *ballot).map_or(&attempt.preferred, |(_, plan)| plan);
        let plan = plan.clone();
        attempt.plan = Some(plan.clone());
        let local_reply = self.on_request(PaxosRequest::Accept(ballot, plan.clone()));
        // Abort if we have promised a higher ballot in the meantime.
        let PaxosReply::Accepted(_) = local_reply else {
            self.attempt = None;
            return None;
        };
        let next = self.on_accepted(self.id, ballot);
        Some(next.unwrap_or(PaxosRequest::Accept(ballot, plan)))
    }

    fn on_accepted(&mut self, from: RaftId, ballot: Ballot) -> Option<PaxosRequest> {
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.ballot == ballot)?;
        let plan = attempt.plan.clone()?;
        attempt.accepted.insert(from);
        if attempt.accepted.len() < attempt.quorum {
            return None;
        }
        let decided = self.bind_to_group(plan.group, Some(plan.clone()));
        assert!(decided && self.ledger.plan.as_ref() == Some(&plan), "two plans were decided");
        Some(PaxosRequest::Decided(plan))
    }
}

#[cfg(test)]
mod tests;
