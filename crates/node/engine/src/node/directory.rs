//! What the sentinels report about reaching the members: current addresses, stale DNS records, and
//! the other sentinels.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_config::SentinelAddress;
use slotward_net::LocalHost;
use slotward_proto::control::{Directory as Report, HostAddress};
use slotward_proto::raft::Introduction;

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
    /// Whether a report has had other members than the one before.
    has_new_members: bool,
    group: String,
    sentinels: Vec<SentinelAddress>,
    introduction: Introduction,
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
    /// Records this node's host name and port.
    pub fn set_local(&self, host: Option<LocalHost>, port: u16) {
        self.0.lock().local = host.map(|host| (host, port, Instant::now()));
    }

    /// The address that this node reports.
    pub fn own_address(&self) -> Option<HostAddress> {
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
        let mut state = self.0.lock();
        let members = |report: &Report| (report.members_version, report.sentinels.len());
        let known = state.reports.get(sentinel).map(|(known, _)| members(known));
        state.has_new_members |= known != Some(members(&report));
        let reports = &mut state.reports;
        reports.retain(|_, (_, at)| at.elapsed() < REPORT_TTL);
        reports.insert(sentinel.to_owned(), (report, Instant::now()));
    }

    /// Whether a sentinel has found that clients cannot reach `host` by name.
    pub fn is_dns_stale(&self, host: &str) -> bool {
        self.0.lock().is_stale(host)
    }

    /// Whether clients may be unable to reach this node by name.
    pub fn awaits_dns(&self) -> bool {
        let state = self.0.lock();
        state.local.as_ref().is_some_and(|(local, _, since)| {
            if state.reports.is_empty() {
                local.ip().is_some() && since.elapsed() < ASSUMED_DNS_TTL
            } else {
                state.is_stale(local.name())
            }
        })
    }

    /// The current report of each sentinel, by its address.
    pub fn reports(&self) -> BTreeMap<String, Report> {
        let state = self.0.lock();
        let current = state.reports.iter().filter(|(_, (_, at))| at.elapsed() < REPORT_TTL);
        current.map(|(address, (report, _))| (address.clone(), report.clone())).collect()
    }

    /// Whether a sentinel has reported a change of members since the last call.
    pub fn take_members_changed(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_new_members)
    }

    /// What to tell the sentinel at this gRPC address, if that is a member's.
    pub fn introduction_for(&self, address: &str) -> Option<Introduction> {
        let introduction = &self.0.lock().introduction;
        introduction.members.iter().any(|member| member == address).then(|| introduction.clone())
    }

    /// Records the sentinel group, and how this node introduces itself to it.
    pub fn set_sentinels(
        &self,
        group: &str,
        addresses: Vec<SentinelAddress>,
        introduction: Introduction,
    ) {
        let mut state = self.0.lock();
        state.introduction = introduction;
        group.clone_into(&mut state.group);
        state.sentinels = addresses;
    }

    /// The name of the sentinels' group, or empty if it is not known.
    pub fn group(&self) -> String {
        self.0.lock().group.clone()
    }

    /// The addresses at which this node looks for its sentinels, the current members first.
    pub fn sentinels(&self) -> Vec<SentinelAddress> {
        self.0.lock().sentinels.clone()
    }
}
