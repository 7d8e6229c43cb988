//! The IP addresses that clients are given in place of members' host names.
//!
//! That is Redis Sentinel's behavior with `resolve-hostnames yes` and `announce-hostnames no`.
//! Without the first setting, Redis accepts no names at all, and we pass them on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::SentinelLines;
use slotward_types::host_port;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::control::Control;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A cloneable handle to the resolved names.
#[derive(Clone, Default)]
pub(crate) struct Names {
    /// `None` for a name that has never had an address.
    known: Arc<Mutex<BTreeMap<String, Option<IpAddr>>>>,
    /// The names that members announce.
    wanted: watch::Sender<BTreeSet<String>>,
    is_enabled: watch::Sender<bool>,
}

fn is_name(host: &str) -> bool {
    host_port::unbracket(host).parse::<IpAddr>().is_err()
}

impl Names {
    pub(super) fn set_settings(&self, lines: &SentinelLines) {
        let is_enabled = lines.resolve_hostnames && !lines.announce_hostnames;
        self.is_enabled.send_if_modified(|old| std::mem::replace(old, is_enabled) != is_enabled);
    }

    /// Sets the hosts that clients may be told about.
    pub(crate) fn set_hosts<'a>(&self, hosts: impl Iterator<Item = &'a str>) {
        let names: BTreeSet<String> = hosts.filter(|it| is_name(it)).map(str::to_owned).collect();
        self.wanted.send_if_modified(|old| std::mem::replace(old, names) != *old);
    }

    /// Whether the first lookup of this host has yet to end.
    pub(crate) fn is_pending(&self, host: &str) -> bool {
        *self.is_enabled.borrow() && is_name(host) && !self.known.lock().contains_key(host)
    }

    /// What clients are told for this host.
    pub(crate) fn for_clients(&self, host: &str) -> String {
        let ip = self.known.lock().get(host).copied().flatten();
        ip.map_or_else(|| host.to_owned(), |ip| ip.to_string())
    }

    /// Keeps the addresses current, and tells the control task of each change.
    pub(crate) async fn refresh(self, control: Control) {
        let (mut wanted, mut is_enabled) = (self.wanted.subscribe(), self.is_enabled.subscribe());
        loop {
            let mut names = wanted.borrow_and_update().clone();
            if !*is_enabled.borrow_and_update() {
                names.clear();
            }
            let before = self.known.lock().clone();
            let lookups = names.into_iter().map(|name| {
                let last = before.get(&name).copied().flatten();
                async move { (name.clone(), resolve(&name, last).await) }
            });
            let after = BTreeMap::from_iter(JoinSet::from_iter(lookups).join_all().await);
            let has_names = !after.is_empty();
            if after != before {
                *self.known.lock() = after;
                control.on_names_changed().await;
            }
            tokio::select! {
                _ = wanted.changed() => {}
                _ = is_enabled.changed() => {}
                () = tokio::time::sleep(REFRESH_INTERVAL), if has_names => {}
            }
        }
    }
}

/// The `last` address stays while DNS fails or still lists it, because every change moves clients.
async fn resolve(name: &str, last: Option<IpAddr>) -> Option<IpAddr> {
    // The member's own word is newer than any DNS cache.
    if let Some(ip) = slotward_net::learned(name) {
        return Some(ip);
    }
    let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await else { return last };
    found.map(|address| address.ip()).min_by_key(|ip| (Some(*ip) != last, ip.is_ipv6())).or(last)
}
