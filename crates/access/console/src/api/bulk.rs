//! Bulk key scans: delete by pattern, and memory usage by prefix or key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use slotward_deployment::Redirect;
use slotward_http::{Events, Response};
use slotward_resp::{KnownError, Value};
use slotward_transfer::{Action, Selection, Sweep, SweepCounts};

use super::keys::{Cursor, KeyFilter, SCAN_COUNT, ScanBatch};
use super::{RequestContext, transfer};
use crate::fault::{ApiError, json_response};
use crate::json::bytes;
use crate::link::Address;
use crate::user_client::UserClient;

/// Interval between progress events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Time budget per request. The browser then gets partial results and requests more.
const MEMORY_TIME_BUDGET: Duration = Duration::from_secs(1);
/// Maximum number of groups per response, largest first.
const GROUPS_MAX: usize = 500;
/// The length of the list of largest keys.
const LARGEST_KEYS: usize = 100;
/// The first `SAMPLE_FIRST_KEYS` keys of each group are all measured; after that, one in
/// `SAMPLE_INTERVAL`.
const SAMPLE_FIRST_KEYS: u64 = 1000;
const SAMPLE_INTERVAL: u64 = 20;

/// Deletes or counts the keys that match a pattern. Stops when the browser disconnects.
pub(super) async fn delete(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let KeyFilter { pattern, kind, .. } = KeyFilter::from_body(&ctx.body)?;
    if ctx.body["pattern"].is_null() {
        return Err(ApiError::BadRequest("'pattern' is required: * for all".to_owned()));
    }
    // Default to a dry run.
    let is_dry_run = ctx.body["dryRun"] != false;
    if !is_dry_run {
        ctx.require_writable()?;
    }
    let total = super::command::total_keys(&ctx.client).await?;
    let selection =
        Selection::Matching { pattern: pattern.unwrap_or(b"*".to_vec()), type_name: kind };
    let router = transfer::connect(&ctx.client).await?;
    let mut sweep = Sweep::new(router, selection, Action::Delete, None).dry_run(is_dry_run);
    let (events, response) = ctx.client.console.streams.open()?;
    tokio::spawn(async move {
        let outcome = run_sweep(&mut sweep, total, &events).await;
        let summary = progress(sweep.counts(), total, outcome.is_ok()).to_string();
        events.send(&summary).await;
        match outcome {
            Ok(()) => events.send_named("end", &summary).await,
            Err(error) => {
                events.send_named("problem", &json!({"error": error.text()}).to_string()).await
            }
        };
    });
    Ok(response)
}

async fn run_sweep(sweep: &mut Sweep, total: u64, events: &Events) -> Result<(), ApiError> {
    let mut reported_at = Instant::now();
    while sweep.step().await?.is_some() {
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            if !events.send(&progress(sweep.counts(), total, false).to_string()).await {
                return Ok(());
            }
        }
    }
    match sweep.counts().denied {
        0 => Ok(()),
        count => Err(ApiError::Forbidden(format!("this user may not delete {count} of the keys"))),
    }
}

fn progress(counts: SweepCounts, total: u64, done: bool) -> Json {
    let scanned = if done { total } else { counts.scanned.min(total) };
    json!({"found": counts.found, "deleted": counts.changed, "scanned": scanned, "total": total, "done": done})
}

/// Keys with a common prefix.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct PrefixGroup {
    keys: u64,
    /// Number of keys measured.
    sampled_keys: u64,
    /// Total size of the measured keys.
    sampled_bytes: u64,
}

impl PrefixGroup {
    /// The group's total size, extrapolated from the measured keys.
    fn estimated_bytes(&self) -> u64 {
        (u128::from(self.sampled_bytes) * u128::from(self.keys)
            / u128::from(self.sampled_keys.max(1))) as u64
    }
}

/// Returns memory usage by key prefix for part of the keyspace, with a cursor to continue from.
pub(super) async fn memory(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let request = ctx.request;
    let prefix = request.query_param("prefix").unwrap_or_default().as_bytes();
    let separator = request.query_param("separator").filter(|it| !it.is_empty()).unwrap_or(":");
    let filter = KeyFilter::with_prefix(prefix);
    let mut cursor = Some(requested_cursor(ctx)?);
    let started = Instant::now();
    let mut scanned = 0;
    let mut unreadable = 0;
    let mut groups: BTreeMap<Vec<u8>, PrefixGroup> = BTreeMap::new();
    while let Some(at) = cursor.take() {
        let batch = filter.scan_batch(client, &at, SCAN_COUNT).await.map_err(|it| it.0)?;
        let Some(batch) = batch else { break };
        scanned += SCAN_COUNT.max(batch.keys.len() as u64);
        unreadable +=
            measure(client, &batch, &mut groups, |key| group_of(key, prefix.len(), separator))
                .await?;
        cursor = batch.next;
        if started.elapsed() >= MEMORY_TIME_BUDGET {
            break;
        }
    }
    let mut groups: Vec<(Vec<u8>, PrefixGroup)> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.estimated_bytes()));
    let omitted = groups.len().saturating_sub(GROUPS_MAX);
    groups.truncate(GROUPS_MAX);
    let shown = groups.iter().map(|(prefix, group)| {
        json!({"prefix": bytes(prefix), "keys": group.keys, "bytes": group.estimated_bytes(), "sampled": group.sampled_keys})
    });
    let total = super::command::total_keys(client).await?;
    Ok(json_response(&super::without_nulls(json!({
        "groups": shown.collect::<Vec<_>>(),
        "leftOut": omitted,
        "unreadable": unreadable,
        "scanned": scanned.min(total),
        "total": total,
        "done": cursor.is_none(),
        "cursor": cursor.map(|cursor| cursor.encode()),
    }))))
}

/// Returns a key's prefix up to the next separator. Keys without a further separator are grouped
/// under the parent prefix.
fn group_of(key: &[u8], prefix_len: usize, separator: &str) -> Vec<u8> {
    let rest = key.get(prefix_len..).unwrap_or_default();
    let at = rest.windows(separator.len()).position(|part| part == separator.as_bytes());
    key[..prefix_len.min(key.len()) + at.map_or(0, |at| at + separator.len())].to_vec()
}

/// Adds keys to their groups, and measures a sample of them. Returns how many could not be read.
async fn measure(
    client: &UserClient,
    batch: &ScanBatch,
    groups: &mut BTreeMap<Vec<u8>, PrefixGroup>,
    group_of: impl Fn(&[u8]) -> Vec<u8>,
) -> Result<usize, ApiError> {
    let mut sampled_keys = Vec::new();
    for key in &batch.keys {
        let name = group_of(key);
        let group = groups.entry(name.clone()).or_default();
        if group.keys < SAMPLE_FIRST_KEYS || group.keys.is_multiple_of(SAMPLE_INTERVAL) {
            sampled_keys.push((key, name));
        }
        group.keys += 1;
    }
    if sampled_keys.is_empty() {
        return Ok(0);
    }
    let keys: Vec<_> = sampled_keys.iter().map(|(key, _)| *key).collect();
    let replies = for_each_key(client, batch, &[b"MEMORY", b"USAGE"], &keys).await?;
    for ((_, name), reply) in sampled_keys.iter().zip(&replies) {
        if let (Some(group), Some(bytes)) = (groups.get_mut(name), reply.as_integer()) {
            group.sampled_keys += 1;
            group.sampled_bytes += bytes.unsigned_abs();
        }
    }
    Ok(count_errors(&replies))
}

fn count_errors(replies: &[Value]) -> usize {
    replies.iter().filter(|reply| matches!(reply, Value::Error(_))).count()
}

/// Returns the largest keys of part of the keyspace, with a cursor to continue from.
pub(super) async fn largest_keys(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let filter = KeyFilter::with_prefix(b"");
    let mut cursor = Some(requested_cursor(ctx)?);
    let started = Instant::now();
    let mut largest = Vec::<(i64, Json)>::new();
    let mut scanned = 0;
    let mut unreadable = 0;
    while started.elapsed() < MEMORY_TIME_BUDGET
        && let Some(at) = cursor.take()
    {
        let Some(batch) = filter.scan_batch(client, &at, SCAN_COUNT).await.map_err(|it| it.0)?
        else {
            break;
        };
        let keys: Vec<_> = batch.keys.iter().collect();
        let sizes = for_each_key(client, &batch, &[b"MEMORY", b"USAGE"], &keys).await?;
        unreadable += count_errors(&sizes);
        let threshold = largest.get(LARGEST_KEYS - 1).map_or(0, |(size, _)| *size);
        let sized =
            keys.into_iter().zip(sizes).filter_map(|(key, size)| Some((key, size.as_integer()?)));
        let (keys, sizes): (Vec<_>, Vec<_>) = sized.filter(|(_, size)| *size > threshold).unzip();
        let types = for_each_key(client, &batch, &[b"TYPE"], &keys).await?;
        for ((key, size), kind) in keys.into_iter().zip(sizes).zip(types) {
            largest.push((size, json!({"name": bytes(key), "bytes": size, "type": kind.as_str()})));
        }
        largest.sort_by_key(|(size, _)| -size);
        largest.truncate(LARGEST_KEYS);
        scanned += batch.keys.len();
        cursor = batch.next;
    }
    let keys: Vec<Json> = largest.into_iter().map(|(_, key)| key).collect();
    let total = super::command::total_keys(client).await?;
    let cursor = cursor.map(|it| it.encode());
    Ok(json_response(
        &json!({"keys": keys, "scanned": scanned, "unreadable": unreadable, "total": total, "cursor": cursor}),
    ))
}

fn requested_cursor(ctx: &RequestContext<'_>) -> Result<Cursor, ApiError> {
    let text = ctx.request.query_param("cursor").filter(|text| !text.is_empty());
    let invalid =
        || ApiError::BadRequest("'cursor' must come from the previous response".to_owned());
    text.map_or(Some(Cursor::start()), Cursor::parse).ok_or_else(invalid)
}

/// Runs a read for each key on the node that was scanned.
async fn for_each_key(
    client: &UserClient,
    batch: &ScanBatch,
    command: &[&[u8]],
    keys: &[&Vec<u8>],
) -> Result<Vec<Value>, ApiError> {
    // Without `READONLY`, a cluster replica redirects to its master.
    let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"READONLY"]];
    commands.extend(keys.iter().map(|key| [command, &[&key[..]]].concat()));
    let mut replies = client.pipeline(&batch.node.address, &commands).await?.split_off(1);
    // The user may lack the permission for `READONLY`.
    let cluster = client.cluster().await?;
    let sender = batch.node.address.to_string();
    let redirect = replies.iter().find_map(|reply| Redirect::parse(reply, &sender));
    if let Some(owner) = redirect.and_then(|redirect| Address::parse(&redirect.address))
        && !batch.node.is_master
        && cluster.node_at(&owner).is_some()
    {
        replies = client.pipeline(&owner, &commands[1..]).await?;
    }
    match replies.first() {
        Some(Value::Error(text)) if KnownError::CommandDenied.matches(text) => {
            Err(ApiError::Forbidden(text.clone()))
        }
        _ => Ok(replies),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_next_segment() {
        for (key, prefix_len, want) in [
            ("user:1:name", 0, "user:"),
            ("user:1:name", 5, "user:1:"),
            ("user:1", 5, "user:"),
            ("plain", 0, ""),
            ("u", 5, "u"),
        ] {
            assert_eq!(group_of(key.as_bytes(), prefix_len, ":"), want.as_bytes(), "{key}");
        }
        assert_eq!(group_of(b"a::b::c", 0, "::"), b"a::");
    }

    #[test]
    fn group_size_is_extrapolated() {
        assert_eq!(
            PrefixGroup { keys: 100, sampled_keys: 10, sampled_bytes: 500 }.estimated_bytes(),
            5000
        );
        assert_eq!(PrefixGroup { keys: 5, sampled_keys: 0, sampled_bytes: 0 }.estimated_bytes(), 0);
    }
}
