//! A list chunk: a buffer of elements that can grow at either end.
//!
//! While all elements are strings of the same length, as is common for IDs and records, they are
//! stored back to back without framing (fixed-width encoding). The first element that differs
//! converts the chunk to listpack entries, which can be read from either end.

use slotward_types::{Defrag, Relocate};

use super::codec;
use super::item::{Item, Needle};
use super::list::End;
use super::pack::{self, InvalidPack, Pack};
use super::shareable::Shareable;
use crate::entry::round_up;

/// Listpack overhead in bytes: header and terminator.
pub(crate) const LISTPACK_OVERHEAD: usize = 7;

/// Size limits of a chunk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChunkLimit {
    /// Maximum size in bytes, as a listpack in an RDB file.
    pub(crate) bytes: usize,
    /// Maximum number of elements.
    pub(crate) count: usize,
}

impl ChunkLimit {
    /// Returns the limit for a `list-max-listpack-size` value.
    pub(crate) fn from_setting(setting: i64) -> ChunkLimit {
        match setting {
            1.. => ChunkLimit { bytes: 8192, count: setting as usize },
            0 => ChunkLimit { bytes: 8192, count: 1 },
            -1 => ChunkLimit { bytes: 4096, count: usize::MAX },
            -2 => ChunkLimit { bytes: 8192, count: usize::MAX },
            -3 => ChunkLimit { bytes: 16_384, count: usize::MAX },
            -4 => ChunkLimit { bytes: 32_768, count: usize::MAX },
            _ => ChunkLimit { bytes: 65_536, count: usize::MAX },
        }
    }

    /// The limit below which a single-chunk list converts back to the small encoding.
    pub(crate) fn half(self) -> ChunkLimit {
        ChunkLimit { bytes: self.bytes / 2, count: self.count / 2 }
    }
}

/// Elements at `start..end` of a buffer; the rest is spare capacity.
#[derive(Debug, Clone, Default)]
pub(crate) struct Chunk {
    buffer: Shareable<Box<[u8]>>,
    start: u32,
    end: u32,
    count: u32,
    /// Element length in the fixed-width encoding, otherwise 0.
    width: u32,
}

impl Chunk {
    /// Builds a chunk from a pack's elements.
    pub(crate) fn from_pack(pack: &Pack) -> Chunk {
        let mut chunk = Chunk::default();
        pack.iter().for_each(|item| chunk.push_back(item));
        chunk
    }

    /// Validates a listpack and converts it to a chunk.
    pub(crate) fn from_untrusted(listpack: &[u8]) -> Result<Chunk, InvalidPack> {
        let (elements, declared_count) = pack::split_listpack(listpack)?;
        let (count, width) = match uniform_short_strings(elements) {
            Some(found) => found,
            None => count_and_width(elements)?,
        };
        pack::check_count(declared_count, count)?;
        let len = if width == 0 { elements.len() } else { count * width };
        let mut buffer = alloc_buffer(len);
        if width == 0 {
            buffer[..len].copy_from_slice(elements);
        } else {
            let stride = elements.len() / count;
            let head = codec::text_header_len(width);
            for index in 0..count {
                codec::wild_copy(
                    &mut buffer,
                    index * width,
                    elements,
                    index * stride + head,
                    width,
                );
            }
        }
        let buffer = buffer.into();
        Ok(Chunk { buffer, start: 0, end: to_u32(len), count: to_u32(count), width: to_u32(width) })
    }

    /// Returns a copy that shares the buffer until either is changed.
    pub(crate) fn share(&self) -> Chunk {
        Chunk { buffer: self.buffer.share(), ..*self }
    }

    pub(crate) fn count(&self) -> usize {
        self.count as usize
    }

    pub(crate) fn used_bytes(&self) -> usize {
        (self.end - self.start) as usize
    }

    pub(crate) fn capacity(&self) -> usize {
        self.buffer.len()
    }

    /// Size of the elements in listpack encoding.
    #[inline]
    pub(crate) fn packed_len(&self) -> usize {
        match self.width {
            0 => self.used_bytes(),
            width => self.count() * codec::encoded_len_of_text(width as usize),
        }
    }

    /// Appends the elements to `out` in listpack encoding.
    pub(crate) fn write_packed(&self, out: &mut Vec<u8>) {
        if self.width == 0 {
            return out.extend_from_slice(&self.buffer[self.start as usize..self.end as usize]);
        }
        let begin = out.len();
        let width = self.width as usize;
        out.resize(begin + self.packed_len(), 0);
        let out = &mut out[begin..];
        if width > codec::SHORT_TEXT_MAX {
            return pack_into(self.iter(), out);
        }
        for index in 0..self.count() {
            let at = index * (width + 2);
            out[at] = codec::short_text_code(width);
            codec::wild_copy(out, at + 1, &self.buffer, self.start as usize + index * width, width);
            out[at + 1 + width] = to_u32(width + 1) as u8;
        }
    }

    fn iter_between(&self, front: usize, back: usize) -> ChunkIter<'_> {
        ChunkIter { bytes: &self.buffer, front, back, width: self.width as usize }
    }

    pub(crate) fn iter(&self) -> ChunkIter<'_> {
        self.iter_between(self.start as usize, self.end as usize)
    }

    /// Iterates over the elements starting at `index`.
    pub(crate) fn iter_from(&self, index: usize) -> ChunkIter<'_> {
        self.iter_between(self.offset_of(index), self.end as usize)
    }

    /// The elements up to and including `index`, for reverse iteration.
    pub(crate) fn iter_through(&self, index: usize) -> ChunkIter<'_> {
        self.iter_between(self.start as usize, self.offset_of(index + 1))
    }

    /// Whether the chunk is fixed-width and `item` is a string of that width.
    #[inline]
    fn matches_width(&self, item: Item<'_>) -> bool {
        self.width != 0 && matches!(item, Item::Bytes(text) if text.len() == self.width as usize)
    }

    /// Whether `item` can be added within `limit`.
    #[inline]
    pub(crate) fn fits(&self, item: Item<'_>, limit: ChunkLimit) -> bool {
        let bytes = if self.matches_width(item) {
            self.used_bytes() + self.width as usize
        } else {
            self.packed_len() + codec::encoded_len(item) + LISTPACK_OVERHEAD
        };
        bytes <= limit.bytes && self.count() < limit.count
    }

    /// Whether the chunk is within `limit`.
    pub(crate) fn is_within(&self, limit: ChunkLimit) -> bool {
        self.packed_len() + LISTPACK_OVERHEAD <= limit.bytes && self.count() <= limit.count
    }

    /// Switches to an encoding that can hold `item` and returns the item's encoded size.
    #[inline]
    fn prepare_for(&mut self, item: Item<'_>) -> usize {
        if self.count > 0 {
            if self.width == 0 {
                return codec::encoded_len(item);
            }
            if self.matches_width(item) {
                return self.width as usize;
            }
        }
        self.reencode_for(item)
    }

    fn reencode_for(&mut self, item: Item<'_>) -> usize {
        if self.count == 0 {
            self.width = if let Item::Bytes(text) = item { to_u32(text.len()) } else { 0 };
        } else if self.width != 0 {
            self.make_packed(codec::encoded_len(item));
        }
        match self.width {
            0 => codec::encoded_len(item),
            width => width as usize,
        }
    }

    /// Converts to listpack encoding, with spare capacity for `additional` bytes at the end.
    #[cold]
    fn make_packed(&mut self, additional: usize) {
        let len = self.packed_len();
        let mut buffer = alloc_buffer(len + additional);
        pack_into(self.iter(), &mut buffer);
        *self = Chunk {
            buffer: buffer.into(),
            start: 0,
            end: to_u32(len),
            count: self.count,
            width: 0,
        };
    }

    /// Writes an element over the `size` bytes at `at`, in the current encoding.
    #[inline]
    fn put(&mut self, at: usize, size: usize, item: Item<'_>) {
        let out = &mut self.buffer[at..at + size];
        match item {
            Item::Bytes(text) if self.width != 0 => out.copy_from_slice(text),
            _ => codec::write(out, item),
        }
    }

    /// Returns the element at offset `at` and the offset of the next one.
    #[inline]
    fn element(&self, at: usize) -> (Item<'_>, usize) {
        match self.width as usize {
            0 => codec::read(&self.buffer, at),
            width => (Item::Bytes(&self.buffer[at..at + width]), at + width),
        }
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: Item<'_>) {
        let size = self.prepare_for(item);
        if self.buffer.len() - (self.end as usize) < size {
            self.reserve(size, false);
        }
        self.put(self.end as usize, size, item);
        self.end += to_u32(size);
        self.count += 1;
    }

    #[inline]
    pub(crate) fn push_front(&mut self, item: Item<'_>) {
        let size = self.prepare_for(item);
        if (self.start as usize) < size {
            self.reserve(size, true);
        }
        self.start -= to_u32(size);
        self.put(self.start as usize, size, item);
        self.count += 1;
    }

    /// Reserves `size` bytes at one end. Slides the elements to the other end if the buffer is
    /// large enough; otherwise reallocates, putting all spare capacity at the requested end.
    #[cold]
    fn reserve(&mut self, size: usize, at_front: bool) {
        let used_bytes = self.used_bytes();
        let required = self.used_bytes() + size;
        let start = self.start as usize;
        let end = self.end as usize;
        if required <= self.buffer.len() {
            let to = if at_front { self.buffer.len() - used_bytes } else { 0 };
            self.buffer.copy_within(start..end, to);
            self.start = to_u32(to);
            self.end = to_u32(to + used_bytes);
        } else {
            self.move_to(alloc_buffer(required), at_front);
        }
    }

    /// Moves the elements to the start or end of a new buffer.
    fn move_to(&mut self, mut buffer: Box<[u8]>, to_end: bool) {
        let used_bytes = self.used_bytes();
        let to = if to_end { buffer.len() - used_bytes } else { 0 };
        buffer[to..to + used_bytes]
            .copy_from_slice(&self.buffer[self.start as usize..self.end as usize]);
        self.buffer = buffer.into();
        self.start = to_u32(to);
        self.end = to_u32(to + used_bytes);
    }

    /// Shrinks the buffer if that saves at least an eighth of it.
    pub(crate) fn shrink_excess(&mut self) {
        if round_up(self.used_bytes()) <= self.buffer.len() / 8 * 7 {
            self.move_to(alloc_buffer(self.used_bytes()), false);
        }
    }

    /// Creates an empty chunk for `item`. Preallocates up to the limit if similar elements are
    /// expected to fill it.
    pub(crate) fn preallocated(item: Item<'_>, limit: ChunkLimit, at_front: bool) -> Chunk {
        let will_fill = limit.count == usize::MAX && codec::encoded_len(item) <= limit.bytes / 4;
        let capacity = if will_fill { limit.bytes } else { 0 };
        let start = if at_front { to_u32(capacity) } else { 0 };
        Chunk {
            buffer: vec![0; capacity].into_boxed_slice().into(),
            start,
            end: start,
            count: 0,
            width: 0,
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, end: End, item: Item<'_>) {
        match end {
            End::Front => self.push_front(item),
            End::Back => self.push_back(item),
        }
    }

    /// Passes the element at one end to `visit`, then removes it.
    #[inline]
    pub(crate) fn pop_with<R>(&mut self, end: End, visit: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        let item = if end == End::Front { self.iter().next() } else { self.iter().next_back() };
        let result = visit(item?);
        self.trim(end, 1);
        Some(result)
    }

    /// Removes `count` elements at one end. `count` must not exceed the element count.
    pub(crate) fn trim(&mut self, end: End, count: usize) {
        match end {
            End::Front => self.start = to_u32(self.offset_of(count)),
            End::Back => self.end = to_u32(self.offset_of(self.count() - count)),
        }
        self.count -= to_u32(count);
    }

    /// Byte offset of the element at `index`, or the end offset for one past the last.
    /// Variable-width chunks are walked from the nearer end.
    pub(crate) fn offset_of(&self, index: usize) -> usize {
        if self.width != 0 {
            return self.start as usize + index * self.width as usize;
        }
        let bytes = &self.buffer[..self.end as usize];
        if index <= self.count() / 2 {
            (0..index).fold(self.start as usize, |at, _| codec::skip(bytes, at))
        } else {
            (index..self.count()).fold(self.end as usize, |at, _| codec::step_back(bytes, at))
        }
    }

    pub(crate) fn get(&self, index: usize) -> Item<'_> {
        self.element(self.offset_of(index)).0
    }

    /// Inserts before the element with this index.
    pub(crate) fn insert(&mut self, index: usize, item: Item<'_>) {
        let new = self.prepare_for(item);
        let at = self.splice(self.offset_of(index), 0, new);
        self.put(at, new, item);
        self.count += 1;
    }

    /// Replaces the element at `index`.
    pub(crate) fn replace(&mut self, index: usize, item: Item<'_>) {
        let new = self.prepare_for(item);
        let at = self.offset_of(index);
        let at = self.splice(at, self.element(at).1 - at, new);
        self.put(at, new, item);
    }

    /// Removes the element with this index.
    pub(crate) fn remove(&mut self, index: usize) {
        let at = self.offset_of(index);
        self.splice(at, self.element(at).1 - at, 0);
        self.count -= 1;
    }

    /// Resizes the `old` bytes at `at` to `new` bytes and returns their new offset.
    fn splice(&mut self, at: usize, old: usize, new: usize) -> usize {
        let offset = at - self.start as usize;
        if self.end as usize + new > self.buffer.len() + old {
            self.reserve(new - old, false);
        }
        let at = self.start as usize + offset;
        let end = self.end as usize;
        self.buffer.copy_within(at + old..end, at + new);
        self.end = to_u32(end + new - old);
        at
    }

    /// Splits off the elements starting at `index` into a new chunk.
    pub(crate) fn split_off(&mut self, index: usize) -> Chunk {
        let at = self.offset_of(index);
        let mut rest = Chunk {
            buffer: Shareable::default(),
            start: 0,
            end: 0,
            count: to_u32(self.count() - index),
            width: self.width,
        };
        let moved = &self.buffer[at..self.end as usize];
        rest.buffer = alloc_buffer(moved.len()).into();
        rest.buffer[..moved.len()].copy_from_slice(moved);
        rest.end = to_u32(moved.len());
        self.end = to_u32(at);
        self.count = to_u32(index);
        rest
    }

    /// Appends all elements of `other`.
    pub(crate) fn append(&mut self, other: &Chunk) {
        other.iter().for_each(|item| self.push_back(item));
    }

    /// Removes up to `budget` elements matching `needle`, after skipping the first `skip` matches.
    /// Decrements both counters accordingly.
    pub(crate) fn remove_matches(
        &mut self,
        needle: Needle<'_>,
        skip: &mut usize,
        budget: &mut usize,
    ) -> usize {
        let mut from = self.start as usize;
        let mut to = self.start as usize;
        let end = self.end as usize;
        let mut removed = 0;
        while from < end && *budget > 0 {
            let (item, next) = self.element(from);
            if needle.matches(item) {
                if *skip == 0 {
                    *budget -= 1;
                    removed += 1;
                    from = next;
                    continue;
                }
                *skip -= 1;
            }
            if from != to {
                self.buffer.copy_within(from..next, to);
            }
            to += next - from;
            from = next;
        }
        if from != to {
            self.buffer.copy_within(from..end, to);
        }
        self.end = to_u32(to + end - from);
        self.count -= to_u32(removed);
        removed
    }
}

/// Returns the element count and width if all elements are short strings of equal length.
fn uniform_short_strings(elements: &[u8]) -> Option<(usize, usize)> {
    let code = *elements.first()?;
    let width = codec::short_text_len(code).filter(|width| *width > 0)?;
    let back = to_u32(width + 1) as u8;
    let entries = elements.chunks_exact(width + 2);
    let count = entries.len();
    let is_uniform = entries.remainder().is_empty()
        && entries.into_iter().all(|element| element[0] == code && element[width + 1] == back);
    is_uniform.then_some((count, width))
}

/// Validates the elements and returns their count and width. The width is 0 unless all are strings
/// of equal length.
fn count_and_width(elements: &[u8]) -> Result<(usize, usize), InvalidPack> {
    let mut at = 0;
    let mut count = 0;
    let mut width = None;
    while at < elements.len() {
        let end = codec::checked_end(elements, at).ok_or(InvalidPack)?;
        let len = match (width != Some(0)).then(|| codec::read_bare(elements, at).0) {
            // The fixed-width copy assumes the shortest header.
            Some(Item::Bytes(text)) if end - at == codec::encoded_len_of_text(text.len()) => {
                text.len()
            }
            _ => 0,
        };
        width = Some(if width.is_none_or(|width| width == len) { len } else { 0 });
        at = end;
        count += 1;
    }
    Ok((count, width.unwrap_or(0)))
}

/// Allocates a buffer rounded up to the allocator's size class. Classes are spaced widely enough
/// that repeated pushes are not quadratic.
fn alloc_buffer(bytes: usize) -> Box<[u8]> {
    vec![0; round_up(bytes)].into()
}

/// Writes elements in listpack encoding at the start of `out`.
fn pack_into<'a>(items: impl Iterator<Item = Item<'a>>, out: &mut [u8]) {
    let mut to = 0;
    for item in items {
        let len = codec::encoded_len(item);
        codec::write(&mut out[to..to + len], item);
        to += len;
    }
}

/// Special `width` value for bare elements, which have no back length.
const BARE: usize = usize::MAX;

/// Double-ended iterator over a chunk or a packed list.
#[derive(Clone)]
pub(crate) struct ChunkIter<'a> {
    bytes: &'a [u8],
    front: usize,
    back: usize,
    width: usize,
}

impl<'a> ChunkIter<'a> {
    /// Iterates over a pack's elements at `front..back`. Each backward step is O(n).
    pub(crate) fn over_pack(pack: &'a Pack, front: usize, back: usize) -> Self {
        ChunkIter { bytes: pack.raw_bytes(), front, back, width: BARE }
    }

    #[cold]
    fn next_bare(&mut self) -> Item<'a> {
        let (item, next) = codec::read_bare(self.bytes, self.front);
        self.front = next;
        item
    }

    #[cold]
    fn last_bare(&mut self) -> Item<'a> {
        let mut at = self.front;
        let mut next = codec::skip_bare(self.bytes, self.front);
        while next < self.back {
            at = next;
            next = codec::skip_bare(self.bytes, next);
        }
        self.back = at;
        codec::read_bare(self.bytes, at).0
    }
}

impl ChunkIter<'_> {
    /// An empty iterator.
    pub(crate) const EMPTY: ChunkIter<'static> =
        ChunkIter { bytes: &[], front: 0, back: 0, width: 0 };
}

impl<'a> Iterator for ChunkIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        if self.front >= self.back {
            return None;
        }
        let at = self.front;
        if self.width != 0 {
            if self.width == BARE {
                return Some(self.next_bare());
            }
            self.front += self.width;
            return Some(Item::Bytes(&self.bytes[at..self.front]));
        }
        let (item, next) = codec::read(self.bytes, at);
        self.front = next;
        Some(item)
    }
}

impl DoubleEndedIterator for ChunkIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        let end = self.back;
        if self.width != 0 {
            if self.width == BARE {
                return Some(self.last_bare());
            }
            self.back -= self.width;
            return Some(Item::Bytes(&self.bytes[self.back..end]));
        }
        self.back = codec::step_back(self.bytes, end);
        Some(codec::read(self.bytes, self.back).0)
    }
}

fn to_u32(size: usize) -> u32 {
    u32::try_from(size).expect("a list chunk is below 4 GiB")
}

impl Relocate for Chunk {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.buffer.relocate(defrag);
    }
}
