//! What the sentinels report about reaching the members: current addresses, stale DNS records, and
//! the other sentinels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_config::SentinelAddress;
use slotward_net::LocalHost;
use slotward_proto::control::{Directory as Report, HostAddress};

/// A sentinel's report is ignored after this long.
const REPORT_TTL: Duration = Duration::from_secs(3);
/// Older sentinels do not check DNS. With those, a record is assumed to be stale for as long as
/// CoreDNS may cache it.
const ASSUMED_DNS_TTL: Duration = Duration::from_secs(35);

/// How to reach the other members, and what the sentinels report of them.
#[derive(Debug, Default)]
pub struct Directory(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The announced name and port, and the time at which they were set.
    local: Option<(LocalHost, u16, Instant)>,
    /// The last report of each sentinel, by its address.
    reports: BTreeMap<String, (Report, Instant)>,
}

impl State {
    fn current(&self) -> impl Iterator<Item = &Report> {
        self.reports.values().filter(|(_, at)| at.elapsed() < REPORT_TTL).map(|(report, _)| report)
    }

    fn is_stale(&self, host: &str) -> bool {
        let mut addresses = self.current().flat_map(|report| &report.addresses);
        addresses.any(|address| address.is_dns_stale && address.host == host)
    }
}

impl Directory {
    pub(crate) fn set_local(&self, host: Option<LocalHost>, port: u16) {
        self.0.lock().local = host.map(|host| (host, port, Instant::now()));
    }

    /// The address that this node reports.
    pub(crate) fn own_address(&self) -> Option<HostAddress> {
        let state = self.0.lock();
        let (local, port, _) = state.local.as_ref()?;
        let host = local.name().to_owned();
        let ip = local.ip()?.to_string();
        Some(HostAddress { host, ip, port: (*port).into(), is_dns_stale: false })
    }

    /// Records a sentinel's report, or that it has none any more.
    pub fn on_report(&self, sentinel: &str, report: Option<Report>) {
        let Some(report) = report else { return };
        for address in &report.addresses {
            address.ip.parse().into_iter().for_each(|ip| slotward_net::learn(&address.host, ip));
        }
        let reports = &mut self.0.lock().reports;
        reports.retain(|_, (_, at)| at.elapsed() < REPORT_TTL);
        reports.insert(sentinel.to_owned(), (report, Instant::now()));
    }

    /// Whether a sentinel has found that clients cannot reach `host` by name.
    pub(crate) fn is_dns_stale(&self, host: &str) -> bool {
        self.0.lock().is_stale(host)
    }

    /// Whether clients may be unable to reach this node by name.
    pub fn awaits_dns(&self) -> bool {
        let state = self.0.lock();
        state.local.as_ref().is_some_and(|(local, _, since)| match state.reports.is_empty() {
            true => local.ip().is_some() && since.elapsed() < ASSUMED_DNS_TTL,
            false => state.is_stale(local.name()),
        })
    }

    /// Returns the `configured` sentinels followed by the other members. Returns `None` if a
    /// configured address is not a member's: it may be an alias, and a second stream would evict the
    /// first.
    pub(crate) fn with_discovered(
        &self,
        configured: &[SentinelAddress],
    ) -> Option<Vec<SentinelAddress>> {
        let state = self.0.lock();
        let members: BTreeSet<&String> =
            state.current().flat_map(|report| &report.sentinels).collect();
        let members = members.into_iter().filter_map(|member| SentinelAddress::parse(member).ok());
        let (known, others): (Vec<_>, Vec<_>) =
            members.partition(|member| configured.contains(member));
        (!known.is_empty() && known.len() == configured.len())
            .then(|| [configured, &others].concat())
    }
}
