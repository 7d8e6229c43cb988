//! What the ports of nodes and sentinels present to a new connection.

use std::collections::BTreeSet;
use std::time::Duration;

use super::collect::for_all;
use super::facts::Facts;
use crate::client::{self, Client};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that say which ports speak TLS.
pub(super) const SETTINGS: [&str; 3] = ["tls-port", "tls-cluster", "http-port"];

#[derive(Debug, Clone, Default)]
pub(super) struct Ports {
    /// Addresses, and when the certificate served there expires, in seconds since 1970.
    pub(super) certificates: Vec<(String, i64)>,
    /// Sentinels that run commands without a password.
    pub(super) open_sentinels: Vec<String>,
}

pub(super) fn probe(facts: &Facts, speaks_tls: bool) -> Ports {
    let addresses: Vec<String> = tls_addresses(facts, speaks_tls).into_iter().collect();
    let expiry = |address: &String| {
        Some((address.clone(), client::served_expiry(address, TIMEOUT)?.cast_signed()))
    };
    let open = for_all(&facts.sentinels, |sentinel| {
        sentinel.answer.as_ref().ok()?;
        let mut client = Client::connect(&sentinel.address, TIMEOUT).ok()?;
        client.call(&["ACL", "USERS"]).is_ok().then(|| sentinel.address.clone())
    });
    Ports {
        certificates: for_all(&addresses, expiry).into_iter().flatten().collect(),
        open_sentinels: open.into_iter().flatten().collect(),
    }
}

fn tls_addresses(facts: &Facts, speaks_tls: bool) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    if speaks_tls {
        // Also those that did not answer: an expired certificate may be the cause.
        addresses.extend(facts.nodes.iter().map(|node| node.address.clone()));
        addresses.extend(facts.sentinels.iter().map(|sentinel| sentinel.address.clone()));
    }
    for (node, answer) in facts.told() {
        let port = |name| answer.setting(name).filter(|port| *port != "0");
        if let (Some(tls), Some((host, _))) = (port("tls-port"), node.address.rsplit_once(':')) {
            addresses.extend(
                port("http-port").into_iter().chain([tls]).map(|port| format!("{host}:{port}")),
            );
        }
        if answer.setting("tls-cluster") == Some("yes") {
            let sentinels = facts.status.iter().flat_map(|status| &status.sentinels);
            addresses.extend(sentinels.map(|sentinel| sentinel.grpc_address.clone()));
        }
    }
    addresses
}
