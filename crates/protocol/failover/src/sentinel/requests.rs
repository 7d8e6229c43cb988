//! Keeps manual failover requests through an election.
//!
//! A client is told `OK` before the leader has seen its request. The request may arrive while there
//! is no leader, or go to one that has just stopped, so it is repeated to the next leader. That is
//! safe: a request names an epoch, and is ignored once the shard has moved on.

use std::collections::BTreeMap;

use slotward_topology::ShardId;
use slotward_types::Millis;

use crate::message::FailoverRequest;

/// How long a request stays valid, as in Redis. A later failover would surprise the operator.
const REQUEST_LIFETIME: Millis = Millis(5000);

/// The latest request for each shard, and the time it arrived.
#[derive(Debug, Default)]
pub(super) struct RecentRequests(BTreeMap<ShardId, (Millis, FailoverRequest)>);

impl RecentRequests {
    pub(super) fn record(&mut self, now: Millis, request: FailoverRequest) {
        self.expire(now);
        self.0.insert(request.shard, (now, request));
    }

    /// The requests that are still valid.
    pub(super) fn valid(&mut self, now: Millis) -> Vec<FailoverRequest> {
        self.expire(now);
        self.0.values().map(|&(_, request)| request).collect()
    }

    fn expire(&mut self, now: Millis) {
        self.0.retain(|_, (arrived_at, _)| now.since(*arrived_at) < REQUEST_LIFETIME);
    }
}
