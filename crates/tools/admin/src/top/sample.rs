//! Samples of a node's statistics, and the rates between two samples.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;
use slotward_resp::Value;
use slotward_resp::info::{field, fields, subfield};

/// A node's statistics at one instant.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    at: Instant,
    /// `INFO`.
    info: String,
    commands: BTreeMap<String, CommandStats>,
    /// The last slow commands, newest first.
    slowlog: Vec<SlowlogEntry>,
}

/// A command's cumulative statistics since the node started.
#[derive(Debug, Clone, Default, PartialEq)]
struct CommandStats {
    calls: u64,
    usec: u64,
    /// Cumulative histogram: calls by upper latency bound in microseconds.
    histogram: BTreeMap<u64, u64>,
}

/// An entry of `SLOWLOG GET`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SlowlogEntry {
    /// Unix time in seconds.
    pub(super) at: i64,
    pub(super) usec: i64,
    pub(super) command: String,
}

/// A command's statistics between two samples.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CommandRate {
    pub(super) name: String,
    pub(super) calls_per_second: f64,
    pub(super) mean_usec: f64,
    pub(super) p99_usec: Option<u64>,
    /// The command's CPU usage, in cores.
    pub(super) load: f64,
}

/// A node's summary. Unreported values are `None`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Row {
    pub(super) node: String,
    pub(super) role: Option<String>,
    pub(super) ops_per_second: Option<f64>,
    pub(super) p50_usec: Option<u64>,
    pub(super) p99_usec: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    /// 0 is no limit.
    pub(super) memory_limit_bytes: Option<u64>,
    pub(super) keys: Option<u64>,
    pub(super) clients: Option<u64>,
    pub(super) evicted_per_second: Option<f64>,
    pub(super) expired_per_second: Option<f64>,
    /// Keyspace hit ratio, from 0 to 1.
    pub(super) hit_ratio: Option<f64>,
    /// A replica's lag or, for a master, the largest lag of its replicas.
    pub(super) lag_bytes: Option<u64>,
    /// CPU usage in cores.
    pub(super) processors: Option<f64>,
    pub(super) in_bytes_per_second: Option<f64>,
    pub(super) out_bytes_per_second: Option<f64>,
    /// Commands by CPU time, descending.
    pub(super) commands: Vec<CommandRate>,
    pub(super) slow: Vec<SlowlogEntry>,
    /// The error, if the node could not be queried.
    pub(super) silent: Option<String>,
}

/// The commands of a sample, in the order in which [`Sample::read`] takes the replies.
pub(super) const SAMPLE_COMMANDS: [&[&str]; 4] =
    [&["INFO"], &["INFO", "commandstats"], &["LATENCY", "HISTOGRAM"], &["SLOWLOG", "GET", "20"]];

impl Sample {
    /// Parses the replies. Only `INFO` is required: older servers lack some of the rest.
    pub(super) fn read(at: Instant, replies: [Option<Value>; 4]) -> Option<Sample> {
        let [info, stats, histograms, slowlog] = replies;
        let mut commands: BTreeMap<String, CommandStats> = BTreeMap::new();
        let stats = stats.as_ref().and_then(Value::as_str).unwrap_or_default();
        for (name, value) in fields(stats) {
            let Some(name) = name.strip_prefix("cmdstat_") else { continue };
            let command = commands.entry(name.to_owned()).or_default();
            let number = |name| subfield(value, name)?.parse().ok();
            command.calls = number("calls").unwrap_or(0);
            command.usec = number("usec").unwrap_or(0);
        }
        for (name, details) in histograms.iter().flat_map(pairs) {
            let steps =
                pairs(details).into_iter().find(|(key, _)| key.as_str() == Some("histogram_usec"));
            let (Some(name), Some((_, steps))) = (name.as_str(), steps) else { continue };
            let command = commands.entry(name.to_owned()).or_default();
            let step =
                |(micros, count): (&Value, &Value)| Some((unsigned(micros)?, unsigned(count)?));
            command.histogram = pairs(steps).into_iter().filter_map(step).collect();
        }
        let slowlog = slowlog.iter().flat_map(|value| value.as_array().unwrap_or_default());
        Some(Sample {
            at,
            info: info?.as_str()?.to_owned(),
            commands,
            slowlog: slowlog.filter_map(slow_entry).collect(),
        })
    }

    fn number(&self, name: &str) -> Option<f64> {
        field(&self.info, name)?.parse().ok()
    }

    fn integer(&self, name: &str) -> Option<u64> {
        field(&self.info, name)?.parse().ok()
    }

    /// Each replica's lag by address, as reported by this master.
    pub(super) fn replica_lags(&self) -> BTreeMap<String, u64> {
        let end = self.integer("master_repl_offset").unwrap_or(0);
        let lines = (0..).map_while(|index| field(&self.info, &format!("slave{index}")));
        let replica = |line: &str| {
            let value = |name| subfield(line, name);
            let offset: u64 = value("offset")?.parse().ok()?;
            Some((format!("{}:{}", value("ip")?, value("port")?), end.saturating_sub(offset)))
        };
        lines.filter_map(replica).collect()
    }

    /// Builds the node's row, with per-second rates since `before`.
    pub(super) fn row(&self, node: &str, before: Option<&Sample>) -> Row {
        // Counters are reset by a restart.
        let same_run = |before: &&Sample| {
            field(&before.info, "run_id") == field(&self.info, "run_id") && before.at < self.at
        };
        let before = before.filter(same_run);
        let seconds = before.map_or(0.0, |before| (self.at - before.at).as_secs_f64());
        let delta = |name: &str| Some((self.number(name)? - before?.number(name)?).max(0.0));
        let rate = |name: &str| Some(delta(name)? / seconds);
        let hits = delta("keyspace_hits");
        let misses = delta("keyspace_misses");
        let lookups = hits.zip(misses).filter(|(hits, misses)| hits + misses > 0.0);
        let busy = |name: &str| rate(name).unwrap_or(0.0);
        let keys = self.info.lines().filter_map(|line| {
            let (name, rest) = line.split_once(":keys=")?;
            name.strip_prefix("db")?.parse::<u32>().ok()?;
            rest.split(',').next()?.parse::<u64>().ok()
        });
        let (commands, histogram) = self.commands_since(before, seconds);
        Row {
            node: node.to_owned(),
            role: field(&self.info, "role").map(|role| match role {
                "slave" => "replica".to_owned(),
                other => other.to_owned(),
            }),
            ops_per_second: rate("total_commands_processed"),
            p50_usec: quantile(&histogram, 0.5),
            p99_usec: quantile(&histogram, 0.99),
            memory_bytes: self.integer("used_memory"),
            memory_limit_bytes: self.integer("maxmemory"),
            keys: Some(keys.sum()),
            clients: self.integer("connected_clients"),
            evicted_per_second: rate("evicted_keys"),
            expired_per_second: rate("expired_keys"),
            hit_ratio: lookups.map(|(hits, misses)| hits / (hits + misses)),
            lag_bytes: self.replica_lags().into_values().max(),
            processors: before.map(|_| busy("used_cpu_sys") + busy("used_cpu_user")),
            in_bytes_per_second: rate("total_net_input_bytes"),
            out_bytes_per_second: rate("total_net_output_bytes"),
            commands,
            slow: self.slowlog.clone(),
            silent: None,
        }
    }

    /// Returns per-command rates and the overall latency histogram since `before`.
    fn commands_since(
        &self,
        before: Option<&Sample>,
        seconds: f64,
    ) -> (Vec<CommandRate>, BTreeMap<u64, u64>) {
        let mut rates = Vec::new();
        let mut histogram = BTreeMap::new();
        let Some(before) = before else { return (rates, histogram) };
        let none = CommandStats::default();
        for (name, now) in &self.commands {
            let old = before.commands.get(name).unwrap_or(&none);
            let calls = now.calls.saturating_sub(old.calls);
            if calls == 0 {
                continue;
            }
            let buckets = now.histogram_since(old);
            buckets
                .iter()
                .for_each(|(micros, count)| *histogram.entry(*micros).or_default() += count);
            let usec = now.usec.saturating_sub(old.usec) as f64;
            rates.push(CommandRate {
                name: name.clone(),
                calls_per_second: calls as f64 / seconds,
                mean_usec: usec / calls as f64,
                p99_usec: quantile(&buckets, 0.99),
                load: usec / seconds / 1e6,
            });
        }
        rates.sort_by(|a, b| b.load.total_cmp(&a.load));
        (rates, histogram)
    }
}

impl CommandStats {
    /// Returns the non-cumulative latency histogram since `old`.
    fn histogram_since(&self, old: &CommandStats) -> BTreeMap<u64, u64> {
        let mut buckets = BTreeMap::new();
        let mut counted = 0;
        for (&micros, &count) in &self.histogram {
            let old_count =
                old.histogram.range(..=micros).next_back().map_or(0, |(_, count)| *count);
            let new = count.saturating_sub(old_count);
            buckets.insert(micros, new.saturating_sub(counted));
            counted = counted.max(new);
        }
        buckets
    }
}

/// Returns the latency bound at quantile `fraction`.
fn quantile(buckets: &BTreeMap<u64, u64>, fraction: f64) -> Option<u64> {
    let total: u64 = buckets.values().sum();
    let rank = (total as f64 * fraction).ceil() as u64;
    let mut sum = 0;
    let mut steps = buckets.iter().filter(|(_, count)| **count > 0);
    steps
        .find(|(_, count)| {
            sum += **count;
            sum >= rank
        })
        .map(|(micros, _)| *micros)
}

/// The entries of a map, or of its flat array form.
fn pairs(value: &Value) -> Vec<(&Value, &Value)> {
    match value {
        Value::Map(pairs) => pairs.iter().map(|(key, value)| (key, value)).collect(),
        other => {
            let items = other.as_array().unwrap_or_default().as_chunks::<2>().0.iter();
            items.map(|pair| (&pair[0], &pair[1])).collect()
        }
    }
}

fn unsigned(value: &Value) -> Option<u64> {
    u64::try_from(value.as_integer()?).ok()
}

fn slow_entry(entry: &Value) -> Option<SlowlogEntry> {
    let [_, at, usec, arguments, ..] = entry.as_array()? else { return None };
    let words = arguments.as_array()?.iter().filter_map(Value::as_bytes).map(printable);
    let command = words.collect::<Vec<_>>().join(" ");
    Some(SlowlogEntry { at: at.as_integer()?, usec: usec.as_integer()?, command })
}

/// Escapes control characters, so that client data cannot control the operator's terminal.
pub(super) fn printable(bytes: &[u8]) -> String {
    let escape =
        |ch: char| if ch.is_control() { ch.escape_default().to_string() } else { ch.to_string() };
    String::from_utf8_lossy(bytes).chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(text.as_bytes().to_vec())
    }

    /// A node that has served `gets` GETs, of which `slow` took 2000 µs.
    fn sample(at: Instant, run: &str, gets: i64, slow: i64) -> Sample {
        let info = format!(
            "role:master\r\nrun_id:{run}\r\ntotal_commands_processed:{gets}\r\nkeyspace_hits:{gets}\r\n\
             keyspace_misses:0\r\nmaster_repl_offset:100\r\n\
             slave0:ip=h,port=2,state=online,offset=70,lag=0\r\ndb0:keys=3,expires=0\r\n"
        );
        let stats = format!("cmdstat_get:calls={gets},usec={},usec_per_call=1\r\n", gets * 5);
        let steps = [(8, gets - slow), (2000, gets)];
        let steps = steps.into_iter().flat_map(|(us, n)| [Value::Integer(us), Value::Integer(n)]);
        let details = [bulk("calls"), Value::Integer(gets), bulk("histogram_usec")];
        let details = details.into_iter().chain([Value::Array(steps.collect())]).collect();
        let histogram = Value::Array(vec![bulk("get"), Value::Array(details)]);
        let entry = vec![
            Value::Integer(1),
            Value::Integer(99),
            Value::Integer(2000),
            Value::Array(vec![bulk("GET"), bulk("a\x1b[2Jb")]),
        ];
        let slow = Value::Array(vec![Value::Array(entry)]);
        let replies = [Some(bulk(&info)), Some(bulk(&stats)), Some(histogram), Some(slow)];
        Sample::read(at, replies).unwrap()
    }

    #[test]
    fn two_samples_yield_rates() {
        let start = Instant::now();
        let first = sample(start, "a", 1000, 1000);
        let second = sample(start + Duration::from_secs(2), "a", 3000, 1100);
        let row = second.row("h:1", Some(&first));
        assert_eq!(row.ops_per_second, Some(1000.0));
        assert_eq!((row.p50_usec, row.p99_usec), (Some(8), Some(2000)));
        assert_eq!((row.hit_ratio, row.keys, row.lag_bytes), (Some(1.0), Some(3), Some(30)));
        let get = &row.commands[0];
        assert_eq!((get.name.as_str(), get.calls_per_second, get.mean_usec), ("get", 1000.0, 5.0));
        assert_eq!(row.slow[0].command, "GET a\\u{1b}[2Jb", "no terminal control characters");
    }

    #[test]
    fn restart_yields_no_negative_rates() {
        let start = Instant::now();
        let first = sample(start, "a", 1000, 0);
        let second = sample(start + Duration::from_secs(2), "b", 10, 0);
        let row = second.row("h:1", Some(&first));
        assert_eq!((row.ops_per_second, row.p99_usec, row.keys), (None, None, Some(3)));
    }

    #[test]
    fn a_server_that_knows_only_info_is_shown() {
        let replies = [Some(bulk("role:slave\r\n")), None, None, None];
        let row = Sample::read(Instant::now(), replies).unwrap().row("h:1", None);
        assert_eq!((row.role.as_deref(), row.commands.len()), (Some("replica"), 0));
        assert!(Sample::read(Instant::now(), [None, None, None, None]).is_none());
    }
}
