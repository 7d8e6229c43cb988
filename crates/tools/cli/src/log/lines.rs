//! Structured log formats: `log-format json` and `logfmt`.
//!
//! ```text
//! {"time":"2026-12-24T18:00:00.123Z","level":"warn","message":"…","node":"10.0.0.1:6379","shard":"shard-1","epoch":3, fields…}
//! ```
//!
//! Each line is one event, with the same fields as in the legacy format. Actionable events have an
//! `event` field.

use std::fmt::{self, Write};

use serde_json::Value;
use slotward_system::{LogContext, LogFormat, log_context, log_format};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Format, Full, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Formats events in the currently configured format.
pub(super) struct LineFormatter {
    /// The human-readable format.
    pub(super) legacy: Format<Full>,
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let format = log_format();
        if format == LogFormat::Legacy {
            return self.legacy.format_event(context, writer, event);
        }
        let level = event.metadata().level().as_str().to_ascii_lowercase();
        let now = jiff::Timestamp::now().as_millisecond();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let line = fields.line(now, &level, log_context());
        writeln!(writer, "{}", format_line(&line, format))
    }
}

/// Writes a field of the human-readable format. Messages quote clients and scripts, which must not be
/// able to start a line or to control a terminal.
pub(super) fn write_legacy_field(
    writer: &mut Writer<'_>,
    field: &Field,
    value: &dyn fmt::Debug,
) -> fmt::Result {
    if field.name() != "message" {
        write!(writer, "{field}=")?;
    }
    format!("{value:?}").chars().try_for_each(|c| {
        if c.is_control() && c != '\t' {
            write!(writer, "{}", c.escape_default())
        } else {
            writer.write_char(c)
        }
    })
}

/// The fields of an event in their order.
#[derive(Debug, Default)]
struct Fields(Vec<(String, Value)>);

impl Fields {
    /// Returns all fields of the line. The event's own fields override the log context.
    fn line(self, at_ms: i64, level: &str, context: LogContext) -> Vec<(String, Value)> {
        let time = jiff::Timestamp::from_millisecond(at_ms).unwrap_or_default();
        let mut line = vec![
            ("time".to_owned(), format!("{time:.3}").into()),
            ("level".to_owned(), level.into()),
        ];
        let (message, others): (Vec<_>, Vec<_>) =
            self.0.into_iter().partition(|(name, _)| name == "message");
        line.extend(message);
        let context = [
            ("node", context.node.map(Value::from)),
            ("shard", context.shard.map(Value::from)),
            ("epoch", context.epoch.map(Value::from)),
        ];
        let has_field = |name: &str| others.iter().any(|(key, _)| key == name);
        for (name, value) in context {
            line.extend(value.filter(|_| !has_field(name)).map(|value| (name.to_owned(), value)));
        }
        line.extend(others);
        line
    }

    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.push((field.name().to_owned(), value.into()));
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Epochs and offsets are numbers, but are recorded through `Debug`.
        let text = format!("{value:?}");
        match text.parse::<u64>() {
            Ok(number) if field.name() != "message" => self.add(field, number),
            _ => self.add(field, text),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
}

fn format_line(line: &[(String, Value)], format: LogFormat) -> String {
    let mut text = String::new();
    for (index, (name, value)) in line.iter().enumerate() {
        // Writing to a `String` cannot fail.
        let _infallible = if format == LogFormat::Json {
            let comma = if index == 0 { "{" } else { "," };
            write!(text, "{comma}{}:{value}", Value::from(name.as_str()))
        } else {
            let space = if index == 0 { "" } else { " " };
            let is_plain = |word: &str| {
                let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"=\\".contains(&byte);
                !word.is_empty() && word.bytes().all(plain)
            };
            match value.as_str() {
                Some(word) if is_plain(word) => write!(text, "{space}{name}={word}"),
                _ => write!(text, "{space}{name}={value}"),
            }
        };
    }
    if format == LogFormat::Json {
        text.push('}');
    }
    // JSON permits these control characters in a string, but terminals obey them.
    for c in '\u{7f}'..='\u{9f}' {
        if text.contains(c) {
            text = text.replace(c, &format!("\\u{:04x}", u32::from(c)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_time_message_and_context() {
        let fields = || {
            let field = |name: &str, value: Value| (name.to_owned(), value);
            Fields(vec![
                field("client", 7.into()),
                field("message", "two \"words\"\nand a line".into()),
                field("epoch", 9.into()),
            ])
        };
        let context = || LogContext {
            node: Some("h:1".to_owned()),
            shard: Some("shard-1".to_owned()),
            epoch: Some(3),
        };
        let line =
            |format| format_line(&fields().line(1_798_112_130_050, "warn", context()), format);
        let json = r#"{"time":"2026-12-24T11:35:30.050Z","level":"warn","message":"two \"words\"\nand a line","node":"h:1","shard":"shard-1","client":7,"epoch":9}"#;
        assert_eq!(line(LogFormat::Json), json);
        let logfmt = r#"time=2026-12-24T11:35:30.050Z level=warn message="two \"words\"\nand a line" node=h:1 shard=shard-1 client=7 epoch=9"#;
        assert_eq!(line(LogFormat::Logfmt), logfmt);
    }
}
