//! Finds a node's largest and hottest keys on demand.
//!
//! Both add load to the node, so neither runs automatically: a few thousand keys are measured, and
//! commands are sampled for a few seconds.

use std::cmp::Reverse;
use std::thread;
use std::time::Duration;

use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::{KnownError, Value, encode_command};

use super::sample::printable;

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of keys whose size is measured.
const MEASURED_KEYS_MAX: usize = 5000;
const SCAN_COUNT: &str = "200";
const TOP_KEYS_MAX: usize = 10;
/// Duration of hot key sampling.
const SAMPLE_SECONDS: &str = "3";

/// A node's most expensive keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CostlyKeys {
    /// Keys and their sizes in bytes, largest first.
    pub(super) largest: Vec<(String, u64)>,
    /// Number of keys measured.
    pub(super) measured: usize,
    /// Keys and their CPU time in microseconds during sampling, hottest first.
    pub(super) hottest: Vec<(String, u64)>,
    /// The error, if the result is incomplete.
    pub(super) missing: Option<String>,
}

/// Finds a node's largest and hottest keys.
pub(super) fn find(access: &Access, address: &str) -> CostlyKeys {
    let mut found = CostlyKeys::default();
    let mut node = match access.connect_with_timeout(address, REPLY_TIMEOUT) {
        Ok(node) => node,
        Err(error) => return CostlyKeys { missing: Some(error.to_string()), ..found },
    };
    let hottest = hottest(&mut node);
    let largest = largest(&mut node, &mut found);
    match hottest {
        Ok(keys) => found.hottest = keys,
        Err(error) => found.missing = Some(format!("hottest keys: {error}")),
    }
    if let Err(error) = largest {
        found.missing = Some(format!("largest keys: {error}"));
    }
    found
}

fn largest(node: &mut Client, found: &mut CostlyKeys) -> Result<(), ClientError> {
    // Without `READONLY`, a cluster replica redirects. Other servers may reject the command.
    let _result = node.call(&["READONLY"]);
    let mut cursor = "0".to_owned();
    loop {
        let page = node.call(&["SCAN", &cursor, "COUNT", SCAN_COUNT])?;
        let Some([next, keys]) = page.as_array() else { return Ok(()) };
        let keys: Vec<&[u8]> =
            keys.as_array().unwrap_or_default().iter().filter_map(Value::as_bytes).collect();
        let mut request = Vec::new();
        for key in &keys {
            encode_command(&mut request, [&b"MEMORY"[..], b"USAGE", key]);
        }
        node.send(&request)?;
        for key in &keys {
            // The key may have been deleted since the scan.
            if let Some(bytes) = node.receive()?.as_integer() {
                found.largest.push((printable(key), bytes.unsigned_abs()));
            }
        }
        found.measured += keys.len();
        found.largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
        found.largest.truncate(TOP_KEYS_MAX);
        cursor = next.as_str().unwrap_or("0").to_owned();
        if cursor == "0" || found.measured >= MEASURED_KEYS_MAX {
            return Ok(());
        }
    }
}

fn hottest(node: &mut Client) -> Result<Vec<(String, u64)>, ClientError> {
    let options = ["METRICS", "1", "CPU", "COUNT", "10", "DURATION", SAMPLE_SECONDS];
    match node.call(&[&["HOTKEYS", "START"][..], &options].concat()) {
        Ok(_) => {
            thread::sleep(Duration::from_secs(
                SAMPLE_SECONDS.parse().expect("SAMPLE_SECONDS is numeric"),
            ));
            // Sampling may have stopped already.
            node.call(&["HOTKEYS", "STOP"])?;
        }
        // Another client's sampling is running. Use its results so far and leave it running.
        Err(ClientError::ErrorReply(_, text)) if KnownError::InProgress.matches(&text) => {}
        Err(error) => return Err(error),
    }
    let reply = node.call(&["HOTKEYS", "GET"])?;
    let fields = reply.as_array().and_then(|all| all.first()).and_then(Value::as_array);
    let fields = fields.unwrap_or_default();
    let at = fields.iter().position(|field| field.as_str() == Some("by-cpu-time-us"));
    let keys = at.and_then(|at| fields.get(at + 1)).and_then(Value::as_array).unwrap_or_default();
    let pair = |pair: &[Value; 2]| {
        Some((printable(pair[0].as_bytes()?), u64::try_from(pair[1].as_integer()?).ok()?))
    };
    Ok(keys.as_chunks::<2>().0.iter().filter_map(pair).collect())
}
