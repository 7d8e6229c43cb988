//! Tells nodes how to reach the other members.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use slotward_proto::control::sentinel_message::Message;
use slotward_proto::control::{Directory, HostAddress, SentinelMessage};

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
        let addresses = if is_direct { book.recent() } else { Vec::new() };
        message.directory = Some(Directory { addresses, ..self.group.directory() });
    }
}
