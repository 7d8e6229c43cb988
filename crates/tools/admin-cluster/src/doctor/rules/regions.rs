//! The rules for a cluster with a second region.

use super::{Diagnostics, Facts, Level, RuleHit, hit_if_any, nodes_matching};

const LAG_MS_MAX: i64 = 10_000;
/// The outage that a full region log should at least cover.
const LOG_SECONDS_MIN: u64 = 600;
const STABLE_AGE_MS_MAX: u64 = 15_000;
const ACTIVE_ADVICE: &str = "slotward cluster regions shows each region. Remove a lost one with slotward cluster leave --region NAME --force (docs/operate/active-active.md).";
const ADVICE: &str = "slotward cluster regions shows both sides (docs/operate/regions.md).";

/// A finding with the first error that the matching nodes report.
fn with_cause(
    facts: &Facts,
    level: Level,
    what: &str,
    matches: fn(&Diagnostics) -> bool,
) -> Vec<RuleHit> {
    let mut errors = facts
        .reachable()
        .filter(|(_, node)| matches(node))
        .map(|(_, node)| node.text("region_error"));
    let what = errors
        .find(|error| !error.is_empty())
        .map_or(what.to_owned(), |error| format!("{what}: {error}"));
    let advice = if is_active(facts) { ACTIVE_ADVICE } else { ADVICE };
    Vec::from_iter(hit_if_any(level, what, nodes_matching(facts, matches), advice))
}

fn is_active(facts: &Facts) -> bool {
    facts.reachable().any(|(_, node)| !node.text("region_conflicts").is_empty())
}

pub(super) fn stopped(facts: &Facts) -> Vec<RuleHit> {
    let is_undecided = |node: &Diagnostics| {
        node.text("region_role") == "yielding" && !node.text("region_error").is_empty()
    };
    let mut hits = with_cause(
        facts,
        Level::Serious,
        if is_active(facts) {
            "slots have stopped merging the other region's writes"
        } else {
            "slots have stopped following the primary region"
        },
        |node| node.number("region_slots_stopped") > 0,
    );
    hits.extend(with_cause(
        facts,
        Level::Serious,
        "writes are refused until a switch between regions is decided",
        is_undecided,
    ));
    hits.extend(with_cause(
        facts,
        Level::Serious,
        "slots exchange no writes with any region",
        |node| node.number("region_slots_unconfirmed") > 0 && !node.text("region_error").is_empty(),
    ));
    hits
}

pub(super) fn link(facts: &Facts) -> Vec<RuleHit> {
    let is_behind = |node: &Diagnostics| node.number("region_slots_stopped") == 0 && lags(node);
    let has_other_problem = |node: &Diagnostics| {
        node.number("region_slots_stopped") == 0
            && !lags(node)
            && !node.text("region_error").is_empty()
    };
    let mut hits = with_cause(
        facts,
        Level::Warning,
        if is_active(facts) {
            "the other region's writes are late or missing"
        } else {
            "the follower region is behind or disconnected"
        },
        is_behind,
    );
    hits.extend(with_cause(
        facts,
        Level::Warning,
        "replication between regions has a problem",
        has_other_problem,
    ));
    hits
}

/// Metadata is kept until all active regions have acknowledged a write.
pub(super) fn metadata(facts: &Facts) -> Vec<RuleHit> {
    let is_held = |node: &Diagnostics| node.number("region_stable_age_ms") > STABLE_AGE_MS_MAX;
    let mut hits = with_cause(
        facts,
        Level::Warning,
        "metadata accumulates, because the active regions do not acknowledge each other's writes",
        is_held,
    );
    hits.extend(with_cause(
        facts,
        Level::Serious,
        "writes are refused until the region has left",
        |node| node.text("region_role") == "leaving",
    ));
    hits
}

pub(super) fn conflicts(facts: &Facts) -> Vec<RuleHit> {
    let count: u64 = facts.reachable().map(|(_, node)| node.number("region_conflicts")).sum();
    let nodes = nodes_matching(facts, |node| node.number("region_conflicts") > 0);
    Vec::from_iter(hit_if_any(
        Level::Hint,
        format!("{count} values have lost against a concurrent write in another region"),
        nodes,
        "If that is not intended, write each key in one region (docs/operate/active-active.md).",
    ))
}

fn lags(node: &Diagnostics) -> bool {
    node.text("region_lag_ms").parse().is_ok_and(|lag| !(0..=LAG_MS_MAX).contains(&lag))
        || node.text("region_links") == "0"
        || node.number("region_slots_behind") > 0
}

pub(super) fn short_log(facts: &Facts) -> Vec<RuleHit> {
    let is_short = |node: &Diagnostics| {
        node.number("region_log_full") == 1 && node.number("region_log_seconds") < LOG_SECONDS_MIN
    };
    let what =
        "the region log covers less than 10 minutes: after a longer outage, slots are copied again";
    Vec::from_iter(hit_if_any(
        Level::Warning,
        what,
        nodes_matching(facts, is_short),
        "Raise region-log-size, or free disk space.",
    ))
}

pub(super) fn missing_port(facts: &Facts) -> Vec<RuleHit> {
    let nodes = nodes_matching(facts, |node| {
        !node.text("region_peer").is_empty() && node.number("region_port") == 0
    });
    let what = "nodes have no region-port, so they cannot reach the other region as masters";
    Vec::from_iter(hit_if_any(
        Level::Warning,
        what,
        nodes,
        "Set region-port and its certificates, and restart them.",
    ))
}
