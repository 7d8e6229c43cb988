//! `slotward cluster history`: the cluster events recorded by the sentinels.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{escape_line, print_line};

use super::CALL_TIMEOUT;
use super::status::{SentinelOptions, Source};

/// Poll interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum gap between events that are shown as related.
const INCIDENT_GAP: Duration = Duration::from_secs(10);

/// The options of `history`.
#[derive(Debug, Clone, Args)]
pub struct History {
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Start this long ago (90s, 30m, 2h, 7d), or at this time (2026-12-24T18:00:00Z)
    #[arg(long, value_name = "TIME")]
    since: Option<Since>,
    /// Number of most recent events to show
    #[arg(long, value_name = "EVENTS", default_value_t = 200)]
    count: u64,
    /// Print one JSON array; with --follow, one event per line
    #[arg(long)]
    json: bool,
    /// Keep printing new events until interrupted
    #[arg(long)]
    follow: bool,
}

/// The start time from `--since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Since(Timestamp);

impl FromStr for Since {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Since> {
        if let Ok(at) = text.parse() {
            return Ok(Since(at));
        }
        let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let seconds = match &text[digits.len()..] {
            "s" => 1,
            "m" => 60,
            "h" => 3600,
            "d" => 86_400,
            _ => 0,
        };
        let ago = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(seconds));
        match ago.filter(|_| seconds > 0) {
            None => {
                bail!("expected a duration (90s, 30m, 2h, 7d) or a time (2026-12-24T18:00:00Z)")
            }
            Some(seconds) => {
                let at = Timestamp::now().checked_sub(Duration::from_secs(seconds));
                Ok(Since(at.unwrap_or(Timestamp::UNIX_EPOCH)))
            }
        }
    }
}

/// The displayed fields of an event.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    id: u64,
    at_ms: i64,
    shard: Option<String>,
    text: String,
    by: Option<String>,
}

/// Prints the history and, with `--follow`, new events.
pub fn history(access: &Access, options: &History) -> anyhow::Result<()> {
    let source = options.sentinels.source(access).newest_first(CALL_TIMEOUT);
    let since = options.since.map_or(0, |Since(at)| at.as_millisecond().max(0));
    let events = source.history(since.unsigned_abs(), options.count, CALL_TIMEOUT)?;
    if options.json && !options.follow {
        return print_line(&Value::Array(events).to_string());
    }
    let mut printer = Printer { json: options.json, ..Printer::default() };
    if events.is_empty() && !options.json && !options.follow {
        return print_line("The sentinels have recorded no events.");
    }
    // Uncommitted events have no ID yet. They are returned again once committed.
    let should_print = |event: &Value| !options.follow || event["id"] != 0;
    printer.print(events.into_iter().filter(should_print))?;
    if !options.follow {
        return Ok(());
    }
    let mut error_reported = false;
    loop {
        thread::sleep(POLL_INTERVAL);
        match source.history(printer.last_ms.unsigned_abs(), u64::MAX, CALL_TIMEOUT) {
            Ok(events) => {
                error_reported = false;
                printer.print(events.into_iter().filter(should_print))?;
            }
            Err(error) if !error_reported => {
                error_reported = true;
                let _ignored = writeln!(std::io::stderr(), "{error:#}");
            }
            Err(_) => {}
        }
    }
}

impl Source {
    /// Fetches up to the last `count` events since `since_ms`.
    fn history(&self, since_ms: u64, count: u64, timeout: Duration) -> anyhow::Result<Vec<Value>> {
        let since = since_ms.to_string();
        let count = count.to_string();
        let options = ["SINCE", since.as_str(), "COUNT", count.as_str()];
        let sentinel_command = [&["SENTINEL", "SLOTWARD-HISTORY"][..], &options].concat();
        let node_command = [&["SLOTWARD", "HISTORY"][..], &options].concat();
        let mut failures = Vec::new();
        for address in self.addresses() {
            match self.call_sentinel_or_node(address, timeout, &sentinel_command, &node_command) {
                Ok(text) => {
                    let events = serde_json::from_str(&text);
                    return events
                        .with_context(|| format!("{address} returned an invalid history"));
                }
                Err(error) => failures.push(error.into()),
            }
        }
        Err(self.error("history", failures))
    }
}

/// Prints events once each, in the order in which they happened.
#[derive(Debug, Default)]
struct Printer {
    json: bool,
    printed: BTreeSet<u64>,
    last_ms: i64,
    day: String,
}

impl Printer {
    fn print(&mut self, events: impl Iterator<Item = Value>) -> anyhow::Result<()> {
        let mut text = String::new();
        let mut shown = BTreeSet::new();
        for value in events {
            let event: Event = serde_json::from_value(value.clone()).context("invalid event")?;
            if event.id != 0 && self.printed.contains(&event.id) {
                shown.insert(event.id);
                continue;
            }
            shown.insert(event.id);
            if self.json {
                writeln!(text, "{value}")?;
                self.last_ms = event.at_ms;
            } else {
                self.line(&event, &mut text)?;
            }
        }
        // The next reply overlaps only with the latest events, so older IDs can be dropped.
        if !shown.is_empty() {
            self.printed = shown;
        }
        if text.is_empty() { Ok(()) } else { print_line(text.trim_end()) }
    }

    fn line(&mut self, event: &Event, text: &mut String) -> anyhow::Result<()> {
        let at = Timestamp::from_millisecond(event.at_ms).context("invalid event time")?;
        let date = at.to_string();
        let time = TimeOfDay(event.at_ms);
        let date = date.split('T').next().unwrap_or_default().to_owned();
        if date != self.day {
            writeln!(text, "{}{date} (UTC)", if self.day.is_empty() { "" } else { "\n" })?;
            self.day = date;
        }
        let gap = event.at_ms - self.last_ms;
        let is_same_incident = (0..INCIDENT_GAP.as_millis() as i64).contains(&gap);
        let gap = if is_same_incident { format!("+{gap} ms") } else { String::new() };
        self.last_ms = event.at_ms;
        let shard = escape_line(event.shard.as_deref().unwrap_or(""));
        write!(text, "{time} {gap:>9}  {shard:10} {}", escape_line(&event.text))?;
        if let Some(by) = &event.by {
            write!(text, " (by {})", escape_line(by))?;
        }
        writeln!(text)?;
        Ok(())
    }
}

/// Hours, minutes, seconds and milliseconds of a day.
struct TimeOfDay(i64);

impl std::fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = self.0.rem_euclid(86_400_000);
        let seconds = ms / 1000;
        let rest = ms % 1000;
        write!(f, "{:02}:{:02}:{:02}.{rest:03}", seconds / 3600, seconds / 60 % 60, seconds % 60)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn since_is_a_timestamp_or_a_duration() {
        let at = "2026-12-24T18:00:00Z";
        assert_eq!(at.parse::<Since>().unwrap(), Since(at.parse().unwrap()));
        let since = "2h".parse::<Since>().unwrap().0;
        let ago = Timestamp::now().duration_since(since);
        assert_eq!(ago.as_secs() / 60, 120);
        for text in ["", "2", "h", "2 weeks", "-1h", "99999999999999999999s"] {
            assert!(text.parse::<Since>().is_err(), "{text}");
        }
    }

    #[test]
    fn each_event_is_printed_once_despite_clock_skew() {
        let event = |id, at_ms: i64| json!({"id": id, "atMs": at_ms, "kind": "x", "text": "t"});
        let mut printer = Printer::default();
        printer.print([event(1, 5000), event(2, 1000)].into_iter()).unwrap();
        assert_eq!((printer.last_ms, printer.printed.len()), (1000, 2));
        // A query since 1000 returns the first event at or after that time, and all that follow it.
        printer.print([event(1, 5000), event(2, 1000), event(3, 1001)].into_iter()).unwrap();
        assert_eq!((printer.last_ms, printer.printed.len()), (1001, 3));
        printer.print([].into_iter()).unwrap();
        assert_eq!(printer.printed.len(), 3);
    }

    #[test]
    fn line_shows_time_and_text() {
        let (mut printer, mut text) = (Printer::default(), String::new());
        for (at_ms, text_of, by) in [
            (1_798_112_130_250, "a:1 is silent", None),
            (1_798_112_130_291, "a:2 is master", None),
            (1_798_200_000_000, "users have changed: bob", Some("alice from 10.0.0.9:5")),
        ] {
            let shard = by.is_none().then(|| "shard-1".to_owned());
            let by = by.map(str::to_owned);
            let event = Event { id: 1, at_ms, shard, text: text_of.to_owned(), by };
            printer.line(&event, &mut text).unwrap();
        }
        let want = "2026-12-24 (UTC)\n\
                    11:35:30.250            shard-1    a:1 is silent\n\
                    11:35:30.291    +41 ms  shard-1    a:2 is master\n\
                    \n\
                    2026-12-25 (UTC)\n\
                    12:00:00.000                       users have changed: bob (by alice from \
                    10.0.0.9:5)\n";
        assert_eq!(text, want);
    }
}
