//! Per-second metrics of all nodes. One sampler serves all subscribers and stops when the last
//! disconnects.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value as Json, json};
use slotward_metrics::percentile_between;
use slotward_resp::info::subfield;
use slotward_resp::{KnownError, Value};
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
    latest_sample: watch::Sender<Arc<str>>,
    is_running: Mutex<bool>,
}

impl Default for LiveSampler {
    fn default() -> LiveSampler {
        LiveSampler { latest_sample: watch::Sender::new("".into()), is_running: Mutex::default() }
    }
}

/// A node's statistics at one instant.
#[derive(Debug)]
struct Sample {
    taken_at: Instant,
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
    /// Subscribes to future samples. The sampler uses the first subscriber's credentials; the
    /// caller checks the permissions of later subscribers.
    pub(crate) fn subscribe(&self, client: &UserClient) -> watch::Receiver<Arc<str>> {
        let mut is_running = self.is_running.lock().expect("lock is not poisoned");
        let mut samples = self.latest_sample.subscribe();
        samples.mark_unchanged();
        if !*is_running {
            *is_running = true;
            tokio::spawn(sample(client.clone()));
        }
        samples
    }

    /// Whether no subscribers are left. If so, the sampler must stop.
    fn should_stop(&self) -> bool {
        let mut is_running = self.is_running.lock().expect("lock is not poisoned");
        *is_running = self.latest_sample.receiver_count() > 0;
        !*is_running
    }
}

/// Clears the running flag however the task ends, so that the next subscriber starts a new sampler.
struct SamplerGuard {
    client: UserClient,
    /// Whether the sampler stopped normally, in which case a new sampler may already be running.
    stopped_normally: bool,
}

impl Drop for SamplerGuard {
    fn drop(&mut self) {
        let live = &self.client.console.sampler;
        if !self.stopped_normally {
            *live.is_running.lock().expect("lock is not poisoned") = false;
        }
    }
}

async fn sample(client: UserClient) {
    let mut guard = SamplerGuard { client: client.clone(), stopped_normally: false };
    let mut before: HashMap<String, Sample> = HashMap::new();
    let mut clock = tokio::time::interval(INTERVAL);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !client.console.sampler.should_stop() {
        clock.tick().await;
        let cluster = match client.cluster().await {
            Ok(cluster) => cluster,
            Err(ApiError::Unauthorized(_) | ApiError::Forbidden(_)) => {
                // The remaining subscribers restart the sampler with their own permissions.
                client.console.sampler.latest_sample.send_replace("".into());
                return;
            }
            Err(_) => continue,
        };
        let busiest: HashMap<String, Vec<String>> =
            before.iter().map(|(id, sample)| (id.clone(), sample.busiest())).collect();
        let busiest = Arc::new(busiest);
        let query = |client: UserClient, node: Node| {
            let busiest = Arc::clone(&busiest);
            async move { Sample::take(&client, &node, busiest.get(&node.id)).await }
        };
        let result = client.fan_out(cluster.nodes.clone(), query).await;
        let mut nodes = Map::new();
        let mut after = HashMap::new();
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
            client.console.sampler.latest_sample.send_replace(event.to_string().into());
        }
    }
    guard.stopped_normally = true;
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
            Some(Value::Error(text)) if KnownError::Syntax.matches(&text) => {
                // Before Redis 7, `INFO` accepts only one section.
                client.info(node, "all").await?
            }
            Some(Value::Error(text)) => return Err(ApiError::from_reply(text)),
            result => Info(result.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned()),
        };
        let latencies = result.next().map(|result| histograms(&result)).unwrap_or_default();
        Ok(Sample { taken_at: Instant::now(), info, latencies })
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
        let seconds = (self.taken_at - before.taken_at).as_secs_f64().max(0.001);
        let rate = |growth: f64| (growth / seconds * 10.0).round() / 10.0;
        let growth = |name| {
            let now = self.info.number(name)?;
            let prev = before.info.number(name)?;
            Some(rate(now.saturating_sub(prev) as f64))
        };
        let mut metrics = Map::new();
        for (name, field) in COUNTERS {
            metrics.insert((*name).to_owned(), growth(field).into());
        }
        for (name, field) in GAUGES {
            metrics.insert((*name).to_owned(), self.info.number(field).into());
        }
        let cpu = |info: &Info| {
            let number = |name| info.get(name)?.parse::<f64>().ok();
            Some(number("used_cpu_sys")? + number("used_cpu_user")?)
        };
        let busy = cpu(&self.info).zip(cpu(&before.info)).map(|(now, prev)| (now - prev).max(0.0));
        metrics.insert("cpu".to_owned(), busy.map(|busy| rate(busy * 100.0)).into());
        let now = self.merged_latencies(before);
        let prev = before.merged_latencies(self);
        for (name, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            metrics.insert(name.to_owned(), percentile_between(&now, &prev, quantile).into());
        }
        metrics.insert("lagBytes".to_owned(), node.lag_bytes.into());
        metrics.insert("commands".to_owned(), self.commands_since(before, rate));
        super::api::without_nulls(metrics.into())
    }

    /// One histogram for the commands that both samples cover.
    fn merged_latencies(&self, other: &Sample) -> Vec<(u64, u64)> {
        let mut counts = BTreeMap::<u64, u64>::new();
        for (_, buckets) in
            self.latencies.iter().filter(|(name, _)| other.latencies.contains_key(*name))
        {
            let mut below = 0;
            for &(bound, count) in buckets {
                *counts.entry(bound).or_default() += count.saturating_sub(below);
                below = count;
            }
        }
        let mut sum = 0;
        let cumulative = counts.into_iter().map(|(bound, count)| {
            sum += count;
            (bound, sum)
        });
        cumulative.collect()
    }

    fn commands_since(&self, before: &Sample, rate: impl Fn(f64) -> f64) -> Json {
        let prev = before.costs();
        let delta = self.costs().into_iter().map(|(name, now)| {
            let prev = prev.get(name).copied().unwrap_or_default();
            let calls = now.calls.saturating_sub(prev.calls);
            (name, Cost { calls, usec: now.usec.saturating_sub(prev.usec) })
        });
        let mut busy: Vec<(&str, Cost)> = delta.filter(|(_, cost)| cost.calls > 0).collect();
        busy.sort_by_key(|(_, cost)| std::cmp::Reverse(cost.calls));
        busy.truncate(COMMANDS_MAX);
        let metrics = busy.into_iter().map(|(name, cost)| {
            let mut metrics =
                json!({"calls": rate(cost.calls as f64), "usec": rate(cost.usec as f64)});
            if let (Some(now), Some(prev)) = (self.latencies.get(name), before.latencies.get(name))
            {
                for (field, quantile) in [("p50", 0.5), ("p99", 0.99)] {
                    if let Some(usec) = percentile_between(now, prev, quantile) {
                        metrics[field] = usec.into();
                    }
                }
            }
            (name.to_owned(), metrics)
        });
        Json::Object(metrics.collect())
    }
}

/// Parses the reply to `LATENCY HISTOGRAM`.
fn histograms(result: &Value) -> HashMap<String, Vec<(u64, u64)>> {
    let number = |value: &Value| value.as_integer().and_then(|number| u64::try_from(number).ok());
    let parse_entry = |(name, result): (&Value, &Value)| {
        let fields = pairs(result);
        let (_, buckets) =
            fields.iter().find(|(name, _)| name.as_str() == Some("histogram_usec"))?;
        let buckets = pairs(buckets);
        let buckets =
            buckets.iter().filter_map(|(up_to, count)| Some((number(up_to)?, number(count)?)));
        Some((name.as_str()?.to_owned(), buckets.collect()))
    };
    pairs(result).into_iter().filter_map(parse_entry).collect()
}

/// The entries of a map, in RESP2 or RESP3.
pub(crate) fn pairs(value: &Value) -> Vec<(&Value, &Value)> {
    match value {
        Value::Map(pairs) => pairs.iter().map(|(name, value)| (name, value)).collect(),
        other => {
            let items = other.as_array().unwrap_or_default();
            items.as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1])).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_per_second() {
        let sample = |info: &str, at| Sample {
            taken_at: at,
            info: Info(info.to_owned()),
            latencies: HashMap::new(),
        };
        let begun = Instant::now();
        let prev =
            sample("total_commands_processed:100\r\ncmdstat_get:calls=10,usec=50\r\n", begun);
        let now = "total_commands_processed:300\r\nused_memory:7\r\ncmdstat_get:calls=30,usec=90\r\n\
                   cmdstat_set:calls=2,usec=4,usec_per_call=2.00\r\ncmdstat_old:calls=0,usec=0\r\n";
        let now = sample(now, begun + Duration::from_secs(2));
        let cluster = crate::cluster::Cluster::from_master_info(
            &Info::default(),
            &crate::link::Address { host: "h".to_owned(), port: 1 },
        );
        let metrics = now.rates_since(&prev, &cluster.nodes[0]);
        let want = json!({
            "ops": 100.0, "memory": 7,
            "commands": {"get": {"calls": 10.0, "usec": 20.0}, "set": {"calls": 1.0, "usec": 2.0}},
        });
        assert_eq!(metrics, want);
        assert_eq!(now.busiest()[..2], ["get", "set"]);
    }

    #[test]
    fn histograms_are_parsed_in_resp2_and_resp3() {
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
