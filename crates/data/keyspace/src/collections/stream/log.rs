//! A stream's entries, in blocks keyed by their first ID.

use std::collections::BTreeMap;
use std::collections::btree_map;

use slotward_types::{Defrag, Relocate};

use super::block::{self, Cursor, CursorBack, StreamEntry};
use super::id::StreamId;
use crate::collections::DefragStep;
use crate::collections::pack::{InvalidPack, PACK_BYTES_MAX, Pack};
use crate::collections::shareable::Shareable;
use crate::value::EncodingLimits;

/// A block has at most this many entries after an insertion, which bounds the cost of the next.
const INSERTION_BLOCK_ENTRIES: usize = 32;
/// Maximum encoding overhead per packed element.
const ELEMENT_OVERHEAD: usize = 10;
/// Estimated index memory per block, including overhead.
const INDEX_BYTES: usize = 64;

/// Error for an entry that is too large to store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the elements are too large for one entry")]
pub struct StreamTooLong;

/// The trim threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimThreshold {
    /// Keep this many entries (`MAXLEN`).
    Length(u64),
    /// Keep entries with at least this ID (`MINID`).
    Id(StreamId),
}

/// Trim options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// The threshold.
    pub to: TrimThreshold,
    /// Remove only whole blocks (`~`).
    pub approximate: bool,
    /// Maximum number of entries to remove; 0 means no limit.
    pub limit: u64,
}

/// A stream's entries, plus counters that also cover deleted ones.
#[derive(Debug, Default)]
pub struct StreamLog {
    blocks: BTreeMap<StreamId, Shareable<Pack>>,
    length: u64,
    /// Reported length minus actual length. A Redis 5.0 release candidate miscounted when trimming,
    /// and later versions preserve the stored length.
    length_excess: u64,
    first_id: StreamId,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    /// Total allocation size of the blocks.
    block_bytes: usize,
    /// Cached on append to the last block; invalidated by any other modification.
    tail: Option<Tail>,
}

/// Cached metadata that avoids scanning the last block.
#[derive(Debug, Clone, Copy)]
struct Tail {
    /// The block's size as a listpack, which determines when it is full.
    listpack_len: usize,
    /// Offset of the last entry, which is live.
    last_offset: usize,
    /// No other live entry has a higher ID.
    previous_id: StreamId,
}

impl Clone for StreamLog {
    fn clone(&self) -> StreamLog {
        let blocks = self.blocks.clone();
        // A clone does not inherit the original's spare capacity.
        let block_bytes = blocks.values().map(|pack| pack.allocated_bytes()).sum();
        StreamLog { blocks, block_bytes, ..*self }
    }
}

impl StreamLog {
    /// Returns a copy that shares the blocks until either log changes them.
    pub(super) fn share(&self) -> StreamLog {
        let blocks = self.blocks.iter().map(|(first, pack)| (*first, pack.share())).collect();
        StreamLog { blocks, ..*self }
    }

    /// Number of entries.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// The length reported to clients and written to files. Exceeds the actual length if the stream
    /// was loaded with an inflated count.
    pub fn reported_len(&self) -> u64 {
        self.length + self.length_excess
    }

    /// Sets the reported length to the loaded count. An empty stream always reports 0.
    pub fn set_reported_len(&mut self, reported: u64) {
        self.length_excess =
            if self.length == 0 { 0 } else { reported.saturating_sub(self.length) };
    }

    /// Whether the stream has no entries.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The id of the first entry, or 0-0.
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The highest ID ever used in this stream.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The highest explicitly deleted ID, or 0-0.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// Total number of entries ever added.
    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// Sets the counters (`XSETID`, loading). `last_id` must not be below any entry's ID.
    pub fn set_counters(&mut self, last_id: StreamId, added: u64, max_deleted_id: StreamId) {
        self.last_id = last_id;
        self.entries_added = added;
        self.max_deleted_id = max_deleted_id;
    }

    /// The auto-generated ID for an entry added at `now_ms`, or `None` if IDs are exhausted.
    pub fn next_id_at(&self, now_ms: u64) -> Option<StreamId> {
        if now_ms > self.last_id.ms { Some(StreamId::new(now_ms, 0)) } else { self.last_id.next() }
    }

    /// Appends an entry. `fields` alternates fields and values.
    ///
    /// # Errors
    /// If the entry is too large.
    ///
    /// # Panics
    /// If `id` is not greater than the last ID.
    pub fn append(
        &mut self,
        id: StreamId,
        fields: &[&[u8]],
        limits: &EncodingLimits,
    ) -> Result<(), StreamTooLong> {
        assert!(id > self.last_id, "{id} is not above {}", self.last_id);
        assert!(fields.len().is_multiple_of(2), "each field has a value");
        let payload_bytes: usize = fields.iter().map(|part| part.len()).sum();
        // Count the fields twice: a block's first entry also puts its field names in the header.
        let packed_max = 2 * payload_bytes + (fields.len() + 8) * 2 * ELEMENT_OVERHEAD;
        if payload_bytes + (fields.len() + 8) * ELEMENT_OVERHEAD > PACK_BYTES_MAX / 2 {
            return Err(StreamTooLong);
        }
        let bytes_max = match limits.stream_node_max_bytes {
            0 => PACK_BYTES_MAX,
            max => max.min(PACK_BYTES_MAX),
        };
        if let Some(mut tail) = self.blocks.last_entry() {
            let first = *tail.key();
            let pack = tail.get_mut();
            let block_len = self.tail.map_or_else(|| pack.listpack_len(), |tail| tail.listpack_len);
            let entries_max = limits.stream_node_max_entries;
            let is_full = block_len + payload_bytes >= bytes_max
                || block_len + packed_max > PACK_BYTES_MAX
                || (entries_max > 0 && block::entry_count(pack) >= entries_max as u64);
            if !is_full {
                self.block_bytes -= pack.allocated_bytes();
                let (added_bytes, last) = block::append(pack, first, id, fields);
                self.block_bytes += pack.allocated_bytes();
                let listpack_len = block_len + added_bytes;
                self.tail =
                    Some(Tail { listpack_len, last_offset: last, previous_id: self.last_id });
                self.record_append(id);
                return Ok(());
            }
        }
        let pack = block::new(fields);
        self.tail = None;
        self.block_bytes += pack.allocated_bytes();
        self.blocks.insert(id, pack.into());
        self.record_append(id);
        Ok(())
    }

    /// Like [`StreamLog::append`], for any ID above 0-0 that no entry has. Entries from another active
    /// region arrive out of order.
    ///
    /// # Errors
    ///
    /// If the entry is too large.
    pub fn insert(
        &mut self,
        id: StreamId,
        fields: &[&[u8]],
        limits: &EncodingLimits,
    ) -> Result<(), StreamTooLong> {
        if id > self.last_id {
            return self.append(id, fields, limits);
        }
        let old = self.block_of(id);
        // A full block is split evenly, so that repeated insertions leave no tiny ones.
        let count = 1 + old.map_or(0, |(_, pack)| block::live(pack) as usize);
        let is_large = old.is_some_and(|(_, pack)| {
            (1..pack.used_bytes()).contains(&limits.stream_node_max_bytes)
        });
        let blocks = count.div_ceil(INSERTION_BLOCK_ENTRIES).max(1 + usize::from(is_large));
        let limits = &EncodingLimits {
            stream_node_max_entries: count.div_ceil(blocks),
            stream_node_max_bytes: 0,
            ..limits.clone()
        };

        let mut rebuilt = StreamLog::default();
        let mut cursor = old.map(|(first, pack)| Cursor::new(first, pack));
        while let Some(entry) = cursor.as_mut().and_then(Cursor::next) {
            if rebuilt.last_id < id && id < entry.id {
                rebuilt.append(id, fields, limits)?;
            }
            let texts: Vec<Vec<u8>> =
                entry.iter().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]).collect();
            // Only a damaged dump has an entry with this ID, which cannot be appended.
            if entry.id != StreamId::MIN {
                rebuilt.append(
                    entry.id,
                    &Vec::from_iter(texts.iter().map(Vec::as_slice)),
                    limits,
                )?;
            }
        }
        if rebuilt.last_id < id {
            rebuilt.append(id, fields, limits)?;
        }

        if let Some((first, _)) = old {
            self.drop_block(first);
        }
        self.tail = None;
        self.length = self.length + rebuilt.length + 1 - count as u64;
        self.entries_added = self.entries_added.saturating_add(1).min(i64::MAX as u64);
        self.block_bytes += rebuilt.block_bytes;
        self.blocks.extend(rebuilt.blocks);
        self.refresh_first_id();
        Ok(())
    }

    fn record_append(&mut self, id: StreamId) {
        self.length += 1;
        self.entries_added = self.entries_added.saturating_add(1).min(i64::MAX as u64);
        self.last_id = id;
        if self.length == 1 {
            self.first_id = id;
        }
    }

    /// Returns the block whose range covers `id`.
    fn block_of(&self, id: StreamId) -> Option<(StreamId, &Pack)> {
        self.blocks.range(..=id).next_back().map(|(first, pack)| (*first, &**pack))
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    /// Whether there is an entry with this id.
    pub fn contains(&self, id: StreamId) -> bool {
        self.get(id).is_some()
    }

    /// Deletes an entry by ID. Returns whether it existed.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let Some((first, pack)) = self.blocks.range_mut(..=id).next_back() else { return false };
        let first = *first;
        let Some(at) = block::find(first, pack, id) else { return false };
        if block::live(pack) == 1 {
            self.drop_block(first);
        } else {
            self.block_bytes -= pack.allocated_bytes();
            block::remove(pack, &[at]);
            self.block_bytes += pack.allocated_bytes();
            self.tail = None;
        }
        self.length -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id {
            self.refresh_first_id();
        }
        true
    }

    fn drop_block(&mut self, first: StreamId) {
        let pack = self.blocks.remove(&first).expect("the block exists");
        self.tail = None;
        self.block_bytes -= pack.allocated_bytes();
    }

    fn refresh_first_id(&mut self) {
        if self.length == 0 {
            self.length_excess = 0;
        }
        let first = self.range(StreamId::MIN, StreamId::MAX).next();
        self.first_id = first.map_or(StreamId::MIN, |entry| entry.id);
    }

    /// Trims the log and returns the number of entries removed. `may_remove`, if given, is called
    /// for each candidate, which makes even an approximate trim split blocks. Blocks after
    /// `last_candidate` are not examined.
    pub(super) fn trim(
        &mut self,
        trim: &Trim,
        last_candidate: StreamId,
        mut may_remove: Option<&mut dyn FnMut(StreamId) -> bool>,
    ) -> u64 {
        let mut removed = 0;
        let mut from = StreamId::MIN;
        loop {
            let mut blocks = self.blocks.range(from..);
            let Some((&first, pack)) = blocks.next() else { break };
            let live = block::live(pack);
            let over_limit = trim.limit != 0 && removed + live > trim.limit;
            if first > last_candidate
                || over_limit
                || matches!(trim.to, TrimThreshold::Length(max) if self.length <= max)
            {
                break;
            }
            let whole_block = match trim.to {
                TrimThreshold::Length(max) => self.length - live >= max,
                TrimThreshold::Id(id) => {
                    blocks.next().is_some_and(|(next, _)| *next <= id)
                        || block::is_below(first, pack, id)
                }
            };
            if !whole_block && trim.approximate && may_remove.is_none() {
                break;
            }
            let trimmed = match &mut may_remove {
                None if whole_block => {
                    self.drop_block(first);
                    self.length -= live;
                    live
                }
                None => self.trim_block(first, trim.to, &mut |_| true),
                Some(may_remove) => {
                    let trimmed = self.trim_block(first, trim.to, may_remove);
                    if whole_block && trimmed == live {
                        self.drop_block(first);
                    }
                    trimmed
                }
            };
            removed += trimmed;
            if !whole_block {
                break;
            }
            let Some(next) = first.next() else { break };
            from = next;
        }
        if removed > 0 {
            self.refresh_first_id();
        }
        removed
    }

    /// Removes the block's leading entries up to the trim threshold.
    fn trim_block(
        &mut self,
        first: StreamId,
        to: TrimThreshold,
        may_remove: &mut dyn FnMut(StreamId) -> bool,
    ) -> u64 {
        let mut remaining = self.length;
        let pack = self.blocks.get_mut(&first).expect("the block exists");
        let mut offsets = Vec::new();
        let mut cursor = block::Cursor::new(first, pack);
        while let Some(entry) = cursor.next() {
            let is_done = match to {
                TrimThreshold::Id(min) => entry.id >= min,
                TrimThreshold::Length(max) => remaining <= max,
            };
            if is_done {
                break;
            }
            if may_remove(entry.id) {
                offsets.push(entry.offset());
                remaining -= 1;
            }
        }
        let trimmed = offsets.len() as u64;
        // As in Redis, a block left with only tombstones is kept and counts as partly filled.
        if trimmed > 0 {
            self.block_bytes -= pack.allocated_bytes();
            block::remove(pack, &offsets);
            self.block_bytes += pack.allocated_bytes();
            self.tail = None;
        }
        self.length -= trimmed;
        trimmed
    }

    /// The entries in `start..=end`.
    pub fn range(&self, start: StreamId, end: StreamId) -> Entries<'_> {
        // Readers that keep up ask for what follows the last entry, or the one before.
        if let Some(tail) = self.tail.filter(|tail| start > tail.previous_id)
            && let Some((first, pack)) = self.blocks.last_key_value()
        {
            let current = Some(Cursor::new(*first, pack).starting_at(tail.last_offset));
            return Entries { blocks: btree_map::Range::default(), current, start, end };
        }
        Entries { blocks: self.blocks_between(start, end), current: None, start, end }
    }

    /// The blocks that may have entries in `start..=end`.
    fn blocks_between(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> btree_map::Range<'_, StreamId, Shareable<Pack>> {
        let from = self.block_of(start).map_or(start, |(first, _)| first);
        if from <= end { self.blocks.range(from..=end) } else { btree_map::Range::default() }
    }

    /// The entries in `start..=end`, in reverse order.
    pub fn range_back(&self, start: StreamId, end: StreamId) -> EntriesBack<'_> {
        let reaches_tail = self.blocks.last_key_value().is_some_and(|(first, _)| *first <= end);
        let last = self.tail.filter(|_| reaches_tail).map(|tail| tail.last_offset);
        EntriesBack {
            blocks: self.blocks_between(start, end),
            current: None,
            last_offset: last,
            start,
            end,
        }
    }

    /// The number of entries ever added up to `id`, if it can be determined.
    pub fn position_of(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if id > self.last_id {
            return None;
        }
        if self.length == 0 || id == self.last_id {
            return Some(self.entries_added);
        }
        let has_no_gaps =
            self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id;
        match id.cmp(&self.first_id) {
            std::cmp::Ordering::Less if has_no_gaps => {
                Some(self.entries_added.saturating_sub(self.reported_len()))
            }
            std::cmp::Ordering::Equal if has_no_gaps => {
                Some(self.entries_added.saturating_sub(self.reported_len()) + 1)
            }
            _ => None,
        }
    }

    /// Whether an explicit deletion left a gap in the remaining entries at or after `start`.
    pub fn has_gaps_from(&self, start: StreamId) -> bool {
        self.length > 0
            && self.max_deleted_id != StreamId::MIN
            && self.first_id <= self.max_deleted_id
            && start <= self.max_deleted_id
    }

    /// Number of blocks.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The blocks with their first IDs, for RDB serialization.
    pub fn blocks(&self) -> impl ExactSizeIterator<Item = (StreamId, &Pack)> {
        self.blocks.iter().map(|(first, pack)| (*first, &**pack))
    }

    /// Validates and appends an untrusted block.
    ///
    /// # Errors
    /// If the block is malformed or out of order.
    pub fn push_block(&mut self, first: StreamId, bytes: &[u8]) -> Result<(), InvalidPack> {
        let pack = Pack::from_untrusted(bytes)?;
        let last = block::validate(first, &pack)?;
        if !self.blocks.is_empty() && first <= self.last_id {
            return Err(InvalidPack);
        }
        let live = block::live(&pack);
        self.last_id = last;
        self.length += live;
        self.block_bytes += pack.allocated_bytes();
        self.blocks.insert(first, pack.into());
        self.tail = None;
        if live > 0 && self.length == live {
            self.refresh_first_id();
        }
        Ok(())
    }

    /// Appends the blocks of a log that was built by [`StreamLog::push_block`].
    ///
    /// # Errors
    /// If they do not follow the last ID. The log is left unchanged.
    pub fn append_log(&mut self, other: StreamLog) -> Result<(), InvalidPack> {
        let Some((&first, _)) = other.blocks.first_key_value() else { return Ok(()) };
        let last_block = self.blocks.last_key_value();
        // A loaded last ID may be below the deleted entries of the last block.
        let block_end = last_block.map(|(first, pack)| block::last_id(*first, pack));
        let is_new = last_block.is_none() && self.last_id == StreamId::MIN;
        if !is_new && first <= self.last_id.max(block_end.unwrap_or_default()) {
            return Err(InvalidPack);
        }
        if self.length == 0 {
            self.first_id = other.first_id;
        }
        self.last_id = other.last_id;
        self.length += other.length;
        // A reported length must stay loadable.
        self.length_excess = 0;
        self.entries_added = self.entries_added.saturating_add(other.length).min(i64::MAX as u64);
        self.block_bytes += other.block_bytes;
        // `BTreeMap::append` would rebuild the whole tree.
        self.blocks.extend(other.blocks);
        self.tail = None;
        Ok(())
    }

    /// Estimated heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.block_bytes + self.blocks.len() * INDEX_BYTES
    }

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        let from = StreamId { ms: (step.position >> 64) as u64, seq: step.position as u64 };
        let mut blocks = self.blocks.range_mut(from..);
        blocks.by_ref().take(step.budget.div_ceil(4)).for_each(|(_, block)| block.relocate(defrag));
        blocks.next().map(|(id, _)| u128::from(id.ms) << 64 | u128::from(id.seq))
    }
}

/// Entries of a stream, ascending.
#[derive(Clone)]
pub struct Entries<'a> {
    blocks: btree_map::Range<'a, StreamId, Shareable<Pack>>,
    current: Option<Cursor<'a>>,
    start: StreamId,
    end: StreamId,
}

impl<'a> Iterator for Entries<'a> {
    type Item = StreamEntry<'a>;

    fn next(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            while let Some(entry) = self.current.as_mut().and_then(Cursor::next) {
                if entry.id > self.end {
                    return None;
                }
                if entry.id >= self.start {
                    return Some(entry);
                }
            }
            let (first, pack) = self.blocks.next()?;
            self.current = Some(Cursor::new(*first, pack));
        }
    }
}

/// Entries of a stream, descending.
pub struct EntriesBack<'a> {
    blocks: btree_map::Range<'a, StreamId, Shareable<Pack>>,
    current: Option<CursorBack<'a>>,
    /// Offset of the last entry in the first block visited, if known.
    last_offset: Option<usize>,
    start: StreamId,
    end: StreamId,
}

impl<'a> Iterator for EntriesBack<'a> {
    type Item = StreamEntry<'a>;

    fn next(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            while let Some(entry) = self.current.as_mut().and_then(CursorBack::next) {
                if entry.id < self.start {
                    return None;
                }
                if entry.id <= self.end {
                    return Some(entry);
                }
            }
            let (first, pack) = self.blocks.next_back()?;
            self.current = Some(Cursor::new(*first, pack).backwards(self.last_offset.take()));
        }
    }
}
