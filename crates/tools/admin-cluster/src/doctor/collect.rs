//! Collects facts from all nodes and sentinels with bounded concurrency. All queries are read-only.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError, has_reply, is_known};
use slotward_resp::{ErrorCode, KnownError, Value, encode_command, info};
use slotward_topology::cluster_nodes;

use super::facts::{Diagnostics, Facts, LatencyEvent, NoStatus, Node, Sentinel, SlowlogEntry};
use super::{ports, rules};
use crate::status::{Report, SentinelOptions, sentinel_addresses};

/// Timeout for one reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes queried concurrently.
const CONCURRENCY: usize = 64;
/// Number of nodes through which the sentinels' status is queried.
const RELAYS: usize = 3;
/// Number of keys sampled per node for their size.
const SAMPLE_KEYS: usize = 200;
/// Number of largest keys to keep.
const LARGE_KEYS: usize = 5;

/// Maps `work` over the items in parallel, preserving their order.
pub(super) fn parallel_map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::with_capacity(items.len()));
    thread::scope(|scope| {
        for _ in 0..items.len().min(CONCURRENCY) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(index) else { return };
                    let result = work(item);
                    results.lock().push((index, result));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as i64)
}

/// Discovers and queries all nodes.
pub(super) fn facts(access: &Access, options: &SentinelOptions) -> anyhow::Result<Facts> {
    let (is_cluster, mut nodes) = nodes(access)?;
    query_nodes(access, &mut nodes, is_cluster);
    let mut sentinels = options.addresses().to_vec();
    if sentinels.is_empty() {
        let named = nodes.iter().filter_map(|node| node.diagnostics()?.setting("sentinels"));
        sentinels.extend(named.flat_map(sentinel_addresses));
        sentinels.sort();
        sentinels.dedup();
        // The setting has only seeds, which may have been replaced since.
        let report = (!sentinels.is_empty()).then(|| options.any_report(access).ok()).flatten();
        let members = report.unwrap_or_default().sentinels;
        let is_member = |name: &str| members.iter().any(|one| one.has_name(name));
        let is_alias =
            |seed: &str| options.identify(access, seed).is_ok_and(|it| is_member(&it.id));
        sentinels.retain(|seed| members.is_empty() || is_member(seed) || is_alias(seed));
    }
    let source = options.source(access);
    let sentinels = parallel_map(&sentinels, |address| {
        let reply = source.with_addresses(std::slice::from_ref(address)).report(REPLY_TIMEOUT);
        let reply = reply.map_err(|error| {
            let is_refused = has_reply(&error, &|reply| ErrorCode::of(reply).is_login_failure());
            if is_refused { NoStatus::LoginRefused } else { NoStatus::Down }
        });
        Sentinel { address: address.clone(), reply }
    });
    // Sentinels may be embedded in the nodes, or reachable only from them.
    let relays = nodes.iter().filter(|node| node.diagnostics().is_some()).take(RELAYS);
    let relays: Vec<String> = relays.map(|node| node.address.clone()).collect();
    let relayed = source.with_addresses(&relays).newest_report(REPLY_TIMEOUT).ok();
    let direct = sentinels.iter().filter_map(|sentinel| sentinel.reply.as_ref().ok());
    let reports = direct.chain(&relayed).filter(|report| report.has_sentinels());
    let status = reports.max_by_key(|report| report.recency()).cloned();
    if let Some(status) = status.as_ref().filter(|_| !is_cluster) {
        let mut missing = missing_members(access, status, &nodes);
        query_nodes(access, &mut missing, is_cluster);
        nodes.extend(missing);
    }
    let facts =
        Facts { is_cluster, nodes, sentinels, status, now_s: now_ms() / 1000, ..Facts::default() };
    Ok(Facts { ports: ports::probe(&facts, access, options), ..facts })
}

fn query_nodes(access: &Access, nodes: &mut [Node], is_cluster: bool) {
    let replies = parallel_map(nodes, |node| query_node(access, node, is_cluster));
    for (node, reply) in nodes.iter_mut().zip(replies) {
        node.reply = reply.map_err(|error| error.to_string());
    }
}

/// Dead replicas of a group without slots: their master no longer lists them, the sentinels do.
fn missing_members(access: &Access, status: &Report, nodes: &[Node]) -> Vec<Node> {
    let master = nodes.iter().find(|node| node.master.is_none()).map(|node| &node.address);
    let dead = status.dead_nodes().filter(|node| node.role != "master");
    let dead = dead.map(|node| node.endpoint(access.uses_tls()));
    let missing = dead.filter(|address| nodes.iter().all(|node| node.address != *address));
    missing.map(|address| unqueried(&address, master.map(String::as_str))).collect()
}

fn unqueried(address: &str, master: Option<&str>) -> Node {
    Node {
        address: address.to_owned(),
        master: master.map(str::to_owned),
        slots: Vec::new(),
        reply: Err("not queried".to_owned()),
    }
}

/// Returns whether cluster mode is enabled, and all nodes.
fn nodes(access: &Access) -> anyhow::Result<(bool, Vec<Node>)> {
    match access.nodes() {
        Ok(lines) => return Ok((true, Facts::cluster_nodes(&lines))),
        Err(error) if is_known(&error, KnownError::ClusterDisabled) => {}
        Err(error) => return Err(error),
    }
    let seed_view = access.topology()?;
    let masters = seed_view.shards.iter().map(|shard| shard.master.clone()).collect();
    // A replica does not know its siblings. If its master is down, its view is all there is.
    let shards = access.with_seeds(masters).topology().unwrap_or(seed_view).shards.into_iter();
    let nodes = shards.flat_map(|shard| {
        let master = [unqueried(&shard.master, None)].into_iter();
        let replicas = shard.replicas.iter().map(|address| unqueried(address, Some(&shard.master)));
        master.chain(replicas).collect::<Vec<Node>>()
    });
    Ok((false, nodes.collect()))
}

/// Pipelines the commands. Error replies become null, and permission errors are added to `refused`.
fn pipeline(
    client: &mut Client,
    commands: &[Vec<&[u8]>],
    refused: &mut Vec<String>,
) -> Result<Vec<Value>, ClientError> {
    let mut request = Vec::new();
    for command in commands {
        encode_command(&mut request, command.iter().copied());
    }
    client.send(&request)?;
    let reply = |_| match client.receive() {
        Err(ClientError::ErrorReply(_, text)) => {
            // Older or other servers do not know all of these commands.
            if ErrorCode::of(&text) == ErrorCode::NoPerm && !refused.contains(&text) {
                refused.push(text);
            }
            Ok(Value::Null)
        }
        reply => reply,
    };
    commands.iter().map(reply).collect()
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn query_node(access: &Access, node: &Node, is_cluster: bool) -> Result<Diagnostics, ClientError> {
    let mut client = access.connect_with_timeout(&node.address, REPLY_TIMEOUT)?;
    let mut reply = Diagnostics::default();
    let started = Instant::now();
    let time = pipeline(&mut client, &[words("TIME")], &mut reply.permission_errors)?;
    let rtt_ms = started.elapsed().as_millis() as i64;
    if let Some(node_time_ms) = read_time(&time[0]) {
        // The clock was read at some point during the round trip.
        reply.clock_offset = (node_time_ms - (now_ms() - rtt_ms / 2), rtt_ms / 2 + 1);
    }
    let mut settings = words("CONFIG GET");
    settings.extend(rules::settings().chain(ports::SETTINGS).map(str::as_bytes));
    let is_master = node.master.is_none();
    let mut commands = vec![
        words("INFO"),
        settings,
        words("SLOWLOG GET 64"),
        words("LATENCY LATEST"),
        words("HOTKEYS GET"),
    ];
    if is_master && is_cluster {
        commands.extend([words("CLUSTER NODES"), words("CLUSTER GETSLOTMIGRATIONS")]);
    }
    let mut replies = pipeline(&mut client, &commands, &mut reply.permission_errors)?.into_iter();
    let mut next = || replies.next().unwrap_or(Value::Null);
    reply.info = read_info(next().as_str().unwrap_or_default());
    reply.settings = pairs(&next()).into_iter().filter_map(as_texts).collect();
    reply.slowlog =
        next().as_array().into_iter().flatten().filter_map(read_slowlog_entry).collect();
    reply.latency_events =
        next().as_array().into_iter().flatten().filter_map(read_latency_event).collect();
    reply.hot_keys = read_hot_keys(&next());
    reply.open_slots = read_open_slots(next().as_str().unwrap_or_default());
    reply.moves = next().as_array().into_iter().flatten().filter_map(read_move).collect();
    if is_master && !is_cluster {
        let counts =
            pipeline(&mut client, &[words("PUBSUB NUMSUB __sentinel__:hello")], &mut Vec::new())?;
        reply.is_watched = pairs(&counts[0]).iter().any(|(_, count)| count.as_integer() > Some(0));
    }
    if is_master {
        // A node without a lease closes the connection instead of showing keys.
        reply.large_keys =
            large_keys(&mut client, &mut reply.permission_errors).unwrap_or_default();
    }
    Ok(reply)
}

/// Samples random keys for their size. In a large keyspace, rare large keys are missed.
fn large_keys(
    client: &mut Client,
    refused: &mut Vec<String>,
) -> Result<Vec<(String, u64)>, ClientError> {
    let keys = pipeline(client, &vec![words("RANDOMKEY"); SAMPLE_KEYS], refused)?;
    let mut keys: Vec<&[u8]> = keys.iter().filter_map(Value::as_bytes).collect();
    keys.sort_unstable();
    keys.dedup();
    let commands = keys.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", key]);
    let sizes = pipeline(client, &commands.collect::<Vec<_>>(), refused)?;
    let mut sizes: Vec<(String, u64)> = keys
        .iter()
        .zip(&sizes)
        .filter_map(|(key, size)| Some((printable(key), u64::try_from(size.as_integer()?).ok()?)))
        .collect();
    sizes.sort_by_key(|(_, size)| std::cmp::Reverse(*size));
    sizes.truncate(LARGE_KEYS);
    Ok(sizes)
}

/// Formats a key for display: escaped and truncated.
fn printable(key: &[u8]) -> String {
    const CHARS_MAX: usize = 80;
    let text = key[..key.len().min(4 * CHARS_MAX)].escape_ascii().to_string();
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

// --- reply parsing

/// The entries of a map, or of its flat array form.
fn pairs(value: &Value) -> Vec<(&Value, &Value)> {
    match value {
        Value::Map(pairs) => pairs.iter().map(|(name, value)| (name, value)).collect(),
        Value::Array(words) => {
            words.as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1])).collect()
        }
        _ => Vec::new(),
    }
}

fn as_texts((name, value): (&Value, &Value)) -> Option<(String, String)> {
    Some((name.as_str()?.to_owned(), value.as_str()?.to_owned()))
}

/// A field of such a map.
fn field<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    pairs(value).into_iter().find(|(known, _)| known.as_str() == Some(name)).map(|(_, value)| value)
}

fn read_time(value: &Value) -> Option<i64> {
    let [seconds, micros] = value.as_array()? else { return None };
    let number = |value: &Value| value.as_str()?.parse::<i64>().ok();
    Some(number(seconds)? * 1000 + number(micros)? / 1000)
}

pub(super) fn read_info(text: &str) -> std::collections::BTreeMap<String, String> {
    let fields = info::fields(text);
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn read_slowlog_entry(value: &Value) -> Option<SlowlogEntry> {
    let [_, at_s, micros, args, ..] = value.as_array()? else { return None };
    let command = args.as_array()?.first()?.as_bytes()?;
    Some(SlowlogEntry {
        at_s: at_s.as_integer()?,
        micros: u64::try_from(micros.as_integer()?).ok()?,
        command: printable(&command.to_ascii_lowercase()),
    })
}

fn read_latency_event(value: &Value) -> Option<LatencyEvent> {
    let [event, at_s, ms, ..] = value.as_array()? else { return None };
    Some(LatencyEvent {
        event: event.as_str()?.to_owned(),
        at_s: at_s.as_integer()?,
        ms: u64::try_from(ms.as_integer()?).ok()?,
    })
}

/// Parses `HOTKEYS` into keys and their percentage of total CPU time.
fn read_hot_keys(value: &Value) -> Vec<(String, u64)> {
    /// Minimum total CPU time for a meaningful measurement.
    const MICROS_MIN: i64 = 100_000;
    let Some(session) = value.as_array().and_then(<[Value]>::first) else { return Vec::new() };
    let all = field(session, "all-commands-all-slots-us").and_then(Value::as_integer);
    let Some(all) = all.filter(|all| *all >= MICROS_MIN) else { return Vec::new() };
    let ratio = field(session, "sample-ratio").and_then(Value::as_integer).unwrap_or(1).max(1);
    let keys = field(session, "by-cpu-time-us").map(pairs).unwrap_or_default();
    let share = |(key, micros): (&Value, &Value)| {
        let percent = micros.as_integer()?.saturating_mul(ratio).saturating_mul(100) / all;
        Some((printable(key.as_bytes()?), u64::try_from(percent.min(100)).ok()?))
    };
    keys.into_iter().filter_map(share).collect()
}

/// Slots that a node's own line of `CLUSTER NODES` shows as open: `[5->-ID]`, `[5-<-ID]`.
fn read_open_slots(text: &str) -> Vec<String> {
    let open = cluster_nodes::parse(text)
        .into_iter()
        .flat_map(|line| [line.migrating, line.importing].concat());
    open.map(|slot| slot.to_string()).collect()
}

/// Parses a running outgoing slot move.
fn read_move(value: &Value) -> Option<(String, i64)> {
    let text = |name| field(value, name).and_then(Value::as_str);
    let is_running = text("state") == Some("migrating") && text("operation") == Some("EXPORT");
    let slots = text("slot_ranges")?.to_owned();
    is_running.then_some((slots, field(value, "create_time")?.as_integer()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    fn map(pairs: &[(&str, Value)]) -> Value {
        Value::Array(pairs.iter().flat_map(|(name, value)| [bulk(name), value.clone()]).collect())
    }

    #[test]
    fn replies_are_parsed() {
        let time = Value::Array(vec![bulk("1700000000"), bulk("250000")]);
        assert_eq!(read_time(&time), Some(1_700_000_000_250));
        let info = read_info("# Server\r\na:1\r\nb:x:y\r\n");
        assert_eq!((info["a"].as_str(), info["b"].as_str()), ("1", "x:y"));
        let nodes =
            "a h:1@2 myself,master - 0 0 1 connected 0-9 [5->-bb] [7-<-cc]\nb h:2@3 master - 0\n";
        assert_eq!(read_open_slots(nodes), ["5", "7"]);
        let slow = Value::Array(vec![
            Value::Integer(1),
            Value::Integer(2),
            Value::Integer(3),
            Value::Array(vec![bulk("KEYS"), bulk("*")]),
            bulk("h:1"),
        ]);
        let slow = read_slowlog_entry(&slow).unwrap();
        assert_eq!((slow.at_s, slow.micros, slow.command.as_str()), (2, 3, "keys"));
        for (operation, state, want) in [
            ("EXPORT", "migrating", Some(("1-2".to_owned(), 9))),
            ("IMPORT", "migrating", None),
            ("EXPORT", "success", None),
        ] {
            let item = map(&[
                ("operation", bulk(operation)),
                ("state", bulk(state)),
                ("slot_ranges", bulk("1-2")),
                ("create_time", Value::Integer(9)),
            ]);
            assert_eq!(read_move(&item), want, "{operation} {state}");
        }
    }

    #[test]
    fn hot_keys_report_share_of_cpu_time() {
        let session = |all| {
            Value::Array(vec![map(&[
                ("sample-ratio", Value::Integer(10)),
                ("all-commands-all-slots-us", Value::Integer(all)),
                ("by-cpu-time-us", map(&[("hot\n", Value::Integer(50_000))])),
            ])])
        };
        assert_eq!(read_hot_keys(&session(1_000_000)), [("hot\\n".to_owned(), 50)]);
        assert_eq!(read_hot_keys(&session(99_999)), [], "too little was measured");
        assert_eq!(read_hot_keys(&Value::Null), []);
    }

    #[test]
    fn parallel_map_preserves_order() {
        let all: Vec<usize> = (0..300).collect();
        assert_eq!(
            parallel_map(&all, |number| number * 2),
            (0..600).step_by(2).collect::<Vec<_>>()
        );
    }
}
