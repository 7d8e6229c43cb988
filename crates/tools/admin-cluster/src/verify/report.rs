//! The result of `verify`, as text or JSON.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use slotward_admin_client::output::print_line;
use slotward_topology::SlotRanges;
use slotward_verify::{Difference, DifferenceKind};

use super::nodes::Layout;

pub(super) const EXIT_INCOMPLETE: u8 = 2;
/// The text shows this many keys and slot ranges per node. JSON has all that were found.
const SHOWN_MAX: usize = 50;

/// What is known about one node's copy.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) compared: SlotRanges,
    /// The number of the master's keys in those slots.
    pub(super) key_count: u64,
    pub(super) differing: SlotRanges,
    pub(super) keys: Vec<Difference>,
    pub(super) has_more_keys: bool,
    /// The last reason for which slots could not be compared.
    pub(super) problem: Option<String>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Equal,
    Different,
    Incomplete,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    result: Verdict,
    nodes: Vec<NodeReport>,
    /// What could not be compared, and why.
    not_compared: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeReport {
    node: String,
    slots_compared: usize,
    keys_compared: u64,
    differing_slots: SlotRanges,
    differing_keys: Vec<KeyReport>,
    has_more_keys: bool,
}

#[derive(Serialize)]
struct KeyReport {
    slot: u16,
    db: u16,
    /// With escapes for quotes, and for bytes that are not printable ASCII.
    key: String,
    difference: DifferenceKind,
}

impl Report {
    pub(super) fn new(layout: &Layout, mut findings: BTreeMap<String, Findings>) -> Report {
        let mut not_compared = Vec::from_iter(layout.peer_error.clone());
        for copy in &layout.copies {
            let found = findings.entry(copy.name()).or_default();
            let mut left = copy.member.slots.clone();
            left.remove(&found.compared);
            if !left.is_empty() {
                let why = found.problem.as_deref().unwrap_or("they have no master");
                not_compared.push(format!("{} of {}: {why}", describe_slots(&left), copy.name()));
            }
        }
        for source in layout.sources.iter().filter(|_| layout.peer_error.is_none()) {
            if !layout.copies.iter().any(|copy| copy.member.slots.intersects(&source.member.slots))
            {
                not_compared.push(format!("{}: it has no replica", source.name()));
            }
        }
        let result = if findings.values().any(|found| !found.differing.is_empty()) {
            Verdict::Different
        } else if not_compared.is_empty() {
            Verdict::Equal
        } else {
            Verdict::Incomplete
        };
        findings.retain(|_, found| !found.compared.is_empty());
        let nodes =
            findings.into_iter().map(|(name, found)| NodeReport::new(name, found)).collect();
        Report { result, nodes, not_compared }
    }

    pub(super) fn print(&self, as_json: bool) -> anyhow::Result<ExitCode> {
        let (status, verdict) = match self.result {
            Verdict::Equal => (ExitCode::SUCCESS, "All copies are equal."),
            Verdict::Different => (ExitCode::FAILURE, "The data differs."),
            Verdict::Incomplete => (
                EXIT_INCOMPLETE.into(),
                "No difference was found, but not everything was compared.",
            ),
        };
        if as_json {
            print_line(&serde_json::to_string(self)?)?;
            return Ok(status);
        }
        let mut lines: Vec<String> = self.nodes.iter().flat_map(NodeReport::lines).collect();
        lines.extend(self.not_compared.iter().map(|what| format!("Not compared: {what}")));
        lines.push(verdict.to_owned());
        print_line(&lines.join("\n"))?;
        Ok(status)
    }
}

impl NodeReport {
    fn new(node: String, findings: Findings) -> NodeReport {
        let describe = |key: Difference| KeyReport {
            slot: key.slot.get(),
            db: key.db,
            key: key.name.escape_ascii().to_string(),
            difference: key.kind,
        };
        NodeReport {
            node,
            slots_compared: findings.compared.count(),
            keys_compared: findings.key_count,
            differing_slots: findings.differing,
            differing_keys: findings.keys.into_iter().map(describe).collect(),
            has_more_keys: findings.has_more_keys,
        }
    }

    fn lines(&self) -> Vec<String> {
        let NodeReport { node, keys_compared, slots_compared, .. } = self;
        if self.differing_slots.is_empty() {
            return vec![format!("{node}: equal, {keys_compared} keys in {slots_compared} slots")];
        }
        let mut lines =
            vec![format!("{node}: differs in {}", describe_slots(&self.differing_slots))];
        for KeyReport { slot, db, key, difference } in self.differing_keys.iter().take(SHOWN_MAX) {
            let what = match difference {
                DifferenceKind::Missing => "is missing",
                DifferenceKind::Extra => "is not on the master",
                DifferenceKind::Value => "has another value",
                DifferenceKind::Ttl => "has another TTL",
            };
            lines.push(format!("  slot {slot}, database {db}: \"{key}\" {what}"));
        }
        if self.differing_keys.len() > SHOWN_MAX {
            lines.push(format!(
                "  --json lists {} more keys.",
                self.differing_keys.len() - SHOWN_MAX
            ));
        }
        if self.has_more_keys {
            lines.push("  Not all keys that differ could be listed.".to_owned());
        } else if self.differing_keys.is_empty() {
            lines.push("  The keys have since been overwritten or removed.".to_owned());
        }
        lines
    }
}

fn describe_slots(slots: &SlotRanges) -> String {
    match slots.count() {
        1 => format!("slot {slots}"),
        count if slots.ranges().len() > SHOWN_MAX => format!("{count} slots"),
        _ => format!("slots {slots}"),
    }
}
