//! Paginated key listing across the cluster. Each page costs a few `SCAN` calls. Types and TTLs are
//! fetched separately, and only for visible keys.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;
use slotward_types::slot_of;

use super::{RequestContext, without_nulls};
use crate::cluster::{Cluster, Mode, Node};
use crate::fault::{ApiError, json_response};
use crate::json::{bytes, to_bytes};
use crate::user_client::UserClient;

const COUNT_DEFAULT: u64 = 100;
const COUNT_MAX: u64 = 1000;
/// Time budget per page, even if few keys match. The next page continues from there.
const PAGE_TIME_BUDGET: Duration = Duration::from_millis(200);
/// `COUNT` of one `SCAN` call.
pub(super) const SCAN_COUNT: u64 = 1000;

/// The position of a scan across all masters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The first slot of the current shard.
    first_slot: u16,
    /// The node's `SCAN` cursor.
    scan: String,
    /// The node that issued the `SCAN` cursor. The cursor is not valid on other nodes.
    node_id: String,
}

/// The keys to scan for.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyFilter {
    pub(super) pattern: Option<Vec<u8>>,
    pub(super) kind: Option<String>,
    /// Whether to scan replicas where available, to spare the masters.
    pub(super) on_replicas: bool,
}

/// The result of one `SCAN` call.
pub(super) struct ScanBatch {
    pub(super) node: Node,
    pub(super) keys: Vec<Vec<u8>>,
    /// The next cursor, or `None` at the end of the scan.
    pub(super) next: Option<Cursor>,
}

impl Cursor {
    pub(super) fn start() -> Cursor {
        Cursor { first_slot: 0, scan: "0".to_owned(), node_id: String::new() }
    }

    pub(super) fn parse(text: &str) -> Option<Cursor> {
        let mut words = text.splitn(3, ' ');
        let first_slot = words.next()?.parse().ok()?;
        let scan = words.next()?;
        let is_number = !scan.is_empty() && scan.bytes().all(|byte| byte.is_ascii_digit());
        let node_id = words.next()?.to_owned();
        is_number.then(|| Cursor { first_slot, scan: scan.to_owned(), node_id })
    }

    pub(super) fn encode(&self) -> String {
        format!("{} {} {}", self.first_slot, self.scan, self.node_id)
    }

    /// Returns the node to continue on, its shard's first slot and the `SCAN` cursor.
    fn position<'c>(
        &self,
        cluster: &'c Cluster,
        on_replicas: bool,
    ) -> Option<(&'c Node, u16, &str)> {
        let first = |slots: &[(u16, u16)]| slots.first().map(|(first, _)| *first);
        let mut shards = cluster.shards.iter();
        let shard =
            shards.find(|it| first(&it.slots).is_some_and(|first| first >= self.first_slot))?;
        let mut replicas = cluster.nodes.iter().filter(|node| !node.is_master && node.is_online);
        let replica = replicas.find(|node| on_replicas && node.shard.as_ref() == Some(&shard.id));
        let node = replica.or_else(|| cluster.node(&shard.master))?;
        let scan = if node.id == self.node_id { self.scan.as_str() } else { "0" };
        Some((node, first(&shard.slots)?, scan))
    }

    /// Returns a cursor at the start of the next shard, if any.
    fn next_shard(cluster: &Cluster, first_slot: u16) -> Option<Cursor> {
        let next = Cursor { first_slot: first_slot + 1, ..Cursor::start() };
        next.position(cluster, false).is_some().then_some(next)
    }
}

impl KeyFilter {
    pub(super) fn from_body(body: &Json) -> Result<KeyFilter, ApiError> {
        let pattern = match &body["pattern"] {
            Json::Null => None,
            value => Some(to_bytes(value).ok_or_else(|| {
                ApiError::BadRequest("'pattern' has to be a string, or bytes as base64".to_owned())
            })?),
        };
        let pattern = pattern.filter(|pattern| !pattern.is_empty() && pattern != b"*");
        let kind = body["type"].as_str().filter(|kind| !kind.is_empty()).map(str::to_owned);
        Ok(KeyFilter { pattern, kind, on_replicas: false })
    }

    /// Matches keys with this prefix, scanning replicas.
    pub(super) fn with_prefix(prefix: &[u8]) -> KeyFilter {
        let mut pattern = Vec::new();
        for byte in prefix {
            if b"*?[]\\".contains(byte) {
                pattern.push(b'\\');
            }
            pattern.push(*byte);
        }
        let pattern = (!prefix.is_empty()).then(|| [&pattern[..], b"*"].concat());
        KeyFilter { pattern, kind: None, on_replicas: true }
    }

    /// Scans about `count` keys. Returns `None` if no shard owns the remaining slots.
    pub(super) async fn scan_batch(
        &self,
        client: &UserClient,
        cursor: &Cursor,
        count: u64,
    ) -> Result<Option<ScanBatch>, (ApiError, Option<Cursor>)> {
        let cluster = client.cluster().await.map_err(|error| (error, None))?;
        let Some((node, from, scan)) = cursor.position(&cluster, self.on_replicas) else {
            return Ok(None);
        };
        let count = count.to_string();
        let mut words = vec![&b"SCAN"[..], scan.as_bytes(), b"COUNT", count.as_bytes()];
        if let Some(pattern) = &self.pattern {
            words.extend([b"MATCH", &pattern[..]]);
        }
        if let Some(kind) = &self.kind {
            words.extend([b"TYPE", kind.as_bytes()]);
        }
        let after = || Cursor::next_shard(&cluster, from);
        let reply = client.query(node, &words).await.map_err(|error| (error, after()))?;
        let Some([next, keys]) = reply.as_array() else {
            return Err((ApiError::Node("unexpected reply to SCAN".to_owned()), after()));
        };
        let keys = keys.as_array().unwrap_or_default().iter();
        let next = match next.as_str() {
            None | Some("0") => after(),
            Some(scan) => {
                Some(Cursor { first_slot: from, scan: scan.to_owned(), node_id: node.id.clone() })
            }
        };
        let keys = keys.filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
        Ok(Some(ScanBatch { node: node.clone(), keys, next }))
    }
}

/// Returns the next page of keys.
pub(super) async fn page(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let body = &ctx.body;
    let key_filter = KeyFilter::from_body(body)?;
    let count = ctx.count("count", COUNT_DEFAULT, COUNT_MAX);
    let mut cursor = match &body["cursor"] {
        Json::Null => Some(Cursor::start()),
        value => Some(value.as_str().and_then(Cursor::parse).ok_or_else(|| {
            ApiError::BadRequest("'cursor' must come from the previous page".to_owned())
        })?),
    };
    let with_sizes = body["sizes"] == true;
    let started = Instant::now();
    let mut keys = Vec::new();
    let mut missing = Vec::new();
    let mut scanned = 0;
    while let Some(at) = cursor.take() {
        // Without a filter, every scanned key is returned.
        let is_unfiltered = key_filter.pattern.is_none() && key_filter.kind.is_none();
        let scan_count = if is_unfiltered { (count - keys.len()) as u64 } else { SCAN_COUNT };
        match key_filter.scan_batch(client, &at, scan_count).await {
            Ok(None) => break,
            Ok(Some(batch)) => {
                scanned += scan_count.max(batch.keys.len() as u64);
                if with_sizes {
                    keys.extend(describe(client, &batch.node, &batch.keys, true).await?)
                } else {
                    keys.extend(batch.keys.iter().map(|key| json!({"name": bytes(key)})))
                }
                cursor = batch.next;
            }
            Err((error @ (ApiError::Unauthorized(_) | ApiError::Forbidden(_)), _)) => {
                return Err(error);
            }
            Err((error, next)) => {
                missing.push(error.text());
                cursor = next;
            }
        }
        if keys.len() >= count || started.elapsed() >= PAGE_TIME_BUDGET {
            break;
        }
    }
    let total = super::command::total_keys(client).await?;
    let mut document = json!({"keys": keys, "scanned": scanned, "total": total});
    document["cursor"] = cursor.map(|cursor| cursor.encode()).into();
    if !missing.is_empty() {
        document["missing"] = missing.into();
    }
    Ok(json_response(&document))
}

/// Returns the metadata of the visible keys, omitting keys that no longer exist.
pub(super) async fn metadata(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let names = ctx.body["names"].as_array().filter(|names| names.len() <= COUNT_MAX as usize);
    let names: Option<Vec<_>> = names.and_then(|names| names.iter().map(to_bytes).collect());
    let invalid =
        || ApiError::BadRequest(format!("'names' has to be a list of at most {COUNT_MAX} keys"));
    let names = names.ok_or_else(invalid)?;
    let cluster = ctx.client.cluster().await?;
    let mut by_node: BTreeMap<&str, (&Node, Vec<Vec<u8>>)> = BTreeMap::new();
    for name in names {
        let Ok(owner) = cluster.owner(&name) else { continue };
        by_node.entry(&owner.id).or_insert_with(|| (owner, Vec::new())).1.push(name);
    }
    let mut keys = Vec::new();
    for (node, names) in by_node.values() {
        // An unreachable node does not affect the other nodes' keys.
        keys.extend(describe(&ctx.client, node, names, false).await.unwrap_or_default());
    }
    Ok(json_response(&json!({"keys": keys})))
}

/// Returns each key's type, TTL and optionally size.
async fn describe(
    client: &UserClient,
    node: &Node,
    keys: &[Vec<u8>],
    with_sizes: bool,
) -> Result<Vec<Json>, ApiError> {
    let commands_per_key = if with_sizes { 3 } else { 2 };
    let commands = keys.iter().flat_map(|key| {
        let all: [Vec<&[u8]>; 3] =
            [vec![b"TYPE", key], vec![b"PTTL", key], vec![b"MEMORY", b"USAGE", key]];
        all.into_iter().take(commands_per_key)
    });
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let replies = client.pipeline(&node.address, &commands.collect::<Vec<_>>()).await?;
    let cluster = client.cluster().await?;
    let value = keys.iter().zip(replies.chunks(commands_per_key)).filter_map(|(key, replies)| {
        let kind = replies[0].as_str().filter(|kind| *kind != "none")?;
        let slot = (cluster.mode == Mode::Cluster).then(|| slot_of(key).get());
        let bytes_used = replies.get(2).and_then(Value::as_integer);
        let mut value = without_nulls(json!({"type": kind, "slot": slot, "bytes": bytes_used}));
        value["name"] = bytes(key);
        value["ttlMs"] = replies[1].as_integer().filter(|ms| *ms >= 0).into();
        Some(value)
    });
    Ok(value.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Address;

    #[test]
    fn scan_covers_all_masters_and_restarts_after_failover() {
        let lines =
            "aa h:1@1 master - 0 0 1 connected 0-99\nbb h:2@2 master - 0 0 1 connected 100-16383\n";
        let cluster =
            Cluster::from_cluster_nodes(lines, &Address { host: "h".to_owned(), port: 1 });
        let position = |cursor: &Cursor| {
            cursor
                .position(&cluster, false)
                .map(|(node, from, scan)| (node.id.clone(), from, scan.to_owned()))
        };
        let at = |id: &str, from, scan: &str| Some((id.to_owned(), from, scan.to_owned()));
        assert_eq!(position(&Cursor::start()), at("aa", 0, "0"));
        let on_the_way = Cursor::parse("0 77 aa").expect("a cursor");
        assert_eq!(position(&on_the_way), at("aa", 0, "77"));
        assert_eq!(position(&Cursor { node_id: "cc".to_owned(), ..on_the_way }), at("aa", 0, "0"));
        let second = Cursor::next_shard(&cluster, 0).expect("another shard");
        assert_eq!(position(&second), at("bb", 100, "0"));
        assert_eq!(Cursor::next_shard(&cluster, 100), None);
        assert_eq!(Cursor::parse(&second.encode()), Some(second));
        for invalid in ["", "1", "1 2", "1 x aa", "70000 1 aa", "1  aa"] {
            assert_eq!(Cursor::parse(invalid), None, "{invalid}");
        }
    }
}
