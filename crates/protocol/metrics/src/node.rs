//! The metrics of a server, from its `INFO`.

use std::collections::BTreeSet;

use slotward_resp::info::{subfield, unescape_name};

use crate::fields::FIELDS;
use crate::info::{Info, number};
use crate::labelled as metrics;
use crate::text::Exposition;

/// Histogram bucket bounds in microseconds: those of `LATENCY HISTOGRAM` up to one second. Every
/// command exports all buckets, so histograms can be summed across commands and subtracted over
/// time.
const BUCKET_BOUNDS: &[u64] = &[
    1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113, 4227, 8454, 16_908, 33_816, 67_633, 135_266,
    270_532, 541_065, 1_082_130,
];

/// Errors exported as 0 before they occur: a counter that first appears with the value 1 shows no
/// increase.
const ALWAYS_EXPORTED_ERRORS: &[&str] = &["CLUSTERDOWN", "MISCONF", "NOREPLICAS", "OOM"];

/// Renders the metrics of an unreachable server.
pub fn unreachable(reason: &str) -> String {
    let mut out = Exposition::default();
    out.add(&metrics::UP, &[], 0.0);
    out.add(&metrics::SCRAPE_ERROR, &[reason], 1.0);
    out.render()
}

/// Builds a server's metrics from its reply to `INFO everything metrics` at Unix time `now_s`.
pub fn node(text: &str, now_s: f64) -> Exposition {
    let info = Info::new(text);
    let mut out = Exposition::default();
    out.add(&metrics::UP, &[], 1.0);
    out.add(&metrics::SCRAPE_ERROR, &[""], 0.0);
    for field in FIELDS {
        if let Some(value) = info.number(field.name) {
            out.add(&field.metric, &[], value / field.divisor);
        }
    }
    instance_info(&info, now_s, &mut out);
    replication(&info, &mut out);
    copies(&info, &mut out);
    databases(&info, &mut out);
    commands(&info, &mut out);
    errors(&info, &mut out);
    users(&info, &mut out);
    output_buffer_limits(&info, &mut out);
    cluster(&info, &mut out);
    out
}

fn instance_info(info: &Info<'_>, now_s: f64, out: &mut Exposition) {
    let labels: Vec<&str> = metrics::INSTANCE_LABELS.iter().map(|name| info.text(name)).collect();
    out.add(&metrics::INSTANCE_INFO, &labels, 1.0);
    if let Some(uptime) = info.number("uptime_in_seconds") {
        out.add(&metrics::START_TIME, &[], (now_s - uptime).floor());
    }
    if let Some(version) = info.get("slotward_version") {
        out.add(&metrics::BUILD_INFO, &[version], 1.0);
    }
    if let Some(at) = info.number("slotward_last_backup_time").filter(|at| *at > 0.0) {
        out.add(&metrics::LAST_BACKUP, &[], at);
    }
}

fn replication(info: &Info<'_>, out: &mut Exposition) {
    if let Some(link) = info.get("master_link_status") {
        let master = [info.text("master_host"), info.text("master_port")];
        out.add(&metrics::MASTER_LINK_UP, &master, f64::from(u8::from(link == "up")));
        for (metric, field) in [
            (&metrics::MASTER_LAST_IO, "master_last_io_seconds_ago"),
            (&metrics::MASTER_SYNC, "master_sync_in_progress"),
            (&metrics::SLAVE_OFFSET, "slave_repl_offset"),
        ] {
            if let Some(value) = info.number(field) {
                out.add(metric, &master, value);
            }
        }
        let [host, port] = master;
        out.add(&metrics::SLAVE_INFO, &[host, port, info.text("slave_read_only")], 1.0);
        // Staleness is undefined before the first sync.
        if let Some(ms) = info.number("slotward_staleness_ms").filter(|ms| *ms >= 0.0) {
            out.add(&metrics::STALENESS, &[], ms / 1e3);
        }
    }
    let master_offset = info.number("master_repl_offset");
    for (index, replica) in info.with_prefix("slave") {
        if index.parse::<u32>().is_err() {
            continue;
        }
        let [ip, port, state] = ["ip", "port", "state"].map(|p| subfield(replica, p).unwrap_or(""));
        let number = |name| subfield(replica, name).and_then(number);
        if let Some(offset) = number("offset") {
            out.add(&metrics::CONNECTED_SLAVE_OFFSET, &[ip, port, state], offset);
            if let Some(master_offset) = master_offset {
                let name = format!("{ip}:{port}");
                out.add(&metrics::REPLICA_LAG, &[&name], (master_offset - offset).max(0.0));
            }
        }
        if let Some(lag) = number("lag").filter(|lag| *lag >= 0.0) {
            out.add(&metrics::CONNECTED_SLAVE_LAG, &[ip, port, state], lag);
        }
    }
}

fn copies(info: &Info<'_>, out: &mut Exposition) {
    let mut seen = BTreeSet::new();
    for (_, copy) in info.with_prefix("slotward_copy") {
        let labels = ["kind", "peer"].map(|name| subfield(copy, name).unwrap_or(""));
        // Two tools on one host may have the same address, but a series must be unique.
        if !seen.insert(labels) {
            continue;
        }
        for (metric, field) in [
            (&metrics::COPY_SENT, "sent_bytes"),
            (&metrics::COPY_LEFT, "left_bytes"),
            (&metrics::COPY_SPOOLED, "spooled_bytes"),
            (&metrics::COPY_SEND_RATE, "send_rate"),
            (&metrics::COPY_WRITE_RATE, "write_rate"),
            (&metrics::COPY_TIME_LEFT, "seconds_left"),
            (&metrics::COPY_FALLING_BEHIND, "falling_behind"),
        ] {
            if let Some(value) = subfield(copy, field).and_then(number).filter(|it| *it >= 0.0) {
                out.add(metric, &labels, value);
            }
        }
    }
}

fn databases(info: &Info<'_>, out: &mut Exposition) {
    let count = info.number("databases").unwrap_or(0.0) as u32;
    let is_db_index = |index: &str| index.parse::<u32>().is_ok();
    let non_empty: Vec<(&str, &str)> =
        info.with_prefix("db").filter(|(at, _)| is_db_index(at)).collect();
    for (index, counts) in &non_empty {
        let name = format!("db{index}");
        for (metric, field, divisor) in [
            (&metrics::DB_KEYS, "keys", 1.0),
            (&metrics::DB_KEYS_EXPIRING, "expires", 1.0),
            (&metrics::DB_AVG_TTL, "avg_ttl", 1e3),
            (&metrics::DB_KEYS_WITH_EXPIRING_FIELDS, "subexpiry", 1.0),
        ] {
            if let Some(value) = subfield(counts, field).and_then(number) {
                out.add(metric, &[&name], value / divisor);
            }
        }
    }
    let is_empty = |index: &String| !non_empty.iter().any(|(known, _)| known == index);
    for index in (0..count).map(|index| index.to_string()).filter(is_empty) {
        let name = format!("db{index}");
        out.add(&metrics::DB_KEYS, &[&name], 0.0);
        out.add(&metrics::DB_KEYS_EXPIRING, &[&name], 0.0);
    }
}

fn commands(info: &Info<'_>, out: &mut Exposition) {
    for (command, counts) in info.with_prefix("cmdstat_") {
        let number = |name| subfield(counts, name).and_then(number).unwrap_or(0.0);
        let calls = number("calls");
        let micros = number("usec");
        out.add(&metrics::COMMANDS, &[command], calls);
        out.add(&metrics::COMMANDS_DURATION, &[command], micros / 1e6);
        out.add(&metrics::COMMANDS_REJECTED, &[command], number("rejected_calls"));
        out.add(&metrics::COMMANDS_FAILED, &[command], number("failed_calls"));
        if let Some(steps) = info.get(&format!("latency_histogram_{command}")) {
            histogram(command, steps, micros, out);
        }
        let Some(reported) = info.get(&format!("latency_percentiles_usec_{command}")) else {
            continue;
        };
        let percentiles: Vec<(&str, f64)> = reported
            .split(',')
            .filter_map(|part| part.strip_prefix('p')?.split_once('='))
            .filter_map(|(percent, micros)| Some((percent, micros.parse().ok()?)))
            .collect();
        let metric = &metrics::LATENCY_PERCENTILES;
        out.add_distribution(metric, command, &percentiles, (micros, calls));
    }
    for (event, spike) in info.with_prefix("latency_spike_") {
        let number = |name| subfield(spike, name).and_then(number).unwrap_or(0.0);
        out.add(&metrics::LATENCY_SPIKE_LAST, &[event], number("at"));
        out.add(&metrics::LATENCY_SPIKE_DURATION, &[event], number("ms") / 1e3);
    }
}

/// `steps` holds bounds in microseconds with cumulative call counts, only for bounds where the
/// count increases.
fn histogram(command: &str, steps: &str, micros: f64, out: &mut Exposition) {
    let mut steps = steps
        .split(',')
        .filter_map(|step| step.split_once('='))
        .filter_map(|(bound, count)| Some((bound.parse::<u64>().ok()?, count.parse::<f64>().ok()?)))
        .peekable();
    let mut cumulative = 0.0;
    let mut buckets = Vec::with_capacity(BUCKET_BOUNDS.len() + 1);
    for bound in BUCKET_BOUNDS {
        while let Some((_, count)) = steps.next_if(|(at, _)| at <= bound) {
            cumulative = count;
        }
        buckets.push((bound.to_string(), cumulative));
    }
    let total = steps.last().map_or(cumulative, |(_, count)| count);
    buckets.push(("+Inf".to_owned(), total));
    let buckets: Vec<(&str, f64)> =
        buckets.iter().map(|(at, count)| (at.as_str(), *count)).collect();
    out.add_distribution(&metrics::COMMANDS_LATENCIES, command, &buckets, (micros, total));
}

fn users(info: &Info<'_>, out: &mut Exposition) {
    for (name, fields) in info.with_prefix("userstat_") {
        let name = unescape_name(name);
        let field = |field| subfield(fields, field).and_then(number).unwrap_or(0.0);
        out.add(&metrics::USER_CONNECTIONS, &[&name], field("connections"));
        out.add(&metrics::USER_COMMANDS, &[&name], field("commands"));
        out.add(&metrics::USER_CPU, &[&name], field("usec") / 1e6);
    }
}

fn errors(info: &Info<'_>, out: &mut Exposition) {
    for (error, count) in info.with_prefix("errorstat_") {
        let count = subfield(count, "count").and_then(number).unwrap_or(0.0);
        out.add(&metrics::ERRORS, &[error], count);
    }
    // Sentinels do not count errors.
    if info.get("total_error_replies").is_none() {
        return;
    }
    for error in ALWAYS_EXPORTED_ERRORS {
        if info.get(&format!("errorstat_{error}")).is_none() {
            out.add(&metrics::ERRORS, &[error], 0.0);
        }
    }
}

/// Exports the client output buffer limits: repeated groups of class, hard limit, soft limit and
/// soft seconds.
fn output_buffer_limits(info: &Info<'_>, out: &mut Exposition) {
    let words: Vec<&str> = info.text("client_output_buffer_limit").split(' ').collect();
    for class in words.as_chunks::<4>().0 {
        let [name, hard, soft, seconds] = [class[0], class[1], class[2], class[3]];
        for (metric, limit, value) in [
            (&metrics::OUTPUT_LIMIT, "hard", hard),
            (&metrics::OUTPUT_LIMIT, "soft", soft),
            (&metrics::OUTPUT_LIMIT_SECONDS, "soft", seconds),
        ] {
            if let Some(value) = number(value) {
                out.add(metric, &[name, limit], value);
            }
        }
    }
}

/// Exports every numeric cluster field as a metric named after the field.
fn cluster(info: &Info<'_>, out: &mut Exposition) {
    const HELP: &str = "A field of CLUSTER INFO, or of the cluster section of INFO.";
    for (name, value) in info.with_prefix("cluster_") {
        let field = format!("cluster_{name}");
        let has_row = FIELDS.iter().any(|row| row.name == field);
        if let Some(value) = number(value).filter(|_| !has_row) {
            out.add_unlisted(format!("redis_{field}"), HELP, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sample lines for this `INFO` that contain `part`.
    fn lines(info: &str, part: &str) -> Vec<String> {
        let text = node(info, 1000.5).render();
        let lines = text.lines().filter(|line| !line.starts_with('#') && line.contains(part));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn fields_have_their_common_names_and_units() {
        for (field, want) in [
            ("connected_clients:7", "redis_connected_clients 7"),
            ("used_memory:1937408", "redis_memory_used_bytes 1937408"),
            ("rdb_last_bgsave_status:err", "redis_rdb_last_bgsave_status 0"),
            ("aof_last_write_status:ok", "redis_aof_last_write_status 1"),
            ("latest_fork_usec:2500", "redis_latest_fork_seconds 0.0025"),
            ("uptime_in_seconds:100", "redis_start_time_seconds 900"),
            ("cluster_state:ok", "redis_cluster_state 1"),
            ("cluster_known_nodes:6", "redis_cluster_known_nodes 6"),
            ("slotward_version:0.1.0", "slotward_build_info{version=\"0.1.0\"} 1"),
            ("slotward_last_backup_time:77", "slotward_backup_last_success_timestamp_seconds 77"),
        ] {
            let name = want.split(['{', ' ']).next().unwrap();
            assert_eq!(lines(&format!("# Any\r\n{field}\r\n"), name), [want], "{field}");
        }
        assert!(lines("slotward_last_backup_time:0", "backup").is_empty(), "there was none");
        assert!(lines("maxmemory:inf", "memory_max").is_empty(), "not finite");
    }

    #[test]
    fn a_histogram_has_all_buckets_including_inf() {
        let info = "cmdstat_get:calls=10,usec=500,usec_per_call=50.00,rejected_calls=0,failed_calls=1\n\
                    latency_histogram_get:16=4,33=6,2164260=10\n\
                    latency_percentiles_usec_get:p50=16.000,p99.9=2000000.000";
        let buckets = lines(info, "latencies_usec_bucket");
        assert_eq!(buckets.len(), BUCKET_BOUNDS.len() + 1);
        for (bound, count) in [("8", 0), ("16", 4), ("33", 6), ("1082130", 6), ("+Inf", 10)] {
            let want = format!(
                "redis_commands_latencies_usec_bucket{{cmd=\"get\",le=\"{bound}\"}} {count}"
            );
            assert!(buckets.contains(&want), "{want}");
        }
        assert_eq!(
            lines(info, "latencies_usec_count"),
            ["redis_commands_latencies_usec_count{cmd=\"get\"} 10"]
        );
        assert_eq!(lines(info, "quantile=\"99.9\"").len(), 1);
        assert_eq!(
            lines(info, "failed_calls"),
            ["redis_commands_failed_calls_total{cmd=\"get\"} 1"]
        );
    }

    #[test]
    fn replica_and_master_report_the_link() {
        let replica = "role:slave\nmaster_host:a\nmaster_port:7\nmaster_link_status:down\n\
                       slave_repl_offset:5\nslave_read_only:1";
        let of = "master_host=\"a\",master_port=\"7\"";
        assert_eq!(lines(replica, "link_up"), [format!("redis_master_link_up{{{of}}} 0")]);
        assert_eq!(
            lines(replica, "slave_info"),
            [format!("redis_slave_info{{{of},read_only=\"1\"}} 1")]
        );
        let master = "role:master\nmaster_repl_offset:100\n\
                      slave0:ip=h,port=8,state=online,offset=90,lag=1\nslave_priority:100";
        assert_eq!(lines(master, "lag_bytes"), ["slotward_replica_lag_bytes{replica=\"h:8\"} 10"]);
        assert_eq!(lines(master, "lag_seconds").len(), 1);
    }

    #[test]
    fn a_copy_has_one_series_of_each_figure_that_is_known() {
        let copy = "kind=backup,peer=h:0,left_bytes=9,seconds_left=-1,falling_behind=1";
        assert_eq!(
            lines(&format!("slotward_copy0:{copy}\nslotward_copy1:{copy}"), "slotward_copy").len(),
            2
        );
        assert_eq!(
            lines(&format!("slotward_copy0:{copy}"), "falling_behind"),
            ["slotward_copy_falling_behind{kind=\"backup\",peer=\"h:0\"} 1"]
        );
    }

    #[test]
    fn empty_databases_and_important_errors_are_exported_as_zero() {
        let info = "total_error_replies:4\ndatabases:3\ndb1:keys=2,expires=1,avg_ttl=1500,subexpiry=0\nerrorstat_OOM:count=4";
        let keys: Vec<String> = lines(info, "db_keys{");
        assert_eq!(keys.len(), 3, "{keys:?}");
        assert_eq!(lines(info, "avg_ttl"), ["redis_db_avg_ttl_seconds{db=\"db1\"} 1.5"]);
        let errors = lines(info, "errors_total");
        assert_eq!(errors.len(), ALWAYS_EXPORTED_ERRORS.len(), "{errors:?}");
        assert!(errors.contains(&"redis_errors_total{err=\"OOM\"} 4".to_owned()));
    }

    #[test]
    fn names_are_valid_and_have_one_row() {
        let all = crate::all();
        for pair in all.windows(2) {
            assert!(pair[0].name < pair[1].name, "{} has two rows", pair[1].name);
        }
        for metric in all {
            let is_valid =
                |letter: char| letter.is_ascii_lowercase() || "_0123456789".contains(letter);
            assert!(metric.name.chars().all(is_valid), "{}", metric.name);
            assert!(metric.help.ends_with('.') && !metric.help.contains('\\'), "{}", metric.name);
        }
    }
}
