//! A stream block: consecutive entries in one pack, with the same element layout as in Redis.
//!
//! ```text
//! live | deleted | count of fields | field … | 0             header (Redis's master entry)
//! flags | ms | seq | value … | lp-count                      an entry with those fields
//! flags | ms | seq | count | (field | value) … | lp-count    an entry with its own fields
//! ```
//!
//! `ms` and `seq` are deltas from the block's first ID, which is its key in the stream. `lp-count`
//! is the number of preceding elements in the entry. A deleted entry stays in place as a flagged
//! tombstone. The layout must match Redis because it appears in RDB files and because block
//! boundaries determine the result of approximate trimming.

use super::id::StreamId;
use crate::collections::codec;
use crate::collections::item::{Item, Needle};
use crate::collections::pack::{InvalidPack, Pack};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// A block's header.
#[derive(Debug, Clone, Copy)]
struct BlockHeader {
    live: u64,
    deleted: u64,
    field_count: usize,
    /// Offset of the first common field.
    fields_at: usize,
}

#[inline(always)]
fn read_int(bytes: &[u8], at: usize) -> (i64, usize) {
    // Flags, counts and most deltas are stored as one byte.
    match bytes[at] {
        small @ 0..=0x7f => (small.into(), at + 1),
        _ => read_wide_int(bytes, at),
    }
}

fn read_wide_int(bytes: &[u8], at: usize) -> (i64, usize) {
    let (item, next) = codec::read_bare(bytes, at);
    (item.as_int().expect("block metadata is an integer"), next)
}

fn header(pack: &Pack) -> BlockHeader {
    let bytes = pack.raw_bytes();
    let (live, at) = read_int(bytes, pack.start());
    let (deleted, at) = read_int(bytes, at);
    let (fields, fields_at) = read_int(bytes, at);
    BlockHeader {
        live: live as u64,
        deleted: deleted as u64,
        field_count: fields as usize,
        fields_at,
    }
}

/// Offset of the first entry.
fn entries_at(pack: &Pack, header: &BlockHeader) -> usize {
    // The inclusive range also skips the zero that terminates the common fields.
    (0..=header.field_count).fold(header.fields_at, |at, _| pack.skip(at))
}

/// Number of live entries.
pub(super) fn live(pack: &Pack) -> u64 {
    header(pack).live
}

/// Number of entries, including tombstones.
pub(super) fn entry_count(pack: &Pack) -> u64 {
    let header = header(pack);
    header.live + header.deleted
}

/// Creates a block with one entry. `fields` alternates fields and values.
pub(super) fn new(fields: &[&[u8]]) -> Pack {
    let mut pack = Pack::new();
    let names = fields.iter().step_by(2).map(|field| Item::of(field));
    let header = [Item::Int(1), Item::Int(0), Item::Int(names.len() as i64)];
    pack.append(header.into_iter().chain(names).chain([Item::Int(0)]));
    push(&mut pack, SAME_FIELDS, StreamId::MIN, StreamId::MIN, fields);
    pack
}

/// Appends an entry whose ID is greater than all in the block. Returns the growth in listpack bytes
/// and the entry's offset.
pub(super) fn append(
    pack: &mut Pack,
    first_id: StreamId,
    id: StreamId,
    fields: &[&[u8]],
) -> (usize, usize) {
    let header = header(pack);
    let mut at = header.fields_at;
    let same_fields = fields.len() / 2 == header.field_count
        && fields.iter().step_by(2).all(|field| {
            let (common, next) = pack.read(at);
            at = next;
            Needle::new(field).matches(common)
        });
    let live = Item::Int(header.live as i64);
    let new_live = Item::Int(header.live as i64 + 1);
    pack.replace(pack.start(), new_live);
    let offset = pack.end();
    let entry_bytes = push(pack, if same_fields { SAME_FIELDS } else { 0 }, first_id, id, fields);
    (codec::encoded_len(new_live) - codec::encoded_len(live) + entry_bytes, offset)
}

fn push(pack: &mut Pack, flags: i64, first_id: StreamId, id: StreamId, fields: &[&[u8]]) -> usize {
    let ms = id.ms.wrapping_sub(first_id.ms);
    let seq = id.seq.wrapping_sub(first_id.seq);
    let count = fields.len() / 2;
    let header = [Item::Int(flags), Item::Int(ms as i64), Item::Int(seq as i64)].into_iter();
    if flags & SAME_FIELDS != 0 {
        let values = fields.iter().skip(1).step_by(2).map(|value| Item::of(value));
        pack.append(header.chain(values).chain([Item::Int(count as i64 + 3)]))
    } else {
        let pairs = fields.iter().map(|text| Item::of(text));
        let header = header.chain([Item::Int(count as i64)]);
        pack.append(header.chain(pairs).chain([Item::Int(2 * count as i64 + 4)]))
    }
}

/// A borrowed stream entry.
#[derive(Clone, Copy)]
pub struct StreamEntry<'a> {
    /// The entry ID.
    pub id: StreamId,
    /// The block.
    bytes: &'a [u8],
    /// Offset of the entry's flags.
    at: usize,
    flags: i64,
    pairs: usize,
    /// Offset of the field names: in the block header, or interleaved with the values.
    fields_at: usize,
    /// Offset of the entry's data, after its numeric header.
    data_at: usize,
}

impl<'a> StreamEntry<'a> {
    /// Number of field/value pairs.
    pub fn pairs(&self) -> usize {
        self.pairs
    }

    /// Iterates over fields and values.
    pub fn iter(&self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> + use<'a> {
        let bytes = self.bytes;
        let same_fields = self.flags & SAME_FIELDS != 0;
        let mut field_at = self.fields_at;
        let mut value_at = self.data_at;
        (0..self.pairs).map(move |_| {
            let (field, after) =
                codec::read_bare(bytes, if same_fields { field_at } else { value_at });
            let (value, next) = codec::read_bare(bytes, if same_fields { value_at } else { after });
            field_at = after;
            value_at = next;
            (field, value)
        })
    }

    /// The entry's offset in the block, for [`remove`].
    pub(super) fn offset(&self) -> usize {
        self.at
    }

    fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// The entry's end offset.
    fn end(&self) -> usize {
        let data_elements = if self.flags & SAME_FIELDS != 0 { self.pairs } else { 2 * self.pairs };
        (0..=data_elements).fold(self.data_at, |at, _| codec::skip_bare(self.bytes, at))
    }
}

impl std::fmt::Debug for StreamEntry<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ", self.id)?;
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Iterates over a block's live entries.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    bytes: &'a [u8],
    first_id: StreamId,
    header: BlockHeader,
    /// Start and end offsets of the remaining entries.
    front: usize,
    end: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(first_id: StreamId, pack: &'a Pack) -> Cursor<'a> {
        let header = header(pack);
        Cursor {
            bytes: pack.raw_bytes(),
            first_id,
            header,
            front: entries_at(pack, &header),
            end: pack.end(),
        }
    }

    /// Skips the entries before the one at this offset.
    pub(super) fn starting_at(self, offset: usize) -> Cursor<'a> {
        Cursor { front: offset, ..self }
    }

    fn read(&self, at: usize) -> StreamEntry<'a> {
        let (flags, next) = read_int(self.bytes, at);
        let (ms, next) = read_int(self.bytes, next);
        let (seq, next) = read_int(self.bytes, next);
        let first_id = self.first_id;
        let id = StreamId::new(
            first_id.ms.wrapping_add(ms as u64),
            first_id.seq.wrapping_add(seq as u64),
        );
        let (pairs, fields_at, data_at) = if flags & SAME_FIELDS != 0 {
            (self.header.field_count, self.header.fields_at, next)
        } else {
            let (pairs, data_at) = read_int(self.bytes, next);
            (pairs as usize, data_at, data_at)
        };
        StreamEntry { id, bytes: self.bytes, at, flags, pairs, fields_at, data_at }
    }

    fn next_stored(&mut self) -> Option<StreamEntry<'a>> {
        (self.front < self.end).then(|| {
            let entry = self.read(self.front);
            self.front = entry.end();
            entry
        })
    }

    /// Returns the next live entry.
    pub(super) fn next(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            let entry = self.next_stored()?;
            if !entry.is_deleted() {
                return Some(entry);
            }
        }
    }

    /// Iterates over the remaining entries in reverse. `last` is the last entry's offset, if known.
    pub(super) fn backwards(self, last: Option<usize>) -> CursorBack<'a> {
        CursorBack { cursor: self, last, offsets: None }
    }

    /// Offsets of the remaining live entries.
    fn offsets(mut self) -> Vec<u32> {
        let mut offsets = Vec::with_capacity((self.header.live as usize).min(256));
        while let Some(entry) = self.next() {
            offsets.push(entry.at as u32);
        }
        offsets
    }
}

/// Iterates over a block's live entries in reverse. A block can only be read forwards, so all
/// offsets are collected first, unless only a last entry with a known offset is needed.
#[derive(Clone)]
pub(super) struct CursorBack<'a> {
    cursor: Cursor<'a>,
    /// Offset of the last entry, if known.
    last: Option<usize>,
    /// Offsets of the remaining entries, collected lazily.
    offsets: Option<Vec<u32>>,
}

impl<'a> CursorBack<'a> {
    /// Returns the last remaining entry.
    pub(super) fn next(&mut self) -> Option<StreamEntry<'a>> {
        let at = match (&mut self.offsets, self.last) {
            (Some(offsets), _) => offsets.pop()? as usize,
            (None, None) => self.offsets.insert(self.cursor.offsets()).pop()? as usize,
            (None, Some(last)) => {
                let entry = self.cursor.read(last);
                // Only the entries before `last` remain.
                self.cursor.end = last;
                self.last = None;
                return Some(entry);
            }
        };
        Some(self.cursor.read(at))
    }
}

/// The ID of the block's last entry, including tombstones.
pub(super) fn last_id(first_id: StreamId, pack: &Pack) -> StreamId {
    let mut cursor = Cursor::new(first_id, pack);
    std::iter::from_fn(|| cursor.next_stored()).last().map_or(first_id, |entry| entry.id)
}

/// Whether all of the block's entries, including tombstones, have a lower ID.
pub(super) fn is_below(first_id: StreamId, pack: &Pack, id: StreamId) -> bool {
    let mut cursor = Cursor::new(first_id, pack);
    std::iter::from_fn(|| cursor.next_stored()).all(|entry| entry.id < id)
}

/// Offset of the live entry with this ID.
pub(super) fn find(first_id: StreamId, pack: &Pack, id: StreamId) -> Option<usize> {
    let mut cursor = Cursor::new(first_id, pack);
    std::iter::from_fn(|| cursor.next())
        .take_while(|entry| entry.id <= id)
        .find(|entry| entry.id == id)
        .map(|entry| entry.at)
}

/// Marks the live entries at `offsets` (ascending) as deleted.
pub(super) fn remove(pack: &mut Pack, offsets: &[usize]) {
    let before = header(pack);
    for &at in offsets {
        let (flags, _) = read_int(pack.raw_bytes(), at);
        debug_assert_eq!(flags & DELETED, 0, "entry must not be deleted twice");
        // All flags fit in one byte, so no offset shifts.
        pack.replace(at, Item::Int(flags | DELETED));
    }
    let count = offsets.len() as u64;
    pack.replace(pack.start(), Item::Int((before.live - count) as i64));
    let deleted_at = pack.skip(pack.start());
    pack.replace(deleted_at, Item::Int((before.deleted + count) as i64));
}

/// Validates all block invariants that this module relies on. Returns the last entry's ID.
pub(super) fn validate(first_id: StreamId, pack: &Pack) -> Result<StreamId, InvalidPack> {
    let end = pack.end();
    let item = |at: usize| if at < end { Ok(pack.read(at)) } else { Err(InvalidPack) };
    let number = |at: usize| {
        let (item, next) = item(at)?;
        Ok((item.as_int().ok_or(InvalidPack)?, next))
    };
    let count_at = |at: usize| {
        let (count, next) = number(at)?;
        Ok((usize::try_from(count).map_err(|_| InvalidPack)?, next))
    };
    let skip = |count: usize, mut at: usize| {
        for _ in 0..count {
            at = if at < end { pack.skip(at) } else { return Err(InvalidPack) };
        }
        Ok(at)
    };
    let (live, at) = count_at(pack.start())?;
    let (deleted, at) = count_at(at)?;
    let (fields, at) = count_at(at)?;
    let at = skip(fields, at)?;
    let (zero, mut at) = number(at)?;
    if zero != 0 {
        return Err(InvalidPack);
    }
    let mut live_found = 0;
    let mut deleted_found = 0;
    let mut last = None;
    while at < end {
        let (flags, next) = number(at)?;
        // `remove` rewrites the flags in place.
        if next != at + 1 {
            return Err(InvalidPack);
        }
        let (ms, next) = number(next)?;
        let (seq, next) = number(next)?;
        let ms = first_id.ms.checked_add(ms.cast_unsigned());
        let id = StreamId::new(ms.ok_or(InvalidPack)?, first_id.seq.wrapping_add(seq as u64));
        let (data_elements, expected_lp_count, next) = if flags & SAME_FIELDS != 0 {
            (fields, fields.checked_add(3), next)
        } else {
            let (pairs, next) = count_at(next)?;
            let data_elements = pairs.checked_mul(2).ok_or(InvalidPack)?;
            (data_elements, data_elements.checked_add(4), next)
        };
        let (lp_count, next) = count_at(skip(data_elements, next)?)?;
        let in_order = if last.is_none() { id >= first_id } else { Some(id) > last };
        if !(0..=3).contains(&flags) || Some(lp_count) != expected_lp_count || !in_order {
            return Err(InvalidPack);
        }
        *(if flags & DELETED != 0 { &mut deleted_found } else { &mut live_found }) += 1;
        last = Some(id);
        at = next;
    }
    if (live_found, deleted_found) == (live, deleted) {
        last.ok_or(InvalidPack)
    } else {
        Err(InvalidPack)
    }
}
