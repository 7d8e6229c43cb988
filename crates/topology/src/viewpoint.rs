//! What a client is told of a node's address: that depends on where it stands.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::topology::Node;

/// What a node has clients told beside its host and ports, or in their place. Nothing, where it is
/// empty or 0.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ForClients {
    /// Its name (`cluster-announce-hostname`).
    pub hostname: String,
    /// The address for those who come by IPv4…
    pub ipv4: String,
    /// …and by IPv6.
    pub ipv6: String,
    /// The port…
    pub port: u16,
    /// …and the one for TLS.
    pub tls_port: u16,
    /// As a replica it is not to be shown to clients of sentinels (`replica-announced no`).
    pub hidden: bool,
}

/// What clients are sent to (`cluster-preferred-endpoint-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointType {
    /// Addresses.
    #[default]
    Ip,
    /// Host names; `?` where a node has none.
    Hostname,
    /// Nothing: they go on at the host that they have asked.
    Unknown,
}

/// Where a client stands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Viewpoint {
    /// It reaches every node at this one host, if not at those that they announced.
    pub host: Option<Arc<str>>,
    /// It speaks TLS.
    pub over_tls: bool,
    /// It comes by IPv6.
    pub over_ipv6: bool,
    /// What it is sent to.
    pub endpoint_type: EndpointType,
}

impl Viewpoint {
    /// The node's address.
    pub fn ip<'a>(&'a self, node: &'a Node) -> &'a str {
        let of_family =
            if self.over_ipv6 { &node.for_clients.ipv6 } else { &node.for_clients.ipv4 };
        match &self.host {
            Some(host) => host,
            None if of_family.is_empty() => &node.host,
            None => of_family,
        }
    }

    /// The node's port: that of TLS for who speaks it, if there is one.
    pub fn port(&self, node: &Node) -> u16 {
        let plain = [node.for_clients.port, node.port];
        let secured = [node.for_clients.tls_port, node.tls_port];
        let ports = if self.over_tls { [secured, plain] } else { [plain, [0; 2]] };
        ports.into_iter().flatten().find(|port| *port != 0).unwrap_or(node.port)
    }

    /// What stands before the port in `MOVED`. Whoever reaches all nodes at one host is told that.
    pub fn endpoint<'a>(&'a self, node: &'a Node) -> &'a str {
        match self.endpoint_type {
            EndpointType::Hostname if self.host.is_none() => match &*node.for_clients.hostname {
                "" => "?",
                hostname => hostname,
            },
            EndpointType::Unknown if self.host.is_none() => "",
            _ => self.ip(node),
        }
    }
}
