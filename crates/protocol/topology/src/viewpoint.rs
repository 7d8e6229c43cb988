//! Selects the node address to give a client, based on how the client is connected.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::topology::Node;

/// Client-facing addresses that supplement or override a node's host and ports. Empty or 0 means
/// unset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClientEndpoints {
    /// The hostname (`cluster-announce-hostname`).
    pub hostname: String,
    /// The address for IPv4 clients.
    pub ipv4: String,
    /// The address for IPv6 clients.
    pub ipv6: String,
    /// The plaintext port.
    pub port: u16,
    /// The TLS port.
    pub tls_port: u16,
    /// Hide this replica from Sentinel clients (`replica-announced no`).
    pub hidden: bool,
}

/// The kind of endpoint used in redirections (`cluster-preferred-endpoint-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointType {
    /// IP addresses.
    #[default]
    Ip,
    /// Host names; `?` where a node has none.
    Hostname,
    /// No endpoint: the client reuses the host of its current connection.
    Unknown,
}

/// The properties of a client connection that determine which addresses it is given.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Viewpoint {
    /// If set, the client reaches all nodes at this host instead of their announced hosts.
    pub host: Option<Arc<str>>,
    /// Whether the client uses TLS.
    pub over_tls: bool,
    /// Whether the client uses IPv6.
    pub over_ipv6: bool,
    /// The preferred endpoint type.
    pub endpoint_type: EndpointType,
}

impl Node {
    /// The port for clients with or without TLS. A node with only one kind of port gives that one.
    pub(crate) fn client_port(&self, over_tls: bool) -> u16 {
        let plain = [self.for_clients.port, self.port];
        let tls = [self.for_clients.tls_port, self.tls_port];
        let is_tls_only = self.port == self.tls_port && self.for_clients.port == 0;
        let ports = if over_tls || is_tls_only { [tls, plain] } else { [plain, [0; 2]] };
        ports.into_iter().flatten().find(|port| *port != 0).unwrap_or(self.port)
    }
}

impl Viewpoint {
    /// The node's address.
    pub fn ip<'a>(&'a self, node: &'a Node) -> &'a str {
        let client_ip =
            if self.over_ipv6 { &node.for_clients.ipv6 } else { &node.for_clients.ipv4 };
        match &self.host {
            Some(host) => host,
            None if client_ip.is_empty() => &node.host,
            None => client_ip,
        }
    }

    /// The node's port. TLS clients get the TLS port if there is one.
    pub fn port(&self, node: &Node) -> u16 {
        node.client_port(self.over_tls)
    }

    /// The host part of a `MOVED` reply. The `host` override takes precedence.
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
