//! The process-wide cache of learned addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Short, because the address of a stopped member may be reassigned.
const TTL: Duration = Duration::from_secs(5);
const HOSTS_MAX: usize = 4096;

static ADDRESSES: Mutex<BTreeMap<String, (IpAddr, Instant)>> = Mutex::new(BTreeMap::new());

/// Records or refreshes the current address of `host`.
pub fn learn(host: &str, ip: IpAddr) {
    let mut addresses = ADDRESSES.lock();
    if let Some(entry) = addresses.get_mut(host) {
        *entry = (ip, Instant::now());
        return;
    }
    addresses.retain(|_, (_, at)| at.elapsed() < TTL);
    if addresses.len() < HOSTS_MAX {
        addresses.insert(host.to_owned(), (ip, Instant::now()));
    }
}

/// Returns the address of `host`, if it was learned recently.
pub fn learned(host: &str) -> Option<IpAddr> {
    ADDRESSES.lock().get(host).filter(|(_, at)| at.elapsed() < TTL).map(|(ip, _)| *ip)
}
