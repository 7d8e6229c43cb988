//! The address that this process reports for its own host name.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

static LAST_SOURCE: Mutex<Option<IpAddr>> = Mutex::new(None);

/// Records the local address of a connection to a sentinel.
pub fn record_source(ip: IpAddr) {
    *LAST_SOURCE.lock() = Some(ip.to_canonical());
}

/// Whether a socket can bind to this address.
pub fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// The host name that this process announces.
#[derive(Debug, Clone)]
pub struct LocalHost {
    name: String,
    /// Empty for all interfaces.
    bound: Vec<IpAddr>,
    /// The local addresses that the name resolved to at startup.
    resolved: Arc<OnceLock<Vec<IpAddr>>>,
}

impl LocalHost {
    /// Starts resolving `name` in the background. Returns `None` if it is an IP address.
    pub fn new(name: &str, mut bound: Vec<IpAddr>) -> Option<LocalHost> {
        if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
            return None;
        }
        if bound.iter().any(IpAddr::is_unspecified) {
            bound.clear();
        }
        let host = LocalHost { name: name.to_owned(), bound, resolved: Arc::default() };
        let LocalHost { name, resolved, .. } = host.clone();
        let resolve = move || {
            let ips = (name, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip());
            resolved.get_or_init(|| ips.filter(|ip| !ip.is_loopback() && is_local(*ip)).collect());
        };
        std::thread::Builder::new().name("resolver".to_owned()).spawn(resolve).ok()?;
        Some(host)
    }

    /// The announced name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The source address of this process's connections, if it can be used in place of the name.
    /// It cannot if the name selects another network interface.
    pub fn ip(&self) -> Option<IpAddr> {
        let ip = (*LAST_SOURCE.lock())?;
        let allows = |ips: &Vec<IpAddr>| ips.is_empty() || ips.contains(&ip);
        let is_usable = allows(&self.bound) && self.resolved.get().is_none_or(allows);
        (is_usable && !ip.is_loopback()).then_some(ip)
    }
}
