//! `slotward cluster status`: the cluster's state as reported by its sentinels and nodes.

mod bare;
mod layout;
mod node_stats;
mod predict;
mod report;
mod source;
mod table;

use std::io::{IsTerminal, Write};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use clap::Args;
use serde::Deserialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::print_line;

pub(crate) use layout::describe as describe_failures;
pub(crate) use report::{NodeReport, SentinelReport};
pub use report::{Report, ShardReport, TakeoverReport};
pub(crate) use source::sentinel_addresses;
pub use source::{SentinelOptions, Source};

use super::CALL_TIMEOUT;

/// The options of `status`.
#[derive(Debug, Clone, Args)]
pub struct Status {
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    /// Also show epochs, offsets, leases and IDs
    #[arg(long)]
    wide: bool,
    /// Refresh at this interval in seconds (default 1) until interrupted
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1")]
    watch: Option<f64>,
}

/// Prints the status once, or repeatedly with `--watch`.
pub fn status(access: &Access, options: &Status) -> anyhow::Result<()> {
    let source = options.sentinels.source(access);
    let Some(seconds) = options.watch else { return print(&source, options) };
    let interval =
        Duration::try_from_secs_f64(seconds).context("--watch needs a number of seconds")?;
    loop {
        if std::io::stdout().is_terminal() {
            // Clear the screen and move the cursor to the top.
            let _ = write!(std::io::stdout(), "\x1b[2J\x1b[H");
        }
        if let Err(error) = print(&source, options) {
            print_line(&format!("{error:#}"))?;
        }
        thread::sleep(interval);
    }
}

fn print(source: &Source, options: &Status) -> anyhow::Result<()> {
    let mut document = source.document_with_stats(CALL_TIMEOUT)?;
    let report = Report::deserialize(&document).context("the status cannot be read")?;
    if options.json {
        document["problems"] = report.problems().into();
        return print_line(&document.to_string());
    }
    print_line(&table::render(
        &report,
        options.wide,
        slotward_admin_client::terminal::width(),
        now(),
    ))
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

/// The status as a table.
pub(crate) fn table(source: &Source) -> anyhow::Result<String> {
    let document = source.document_with_stats(CALL_TIMEOUT)?;
    let report = serde_json::from_value(document).context("the status cannot be read")?;
    Ok(table::render(&report, false, slotward_admin_client::terminal::width(), now()))
}
