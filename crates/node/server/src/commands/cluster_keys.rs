//! `DBSIZE`, `KEYS`, `RANDOMKEY` and `SCAN` for all shards, on a cluster's proxy port.
//!
//! They are fan-out queries, which cover each slot exactly once even while slots move.

use slotward_cluster::fan_out::{self, ShardQuery, ShardReply, is_served, served_subset};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::commands::rows::SLOTS_PER_TURN;
use slotward_resp::{Args, OwnedArgs, Reply, decode_value};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, slot_of};

use super::keyspace::random_slot_async;
use super::scan::{self, SLOT_BITS, ScanOptions, ScanResults};

const FINGERPRINT_BITS: u32 = u16::BITS;

/// A `SCAN` cursor. The position is valid only in the process with the same fingerprint. Any other
/// restarts the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    slot: Slot,
    position: u64,
    fingerprint: u16,
}

impl Cursor {
    fn start_of(slot: Slot) -> Cursor {
        Cursor { slot, position: 0, fingerprint: 0 }
    }

    fn decode(number: u64) -> Cursor {
        let slot = Slot::new(number % u64::from(Slot::COUNT)).expect("the remainder is a slot");
        Cursor {
            slot,
            fingerprint: (number >> SLOT_BITS) as u16,
            position: number >> (SLOT_BITS + FINGERPRINT_BITS),
        }
    }

    fn encode(self) -> u64 {
        (self.position << FINGERPRINT_BITS | u64::from(self.fingerprint)) << SLOT_BITS
            | u64::from(self.slot.get())
    }
}

/// A query on key names.
pub(super) struct KeysQuery(Operation);

enum Operation {
    Count,
    Random,
    Scan(Cursor, ScanOptions),
}

/// One node's result.
#[derive(Default)]
pub(super) struct KeysPart {
    found: ScanResults,
    /// Where a scan stopped, if before the end of the requested slots.
    next: Option<Cursor>,
}

/// `DBSIZE` over all shards.
pub(super) async fn dbsize(call: &mut NodeCall<'_>) -> CommandResult {
    let parts = query(call, [&b"COUNT"[..]], SlotRanges::full()).await?;
    call.reply.integer(parts.iter().map(|part| part.found.keys_visited as i64).sum());
    Ok(())
}

/// `RANDOMKEY` over all shards. Each counts as much as it has keys.
pub(super) async fn randomkey(call: &mut NodeCall<'_>) -> CommandResult {
    let mut parts = query(call, [&b"RANDOM"[..]], SlotRanges::full()).await?;
    parts.retain(|part| !part.found.keys.is_empty());
    let total: usize = parts.iter().map(|part| part.found.keys_visited).sum();
    let rank = call.worker.random.borrow_mut().below(total.max(1) as u64);
    let mut end = 0;
    let chosen = parts.iter().find(|part| {
        end += part.found.keys_visited as u64;
        rank < end
    });
    call.reply.bulk_or_null(chosen.map(|part| part.found.keys[0].as_slice()));
    Ok(())
}

/// `KEYS` over all shards.
pub(super) async fn keys(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    slotward_types::check_glob(&argv[1])?;
    let count = i64::MAX.to_string();
    let request = [&b"SCAN"[..], b"0", b"MATCH", &argv[1], b"COUNT", count.as_bytes()];
    let keys = keys_of(query(call, request, SlotRanges::full()).await?);
    call.reply.array(keys.len());
    keys.iter().for_each(|key| call.reply.bulk(key));
    Ok(())
}

async fn query<'a>(
    call: &mut NodeCall<'_>,
    args: impl IntoIterator<Item = &'a [u8]>,
    slots: SlotRanges,
) -> Result<Vec<KeysPart>, CmdError> {
    let args: OwnedArgs = args.into_iter().collect();
    fan_out::query_slots(call, &KeysQuery::parse(args.as_args())?, args.as_args(), slots).await
}

fn keys_of(parts: Vec<KeysPart>) -> Vec<Vec<u8>> {
    parts.into_iter().flat_map(|part| part.found.keys).collect()
}

/// Scans one shard's range of slots after another, until enough keys have been examined.
pub(super) async fn scan(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    let mut next = Some(Cursor::decode(scan::parse_cursor(&argv[1])?));
    let count = ScanOptions::parse(argv, false)?.count;
    let mut found = ScanResults::default();
    while let Some(cursor) = next.filter(|_| found.keys_visited < count) {
        let (slots, after) = range_from(call, cursor.slot);
        let text = cursor.encode().to_string();
        let left = (count - found.keys_visited).to_string();
        let args = [b"SCAN", text.as_bytes()]
            .into_iter()
            .chain(argv.from(2).iter())
            .chain([b"COUNT", left.as_bytes()]);
        let parts = query(call, args, slots).await?;
        next = parts.iter().filter_map(|part| part.next).min().or(after.map(Cursor::start_of));
        found.keys_visited += parts.iter().map(|part| part.found.keys_visited).sum::<usize>();
        // During a slot move, another node may have gone further. A later call returns those keys.
        let is_passed =
            |key: &Vec<u8>| next.is_none_or(|next| Cursor::start_of(slot_of(key)) < next);
        found.keys.extend(keys_of(parts).into_iter().filter(is_passed));
    }
    scan::reply_results(call, &next.map_or(0, Cursor::encode).to_string(), &found);
    Ok(())
}

/// The consecutive slots from `first` that have the same owner, and the slot after them.
fn range_from(call: &NodeCall<'_>, first: Slot) -> (SlotRanges, Option<Slot>) {
    let map = call.node.cluster.slot_map.load();
    let first_number = first.get();
    let ranges = map.topology().owner_of(first).map_or(&[][..], |shard| shard.slots.ranges());
    let last = ranges
        .iter()
        .map(|(_, last)| *last)
        .find(|last| *last >= first_number)
        .unwrap_or(first_number);
    let mut slots = SlotRanges::new();
    slots.insert_range(first_number, last).expect("the range is ascending");
    (slots, Slot::new(u64::from(last) + 1).ok())
}

impl KeysQuery {
    /// Adds a slot to the result. Returns whether to go on, or `None` if the slot has moved away.
    async fn visit(
        &self,
        call: &mut NodeCall<'_>,
        slot: Slot,
        part: &mut KeysPart,
    ) -> Option<bool> {
        let node = call.node;
        let db = call.caller.db;
        let found = &mut part.found;
        let Operation::Scan(cursor, options) = &self.0 else {
            let random = call.worker.random.borrow_mut().next_u64();
            let visit = call.in_slot(slot, db, |view, _| {
                found.keys_visited += view.slot_len(slot);
                if matches!(self.0, Operation::Random) {
                    found.keys_visited = node.keyspace.dbsize(db) as usize;
                    found
                        .keys
                        .extend(view.random_in_slot(slot, random).map(|entry| entry.key.to_vec()));
                }
                is_served(node, slot).then_some(found.keys.is_empty())
            });
            return visit.await;
        };
        if found.keys_visited >= options.count {
            part.next = Some(Cursor::start_of(slot));
            return Some(false);
        }
        // A slot that migrates key by key has no stable positions, so it is returned whole.
        let fingerprint = scan::table_order(call) as u16;
        let is_open = node.cluster.open_slots.is_open(slot);
        let resumes = slot == cursor.slot && fingerprint == cursor.fingerprint && !is_open;
        let mut position = if resumes { cursor.position } else { 0 };
        loop {
            position =
                scan::scan_slot(call, options, (slot, position), found, |_| is_served(node, slot))
                    .await?;
            if position == 0 || !is_open {
                part.next = (position != 0).then_some(Cursor { slot, position, fingerprint });
                return Some(position == 0);
            }
        }
    }
}

impl ShardQuery for KeysQuery {
    const KIND: &'static str = "keys";
    type Part = KeysPart;

    fn parse(args: Args<'_>) -> Result<KeysQuery, CmdError> {
        Ok(KeysQuery(match (&args[0], args.get(1)) {
            (b"COUNT", None) => Operation::Count,
            (b"RANDOM", None) => Operation::Random,
            (b"SCAN", Some(cursor)) => Operation::Scan(
                Cursor::decode(scan::parse_cursor(cursor)?),
                ScanOptions::parse(args, false)?,
            ),
            _ => return Err(CmdError::Syntax),
        }))
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<ShardReply<KeysPart>, CmdError> {
        let retry = || Ok(ShardReply { slots: SlotRanges::new(), parts: Vec::new() });
        let node = call.node;
        let db = call.caller.db;
        let mut part = KeysPart::default();
        let slots = served_subset(node, slots);
        let role = node.role.load();
        let start = match self.0 {
            Operation::Random => random_slot_async(call)
                .and_then(|(random, _)| slots.slots().position(|slot| slot == random))
                .unwrap_or(0),
            _ => 0,
        };
        let mut next_used = Some(Slot::ZERO);
        let wraps_at = slots.count() - start;
        for (index, slot) in slots.slots().skip(start).chain(slots.slots().take(start)).enumerate()
        {
            if next_used.is_some_and(|used| used <= slot) || index == wraps_at {
                next_used = node.keyspace.next_used_slot(db, slot);
            }
            if next_used != Some(slot) {
                continue;
            }
            match self.visit(call, slot, &mut part).await {
                None => return retry(),
                Some(false) => break,
                Some(true)
                    if index % SLOTS_PER_TURN == SLOTS_PER_TURN - 1 && call.locked.is_none() =>
                {
                    tokio::task::yield_now().await
                }
                Some(true) => {}
            }
        }
        // A slot that looked empty may have moved away.
        if served_subset(node, &slots) != slots
            || !node.role.may_reply(role)
            || node.persistence.loading.is_active()
        {
            return retry();
        }
        Ok(ShardReply { slots, parts: vec![part] })
    }

    fn encode(parts: &[KeysPart]) -> Vec<u8> {
        let mut out = Reply::default();
        for KeysPart { found, next } in parts {
            out.integer(next.map_or(-1, |next| next.encode() as i64));
            out.integer(found.keys_visited as i64);
            out.integer(found.keys.len() as i64);
            found.keys.iter().for_each(|key| out.bulk(key));
        }
        out.into_buffer()
    }

    fn decode(mut bytes: &[u8]) -> Option<Vec<KeysPart>> {
        let mut parts = Vec::new();
        while !bytes.is_empty() {
            let mut value = || {
                let (value, len) = decode_value(bytes).ok()??;
                bytes = &bytes[len..];
                Some(value)
            };
            let next = u64::try_from(value()?.as_integer()?).ok().map(Cursor::decode);
            let keys_visited = value()?.as_integer()?.try_into().ok()?;
            let keys = (0..value()?.as_integer()?)
                .map(|_| Some(value()?.as_bytes()?.to_vec()))
                .collect::<Option<_>>()?;
            parts.push(KeysPart { found: ScanResults { keys, keys_visited }, next });
        }
        Some(parts)
    }
}
