//! `slotward cluster doctor`: looks at all nodes and sentinels, and says what is wrong and what to do.
//!
//! [`collect`] asks, [`facts`] is what came of it, [`rules`] judge.

mod collect;
mod facts;
mod ports;
mod rules;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;

use self::facts::Facts;
use self::rules::{Finding, Level};
use crate::access::Access;
use crate::backup;
use crate::cluster::say;
use crate::cluster::status::SentinelOptions;

/// Nodes that are named with a finding; of more, their number is enough.
const NODES_SHOWN: usize = 6;
/// No cluster could be looked at.
const NOT_LOOKED: u8 = 2;

/// The options of `doctor`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Doctor {
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Where backups are kept, to see whether there is a new one: a folder, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "STORE")]
    backups: Option<String>,
    #[command(flatten)]
    store_options: backup::StoreOptions,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report<'r> {
    nodes: usize,
    serious: usize,
    findings: &'r [Finding],
}

/// Looks, and says what is wrong. The status is 1 if something serious is, 2 if nothing could be looked at.
pub(crate) fn run(access: &Access, options: &Doctor) -> ExitCode {
    match look(access, options).and_then(|facts| tell(&facts, options.json)) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            // Nobody is left to be told if this fails.
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::from(NOT_LOOKED)
        }
    }
}

fn look(access: &Access, options: &Doctor) -> anyhow::Result<Facts> {
    let mut facts = collect::facts(access, &options.sentinels)?;
    if let Some(store) = &options.backups {
        let newest = backup::newest(store, &options.store_options)?;
        facts.backup_age_s = Some(newest.map(|at_s| facts.now_s - at_s));
    }
    Ok(facts)
}

/// Prints what is wrong; how much of it is serious.
fn tell(facts: &Facts, as_json: bool) -> anyhow::Result<usize> {
    let findings = rules::judge(facts);
    let serious = findings.iter().filter(|finding| finding.level == Level::Serious).count();
    if as_json {
        let report = Report { nodes: facts.nodes.len(), serious, findings: &findings };
        say(&serde_json::to_string(&report)?)?;
    } else {
        say(&text(facts.nodes.len(), &findings, std::io::stdout().is_terminal()))?;
    }
    Ok(serious)
}

fn text(nodes: usize, findings: &[Finding], in_colour: bool) -> String {
    let plural = |count: usize| if count == 1 { "" } else { "s" };
    if findings.is_empty() {
        return format!("{nodes} node{} looked at: nothing is wrong.", plural(nodes));
    }
    let mut out = String::new();
    for finding in findings {
        let (name, colour) = match finding.level {
            Level::Serious => ("SERIOUS", "\x1b[1;31m"),
            Level::Warning => ("WARNING", "\x1b[1;33m"),
            Level::Hint => ("HINT   ", "\x1b[1;36m"),
        };
        let (colour, end) = if in_colour { (colour, "\x1b[0m") } else { ("", "") };
        let _infallible = writeln!(out, "{colour}{name}{end}  {}", finding.what);
        if !finding.nodes.is_empty() {
            let shown = finding.nodes.iter().take(NODES_SHOWN).map(String::as_str);
            let shown = shown.collect::<Vec<_>>().join(" ");
            let more = match finding.nodes.len().saturating_sub(NODES_SHOWN) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let _infallible = writeln!(out, "         on {shown}{more}");
        }
        let _infallible = writeln!(out, "         {}\n", finding.advice);
    }
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let [serious, warnings, hints] = [Level::Serious, Level::Warning, Level::Hint].map(count);
    let _infallible = write!(
        out,
        "{nodes} node{} looked at: {serious} serious, {warnings} warning{}, {hints} hint{}.",
        plural(nodes),
        plural(warnings),
        plural(hints)
    );
    out
}
