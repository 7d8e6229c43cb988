//! Key iteration on a node (`SCAN`) and across a cluster (`CLUSTERSCAN`).
//!
//! Both iterate slot by slot. A position within a slot is an opaque keyspace cursor. It stays valid
//! across table resizes, but only in this process, since other processes order their tables
//! differently.

use std::iter::once;

use slotward_cluster::commands::cluster::require_cluster_mode;
use slotward_commands::{
    Access, Arg, CmdError, Command, Flags, Group, KeySpec, Nesting, ProxyPolicy, parse_integer,
};
use slotward_engine::commands::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use slotward_engine::commands::rows::row;
use slotward_keyspace::DbIndex;
use slotward_resp::Args;
use slotward_topology::Route;
use slotward_types::{Slot, glob_match, slot_of, tag_of};

use super::cluster_keys;
use super::keyspace::{EXPIRED_PER_SLOT, next_visible_slot};

/// The number of `SCAN` cursor bits that hold the slot.
pub(super) const SLOT_BITS: u32 = 14;

const _: () = assert!(1 << SLOT_BITS == Slot::COUNT as u32);

const MATCH: Arg = Arg::pattern("pattern").token("MATCH").optional();
const COUNT: Arg = Arg::integer("count").token("COUNT").optional();
const TYPE: Arg = Arg::string("type").token("TYPE").optional();

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            args: &[Arg::integer("cursor"), MATCH, COUNT, TYPE.since("6.0.0")],
            complexity: "O(1) for every call",
            nesting: Nesting::LocksOnDemand,
            ..row(
                "scan",
                -2,
                Flags::READ,
                Group::Generic,
                "2.8.0",
                "Returns a batch of keys and the next cursor.",
            )
            .with_tips(&[
                "nondeterministic_output",
                "request_policy:special",
                "response_policy:special",
            ])
        },
        Handler::Async(scan),
    )
    .across_shards(|call| Box::pin(cluster_keys::scan(call))),
    NodeCommand::new(
        Command {
            // Not a key, but routed like one: the cursor contains its current slot's hash tag.
            keys: &[KeySpec::at(1, Access::NOT_KEY)],
            args: &[
                Arg::string("cursor"),
                MATCH,
                COUNT,
                TYPE,
                Arg::integer("slot").token("SLOT").optional(),
            ],
            complexity: "O(1) for every call",
            tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
            proxy: Some(ProxyPolicy::ClusterOnly),
            ..row(
                "clusterscan",
                -2,
                Flags::READ,
                Group::Generic,
                "9.1.0",
                "Returns a batch of the cluster's keys and the next cursor (Valkey command).",
            )
        },
        Handler::Async(clusterscan),
    ),
];

/// The parsed scan options.
pub(super) struct ScanOptions {
    pattern: Option<Vec<u8>>,
    pub(super) count: usize,
    type_name: Option<String>,
    /// Restricts `CLUSTERSCAN` to one slot.
    slot: Option<Slot>,
}

impl ScanOptions {
    pub(super) fn parse(argv: Args<'_>, is_cluster: bool) -> Result<ScanOptions, CmdError> {
        let mut scan = ScanOptions { pattern: None, count: 10, type_name: None, slot: None };
        let is_word = |at: usize, word: &str| argv[at].eq_ignore_ascii_case(word.as_bytes());
        let int = |at: usize| parse_integer(&argv[at]).ok_or(CmdError::NotAnInteger);
        let mut at = 2;
        while at < argv.len() {
            if is_word(at, "NOVALUES") {
                return Err(CmdError::text("ERR NOVALUES option can only be used in HSCAN"));
            }
            if at + 1 == argv.len() {
                return Err(CmdError::Syntax);
            }
            if is_word(at, "MATCH") {
                slotward_types::check_glob(&argv[at + 1])?;
                scan.pattern = Some(argv[at + 1].to_vec());
            } else if is_word(at, "COUNT") {
                let count = int(at + 1)?;
                scan.count = usize::try_from(count)
                    .ok()
                    .filter(|count| *count > 0)
                    .ok_or(CmdError::Syntax)?;
            } else if is_word(at, "TYPE") {
                scan.type_name = Some(String::from_utf8_lossy(&argv[at + 1]).into_owned());
            } else if is_cluster && is_word(at, "SLOT") {
                if scan.slot.is_some() {
                    return Err(CmdError::text("ERR SLOT option can only be specified once"));
                }
                let number = int(at + 1).ok().and_then(|number| u64::try_from(number).ok());
                let slot = number.and_then(|number| Slot::new(number).ok());
                scan.slot = Some(slot.ok_or(CmdError::text("ERR Invalid or out of range slot"))?);
            } else {
                return Err(CmdError::Syntax);
            }
            at += 2;
        }
        Ok(scan)
    }
}

/// The results collected so far.
#[derive(Default)]
pub(super) struct ScanResults {
    pub(super) keys: Vec<Vec<u8>>,
    /// The number of keys examined.
    pub(super) keys_visited: usize,
}

/// Scans a slot from `position` until `count` keys are examined. Returns the next position (0 at
/// the end), or `None` if `may_read`, checked under the slot's lock, is false.
pub(super) async fn scan_slot(
    call: &mut NodeCall<'_>,
    scan: &ScanOptions,
    (slot, position): (Slot, u64),
    found: &mut ScanResults,
    may_read: impl Fn(&NodeCall<'_>) -> bool,
) -> Option<u64> {
    let db: DbIndex = call.caller.db;
    // Check ownership and scan under a single lock acquisition.
    call.in_slot(slot, db, |view, call| {
        if !may_read(call) {
            return None;
        }
        call.node.keyspace.prefetch_for_scan(db, slot);
        if call.node.keyspace.is_due(slot, call.now) {
            view.expire_due(slot, EXPIRED_PER_SLOT);
        }
        let mut position = position;
        loop {
            position = view.scan_keys(slot, position, &mut |entry| {
                found.keys_visited += 1;
                let is_kind = |kind: &String| kind.eq_ignore_ascii_case(entry.kind.name());
                let is_match =
                    scan.pattern.as_ref().is_none_or(|pattern| glob_match(pattern, entry.key))
                        && scan.type_name.as_ref().is_none_or(is_kind);
                if is_match {
                    found.keys.push(entry.key.to_vec());
                }
            });
            if position == 0 || found.keys_visited >= scan.count {
                return Some(position);
            }
        }
    })
    .await
}

pub(super) fn reply_results(call: &mut NodeCall<'_>, cursor: &str, found: &ScanResults) {
    call.reply.array(2);
    call.reply.bulk(cursor.as_bytes());
    call.reply.array(found.keys.len());
    found.keys.iter().for_each(|key| call.reply.bulk(key));
}

pub(super) fn parse_cursor(text: &[u8]) -> Result<u64, CmdError> {
    let cursor = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(CmdError::text("ERR invalid cursor"))
}

fn next_slot(slot: Slot) -> Option<Slot> {
    Slot::new(u64::from(slot.get()) + 1).ok()
}

/// The first slot with keys at or after `from`. A script keeps the slots on the way locked, so that a
/// key cannot be renamed into one that it has passed.
async fn skip_empty_slots(call: &mut NodeCall<'_>, from: Slot) -> Option<Slot> {
    let mut used_slot = next_visible_slot(call.node, call.caller.db, from);
    while call.locked.is_some() {
        let last = used_slot.map_or(Slot::COUNT - 1, Slot::get);
        let passed = (from.get()..=last).filter_map(|number| Slot::new(number.into()).ok());
        call.extend_locks(passed).await;
        // Another client may have changed one of them before it was locked.
        let confirmed = next_visible_slot(call.node, call.caller.db, from);
        if std::mem::replace(&mut used_slot, confirmed) == confirmed {
            break;
        }
    }
    used_slot
}

fn scan<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let cursor = parse_cursor(call.arg(1))?;
        let scan = ScanOptions::parse(call.argv, false)?;
        let slot = cursor & u64::from(Slot::COUNT - 1);
        let mut slot = Slot::new(slot).expect("a masked cursor is a valid slot");
        let mut position = cursor >> SLOT_BITS;
        let mut found = ScanResults::default();
        let only_slot = scan.pattern.as_deref().and_then(slot_of_pattern);
        let cursor = loop {
            if let Some(only_slot) = only_slot {
                if slot > only_slot || call.node.hides_slot(only_slot) {
                    break 0;
                }
                if slot < only_slot {
                    (slot, position) = (only_slot, 0);
                }
            } else if position == 0 {
                match skip_empty_slots(call, slot).await {
                    Some(used_slot) => slot = used_slot,
                    None => break 0,
                }
            }
            call.extend_locks(once(slot)).await;
            let next_position =
                scan_slot(call, &scan, (slot, position), &mut found, |_| true).await;
            position = next_position.expect("every slot is readable");
            if position == 0 {
                match next_slot(slot).filter(|_| only_slot.is_none()) {
                    Some(next) => slot = next,
                    None => break 0,
                }
            }
            if found.keys_visited >= scan.count {
                assert!(
                    position < 1 << (64 - SLOT_BITS),
                    "position must leave SLOT_BITS free in the cursor"
                );
                break position << SLOT_BITS | u64::from(slot.get());
            }
        };
        reply_results(call, &cursor.to_string(), &found);
        Ok(())
    })
}

/// A `CLUSTERSCAN` cursor: a process fingerprint, a slot's hash tag, and a position in that slot.
struct ClusterCursor<'a> {
    fingerprint: &'a str,
    position: u64,
}

impl<'a> ClusterCursor<'a> {
    /// Parses `fingerprint-{tag}-position`. The slot is the hash slot of the whole text, as in
    /// routing.
    fn parse(text: &'a [u8]) -> Option<ClusterCursor<'a>> {
        let text = std::str::from_utf8(text).ok()?;
        let (rest, position) = text.rsplit_once('-')?;
        let (fingerprint, tag) = rest.split_once('-')?;
        let position = position.parse().ok()?;
        (!fingerprint.is_empty() && !tag.is_empty())
            .then_some(ClusterCursor { fingerprint, position })
    }

    /// Formats a cursor. Position 0 is valid on every node, so it needs no fingerprint.
    fn encode(fingerprint: &str, slot: Slot, position: u64) -> String {
        let tag = tag_of(slot);
        let fingerprint = if position == 0 { "0" } else { fingerprint };
        format!("{fingerprint}-{{{tag}}}-{position}")
    }
}

/// Distinguishes processes with different table orders. Never `0`.
fn fingerprint(call: &NodeCall<'_>) -> String {
    format!("{:x}", table_order(call) | 1)
}

/// Identifies the hash seed, which is chosen at startup and determines the positions.
pub(super) fn table_order(call: &NodeCall<'_>) -> u64 {
    call.node.keyspace.key(b"places").hash
}

/// The only slot that a pattern can match, if it has a literal hash tag or no wildcards at all.
pub(super) fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let mut tag_start = None;
    for (index, byte) in pattern.iter().enumerate() {
        match byte {
            b'*' | b'?' | b'[' | b'\\' => return None,
            b'{' if tag_start.is_none() => tag_start = Some(index),
            // An empty hash tag is ignored, and the whole key is hashed.
            b'}' if tag_start.is_some_and(|start| start + 1 < index) => break,
            b'}' if tag_start.is_some() => {
                let rest = &pattern[index..];
                let is_plain = !rest.iter().any(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
                return is_plain.then(|| slot_of(pattern));
            }
            _ => {}
        }
    }
    Some(slot_of(pattern))
}

/// Whether this node serves reads of the slot.
fn is_served(call: &NodeCall<'_>, slot: Slot) -> bool {
    let full_coverage = call.live.settings.cluster_require_full_coverage;
    let map = call.node.cluster.slot_map.load();
    let replica_reads =
        call.caller.readonly && !call.node.cluster.moves.replica_slots.has_left(&map, slot);
    map.route(slot, replica_reads, full_coverage) == Route::Serve
}

fn clusterscan<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        require_cluster_mode(call)?;
        let scan = ScanOptions::parse(call.argv, true)?;
        let pattern_slot = scan.pattern.as_deref().and_then(slot_of_pattern);
        let empty = ScanResults::default();
        // If `SLOT` and the pattern imply different slots, nothing can match.
        if let (Some(slot), Some(pattern_slot)) = (scan.slot, pattern_slot)
            && slot != pattern_slot
        {
            reply_results(call, "0", &empty);
            return Ok(());
        }
        let own_fingerprint = fingerprint(call);
        if call.arg(1) == b"0" {
            let first = scan.slot.or(pattern_slot).unwrap_or(Slot::ZERO);
            reply_results(call, &ClusterCursor::encode(&own_fingerprint, first, 0), &empty);
            return Ok(());
        }
        let cursor =
            ClusterCursor::parse(call.arg(1)).ok_or(CmdError::text("ERR Invalid cursor"))?;
        let mut slot = slot_of(call.arg(1));
        if scan.slot.is_some_and(|requested| requested != slot) {
            return Err(CmdError::text("ERR Cursor slot mismatch with SLOT argument"));
        }
        if let Some(pattern_slot) = pattern_slot
            && pattern_slot != slot
        {
            let next = if slot < pattern_slot {
                ClusterCursor::encode(&own_fingerprint, pattern_slot, 0)
            } else {
                "0".into()
            };
            reply_results(call, &next, &empty);
            return Ok(());
        }
        // Another process's position is meaningless here, so restart the slot.
        let mut position = if cursor.fingerprint == own_fingerprint { cursor.position } else { 0 };
        let is_single_slot = scan.slot.or(pattern_slot).is_some();
        let mut found = ScanResults::default();
        let next = loop {
            let may_read = |call: &NodeCall<'_>| is_served(call, slot);
            match scan_slot(call, &scan, (slot, position), &mut found, may_read).await {
                // The slot has moved. The client's next call is redirected.
                None => break ClusterCursor::encode(&own_fingerprint, slot, 0),
                Some(0) => {}
                Some(next_position) => {
                    break ClusterCursor::encode(&own_fingerprint, slot, next_position);
                }
            }
            let Some(following_slot) = (if is_single_slot { None } else { next_slot(slot) }) else {
                break "0".into();
            };
            position = 0;
            slot = match next_relevant_slot(call, following_slot) {
                Some(next) => next,
                None => break "0".into(),
            };
            if found.keys_visited >= scan.count || !is_served(call, slot) {
                break ClusterCursor::encode(&own_fingerprint, slot, 0);
            }
        };
        reply_results(call, &next, &found);
        Ok(())
    })
}

/// The first slot at or after `from` that has local keys or is served by another node.
fn next_relevant_slot(call: &NodeCall<'_>, from: Slot) -> Option<Slot> {
    let used_slot = call.node.keyspace.next_used_slot(call.caller.db, from);
    let mut slot = Some(from);
    while let Some(at) = slot {
        if used_slot == Some(at) || !is_served(call, at) {
            return Some(at);
        }
        slot = next_slot(at);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_hash_to_their_slots() {
        for slot in Slot::all() {
            let cursor = ClusterCursor::encode("abc", slot, 5);
            assert_eq!(slot_of(cursor.as_bytes()), slot, "{cursor}");
        }
    }

    #[test]
    fn detects_single_slot_patterns() {
        for (why, pattern, want) in [
            ("a tag", "{t}*", Some("t")),
            ("a tag after a prefix", "user:{t}:?", Some("t")),
            ("no wildcard", "key", Some("key")),
            ("a wildcard before the tag", "*{t}", None),
            ("a wildcard in the tag", "{t?}x", None),
            ("an empty tag and a wildcard", "{}*", None),
            ("an empty tag", "{}x", Some("{}x")),
            ("an unclosed tag", "{tx", Some("{tx")),
            ("an unclosed tag and a wildcard", "{tx*", None),
            ("an escape", "\\{t}", None),
        ] {
            let want = want.map(|key| slot_of(key.as_bytes()));
            assert_eq!(slot_of_pattern(pattern.as_bytes()), want, "{why}");
        }
    }

    #[test]
    fn parses_cursors() {
        for (why, text, want) in [
            ("the beginning of a slot", "0-{06S}-0", Some(("0", 0))),
            ("a place", "3^7-{t}-278035", Some(("3^7", 278_035))),
            ("a tag with a dash", "0-{a-b}-1", Some(("0", 1))),
            ("no fingerprint", "-1-{t}-0", None),
            ("no place", "0-{t}", None),
            ("a non-numeric position", "0-{t}-x", None),
            ("a number", "5", None),
        ] {
            let cursor = ClusterCursor::parse(text.as_bytes());
            assert_eq!(cursor.map(|cursor| (cursor.fingerprint, cursor.position)), want, "{why}");
        }
    }
}
