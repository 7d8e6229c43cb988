//! Learns which keys change on a master that does not allow `PSYNC`.
//!
//! Neither mechanism reports everything. Tracking misses consumer groups, and notifications cover
//! only the classes that the source enables. They keep the target close, and comparisons make it equal.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::{Value, encode_command};

use super::changes::{Changes, Key};
use super::side::is_refusal;
use crate::backup::state::strings;

/// A silent connection gets a `PING` after this time, and is given up after twice as long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How a master reports changes, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mechanism {
    Tracking,
    Notifications,
    None,
}

impl Mechanism {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Mechanism::Tracking => "Changes are followed with CLIENT TRACKING.",
            Mechanism::Notifications => {
                "Changes are followed with keyspace notifications. Unless the source has notify-keyspace-events EA, only repeated comparisons find them."
            }
            Mechanism::None => "The source reports no changes, so repeated comparisons find them.",
        }
    }
}

/// Opens a connection on which the master reports changes. None of its settings is changed.
pub(super) fn subscribe(access: &Access, address: &str) -> anyhow::Result<(Client, Mechanism)> {
    let mut client = access.connect_with_timeout(address, IDLE_TIMEOUT)?;
    client.set_reply_bytes_max(usize::MAX);
    let mut accepts = |words: &[&str]| match client.call(words).map_err(anyhow::Error::from) {
        Err(error) if is_refusal(&error) => Ok(false),
        reply => reply.map(|_| true),
    };
    if accepts(&["HELLO", "3"])? {
        // Only subscribers have an output limit by default. Without one, the source's memory would
        // grow while this process is stalled.
        accepts(&["SUBSCRIBE", "__redis__:invalidate"])?;
        if accepts(&["CLIENT", "TRACKING", "ON", "BCAST"])? {
            return Ok((client, Mechanism::Tracking));
        }
    }
    let has_notifications = accepts(&["PSUBSCRIBE", "__keyevent@*__:*", "__keyspace@*__:*"])?;
    Ok((client, if has_notifications { Mechanism::Notifications } else { Mechanism::None }))
}

/// Records changes until the connection fails.
pub(super) fn run(
    mut client: Client,
    changes: &Mutex<Changes>,
    cancelled: &AtomicBool,
) -> anyhow::Result<()> {
    let mut has_pinged = false;
    while !cancelled.load(Ordering::Relaxed) {
        match client.receive_value() {
            Err(ClientError::Io(_, error))
                if error.kind() == ErrorKind::TimedOut && !has_pinged =>
            {
                let mut ping = Vec::new();
                encode_command(&mut ping, [&b"PING"[..]]);
                client.send(&ping)?;
                has_pinged = true;
            }
            message => {
                record(&message?, &mut changes.lock());
                has_pinged = false;
            }
        }
    }
    Ok(())
}

fn record(message: &Value, changes: &mut Changes) {
    let Some([kind, arguments @ ..]) = message.as_array() else { return };
    match (kind.as_str(), arguments) {
        // A flush.
        (Some("invalidate"), [Value::Null]) => changes.gaps += 1,
        (Some("invalidate"), [names]) => {
            strings(names).iter().for_each(|name| changes.mark_in_all_databases(name))
        }
        (Some("pmessage"), [_, Value::Bulk(channel), Value::Bulk(payload)]) => {
            if let Some(key) = notified_key(channel, payload) {
                changes.mark(key);
            }
        }
        _ => {}
    }
}

fn notified_key(channel: &[u8], payload: &[u8]) -> Option<Key> {
    let colon = channel.iter().position(|byte| *byte == b':')?;
    let (kind, db) = str::from_utf8(&channel[..colon]).ok()?.strip_suffix("__")?.split_once('@')?;
    let suffix = &channel[colon + 1..];
    let (name, event) = if kind == "__keyspace" { (suffix, payload) } else { (payload, suffix) };
    // Reading a deleted key causes this event, which would make it be read again.
    (event != b"keymiss").then_some((db.parse().ok()?, name.to_vec()))
}
