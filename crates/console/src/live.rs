//! Per-second metrics of all nodes. One sampler serves all subscribers and stops with the last of
//! them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value as Json, json};
use slotward_resp::Value;
use slotward_resp::info::subfield;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::cluster::Node;
use crate::fault::ApiError;
use crate::info::Info;
use crate::user_client::UserClient;

/// Sampling interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of commands reported per node.
const COMMANDS_MAX: usize = 20;

/// `INFO` counters, with the API name of their per-second rate.
const COUNTERS: &[(&str, &str)] = &[
    ("ops", "total_commands_processed"),
    ("hits", "keyspace_hits"),
    ("misses", "keyspace_misses"),
    ("inBytes", "total_net_input_bytes"),
    ("outBytes", "total_net_output_bytes"),
    ("evicted", "evicted_keys"),
    ("expired", "expired_keys"),
];
/// `INFO` gauges, reported unchanged.
const GAUGES: &[(&str, &str)] =
    &[("memory", "used_memory"), ("rss", "used_memory_rss"), ("clients", "connected_clients")];

/// The shared sampler.
#[derive(Debug)]
pub(crate) struct LiveSampler {
    last: watch::Sender<Arc<str>>,
    is_running: Mutex<bool>,
}

impl Default for LiveSampler {
    fn default() -> LiveSampler {
        LiveSampler { last: watch::Sender::new("".into()), is_running: Mutex::default() }
    }
}

/// A node's statistics at one instant.
#[derive(Debug)]
struct Sample {
    at: Instant,
    info: Info,
    /// Cumulative histogram per command: upper latency bound in microseconds, and calls.
    latencies: HashMap<String, Vec<(u64, u64)>>,
}

/// A command's cumulative calls and CPU time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Cost {
    calls: u64,
    usec: u64,
}

impl LiveSampler {
    /// Subscribes to future samples. The sampler runs as the first subscriber; the caller checks
    /// the permissions of the others.
    pub(crate) fn subscribe(&self, client: &UserClient) -> watch::Receiver<Arc<str>> {
        let mut is_running = self.is_running.lock().expect("no holder of this lock panics");
        let mut samples = self.last.subscribe();
        samples.mark_unchanged();
        if !*is_running {
            *is_running = true;
            tokio::spawn(sample(client.clone()));
        }
        samples
    }

    /// Whether no subscribers are left. If so, the sampler must stop.
    fn should_stop(&self) -> bool {
        let mut is_running = self.is_running.lock().expect("no holder of this lock panics");
        *is_running = self.last.receiver_count() > 0;
        !*is_running
    }
}

/// Clears the running flag however the task ends, so that the next subscriber starts a new sampler.
struct SamplerGuard {
    client: UserClient,
    /// Whether it stopped normally, in which case another sampler may be running already.
    stopped_normally: bool,
}

impl Drop for SamplerGuard {
    fn drop(&mut self) {
        let live = &self.client.console.live;
        if !self.stopped_normally {
            *live.is_running.lock().expect("no holder of this lock panics") = false;
        }
    }
}

async fn sample(client: UserClient) {
    let mut running = SamplerGuard { client: client.clone(), stopped_normally: false };
    let mut before: HashMap<String, Sample> = HashMap::new();
    let mut clock = tokio::time::interval(INTERVAL);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !client.console.live.should_stop() {
        clock.tick().await;
        let cluster = match client.cluster().await {
            Ok(cluster) => cluster,
            Err(ApiError::Unauthorized(_) | ApiError::Forbidden(_)) => {
                // The remaining subscribers restart the sampler with their own permissions.
                client.console.live.last.send_replace("".into());
                return;
            }
            Err(_) => continue,
        };
        let tops: HashMap<String, Vec<String>> =
            before.iter().map(|(id, sample)| (id.clone(), sample.busiest())).collect();
        let tops = Arc::new(tops);
        let query = |client: UserClient, node: Node| {
            let tops = Arc::clone(&tops);
            async move { Sample::take(&client, &node, tops.get(&node.id)).await }
        };
        let result = client.fan_out(cluster.nodes.clone(), query).await;
        let (mut nodes, mut after) = (Map::new(), HashMap::new());
        for (node, sample) in result {
            let Ok(sample) = sample else { continue };
            if let Some(before) = before.get(&node.id) {
                nodes.insert(node.id.clone(), sample.rates_since(before, &node));
            }
            after.insert(node.id, sample);
        }
        before = after;
        if !nodes.is_empty() {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let event = json!({"atMs": now.as_millis() as u64, "nodes": nodes});
            client.console.live.last.send_replace(event.to_string().into());
        }
    }
    running.stopped_normally = true;
}

impl Sample {
    async fn take(
        client: &UserClient,
        node: &Node,
        top: Option<&Vec<String>>,
    ) -> Result<Sample, ApiError> {
        const SECTIONS: [&[u8]; 7] =
            [b"INFO", b"stats", b"memory", b"clients", b"replication", b"cpu", b"commandstats"];
        let mut commands = vec![SECTIONS.to_vec()];
        if let Some(top) = top.filter(|top| !top.is_empty()) {
            let mut words = vec![&b"LATENCY"[..], b"HISTOGRAM"];
            words.extend(top.iter().map(|name| name.as_bytes()));
            commands.push(words);
        }
        let mut result = client.pipeline(&node.address, &commands).await?.into_iter();
        let info = match result.next() {
            Some(Value::Error(text)) if text.contains("syntax") => {
                // Before Redis 7 there was one section at a time.
                client.info(node, "all").await?
            }
            Some(Value::Error(text)) => return Err(ApiError::from_reply(text)),
            result => Info(result.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned()),
        };
        let latencies = result.next().map(|result| histograms(&result)).unwrap_or_default();
        Ok(Sample { at: Instant::now(), info, latencies })
    }

    /// The cumulative cost of each command.
    fn costs(&self) -> BTreeMap<&str, Cost> {
        let stats = self.info.fields();
        let stats = stats.filter_map(|(name, value)| Some((name.strip_prefix("cmdstat_")?, value)));
        let number = |value, name| subfield(value, name)?.parse().ok();
        let cost =
            |value| Some(Cost { calls: number(value, "calls")?, usec: number(value, "usec")? });
        stats.filter_map(|(name, value)| Some((name, cost(value)?))).collect()
    }

    /// The commands with the most cumulative CPU time. Their deltas show which are busy now.
    fn busiest(&self) -> Vec<String> {
        let mut costs: Vec<(&str, Cost)> = self.costs().into_iter().collect();
        costs.sort_by_key(|(_, cost)| std::cmp::Reverse(cost.usec));
        costs.truncate(COMMANDS_MAX);
        costs.into_iter().map(|(name, _)| name.to_owned()).collect()
    }

    /// Returns per-second rates since `before`.
    fn rates_since(&self, before: &Sample, node: &Node) -> Json {
        let seconds = (self.at - before.at).as_secs_f64().max(0.001);
        let rate = |growth: f64| (growth / seconds * 10.0).round() / 10.0;
        let growth = |name| {
            let (now, then) = (self.info.number(name)?, before.info.number(name)?);
            Some(rate(now.saturating_sub(then) as f64))
        };
        let mut shown = Map::new();
        for (name, field) in COUNTERS {
            shown.insert((*name).to_owned(), growth(field).into());
        }
        for (name, field) in GAUGES {
            shown.insert((*name).to_owned(), self.info.number(field).into());
        }
        let cpu = |info: &Info| {
            let number = |name| info.get(name)?.parse::<f64>().ok();
            Some(number("used_cpu_sys")? + number("used_cpu_user")?)
        };
        let busy = cpu(&self.info).zip(cpu(&before.info)).map(|(now, then)| (now - then).max(0.0));
        shown.insert("cpu".to_owned(), busy.map(|busy| rate(busy * 100.0)).into());
        shown.insert("lagBytes".to_owned(), node.lag_bytes.into());
        shown.insert("commands".to_owned(), self.commands_since(before, rate));
        super::api::without_nulls(shown.into())
    }

    fn commands_since(&self, before: &Sample, rate: impl Fn(f64) -> f64) -> Json {
        let then = before.costs();
        let grown = self.costs().into_iter().map(|(name, now)| {
            let then = then.get(name).copied().unwrap_or_default();
            let calls = now.calls.saturating_sub(then.calls);
            (name, Cost { calls, usec: now.usec.saturating_sub(then.usec) })
        });
        let mut busy: Vec<(&str, Cost)> = grown.filter(|(_, cost)| cost.calls > 0).collect();
        busy.sort_by_key(|(_, cost)| std::cmp::Reverse(cost.calls));
        busy.truncate(COMMANDS_MAX);
        let shown = busy.into_iter().map(|(name, cost)| {
            let mut shown =
                json!({"calls": rate(cost.calls as f64), "usec": rate(cost.usec as f64)});
            if let (Some(now), Some(then)) = (self.latencies.get(name), before.latencies.get(name))
            {
                for (field, quantile) in [("p50", 0.5), ("p99", 0.99)] {
                    if let Some(usec) = percentile(now, then, quantile) {
                        shown[field] = usec.into();
                    }
                }
            }
            (name.to_owned(), shown)
        });
        Json::Object(shown.collect())
    }
}

/// Parses the reply to `LATENCY HISTOGRAM`.
fn histograms(result: &Value) -> HashMap<String, Vec<(u64, u64)>> {
    let number = |value: &Value| value.as_integer().and_then(|number| u64::try_from(number).ok());
    let of_command = |(name, result): (&Value, &Value)| {
        let fields = pairs(result);
        let (_, buckets) =
            fields.iter().find(|(name, _)| name.as_str() == Some("histogram_usec"))?;
        let buckets = pairs(buckets);
        let buckets =
            buckets.iter().filter_map(|(up_to, count)| Some((number(up_to)?, number(count)?)));
        Some((name.as_str()?.to_owned(), buckets.collect()))
    };
    pairs(result).into_iter().filter_map(of_command).collect()
}

/// The entries of a map, in RESP2 or RESP3.
pub(crate) fn pairs(value: &Value) -> Vec<(&Value, &Value)> {
    match value {
        Value::Map(pairs) => pairs.iter().map(|(name, value)| (name, value)).collect(),
        other => {
            let items = other.as_array().unwrap_or_default();
            items.chunks_exact(2).map(|pair| (&pair[0], &pair[1])).collect()
        }
    }
}

/// Returns the latency in microseconds at `quantile` of the calls between two histograms.
fn percentile(now: &[(u64, u64)], then: &[(u64, u64)], quantile: f64) -> Option<u64> {
    // Empty buckets are omitted, so use the nearest lower one.
    let earlier = |up_to: u64| {
        let below = then.iter().take_while(|(bound, _)| *bound <= up_to);
        below.last().map_or(0, |(_, count)| *count)
    };
    let grown = |(up_to, count): &(u64, u64)| count.saturating_sub(earlier(*up_to));
    let total = grown(now.last()?);
    let wanted = (total as f64 * quantile).ceil() as u64;
    let found = now.iter().find(|bucket| total > 0 && grown(bucket) >= wanted);
    found.map(|(up_to, _)| *up_to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_the_last_second() {
        let then = [(1, 100), (4, 110)];
        let now = [(1, 100), (2, 150), (4, 210), (64, 211)];
        assert_eq!(percentile(&now, &then, 0.5), Some(4));
        assert_eq!(percentile(&now, &then, 0.99), Some(4));
        assert_eq!(percentile(&now, &then, 1.0), Some(64));
        assert_eq!(percentile(&now, &now, 0.5), None, "nothing was called");
        assert_eq!(percentile(&[], &[], 0.5), None);
    }

    #[test]
    fn rates_are_per_second() {
        let sample =
            |info: &str, at| Sample { at, info: Info(info.to_owned()), latencies: HashMap::new() };
        let begun = Instant::now();
        let then =
            sample("total_commands_processed:100\r\ncmdstat_get:calls=10,usec=50\r\n", begun);
        let now = "total_commands_processed:300\r\nused_memory:7\r\ncmdstat_get:calls=30,usec=90\r\n\
                   cmdstat_set:calls=2,usec=4,usec_per_call=2.00\r\ncmdstat_old:calls=0,usec=0\r\n";
        let now = sample(now, begun + Duration::from_secs(2));
        let cluster = crate::cluster::Cluster::from_master_info(
            &Info::default(),
            &crate::link::Address { host: "h".to_owned(), port: 1 },
        );
        let shown = now.rates_since(&then, &cluster.nodes[0]);
        let want = json!({
            "ops": 100.0, "memory": 7,
            "commands": {"get": {"calls": 10.0, "usec": 20.0}, "set": {"calls": 1.0, "usec": 2.0}},
        });
        assert_eq!(shown, want);
        assert_eq!(now.busiest()[..2], ["get", "set"]);
    }

    #[test]
    fn histograms_of_both_protocols() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let buckets = Value::Array(vec![Value::Integer(1), Value::Integer(5)]);
        let fields =
            vec![text("calls"), Value::Integer(5), text("histogram_usec"), buckets.clone()];
        let old = Value::Array(vec![text("get"), Value::Array(fields)]);
        let new =
            Value::Map(vec![(text("get"), Value::Map(vec![(text("histogram_usec"), buckets)]))]);
        for result in [old, new] {
            assert_eq!(histograms(&result)["get"], [(1, 5)]);
        }
    }
}
