//! Posting lists: a term's documents, frequencies, fields and positions.
//!
//! Postings are sorted by document ID and stored in blocks, so readers can skip and an out-of-order
//! insert rewrites little:
//!
//! ```text
//! entry = document ID delta × 4 + flags, [frequency, fields], [bytes of positions], positions
//! flags: 1 = frequency and fields as in the first entry of the block, 2 = one position
//! ```
//! All numbers are varints. Positions are delta-encoded.

use std::hint::select_unpredictable;
use std::ops::Range;

use roaring::RoaringBitmap;
use slotward_types::{Defrag, Relocate, prefetch};
use smallvec::SmallVec;

use crate::store::{Vacant, vec_bytes};

/// Maximum number of postings per block.
const BLOCK_MAX: u16 = 128;

/// Typical upper bound on an entry's size, exceeded if the term has many positions.
const TYPICAL_ENTRY_BYTES: usize = 8;

const SAME_AS_FIRST: u64 = 1;
const ONE_POSITION: u64 = 2;

/// A term's occurrence in a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) doc: u32,
    /// Term frequency, weighted by field.
    pub(crate) frequency: u32,
    /// A bit for each text field.
    pub(crate) fields: u128,
}

/// A posting with its field mask reduced to a flag, so that it fits in CPU registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompactPosting {
    pub(crate) doc: u32,
    pub(crate) frequency: u32,
    /// Whether the term occurs in one of the requested fields.
    pub(crate) matches_fields: bool,
}

impl Posting {
    #[inline]
    fn compact(&self, field_mask: u128) -> CompactPosting {
        CompactPosting {
            doc: self.doc,
            frequency: self.frequency,
            matches_fields: self.fields & field_mask != 0,
        }
    }
}

/// A posting and its encoded positions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Entry<'b> {
    pub(crate) posting: Posting,
    positions: &'b [u8],
}

impl<'b> Entry<'b> {
    /// The term's positions, ascending.
    pub(crate) fn positions(&self) -> impl Iterator<Item = u32> + Clone + use<'b> {
        let mut rest = self.positions;
        let mut last = 0;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            last += read_varint(&mut rest) as u32;
            Some(last)
        })
    }
}

/// A term's posting list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Postings {
    blocks: Vec<Block>,
    len: u32,
}

#[derive(Debug, Clone)]
struct Block {
    first: u32,
    last: u32,
    count: u16,
    bytes: Vec<u8>,
}

impl Vacant for Postings {
    fn vacant() -> Postings {
        Postings::default()
    }

    fn is_vacant(&self) -> bool {
        self.len == 0
    }
}

impl Postings {
    /// Document frequency, including deleted documents not yet swept.
    pub(crate) fn len(&self) -> u32 {
        self.len
    }

    /// Prefetch stages for [`insert`](Postings::insert). Each stage reads the memory fetched by the
    /// previous stage, so run a stage over many terms at once.
    pub(crate) const PREFETCHES: [fn(&Postings); 3] = [
        |postings| prefetch((&raw const *postings).cast()),
        |postings| {
            postings.blocks.last().into_iter().for_each(|last| prefetch((&raw const *last).cast()))
        },
        |postings| {
            if let Some(bytes) = postings.blocks.last().map(|last| last.bytes.as_ptr_range()) {
                [bytes.start, bytes.end].into_iter().for_each(prefetch);
            }
        },
    ];

    /// Adds a posting for a document not yet in the list. Returns the change in heap bytes.
    pub(crate) fn insert(&mut self, posting: Posting, positions: &[u32]) -> isize {
        self.len += 1;
        let mut encoded = SmallVec::<u8, 32>::new();
        let mut last = 0;
        for &position in positions {
            write_varint(&mut encoded, u64::from(position - last));
            last = position;
        }
        let entry = Entry { posting, positions: &encoded };
        let before = vec_bytes(&self.blocks);
        let bytes_delta = if self.blocks.last().is_some_and(|last| last.last >= posting.doc) {
            let at = self.blocks.partition_point(|block| block.last < posting.doc);
            self.insert_out_of_order(at, entry)
        } else {
            match self.blocks.last_mut() {
                Some(block) if block.count < BLOCK_MAX => block.push(entry),
                last => {
                    let shrink_delta = last.map_or(0, Block::shrink);
                    // Most terms are rare and need only one block.
                    if self.blocks.is_empty() {
                        self.blocks.reserve_exact(1);
                    }
                    let block = Block::from_entries(&[entry]);
                    let added = vec_bytes(&block.bytes) as isize;
                    self.blocks.push(block);
                    shrink_delta + added
                }
            }
        };
        bytes_delta + vec_bytes(&self.blocks) as isize - before as isize
    }

    /// Inserts out of order, as needed for a reused document ID.
    fn insert_out_of_order(&mut self, at: usize, entry: Entry<'_>) -> isize {
        match &mut self.blocks[..=at] {
            [.., block] if block.first < entry.posting.doc && block.count < BLOCK_MAX => {
                return block.splice(entry);
            }
            [.., previous, block]
                if block.first > entry.posting.doc && previous.count < BLOCK_MAX =>
            {
                return previous.push(entry);
            }
            _ => {}
        }
        let old = std::mem::replace(&mut self.blocks[at], Block::from_entries(&[entry]));
        let mut entries: Vec<Entry<'_>> = old.entries().collect();
        let index = entries.partition_point(|other| other.posting.doc < entry.posting.doc);
        entries.insert(index, entry);
        let split = if old.count < BLOCK_MAX { entries.len() } else { entries.len() / 2 };
        self.blocks[at] = Block::from_entries(&entries[..split]);
        let mut added = vec_bytes(&self.blocks[at].bytes);
        if split < entries.len() {
            let upper = Block::from_entries(&entries[split..]);
            added += vec_bytes(&upper.bytes);
            self.blocks.insert(at + 1, upper);
        }
        added as isize - vec_bytes(&old.bytes) as isize
    }

    /// Removes these documents. Returns the number of removed postings and the change in heap
    /// bytes. A block that loses its first posting may grow, since the others are encoded relative
    /// to it.
    pub(crate) fn sweep(&mut self, deleted: &RoaringBitmap) -> (u32, isize) {
        let len = self.len;
        let bytes = self.heap_bytes();
        self.blocks.retain_mut(|block| {
            let is_affected = match block.count {
                1 => deleted.contains(block.first),
                _ => {
                    deleted.range(block.first..=block.last).next().is_some()
                        && block.entries().any(|entry| deleted.contains(entry.posting.doc))
                }
            };
            if !is_affected {
                return true;
            }
            let kept: Vec<Entry<'_>> =
                block.entries().filter(|entry| !deleted.contains(entry.posting.doc)).collect();
            self.len -= u32::from(block.count) - kept.len() as u32;
            if kept.is_empty() {
                return false;
            }
            *block = Block::from_entries(&kept);
            true
        });
        self.blocks.dedup_by(|block, previous| {
            let should_merge = previous.count + block.count <= BLOCK_MAX / 2;
            if should_merge {
                *previous = Block::from_entries(
                    &previous.entries().chain(block.entries()).collect::<Vec<_>>(),
                );
            }
            should_merge
        });
        if self.blocks.len() * 2 < self.blocks.capacity() {
            self.blocks.shrink_to_fit();
        }
        (len - self.len, self.heap_bytes() as isize - bytes as isize)
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let blocks = self.blocks.iter().map(|block| vec_bytes(&block.bytes));
        vec_bytes(&self.blocks) + blocks.sum::<usize>()
    }

    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        self.blocks.relocate(defrag);
        self.blocks.iter_mut().for_each(|block| block.bytes.relocate(defrag));
    }

    /// Returns a reader positioned at the first posting.
    pub(crate) fn reader(&self) -> Reader<'_> {
        let mut reader = Reader { blocks: &self.blocks, rest: &[], first: None, current: None };
        reader.open_block();
        reader
    }
}

impl Block {
    /// Builds a block from at least one entry.
    fn from_entries(entries: &[Entry<'_>]) -> Block {
        let first = entries[0].posting;
        let mut last = entries[0].posting.doc;
        let mut bytes = Vec::with_capacity(entries.len() * TYPICAL_ENTRY_BYTES);
        for (at, entry) in entries.iter().enumerate() {
            write_entry(&mut bytes, last, (at > 0).then_some(first), *entry);
            last = entry.posting.doc;
        }
        bytes.shrink_to_fit();
        Block { first: first.doc, last, count: entries.len() as u16, bytes }
    }

    /// Appends an entry with a higher document ID. Returns the change in heap bytes.
    fn push(&mut self, entry: Entry<'_>) -> isize {
        let before = vec_bytes(&self.bytes);
        let first =
            (self.count > 0).then(|| read_entry(&mut &self.bytes[..], self.first, None).posting);
        // Most blocks never fill up, and doubling would waste a quarter on average.
        if self.bytes.capacity() - self.bytes.len() < TYPICAL_ENTRY_BYTES {
            self.bytes.reserve_exact(TYPICAL_ENTRY_BYTES.max(self.bytes.len() / 4));
        }
        write_entry(&mut self.bytes, self.last, first, entry);
        self.last = entry.posting.doc;
        self.count += 1;
        vec_bytes(&self.bytes) as isize - before as isize
    }

    /// Inserts an entry between two others, without encoding the rest again. Returns the change in
    /// heap bytes.
    fn splice(&mut self, entry: Entry<'_>) -> isize {
        let before = vec_bytes(&self.bytes);
        let mut rest = &self.bytes[..];
        let first = Some(read_entry(&mut rest, self.first, None).posting);
        let mut last = self.first;
        let (start, next) = loop {
            let start = self.bytes.len() - rest.len();
            match read_entry(&mut rest, last, first) {
                next if next.posting.doc > entry.posting.doc => break (start, next),
                next => last = next.posting.doc,
            }
        };
        let mut encoded = Vec::with_capacity(4 * TYPICAL_ENTRY_BYTES);
        write_entry(&mut encoded, last, first, entry);
        write_entry(&mut encoded, entry.posting.doc, first, next);
        self.bytes = [&self.bytes[..start], &encoded, rest].concat();
        self.count += 1;
        vec_bytes(&self.bytes) as isize - before as isize
    }

    /// Releases the spare capacity of a full block.
    fn shrink(&mut self) -> isize {
        let before = vec_bytes(&self.bytes);
        self.bytes.shrink_to_fit();
        vec_bytes(&self.bytes) as isize - before as isize
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = &self.bytes[..];
        let mut doc = self.first;
        let mut first = None;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let entry = read_entry(&mut rest, doc, first);
            doc = entry.posting.doc;
            first.get_or_insert(entry.posting);
            Some(entry)
        })
    }
}

/// Reads postings in document order.
#[derive(Debug, Clone)]
pub(crate) struct Reader<'i> {
    /// The current block and all later ones.
    blocks: &'i [Block],
    rest: &'i [u8],
    first: Option<Posting>,
    current: Option<Entry<'i>>,
}

impl<'i> Reader<'i> {
    /// The current posting.
    pub(crate) fn current(&self) -> Option<&Entry<'i>> {
        self.current.as_ref()
    }

    /// Advances to the first document at or after `target`.
    pub(crate) fn seek(&mut self, target: u32) -> Option<u32> {
        while let Some(Entry { posting: Posting { doc, .. }, .. }) = self.current {
            if doc >= target {
                return Some(doc);
            }
            if self.blocks[0].last < target {
                let next = self.blocks.partition_point(|block| block.last < target);
                self.blocks = &self.blocks[next..];
                self.open_block();
            } else {
                // The target is not past this block's last document, so another entry follows.
                self.current = Some(read_entry(&mut self.rest, doc, self.first));
            }
        }
        None
    }

    /// Calls `visit` for the postings in `docs` and advances past them. `field_mask` selects the
    /// fields.
    #[inline]
    pub(crate) fn for_each_in(
        &mut self,
        docs: Range<u32>,
        field_mask: u128,
        mut visit: impl FnMut(CompactPosting),
    ) {
        self.seek(docs.start);
        while let (Some(entry), Some(first)) = (self.current, self.first) {
            if entry.posting.doc >= docs.end {
                return;
            }
            visit(entry.posting.compact(field_mask));
            let mut rest = self.rest;
            let mut last = entry.posting.doc;
            let template = first.compact(field_mask);
            while !rest.is_empty() {
                let mut before = rest;
                let compact = read_short(&mut rest, last, template, field_mask as u8)
                    .unwrap_or_else(|| {
                        read_entry(&mut rest, last, self.first).posting.compact(field_mask)
                    });
                if compact.doc >= docs.end {
                    self.current = Some(read_entry(&mut before, last, self.first));
                    self.rest = before;
                    return;
                }
                visit(compact);
                last = compact.doc;
            }
            self.blocks = &self.blocks[1..];
            self.open_block();
        }
    }

    /// Starts reading the first remaining block.
    fn open_block(&mut self) {
        self.current = self.blocks.first().map(|block| {
            self.rest = &block.bytes;
            read_entry(&mut self.rest, block.first, None)
        });
        self.first = self.current.map(|entry| entry.posting);
    }
}

/// Decodes an entry. `first` is the block's first posting, or `None` for the first entry itself.
#[inline(always)]
fn read_entry<'b>(input: &mut &'b [u8], last: u32, first: Option<Posting>) -> Entry<'b> {
    let head = read_varint(input);
    let doc = last + (head >> 2) as u32;
    let posting = match first {
        Some(first) if head & SAME_AS_FIRST != 0 => Posting { doc, ..first },
        _ => {
            let frequency = read_varint(input) as u32;
            Posting { doc, frequency, fields: read_fields(input) }
        }
    };
    let bytes = if head & ONE_POSITION != 0 {
        input.iter().position(|byte| byte & 0x80 == 0).map_or(0, |end| end + 1)
    } else {
        read_varint(input) as usize
    };
    let (positions, rest) = input.split_at(bytes);
    *input = rest;
    Entry { posting, positions }
}

/// Fast path for entries whose varints are all one byte, as is typical of frequent terms. Does not
/// branch on the flags, which are unpredictable. `field_mask` holds the low field bits.
#[inline(always)]
fn read_short(
    input: &mut &[u8],
    last: u32,
    first: CompactPosting,
    field_mask: u8,
) -> Option<CompactPosting> {
    let &[head, frequency, fields, fourth] = input.first_chunk()?;
    let is_same = u64::from(head) & SAME_AS_FIRST != 0;
    let next = select_unpredictable(is_same, frequency, fourth);
    // The lowest bit of `fields` is a continuation flag.
    let shape = select_unpredictable(is_same, 0, frequency | fields | fields << 7);
    if (head | shape | next) >= 0x80 {
        return None;
    }
    let positions = select_unpredictable(u64::from(head) & ONE_POSITION != 0, 0, next);
    *input = &input[select_unpredictable(is_same, 2, 4) + usize::from(positions)..];
    Some(CompactPosting {
        doc: last + u32::from(head >> 2),
        frequency: select_unpredictable(is_same, first.frequency, frequency.into()),
        matches_fields: select_unpredictable(
            is_same,
            first.matches_fields,
            fields >> 1 & field_mask != 0,
        ),
    })
}

fn write_entry(out: &mut Vec<u8>, last: u32, first: Option<Posting>, entry: Entry<'_>) {
    let Entry { posting, positions } = entry;
    let is_same_as_first =
        first == Some(Posting { doc: first.map_or(0, |first| first.doc), ..posting });
    let has_one_position = positions.iter().filter(|&byte| byte & 0x80 == 0).count() == 1;
    let flags =
        u64::from(is_same_as_first) * SAME_AS_FIRST + u64::from(has_one_position) * ONE_POSITION;
    write_varint(out, u64::from(posting.doc - last) << 2 | flags);
    if !is_same_as_first {
        write_varint(out, u64::from(posting.frequency));
        write_fields(out, posting.fields);
    }
    if !has_one_position {
        write_varint(out, positions.len() as u64);
    }
    out.extend_from_slice(positions);
}

#[inline]
fn read_varint(input: &mut &[u8]) -> u64 {
    match input.split_first() {
        // Fast path: nearly all varints are one byte.
        Some((&byte, rest)) if byte < 0x80 => {
            *input = rest;
            byte.into()
        }
        _ => read_long_varint(input),
    }
}

#[inline]
fn read_long_varint(input: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some((&byte, rest)) = input.split_first() {
        *input = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
        shift += 7;
    }
    number
}

fn write_varint(out: &mut impl Extend<u8>, mut number: u64) {
    while number >= 0x80 {
        out.extend([number as u8 | 0x80]);
        number >>= 7;
    }
    out.extend([number as u8]);
}

/// Decodes a field mask. The first six fields fit in one byte, which covers nearly all indexes.
#[inline]
fn read_fields(input: &mut &[u8]) -> u128 {
    let low = read_varint(input);
    let mut fields = u128::from(low >> 1);
    if low & 1 != 0 {
        fields |= u128::from(read_varint(input)) << 63;
        fields |= u128::from(read_varint(input)) << 126;
    }
    fields
}

fn write_fields(out: &mut Vec<u8>, fields: u128) {
    const LOW: u128 = (1 << 63) - 1;
    let has_high_bits = fields > LOW;
    write_varint(out, ((fields & LOW) as u64) << 1 | u64::from(has_high_bits));
    if has_high_bits {
        write_varint(out, (fields >> 63 & LOW) as u64);
        write_varint(out, (fields >> 126) as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn all(postings: &Postings) -> Vec<(Posting, Vec<u32>)> {
        let mut reader = postings.reader();
        let mut found = Vec::new();
        while let Some(entry) = reader.current() {
            found.push((entry.posting, entry.positions().collect()));
            reader.seek(entry.posting.doc + 1);
        }
        found
    }

    #[test]
    fn a_typical_posting_takes_three_bytes() {
        let mut postings = Postings::default();
        for doc in 0..128 {
            postings.insert(Posting { doc: doc * 3, frequency: 1, fields: 1 }, &[doc % 100]);
        }
        assert!(postings.blocks[0].bytes.len() <= 2 * 128 + 2);
    }

    #[test]
    fn a_block_may_grow_when_it_is_swept() {
        let mut postings = Postings::default();
        for doc in 0..100 {
            postings.insert(Posting { doc, frequency: 1, fields: 1 + u128::from(doc == 1) }, &[]);
        }
        postings.blocks[0].shrink();
        let (removed, change) = postings.sweep(&RoaringBitmap::from([0]));
        assert!(removed == 1 && change > 0, "{change}");
    }

    proptest! {
        #[test]
        fn range_reads_return_the_same_postings(
            docs in prop::collection::vec((1u32..40, 0usize..8, 0u32..4, 0u32..150), 1..400),
            width in 1u32..700,
            wanted in prop::sample::select(vec![1, 2, 64, 1 << 70, u128::MAX]),
        ) {
            let shapes = [(1, 1), (1, 1), (1, 1), (2, 1), (1, 63), (1, 64), (200, 2), (3, 1 << 70)];
            let (mut postings, mut doc) = (Postings::default(), 0);
            for (step, shape, count, gap) in docs {
                doc += step;
                let (frequency, fields) = shapes[shape];
                let positions: Vec<u32> = (1..=count).map(|n| n * gap).collect();
                postings.insert(Posting { doc, frequency, fields }, &positions);
            }
            let (mut reader, mut found) = (postings.reader(), Vec::new());
            for first in (0..=doc).step_by(width as usize) {
                reader.for_each_in(first..first + width, wanted, |compact| found.push(compact));
            }
            prop_assert!(found.into_iter().eq(all(&postings).into_iter().map(|(posting, _)| posting.compact(wanted))));
        }

        #[test]
        fn postings_round_trip(
            docs in prop::collection::vec((0u32..5000, 1u32..4, any::<u128>(), 0usize..4), 1..600),
            deleted in prop::collection::btree_set(0u32..5000, 0..1500),
            targets in prop::collection::btree_set(0u32..5100, 0..50),
        ) {
            let (mut postings, mut model, mut bytes) = (Postings::default(), BTreeMap::new(), 0);
            for (doc, frequency, fields, count) in docs {
                // Most postings in a block share their frequency and fields.
                let fields = if frequency == 1 { 1 } else { fields };
                let posting = Posting { doc, frequency, fields };
                let positions: Vec<u32> = (0..count as u32).map(|n| n * 200 + doc % 7).collect();
                if let std::collections::btree_map::Entry::Vacant(entry) = model.entry(doc) {
                    bytes += postings.insert(posting, &positions);
                    entry.insert((posting, positions));
                }
            }
            prop_assert_eq!(postings.heap_bytes() as isize, bytes);
            prop_assert_eq!(postings.len() as usize, model.len());
            prop_assert_eq!(all(&postings), model.values().cloned().collect::<Vec<_>>());

            let mut reader = postings.reader();
            for target in targets {
                let want = model.range(target..).next().map(|(doc, _)| *doc);
                prop_assert_eq!(reader.seek(target), want);
            }

            let (removed, change) = postings.sweep(&deleted.iter().copied().collect());
            let before = model.len();
            model.retain(|doc, _| !deleted.contains(doc));
            prop_assert_eq!(removed as usize, before - model.len());
            prop_assert_eq!(postings.heap_bytes() as isize, bytes + change);
            prop_assert_eq!(all(&postings), model.into_values().collect::<Vec<_>>());
        }
    }
}
