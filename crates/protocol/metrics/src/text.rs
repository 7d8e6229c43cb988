//! The Prometheus text format, version 0.0.4. OpenMetrics is not an option: it requires a `_total`
//! suffix on every counter, which the established names lack.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The response's `Content-Type`. Prometheus 3 rejects the scrape without it.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Goes up and down.
    Gauge,
    /// Increases monotonically until the process restarts.
    Counter,
    /// Cumulative counts per bucket.
    Histogram,
    /// Quantiles.
    Summary,
}

impl Kind {
    /// The name used in the `TYPE` line.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        }
    }
}

/// A metric. Its samples differ in the values of its labels.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The full metric name.
    pub name: &'static str,
    /// The metric type.
    pub kind: Kind,
    /// The label names.
    pub labels: &'static [&'static str],
    /// One line of help text.
    pub help: &'static str,
}

/// Samples of any number of metrics, to be written out.
#[derive(Debug, Default)]
pub struct Exposition(BTreeMap<Cow<'static, str>, Family>);

#[derive(Debug)]
struct Family {
    kind: Kind,
    help: &'static str,
    samples: String,
}

impl Exposition {
    fn family(&mut self, metric: &Metric) -> &mut String {
        let family = self.0.entry(Cow::Borrowed(metric.name)).or_insert_with(|| Family {
            kind: metric.kind,
            help: metric.help,
            samples: String::new(),
        });
        &mut family.samples
    }

    /// Adds a sample. `values` must be in the order of the metric's labels.
    pub fn add(&mut self, metric: &Metric, values: &[&str], value: f64) {
        assert_eq!(
            metric.labels.len(),
            values.len(),
            "{} has a different number of labels",
            metric.name
        );
        let samples = self.family(metric);
        samples.push_str(metric.name);
        write_labels(samples, metric.labels.iter().copied().zip(values.iter().copied()));
        write_value(samples, value);
    }

    /// Adds an unlabelled gauge that has no row because its name comes from the server.
    pub(crate) fn add_unlisted(&mut self, name: String, help: &'static str, value: f64) {
        let mut samples = name.clone();
        write_value(&mut samples, value);
        self.0.insert(Cow::Owned(name), Family { kind: Kind::Gauge, help, samples });
    }

    /// Adds a histogram or summary: its buckets or quantiles, then the sum and count.
    pub(crate) fn add_distribution(
        &mut self,
        metric: &Metric,
        label_value: &str,
        parts: &[(&str, f64)],
        (sum, count): (f64, f64),
    ) {
        let (suffix, bound_label) = match metric.kind {
            Kind::Histogram => ("_bucket", "le"),
            _ => ("", "quantile"),
        };
        let name = metric.name;
        let label = metric.labels[0];
        let samples = self.family(metric);
        for (at, part) in parts {
            let _infallible = write!(samples, "{name}{suffix}");
            write_labels(samples, [(label, label_value), (bound_label, *at)].into_iter());
            write_value(samples, *part);
        }
        for (suffix, number) in [("_sum", sum), ("_count", count)] {
            let _infallible = write!(samples, "{name}{suffix}");
            write_labels(samples, [(label, label_value)].into_iter());
            write_value(samples, number);
        }
    }

    /// Renders all metrics, sorted by name.
    pub fn render(&self) -> String {
        let bytes = self.0.iter().map(|(name, family)| 2 * name.len() + family.samples.len() + 96);
        let mut out = String::with_capacity(bytes.sum());
        for (name, family) in &self.0 {
            let kind = family.kind.as_str();
            let help = family.help;
            let _infallible = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
            out.push_str(&family.samples);
        }
        out
    }
}

fn write_labels<'a>(out: &mut String, labels: impl Iterator<Item = (&'a str, &'a str)>) {
    let mut separator = '{';
    for (name, value) in labels {
        let _infallible = write!(out, "{separator}{name}=\"");
        for ch in value.chars() {
            match ch {
                '\\' => out.push_str("\\\\"),
                '"' => out.push_str("\\\""),
                '\n' => out.push_str("\\n"),
                ch => out.push(ch),
            }
        }
        out.push('"');
        separator = ',';
    }
    if separator == ',' {
        out.push('}');
    }
}

fn write_value(out: &mut String, value: f64) {
    let _infallible = match value {
        f64::INFINITY => writeln!(out, " +Inf"),
        f64::NEG_INFINITY => writeln!(out, " -Inf"),
        value => writeln!(out, " {value}"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: Metric =
        Metric { name: "a_keys", kind: Kind::Gauge, labels: &["db", "of"], help: "Keys." };

    #[test]
    fn samples_are_grouped_and_labels_are_escaped() {
        let mut all = Exposition::default();
        all.add(&KEYS, &["db0", "x"], 3.0);
        all.add_unlisted("a_first".to_owned(), "First.", 0.5);
        all.add(&KEYS, &["db1", "a \"b\" \\ c\nd"], f64::INFINITY);
        assert_eq!(
            all.render(),
            "# HELP a_first First.\n# TYPE a_first gauge\na_first 0.5\n\
             # HELP a_keys Keys.\n# TYPE a_keys gauge\na_keys{db=\"db0\",of=\"x\"} 3\n\
             a_keys{db=\"db1\",of=\"a \\\"b\\\" \\\\ c\\nd\"} +Inf\n"
        );
    }
}
