//! Bulk key scans: delete by pattern, and memory usage by prefix.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use slotward_http::{Events, Response};

use super::Asked;
use super::keys::{Cursor, STEP, Step, Wanted};
use crate::fault::{Fault, answer};
use crate::json::bytes;
use crate::visitor::Visitor;

/// Interval between progress events.
const TELL_EVERY: Duration = Duration::from_millis(200);
/// Time budget per request. The page then gets partial results and requests more.
const MEMORY_TIME: Duration = Duration::from_secs(1);
/// Maximum number of groups per response, largest first.
const GROUPS_MAX: usize = 500;
/// The first keys of each group are all measured; after that, one in `MEASURED_EVERY`.
const MEASURED_FIRST: u64 = 10;
const MEASURED_EVERY: u64 = 20;

/// Deletes or counts the keys that match a pattern. Stops when the browser disconnects.
pub(super) async fn delete(asked: &Asked<'_>) -> Result<Response, Fault> {
    let wanted = Wanted::read(&asked.body)?;
    if asked.body["pattern"].is_null() {
        return Err(Fault::Bad("'pattern' is required: * for all".to_owned()));
    }
    // Default to a dry run.
    let only_counts = asked.body["dryRun"] != false;
    if !only_counts && asked.visitor.session.is_read_only() {
        return Err(Fault::ReadOnly("this session is read-only".to_owned()));
    }
    let visitor = asked.visitor.clone();
    let total = super::command::whole_size(&visitor).await?;
    let (events, response) =
        visitor.console.streams.open().map_err(|told| Fault::Http(Box::new(told)))?;
    tokio::spawn(async move {
        let walk = Walk { visitor, wanted, only_counts, total, found: 0, deleted: 0, scanned: 0 };
        let (event, text) = match walk.run(&events).await {
            Ok(last) => ("end", last),
            Err(fault) => ("problem", json!({"error": fault.text()})),
        };
        events.send_as(event, &text.to_string()).await;
    });
    Ok(response)
}

struct Walk {
    visitor: Visitor,
    wanted: Wanted,
    only_counts: bool,
    total: u64,
    found: u64,
    deleted: u64,
    scanned: u64,
}

impl Walk {
    async fn run(mut self, events: &Events) -> Result<Json, Fault> {
        let (mut cursor, mut told_at) = (Some(Cursor::start()), Instant::now());
        while let Some(at) = cursor.take() {
            // Abort if a master is unreachable, or the deletion would appear complete.
            let step = self.wanted.step(&self.visitor, &at, STEP).await.map_err(|it| it.0)?;
            let Some(step) = step else { break };
            self.scanned = (self.scanned + STEP).min(self.total);
            self.found += step.keys.len() as u64;
            if !self.only_counts {
                self.remove(&step).await?;
            }
            cursor = step.next;
            if told_at.elapsed() >= TELL_EVERY {
                told_at = Instant::now();
                if !events.send(&self.told(false).to_string()).await {
                    return Ok(Json::Null);
                }
            }
        }
        self.scanned = self.total;
        let last = self.told(true);
        events.send(&last.to_string()).await;
        Ok(last)
    }

    async fn remove(&mut self, step: &Step) -> Result<(), Fault> {
        if step.keys.is_empty() {
            return Ok(());
        }
        let commands: Vec<Vec<&[u8]>> =
            step.keys.iter().map(|key| vec![&b"UNLINK"[..], key]).collect();
        let replies = self.visitor.pipeline(&step.node.address, &commands).await?;
        for reply in replies {
            match reply {
                slotward_resp::Value::Integer(count) => self.deleted += count.unsigned_abs(),
                slotward_resp::Value::Error(text) => return Err(Fault::of_reply(text)),
                _ => {}
            }
        }
        Ok(())
    }

    fn told(&self, done: bool) -> Json {
        let Walk { found, deleted, scanned, total, .. } = self;
        json!({"found": found, "deleted": deleted, "scanned": scanned, "total": total, "done": done})
    }
}

/// Keys with a common prefix.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Group {
    keys: u64,
    /// Number of keys measured.
    measured: u64,
    /// Total size of the measured keys.
    bytes: u64,
}

impl Group {
    /// The group's total size, extrapolated from the measured keys.
    fn whole(&self) -> u64 {
        (u128::from(self.bytes) * u128::from(self.keys) / u128::from(self.measured.max(1))) as u64
    }
}

/// Returns memory usage by key prefix for part of the keyspace, with a cursor to continue from.
pub(super) async fn memory(asked: &Asked<'_>) -> Result<Response, Fault> {
    let (visitor, request) = (&asked.visitor, asked.request);
    let prefix = request.asked("prefix").unwrap_or_default().as_bytes();
    let separator = request.asked("separator").filter(|it| !it.is_empty()).unwrap_or(":");
    let wanted = Wanted::beginning(prefix);
    let mut cursor = match request.asked("cursor").filter(|text| !text.is_empty()) {
        None => Some(Cursor::start()),
        Some(text) => Some(Cursor::read(text).ok_or_else(|| {
            Fault::Bad("'cursor' must come from the previous response".to_owned())
        })?),
    };
    let (begun, mut scanned) = (Instant::now(), 0);
    let mut groups: BTreeMap<Vec<u8>, Group> = BTreeMap::new();
    while let Some(at) = cursor.take() {
        let step = wanted.step(visitor, &at, STEP).await.map_err(|it| it.0)?;
        let Some(step) = step else { break };
        scanned += STEP.max(step.keys.len() as u64);
        measure(visitor, &step, &mut groups, |key| group_of(key, prefix.len(), separator)).await?;
        cursor = step.next;
        if begun.elapsed() >= MEMORY_TIME {
            break;
        }
    }
    let mut groups: Vec<(Vec<u8>, Group)> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.whole()));
    let left_out = groups.len().saturating_sub(GROUPS_MAX);
    groups.truncate(GROUPS_MAX);
    let shown = groups.iter().map(|(prefix, group)| {
        json!({"prefix": bytes(prefix), "keys": group.keys, "bytes": group.whole(), "sampled": group.measured})
    });
    let total = super::command::whole_size(visitor).await?;
    Ok(answer(&super::known(json!({
        "groups": shown.collect::<Vec<_>>(),
        "leftOut": left_out,
        "scanned": scanned.min(total),
        "total": total,
        "done": cursor.is_none(),
        "cursor": cursor.map(|cursor| cursor.write()),
    }))))
}

/// Returns a key's prefix up to the next separator. Keys without one are grouped under the parent
/// prefix.
fn group_of(key: &[u8], skipped: usize, separator: &str) -> Vec<u8> {
    let rest = key.get(skipped..).unwrap_or_default();
    let at = rest.windows(separator.len()).position(|part| part == separator.as_bytes());
    key[..skipped.min(key.len()) + at.map_or(0, |at| at + separator.len())].to_vec()
}

/// Adds keys to their groups, and measures some.
async fn measure(
    visitor: &Visitor,
    step: &Step,
    groups: &mut BTreeMap<Vec<u8>, Group>,
    group_of: impl Fn(&[u8]) -> Vec<u8>,
) -> Result<(), Fault> {
    let mut measured = Vec::new();
    for key in &step.keys {
        let name = group_of(key);
        let group = groups.entry(name.clone()).or_default();
        if group.keys < MEASURED_FIRST || group.keys.is_multiple_of(MEASURED_EVERY) {
            measured.push((key, name));
        }
        group.keys += 1;
    }
    if measured.is_empty() {
        return Ok(());
    }
    // Without `READONLY`, a cluster replica redirects to its master.
    let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"READONLY"]];
    commands.extend(measured.iter().map(|(key, _)| vec![&b"MEMORY"[..], b"USAGE", key]));
    let replies = visitor.pipeline(&step.node.address, &commands).await?;
    for ((_, name), reply) in measured.iter().zip(replies.into_iter().skip(1)) {
        if let (Some(group), Some(bytes)) = (groups.get_mut(name), reply.as_integer()) {
            group.measured += 1;
            group.bytes += bytes.unsigned_abs();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_grouped_by_their_next_part() {
        for (key, skipped, want) in [
            ("user:1:name", 0, "user:"),
            ("user:1:name", 5, "user:1:"),
            ("user:1", 5, "user:"),
            ("plain", 0, ""),
            ("u", 5, "u"),
        ] {
            assert_eq!(group_of(key.as_bytes(), skipped, ":"), want.as_bytes(), "{key}");
        }
        assert_eq!(group_of(b"a::b::c", 0, "::"), b"a::");
    }

    #[test]
    fn a_group_takes_what_its_measured_keys_say() {
        assert_eq!(Group { keys: 100, measured: 10, bytes: 500 }.whole(), 5000);
        assert_eq!(Group { keys: 5, measured: 0, bytes: 0 }.whole(), 0);
    }
}
