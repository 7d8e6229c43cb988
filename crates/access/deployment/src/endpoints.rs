//! Chooses between a node's IP address and its host name, as cluster clients do.
//!
//! `CLUSTER NODES` has both. Only `CLUSTER SLOTS` and redirects follow
//! `cluster-preferred-endpoint-type`.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::sync::{Mutex, PoisonError};

use slotward_resp::Value;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::host_port;

/// Whether any node has a host name, so that [`use_preferred_endpoints`] could change something.
pub fn has_host_names(nodes: &[NodeLine]) -> bool {
    nodes.iter().any(|node| !node.hostname.is_empty())
}

/// Puts the host names into the nodes' addresses, if this reply to `CLUSTER SLOTS` has them. A name
/// that cannot be resolved here is not used, because the address may still work. May block.
pub fn use_preferred_endpoints(nodes: &mut [NodeLine], slots: &Value) {
    let ranges = slots.as_array().unwrap_or_default().iter().filter_map(Value::as_array);
    let mut hosts = ranges.flatten().filter_map(|node| node.as_array()?.first()?.as_str());
    if !hosts.any(|host| !host.is_empty() && nodes.iter().any(|node| node.hostname == host)) {
        return;
    }
    for node in nodes.iter_mut().filter(|node| can_resolve(&node.hostname)) {
        if let Some((_, port)) = host_port::parse(&node.address) {
            node.address = format!("{}:{port}", node.hostname);
        }
    }
}

/// A name that was resolved once counts from then on. A fault of DNS must not look like a new topology.
fn can_resolve(name: &str) -> bool {
    static RESOLVED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut resolved = RESOLVED.lock().unwrap_or_else(PoisonError::into_inner);
    if !name.is_empty() && !resolved.contains(name) && (name, 0).to_socket_addrs().is_ok() {
        resolved.insert(name.to_owned());
    }
    resolved.contains(name)
}
