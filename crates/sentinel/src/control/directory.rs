//! Tells nodes how to reach the other members, and keeps handovers away from stale DNS records.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use slotward_failover::{FailoverMode, FailoverRequest, LinkState};
use slotward_proto::control::sentinel_message::Message;
use slotward_proto::control::{Directory, HostAddress, SentinelMessage};

use super::SentinelView;
use crate::raft::Group;

const INTERVAL: Duration = Duration::from_millis(500);

/// Attaches the directory to some messages of a node's stream.
pub(super) struct DirectorySender {
    group: Group,
    /// The address that the node reported, and the source address of its connection.
    reported: Option<(HostAddress, IpAddr)>,
    due_at: Instant,
}

impl DirectorySender {
    pub(super) fn new(group: Group, reported: Option<(HostAddress, IpAddr)>) -> DirectorySender {
        DirectorySender { group, reported, due_at: Instant::now() }
    }

    pub(super) fn attach_to(&mut self, message: &mut SentinelMessage) {
        // Only replies show that the node is still at its address.
        let is_reply = matches!(message.message, Some(Message::Welcome(_) | Message::Ack(_)));
        if !is_reply || Instant::now() < self.due_at {
            return;
        }
        self.due_at = Instant::now() + INTERVAL;
        let book = self.group.addresses();
        let is_direct =
            self.reported.as_ref().is_some_and(|(address, ip)| book.record(address, *ip));
        message.directory = Some(Directory {
            addresses: if is_direct { book.recent() } else { Vec::new() },
            sentinels: self.group.standalone_addresses(),
        });
    }
}

/// Names a successor that clients can reach, if the leader might otherwise select one that they
/// cannot.
pub(super) fn avoid_stale_dns(view: &SentinelView, request: &mut FailoverRequest) {
    let Some(shard) = view.topology.shards.get(&request.shard) else { return };
    let replicas = shard.replicas().filter_map(|id| view.topology.nodes.get(&id));
    let (stale, current): (Vec<_>, Vec<_>) =
        replicas.partition(|node| view.stale_hosts.contains(&node.host));
    if stale.is_empty() || request.to.is_some() || request.mode != FailoverMode::HandOver {
        return;
    }
    let eligible = current.into_iter().filter(|node| {
        let status = view.nodes.get(&node.id).filter(|status| status.connected && !status.sdown);
        let beat = status.and_then(|status| status.heartbeat.as_ref());
        node.priority > 0
            && shard.in_sync.members.contains(&node.member())
            && beat.is_some_and(|beat| beat.link == LinkState::Up)
    });
    request.to = eligible.min_by_key(|node| node.priority).map(|node| node.id);
}
