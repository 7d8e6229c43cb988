//! Members' current IP addresses, and whether DNS returns them yet.
//!
//! A member that announces a host name reports its address when it connects. The sentinel passes it
//! on to the other members, and resolves the name as a client would until it leads to the member.
//!
//! **Invariant:** addresses are exchanged only with members whose connection comes from the address
//! that they report. Behind NAT or a proxy, only names are used.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_net::LocalHost;
use slotward_proto::control::HostAddress;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// Time after which DNS is assumed to be current.
const DNS_TTL_MAX: Duration = Duration::from_secs(120);
/// Consecutive good lookups required, because each DNS server has its own cache.
const LOOKUPS: u32 = 5;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that has been silent for this long is no longer listed.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of addresses in a message.
const LISTED_MAX: usize = 64;

/// The addresses that members have reported to this sentinel.
#[derive(Debug)]
pub(crate) struct AddressBook {
    local: Option<LocalHost>,
    grpc_port: u16,
    entries: Mutex<BTreeMap<String, Entry>>,
    /// The last time that a peer found this sentinel's own DNS record stale.
    reported_stale_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Entry {
    ip: IpAddr,
    first_seen: Instant,
    last_seen: Instant,
    is_dns_stale: bool,
}

impl AddressBook {
    pub(crate) fn new(local: Option<LocalHost>, grpc_port: u16) -> Arc<AddressBook> {
        let (entries, reported_stale_at) = Default::default();
        Arc::new(AddressBook { local, grpc_port, entries, reported_stale_at })
    }

    /// The address that this sentinel reports.
    pub(crate) fn own(&self) -> Option<HostAddress> {
        let local = self.local.as_ref()?;
        let host = local.name().to_owned();
        let ip = local.ip()?.to_string();
        Some(HostAddress { host, ip, port: self.grpc_port.into(), is_dns_stale: false })
    }

    /// Records an address that was reported from `source`. Returns whether it was accepted.
    pub(crate) fn record(self: &Arc<Self>, reported: &HostAddress, source: IpAddr) -> bool {
        if reported.ip.parse() != Ok(source) {
            return false;
        }
        let Ok(port) = u16::try_from(reported.port) else { return false };
        let host = &reported.host;
        let now = Instant::now();
        slotward_net::learn(host, source);
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(host).filter(|entry| entry.ip == source) {
            entry.last_seen = now;
            return true;
        }
        entries.retain(|_, entry| entry.last_seen.elapsed() < DNS_TTL_MAX);
        let entry = Entry { ip: source, first_seen: now, last_seen: now, is_dns_stale: true };
        entries.insert(host.clone(), entry);
        slotward_tasks::spawn(Arc::clone(self).await_dns(host.clone(), source, port));
        true
    }

    /// Learns the addresses that a peer has listed.
    pub(crate) fn merge(&self, listed: &[HostAddress]) {
        for address in listed.iter().take(LISTED_MAX) {
            let Ok(ip) = address.ip.parse() else { continue };
            let is_own = self.local.as_ref().is_some_and(|local| local.name() == address.host);
            if is_own && address.is_dns_stale {
                *self.reported_stale_at.lock() = Some(Instant::now());
            }
            // First-hand information is never older.
            let is_connected = |entry: &Entry| entry.last_seen.elapsed() < SILENCE_MAX;
            if !self.entries.lock().get(&address.host).is_some_and(is_connected) {
                slotward_net::learn(&address.host, ip);
            }
        }
    }

    /// The addresses for which other members may get stale DNS answers.
    pub(crate) fn recent(&self) -> Vec<HostAddress> {
        let entries = self.entries.lock();
        let mut recent = Vec::from_iter(entries.iter().filter(|(_, entry)| {
            entry.last_seen.elapsed() < SILENCE_MAX && entry.first_seen.elapsed() < DNS_TTL_MAX
        }));
        recent.sort_by_key(|(_, entry)| std::cmp::Reverse((entry.is_dns_stale, entry.first_seen)));
        let listed = recent.into_iter().take(LISTED_MAX).map(|(host, entry)| HostAddress {
            host: host.clone(),
            ip: entry.ip.to_string(),
            port: 0,
            is_dns_stale: entry.is_dns_stale,
        });
        listed.collect()
    }

    /// The hosts that clients cannot reach by name yet.
    pub(crate) fn stale_hosts(&self) -> BTreeSet<String> {
        let is_own_stale =
            self.reported_stale_at.lock().is_some_and(|at| at.elapsed() < SILENCE_MAX);
        let own = self.local.as_ref().filter(|_| is_own_stale).map(|local| local.name().to_owned());
        let entries = self.entries.lock();
        let stale = entries.iter().filter(|(_, entry)| entry.is_dns_stale);
        stale.map(|(host, _)| host.clone()).chain(own).collect()
    }

    async fn await_dns(self: Arc<Self>, host: String, ip: IpAddr, port: u16) {
        let mut good_lookups = 0;
        loop {
            let is_good = timeout(LOOKUP_TIMEOUT, self.leads_to(&host, ip, port)).await == Ok(true);
            good_lookups = if is_good { good_lookups + 1 } else { 0 };
            match self.entries.lock().get_mut(&host).filter(|entry| entry.ip == ip) {
                Some(entry)
                    if good_lookups < LOOKUPS && entry.first_seen.elapsed() < DNS_TTL_MAX => {}
                Some(entry) => return entry.is_dns_stale = false,
                None => return,
            }
            sleep(if is_good { LOOKUP_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Whether the name resolves to `ip`, or to a proxy or load balancer that accepts connections.
    async fn leads_to(&self, host: &str, ip: IpAddr, port: u16) -> bool {
        let found = Vec::from_iter(lookup_host((host, port)).await.into_iter().flatten());
        let has = |ip: IpAddr| found.iter().any(|address| address.ip() == ip);
        let is_other_member = self.entries.lock().values().any(|entry| has(entry.ip));
        has(ip) || (!is_other_member && TcpStream::connect(&found[..]).await.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_behind_nat_is_ignored() {
        let book = AddressBook::new(None, 1);
        let (host, ip) = ("localhost".to_owned(), "127.0.0.9".to_owned());
        let reported = HostAddress { host, ip, port: 1, is_dns_stale: false };
        assert!(!book.record(&reported, [127, 0, 0, 8].into()));
        assert!(book.recent().is_empty());
        assert!(book.record(&reported, [127, 0, 0, 9].into()));
        assert!(book.recent()[0].is_dns_stale);
    }
}
