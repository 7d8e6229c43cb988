//! Terminal output of a drill.

use std::fmt::Write as _;
use std::io::IsTerminal;

use super::outcome::{Loss, RoundReport, ShardOutcome, Summary};

/// Renders one round: timelines, events and write outcomes.
pub(super) fn round(outcome: &RoundReport, total: u32) -> String {
    let mut text = String::new();
    let victims = outcome.victims.join(", ");
    let shard_note = match &outcome.shard {
        Some(shard) => format!(" ({shard} loses its master)"),
        None => String::new(),
    };
    line(
        &mut text,
        &format!(
            "\nRound {} of {total}: {} {victims}{shard_note}",
            outcome.round,
            outcome.fault.name()
        ),
    );
    let width = outcome.shards.iter().map(|shard| shard.name.len()).max().unwrap_or(0);
    for shard in &outcome.shards {
        let name = &shard.name;
        let cells = cells(&shard.timeline);
        line(&mut text, &format!("  {name:width$} {cells}"));
    }
    let indent = " ".repeat((-outcome.first_cell_ms / outcome.cell_ms as i64).max(0) as usize);
    line(&mut text, &format!("  {:width$} {indent}^ cells of {} ms", "", outcome.cell_ms));
    for event in &outcome.events {
        line(&mut text, &format!("  {:>9}  {}", format!("{:+} ms", event.at_ms), event.what));
    }
    for shard in &outcome.shards {
        line(&mut text, &format!("  {}", describe_writes(shard)));
    }
    if outcome.writes_to_the_frozen > 0 {
        let sent = outcome.writes_to_the_frozen;
        let executed = outcome.executed_by_the_thawed;
        line(
            &mut text,
            &format!("  of {sent} writes that waited for the frozen node it executed {executed}"),
        );
    }
    if outcome.reads_gone_backwards > 0 {
        let times = outcome.reads_gone_backwards;
        line(&mut text, &format!("  readers saw data roll back {times} times"));
    }
    for loss in &outcome.loss_reports {
        line(&mut text, &format!("  loss report: {}", describe_loss(loss)));
    }
    for problem in &outcome.problems {
        line(&mut text, &format!("  PROBLEM: {problem}"));
    }
    text.trim_end().to_owned()
}

fn line(text: &mut String, content: &str) {
    writeln!(text, "{content}").expect("writing to a String cannot fail");
}

/// Renders coloured blocks on a terminal, ASCII otherwise.
fn cells(timeline: &str) -> String {
    if !std::io::stdout().is_terminal() {
        return timeline.to_owned();
    }
    let cell = |symbol| match symbol {
        '#' => "\x1b[32m█\x1b[0m",
        '+' => "\x1b[33m█\x1b[0m",
        'x' => "\x1b[31mx\x1b[0m",
        _ => "·",
    };
    timeline.chars().map(cell).collect()
}

fn describe_writes(shard: &ShardOutcome) -> String {
    let errors: Vec<String> =
        shard.errors.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let errors = if errors.is_empty() { "none".to_owned() } else { errors.join(", ") };
    format!(
        "{}: longest pause {} ms; {} writes acknowledged, {} of them lost; errors: {errors}; {} \
         redirects",
        shard.name,
        shard.longest_gap_ms,
        shard.acknowledged,
        shard.lost_acknowledged,
        shard.redirects
    )
}

fn describe_loss(loss: &Loss) -> String {
    let Loss { epoch, taken, end, lost_bytes, exact, .. } = loss;
    match (lost_bytes, exact) {
        (0, true) => format!("epoch {epoch}: no loss at offset {end}"),
        (0, false) => format!("epoch {epoch}: no known loss at offset {end}"),
        (_, true) => format!("epoch {epoch}: {lost_bytes} bytes left behind, {taken} to {end}"),
        (_, false) => {
            format!("epoch {epoch}: at least {lost_bytes} bytes left behind, {taken} to {end}")
        }
    }
}

/// Renders the summary of all rounds.
pub(super) fn summary(summary: &Summary) -> String {
    let Summary { outage_median_ms, outage_max_ms, acknowledged, lost_acknowledged, .. } = summary;
    let stop = summary.stop_max_ms.map_or_else(String::new, |ms| format!(", ended within {ms} ms"));
    format!(
        "{} rounds of {}: write pause median {outage_median_ms} ms, longest {outage_max_ms} ms\
         {stop}; {acknowledged} writes acknowledged, {lost_acknowledged} of them lost; other shards: \
         longest pause {} ms, {} errors; {} problems",
        summary.rounds.len(),
        summary.fault.name(),
        summary.healthy_gap_max_ms,
        summary.healthy_errors,
        summary.problems
    )
}
