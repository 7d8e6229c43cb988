//! Per-node statistics that the sentinels do not have: memory, keys, load, persistence and link
//! errors.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use slotward_admin_client::access::Access;
use slotward_admin_client::copies::CopyStatus;
use slotward_resp::info::field;
use slotward_types::host_port;

use super::NodeReport;

/// Maximum number of nodes queried concurrently.
const CONCURRENCY: usize = 32;

/// A node's statistics. Unreported values are `None`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeStats {
    /// Bytes in use.
    pub(crate) memory_bytes: Option<u64>,
    /// `maxmemory`; 0 is no limit.
    pub(crate) memory_limit_bytes: Option<u64>,
    /// Keys in all databases.
    pub(crate) keys: Option<u64>,
    /// Recent commands per second.
    pub(crate) ops_per_second: Option<u64>,
    /// Keys evicted since the node started.
    pub(crate) evicted_keys: Option<u64>,
    /// Time of the last snapshot, in Unix seconds.
    pub(crate) last_save: Option<u64>,
    /// Whether the last snapshot and AOF write succeeded.
    pub(crate) last_save_ok: Option<bool>,
    /// Time of the last backup reported to the node, or 0 if there was none.
    pub(crate) last_backup: Option<u64>,
    /// Number of slots being migrated key by key.
    pub(crate) open_slots: Option<u64>,
    /// Why the link to the master is down.
    pub(crate) link_error: Option<String>,
    /// The full syncs, backups and slot moves that the node is sending.
    #[serde(default)]
    pub(crate) copies: Vec<CopyStatus>,
    /// Whether the node is reading its files.
    #[serde(default)]
    pub(crate) loading: bool,
    /// The error, if the node could not be queried.
    pub(crate) silent: Option<String>,
}

impl NodeStats {
    /// Parses `INFO`.
    fn from_info(info: &str) -> NodeStats {
        let number = |name| field(info, name).and_then(|text| text.parse::<u64>().ok());
        let keys = |line: &str| {
            let (name, rest) = line.split_once(":keys=")?;
            let number = name.strip_prefix("db")?;
            let is_db = number.bytes().all(|byte| byte.is_ascii_digit());
            is_db.then(|| rest.split(',').next()?.parse::<u64>().ok())?
        };
        let is_ok = |name| field(info, name).is_none_or(|word| word == "ok");
        let has_save_status = field(info, "rdb_last_bgsave_status").is_some();
        let is_up = field(info, "master_link_status").is_none_or(|word| word == "up");
        let error = field(info, "slotward_master_link_error").map(str::to_owned);
        NodeStats {
            memory_bytes: number("used_memory"),
            memory_limit_bytes: number("maxmemory"),
            keys: Some(info.lines().filter_map(keys).sum()),
            ops_per_second: number("instantaneous_ops_per_sec"),
            evicted_keys: number("evicted_keys"),
            last_save: number("rdb_last_save_time"),
            last_save_ok: has_save_status
                .then(|| is_ok("rdb_last_bgsave_status") && is_ok("aof_last_write_status")),
            last_backup: number("slotward_last_backup_time"),
            open_slots: number("slotward_open_slots"),
            link_error: error.filter(|_| !is_up),
            copies: CopyStatus::from_info(info),
            loading: number("loading") == Some(1),
            silent: None,
        }
    }

    fn query(access: &Access, address: &str, timeout: Duration) -> NodeStats {
        let reply =
            access.connect_with_timeout(address, timeout).and_then(|mut node| node.text(&["INFO"]));
        match reply {
            Ok(info) => NodeStats::from_info(&info),
            Err(error) => NodeStats { silent: Some(error.to_string()), ..NodeStats::default() },
        }
    }
}

/// Adds every node's statistics to the document.
pub(super) fn add(document: &mut Value, access: &Access, timeout: Duration) {
    let mut nodes = Vec::new();
    let address = |node: &Value| {
        let reported = node["address"].as_str().unwrap_or_default().to_owned();
        let host = host_port::host(&reported);
        match node["tls_port"].as_u64() {
            Some(port @ 1..) if access.uses_tls() => format!("{host}:{port}"),
            _ => reported,
        }
    };
    for_each_node(document, |node| nodes.push(address(node)));
    let next = AtomicUsize::new(0);
    let reported = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..nodes.len().min(CONCURRENCY) {
            scope.spawn(|| {
                while let Some(address) = nodes.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let stats = NodeStats::query(access, address, timeout);
                    reported.lock().insert(address.clone(), stats);
                }
            });
        }
    });
    let mut reported = reported.into_inner();
    for_each_node(document, |node| {
        let stats = reported.remove(&address(node)).unwrap_or_default();
        if let (Value::Object(node), Ok(Value::Object(stats))) =
            (&mut *node, serde_json::to_value(stats))
        {
            node.extend(stats);
        }
        // Only the node knows that it is loading.
        if let Ok(report) = NodeReport::deserialize(&*node) {
            node["fitness"] = report.fitness().name().into();
        }
    });
}

fn for_each_node(document: &mut Value, mut visit: impl FnMut(&mut Value)) {
    for shard in items(document.get_mut("shards")) {
        items(shard.get_mut("members")).for_each(&mut visit);
    }
    items(document.get_mut("unassigned")).for_each(visit);
}

fn items(list: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    list.and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_parsed_from_info() {
        let info = "used_memory:5\r\nmaxmemory:9\r\ninstantaneous_ops_per_sec:7\r\nevicted_keys:1\r\n\
                    rdb_last_save_time:3\r\nrdb_last_bgsave_status:ok\r\naof_last_write_status:err\r\n\
                    master_link_status:down\r\nslotward_master_link_error:refused: -NOAUTH\r\n\
                    db0:keys=2,expires=0\r\ndb12:keys=3,expires=1\r\ndbsize:keys=9\r\n";
        let want = NodeStats {
            memory_bytes: Some(5),
            memory_limit_bytes: Some(9),
            keys: Some(5),
            ops_per_second: Some(7),
            evicted_keys: Some(1),
            last_save: Some(3),
            last_save_ok: Some(false),
            link_error: Some("refused: -NOAUTH".to_owned()),
            ..NodeStats::default()
        };
        assert_eq!(NodeStats::from_info(info), want);
        let up = info.replace("status:down", "status:up");
        assert_eq!(NodeStats::from_info(&up).link_error, None, "it is over");
    }
}
