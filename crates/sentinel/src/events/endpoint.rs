//! The address of a server or sentinel, as a given client must see it.

use std::sync::Arc;

use slotward_redis_sentinel::{Address, Notice, Subject};
use slotward_topology::{Node, Viewpoint};
use slotward_types::host_port;

use super::Names;
use crate::raft::Member;

/// All that is known about where a server or sentinel listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A node of the topology.
    Node(Arc<Node>),
    /// A member of the Raft group.
    Sentinel { address: Address, tls_port: Option<u16> },
    /// A server or sentinel of a watched group. The Redis Sentinel protocol knows one port of each.
    Watched(Address),
}

impl Endpoint {
    pub(crate) fn node(node: &Node) -> Endpoint {
        Endpoint::Node(Arc::new(node.clone()))
    }

    pub(crate) fn sentinel(member: &Member, tls_port: Option<u16>) -> Endpoint {
        let (host, port) = host_port::parse(&member.resp).unwrap_or((&member.resp, 0));
        Endpoint::Sentinel { address: Address::new(host, port), tls_port }
    }

    /// Replaces a host name by its address, if clients are to get that. Watched groups do it
    /// themselves.
    pub(crate) fn resolved(&self, names: &Names) -> Endpoint {
        let mut resolved = self.clone();
        match &mut resolved {
            Endpoint::Node(node) => Arc::make_mut(node).host = names.for_clients(&node.host),
            Endpoint::Sentinel { address, .. } => address.host = names.for_clients(&address.host),
            Endpoint::Watched(_) => {}
        }
        resolved
    }

    /// The address to give this client.
    pub(crate) fn address(&self, client: &Viewpoint) -> Address {
        let (address, tls_port) = match self {
            Endpoint::Node(node) => return Address::new(client.ip(node), client.port(node)),
            Endpoint::Sentinel { address, tls_port } => (address, *tls_port),
            Endpoint::Watched(address) => (address, None),
        };
        let host = client.host.as_deref().unwrap_or(&address.host);
        Address::new(host, tls_port.filter(|_| client.over_tls).unwrap_or(address.port))
    }
}

/// Returns the event with this client's addresses, or `None` for a change that it cannot see.
pub(crate) fn for_client(event: &Notice<Endpoint>, client: &Viewpoint) -> Option<Notice> {
    let event = event.map(|endpoint| endpoint.address(client));
    let is_unchanged = matches!(&event.subject, Subject::Switch { from, to } if from == to);
    (!is_unchanged).then_some(event)
}
