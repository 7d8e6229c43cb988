//! docs/reference/metrics.md is generated from the metrics table; `UPDATE=1` regenerates it.

use std::fmt::Write;
use std::fs;
use std::path::Path;

const INTRODUCTION: &str = "\
<!-- Generated from the tables in crates/protocol/metrics/src by `cargo xtask docs`. Do not edit. -->

# Metrics

Metrics of nodes and sentinels at `/metrics` ([Monitoring](../operate/monitoring.md)). Names that begin with `redis_` are those
of `redis_exporter`. Besides these, every numeric field of `CLUSTER INFO` is a gauge under its own name, such as
`redis_cluster_slots_fail`.

| Metric | Type | Labels | Description |
|---|---|---|---|
";

#[test]
fn metrics_page_is_up_to_date() {
    let mut page = INTRODUCTION.to_owned();
    for metric in slotward_metrics::all() {
        let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let (kind, labels) = (metric.kind.as_str(), labels.join(" "));
        writeln!(page, "| `{}` | {kind} | {labels} | {} |", metric.name, metric.help).unwrap();
    }
    let path = Path::new("../../../docs/reference/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(path, &page).unwrap();
    }
    let written = fs::read_to_string(path).unwrap_or_default();
    assert!(written == page, "docs/reference/metrics.md is not fresh: run `cargo xtask docs`");
}
