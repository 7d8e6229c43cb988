//! `slotward cluster doctor`: checks all nodes and sentinels, and reports problems with advice.
//!
//! `collect` queries the cluster, `facts` holds the results, and `rules` evaluates them.

mod collect;
mod facts;
mod members;
mod ports;
mod rules;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io::IsTerminal;

use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{escape_line, escape_lines, print_line, print_styled};

pub use self::facts::Facts;
pub(crate) use self::members::members;
use self::rules::{Finding, Level};
use crate::status::SentinelOptions;

/// Maximum number of nodes listed per finding. The rest are only counted.
const NODES_SHOWN: usize = 6;

#[derive(Serialize)]
struct Report<'r> {
    nodes: usize,
    serious: usize,
    findings: &'r [Finding],
}

/// Queries all nodes and sentinels.
pub fn gather_facts(access: &Access, sentinels: &SentinelOptions) -> anyhow::Result<Facts> {
    let access = &sentinels.find_nodes(access)?;
    let facts = collect::facts(access, sentinels)?;
    if facts.nodes.is_empty() {
        access.reject_sentinel_of_group()?;
    }
    Ok(facts)
}

/// Prints the findings and returns the number of serious ones.
pub fn print_findings(facts: &Facts, as_json: bool) -> anyhow::Result<usize> {
    let findings = rules::evaluate(facts);
    let serious = findings.iter().filter(|finding| finding.level == Level::Serious).count();
    if as_json {
        let report = Report { nodes: facts.nodes.len(), serious, findings: &findings };
        print_line(&serde_json::to_string(&report)?)?;
    } else {
        print_styled(&render_findings(
            facts.nodes.len(),
            &findings,
            std::io::stdout().is_terminal(),
        ))?;
    }
    Ok(serious)
}

fn render_findings(nodes: usize, findings: &[Finding], in_colour: bool) -> String {
    let plural = |count: usize| if count == 1 { "" } else { "s" };
    if findings.is_empty() {
        return format!("{nodes} node{} checked: nothing is wrong.", plural(nodes));
    }
    let mut out = String::new();
    for finding in findings {
        let (name, colour) = match finding.level {
            Level::Serious => ("SERIOUS", "\x1b[1;31m"),
            Level::Warning => ("WARNING", "\x1b[1;33m"),
            Level::Hint => ("HINT   ", "\x1b[1;36m"),
        };
        let (colour, end) = if in_colour { (colour, "\x1b[0m") } else { ("", "") };
        let _infallible = writeln!(out, "{colour}{name}{end}  {}", escape_line(&finding.what));
        if !finding.nodes.is_empty() {
            let shown = finding.nodes.iter().take(NODES_SHOWN).map(String::as_str);
            let shown = escape_line(&shown.collect::<Vec<_>>().join(" "));
            let more = match finding.nodes.len().saturating_sub(NODES_SHOWN) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let _infallible = writeln!(out, "         on {shown}{more}");
        }
        let _infallible = writeln!(out, "         {}\n", escape_lines(&finding.advice));
    }
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let [serious, warnings, hints] = [Level::Serious, Level::Warning, Level::Hint].map(count);
    let _infallible = write!(
        out,
        "{nodes} node{} checked: {serious} serious, {warnings} warning{}, {hints} hint{}.",
        plural(nodes),
        plural(warnings),
        plural(hints)
    );
    out
}
