//! Probes the ports of nodes and sentinels for certificates, authentication and encryption.

use std::collections::BTreeSet;
use std::time::Duration;

use slotward_admin_client::access::Access;
use slotward_admin_client::client::TlsOptions;
use slotward_resp::ErrorCode;
use slotward_types::host_port;

use super::collect::{parallel_map, read_info};
use super::facts::{Diagnostics, Facts, Node};
use crate::status::SentinelOptions;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that determine the TLS ports and node-to-node authentication.
pub(super) const SETTINGS: [&str; 8] = [
    "masteruser",
    "masterauth",
    "tls-port",
    "tls-cluster",
    "http-port",
    "proxy-port",
    "proxy-read-port",
    "region-port",
];
/// The ports that use TLS if `tls-port` is set.
const CLIENT_PORTS: [&str; 4] = ["tls-port", "http-port", "proxy-port", "proxy-read-port"];

#[derive(Debug, Clone, Default)]
pub(super) struct Ports {
    /// Addresses and the expiry time of their certificates, in Unix seconds.
    pub(super) certificates: Vec<(String, i64)>,
    /// Sentinels that run commands without a password.
    pub(super) open_sentinels: Vec<String>,
    /// The `INFO` of the sentinels, by address.
    pub(super) sentinels: Vec<(String, Diagnostics)>,
    /// Replicas whose master refuses their `masterauth`.
    pub(super) refused_replicas: Vec<String>,
}

pub(super) fn probe(facts: &Facts, access: &Access, options: &SentinelOptions) -> Ports {
    let tls = access.tls();
    let addresses: Vec<String> = tls_addresses(facts, tls.is_enabled()).into_iter().collect();
    let expiry = |address: &String| {
        Some((address.clone(), tls.certificate_expiry(address, TIMEOUT)?.cast_signed()))
    };
    let mut sentinels: BTreeSet<&String> = facts.sentinels.iter().map(|one| &one.address).collect();
    if !facts.is_cluster && sentinels.is_empty() {
        sentinels.extend(
            facts.status.iter().flat_map(|status| &status.sentinels).map(|one| &one.address),
        );
    }
    let sentinels = Vec::from_iter(sentinels);
    let infos = parallel_map(&sentinels, |address| {
        let info = read_info(&options.connect(access, address).ok()?.text(&["INFO"]).ok()?);
        Some(((*address).clone(), Diagnostics { info, ..Diagnostics::default() }))
    });
    let infos: Vec<(String, Diagnostics)> = infos.into_iter().flatten().collect();
    // This covers a sentinel's client certificate, and ports that the nodes do not know.
    let reported = infos.iter().map(|(address, info)| {
        Some((address.clone(), info.text("slotward_tls_certificate_expires").parse().ok()?))
    });
    let open = parallel_map(&sentinels, |address| {
        let mut client = tls.connect(address, TIMEOUT).ok()?;
        client.call(&["ACL", "USERS"]).is_ok().then(|| (*address).clone())
    });
    Ports {
        refused_replicas: parallel_map(&facts.nodes, |node| refused_replica(node, tls))
            .into_iter()
            .flatten()
            .collect(),
        certificates: parallel_map(&addresses, expiry)
            .into_iter()
            .chain(reported)
            .flatten()
            .collect(),
        open_sentinels: open.into_iter().flatten().collect(),
        sentinels: infos,
    }
}

/// A link outlives a change of password. Only the next login shows that `masterauth` is out of date.
fn refused_replica(node: &Node, tls: &TlsOptions) -> Option<String> {
    let diagnostics = node.diagnostics()?;
    let setting = |name| diagnostics.setting(name).filter(|value| !value.is_empty());
    let user = setting("masteruser").unwrap_or("default");
    let password = setting("masterauth")?;
    let login = tls.connect(node.master.as_ref()?, TIMEOUT).ok()?.log_in(user, password);
    login.is_err_and(|error| error.has_code(ErrorCode::WrongPass)).then(|| node.address.clone())
}

fn tls_addresses(facts: &Facts, uses_tls: bool) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    if uses_tls {
        // Include unreachable ones: an expired certificate may be the cause.
        addresses.extend(facts.nodes.iter().map(|node| node.address.clone()));
        addresses.extend(facts.sentinels.iter().map(|sentinel| sentinel.address.clone()));
    }
    for (node, diagnostics) in facts.reachable() {
        let port = |name| diagnostics.setting(name).filter(|port| *port != "0");
        let client_ports = CLIENT_PORTS.into_iter().filter(|_| port("tls-port").is_some());
        let ports = client_ports.chain(["region-port"]).filter_map(port);
        if let Some((host, _)) = host_port::split(&node.address) {
            addresses.extend(ports.map(|port| format!("{host}:{port}")));
        }
        if diagnostics.setting("tls-cluster") == Some("yes") {
            let sentinels = facts.status.iter().flat_map(|status| &status.sentinels);
            addresses.extend(sentinels.map(|sentinel| sentinel.grpc_address.clone()));
        }
    }
    addresses
}
