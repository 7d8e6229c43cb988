//! Lists: a deque of packed chunks.
//!
//! A tiny list is a pack and a larger one a single chunk (both `listpack`); beyond
//! `list-max-listpack-size` it has several chunks (`quicklist`). Chunks keep their spare capacity
//! at the growing end, so pushing at the head moves no memory. Index lookups sum chunk counts from
//! the nearer end.

use std::collections::VecDeque;

use super::chunk::{Chunk, ChunkIter, ChunkLimit, LISTPACK_OVERHEAD};
use super::codec;
use super::item::{Item, Needle};
use super::one_of::{Form, OneOf};
use super::pack::{InvalidPack, Pack};
use crate::value::{Encoding, EncodingLimits};

/// A sequence of elements with cheap push and pop at both ends.
pub struct List {
    body: Body,
}

/// `Special` is the single-chunk encoding.
type Body = OneOf<Pack, Box<QuickList>, Box<Chunk>>;

/// Maximum size of a list stored as a pack, small enough that a linear scan is cheap.
const SMALL_BYTES: usize = 256;

/// The large list encoding.
#[derive(Clone, Default)]
struct QuickList {
    len: usize,
    /// Total capacity of all chunk buffers.
    buffer_bytes: usize,
    /// Never contains an empty chunk.
    chunks: VecDeque<Chunk>,
}

/// Which end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The head, index 0.
    Front,
    /// The tail.
    Back,
}

impl Clone for List {
    fn clone(&self) -> Self {
        let body = match self.body.get() {
            Form::Packed(pack) => Body::packed(pack.clone()),
            Form::Special(chunk) => Body::special(Box::new(chunk.clone())),
            Form::Large(quicklist) => Body::large(Box::new(quicklist.clone())),
        };
        List { body }
    }
}

impl std::fmt::Debug for List {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Default for List {
    fn default() -> Self {
        List::new()
    }
}

impl List {
    /// An empty list.
    pub fn new() -> List {
        List { body: Body::packed(Pack::new()) }
    }

    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        match self.body.get() {
            Form::Packed(pack) => pack.len(),
            Form::Special(chunk) => chunk.count(),
            Form::Large(quicklist) => quicklist.len,
        }
    }

    /// Whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// `listpack` or `quicklist`.
    pub fn encoding(&self) -> Encoding {
        match self.body.get() {
            Form::Packed(_) | Form::Special(_) => Encoding::ListPack,
            Form::Large(_) => Encoding::QuickList,
        }
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match self.body.get() {
            Form::Packed(pack) => pack.allocated_bytes(),
            Form::Special(chunk) => size_of::<Chunk>() + chunk.capacity(),
            Form::Large(quicklist) => {
                size_of::<QuickList>()
                    + quicklist.buffer_bytes
                    + quicklist.chunks.capacity() * size_of::<Chunk>()
            }
        }
    }

    /// Prepares for pushing `count` elements totalling `bytes`. Like Redis, converts the encoding
    /// up front if they would exceed its limit.
    pub fn prepare(&mut self, count: usize, bytes: usize, limits: &EncodingLimits) {
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size);
        if let Form::Packed(pack) = self.body.get()
            && (pack.used_bytes() + bytes > SMALL_BYTES
                || pack.len().saturating_add(count) > limit.count)
        {
            self.make_chunk();
        }
        if let Form::Special(chunk) = self.body.get()
            && (chunk.packed_len() + LISTPACK_OVERHEAD + bytes > limit.bytes
                || chunk.count().saturating_add(count) > limit.count)
        {
            self.make_large();
        }
    }

    /// Adds an element at one end.
    #[inline]
    pub fn push(&mut self, end: End, text: &[u8], limits: &EncodingLimits) {
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size);
        let item = Item::of(text);
        match self.body.get_mut() {
            Form::Large(quicklist) => return quicklist.push(end, item, limit),
            Form::Packed(pack) if fits_in_pack(pack, item) && pack.len() < limit.count => {
                let at = if end == End::Front { pack.start() } else { pack.end() };
                return pack.insert(at, &[item]);
            }
            Form::Packed(_) => self.make_chunk(),
            Form::Special(_) => {}
        }
        match self.body.get_mut() {
            Form::Special(chunk)
                if chunk.packed_len() + LISTPACK_OVERHEAD + text.len() <= limit.bytes
                    && chunk.count() < limit.count =>
            {
                chunk.push(end, item);
            }
            _ => self.make_large().push(end, item, limit),
        }
    }

    /// Adds an element before the first.
    #[inline]
    pub fn push_front(&mut self, text: &[u8], limits: &EncodingLimits) {
        self.push(End::Front, text, limits);
    }

    /// Adds an element after the last.
    #[inline]
    pub fn push_back(&mut self, text: &[u8], limits: &EncodingLimits) {
        self.push(End::Back, text, limits);
    }

    /// Passes the element at one end to `visit`, then removes it.
    #[inline]
    pub fn pop_with<R>(&mut self, end: End, visit: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let last = pack.len().checked_sub(1)?;
                let index = if end == End::Front { 0 } else { last };
                let at = pack.seek(index).expect("the list is not empty");
                let result = visit(pack.read(at).0);
                pack.remove(at, 1);
                Some(result)
            }
            Form::Special(chunk) => chunk.pop_with(end, visit),
            Form::Large(quicklist) => quicklist.pop_with(end, visit),
        }
    }

    /// Removes and returns the first element.
    pub fn pop_front(&mut self) -> Option<Vec<u8>> {
        self.pop_with(End::Front, |item| item.to_vec())
    }

    /// Removes and returns the last element.
    pub fn pop_back(&mut self) -> Option<Vec<u8>> {
        self.pop_with(End::Back, |item| item.to_vec())
    }

    /// The element with this index.
    pub fn get(&self, index: usize) -> Option<Item<'_>> {
        match self.body.get() {
            Form::Packed(pack) => pack.get(index),
            Form::Special(chunk) => (index < chunk.count()).then(|| chunk.get(index)),
            Form::Large(quicklist) => {
                let (at, inner) = quicklist.locate(index)?;
                Some(quicklist.chunks[at].get(inner))
            }
        }
    }

    /// Replaces the element at `index`. Returns `false` if it is out of range.
    pub fn set(&mut self, index: usize, text: &[u8], limits: &EncodingLimits) -> bool {
        if index >= self.len() {
            return false;
        }
        self.prepare(1, text.len(), limits);
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size);
        let item = Item::of(text);
        self.convert_if_full(item);
        let (at, inner) = self.locate(index).expect("the index was checked");
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let at = pack.seek(index).expect("the index was checked");
                pack.replace(at, item);
            }
            Form::Special(chunk) => chunk.replace(index, item),
            Form::Large(quicklist) => {
                let chunk = &quicklist.chunks[at];
                let len = chunk.packed_len() + codec::encoded_len(item) + LISTPACK_OVERHEAD;
                if chunk.count() > 1 && len > limit.bytes {
                    quicklist.update_chunk(at, |chunk| chunk.remove(inner));
                    quicklist.len -= 1;
                    self.insert(index, text, limits);
                } else {
                    quicklist.update_chunk(at, |chunk| chunk.replace(inner, item));
                }
            }
        }
        true
    }

    /// Inserts an element before the one with this index (at the end, for the index `len`).
    pub fn insert(&mut self, index: usize, text: &[u8], limits: &EncodingLimits) {
        let len = self.len();
        assert!(index <= len, "insertion index {index} exceeds length {len}");
        if index == 0 || index == len {
            let end = if index == 0 { End::Front } else { End::Back };
            return self.push(end, text, limits);
        }
        self.prepare(1, text.len(), limits);
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size);
        let item = Item::of(text);
        self.convert_if_full(item);
        let (at, inner) = self.locate(index).expect("the index was checked");
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let at = pack.seek(index).expect("the index was checked");
                pack.insert(at, &[item]);
            }
            Form::Special(chunk) => chunk.insert(index, item),
            Form::Large(quicklist) => quicklist.insert(at, inner, item, limit),
        }
    }

    /// Converts a pack to a chunk if `item` does not fit in it.
    fn convert_if_full(&mut self, item: Item<'_>) {
        if let Form::Packed(pack) = self.body.get()
            && !fits_in_pack(pack, item)
        {
            self.make_chunk();
        }
    }

    /// Removes elements equal to `text`: the first `count`, the last `-count`, or all if `count` is
    /// zero. Returns the number removed.
    pub fn remove(&mut self, count: i64, text: &[u8], limits: &EncodingLimits) -> usize {
        let needle = Needle::new(text);
        let mut budget = match count {
            0 => usize::MAX,
            _ => usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
        };
        let mut skip = if count < 0 {
            self.iter().filter(|item| needle.matches(*item)).count().saturating_sub(budget)
        } else {
            0
        };
        match self.body.get_mut() {
            Form::Packed(pack) => remove_from_pack(pack, needle, skip, budget),
            Form::Special(chunk) => chunk.remove_matches(needle, &mut skip, &mut budget),
            Form::Large(quicklist) => {
                let mut removed = 0;
                for chunk in &mut quicklist.chunks {
                    if budget == 0 {
                        break;
                    }
                    removed += chunk.remove_matches(needle, &mut skip, &mut budget);
                }
                quicklist.len -= removed;
                if removed > 0 {
                    quicklist.compact(ChunkLimit::from_setting(limits.list_max_listpack_size));
                }
                removed
            }
        }
    }

    /// Keeps only the elements with indexes in `start..stop`.
    pub fn trim(&mut self, start: usize, stop: usize) {
        let len = self.len();
        let stop = stop.min(len);
        let start = start.min(stop);
        self.trim_end(End::Back, len - stop);
        self.trim_end(End::Front, start);
    }

    /// Iterates forwards from `index`.
    pub fn iter_from(&self, index: usize) -> ListIter<'_> {
        let Some((at, inner)) = self.locate(index) else {
            return ListIter { list: self, chunk_index: usize::MAX - 1, current: ChunkIter::EMPTY };
        };
        let current = match self.body.get() {
            Form::Packed(pack) => {
                ChunkIter::over_pack(pack, pack.seek(inner).unwrap_or(pack.end()), pack.end())
            }
            Form::Special(chunk) => chunk.iter_from(inner),
            Form::Large(quicklist) => quicklist.chunks[at].iter_from(inner),
        };
        ListIter { list: self, chunk_index: at, current }
    }

    /// Iterates backwards from `index`.
    pub fn iter_back_from(&self, index: usize) -> ListIterBack<'_> {
        let Some((at, inner)) = self.locate(index) else {
            return ListIterBack { list: self, chunk_index: 0, current: ChunkIter::EMPTY };
        };
        let current = match self.body.get() {
            Form::Packed(pack) => {
                let end = pack.seek(inner + 1).unwrap_or(pack.end());
                ChunkIter::over_pack(pack, pack.start(), end)
            }
            Form::Special(chunk) => chunk.iter_through(inner),
            Form::Large(quicklist) => quicklist.chunks[at].iter_through(inner),
        };
        ListIterBack { list: self, chunk_index: at, current }
    }

    /// All elements.
    pub fn iter(&self) -> ListIter<'_> {
        self.iter_from(0)
    }

    /// The quicklist nodes, for RDB serialization.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = ListNode<'_>> {
        (0..self.chunk_count()).map(|at| {
            ListNode(match self.body.get() {
                Form::Packed(pack) => Node::Pack(pack),
                Form::Special(chunk) => Node::Chunk(chunk),
                Form::Large(quicklist) => Node::Chunk(&quicklist.chunks[at]),
            })
        })
    }

    /// Appends a listpack from an RDB file as a chunk.
    ///
    /// # Errors
    /// When the bytes are not exactly one well-formed listpack; every element is checked.
    pub fn append_listpack(
        &mut self,
        listpack: &[u8],
        limits: &EncodingLimits,
    ) -> Result<(), InvalidPack> {
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size);
        // Dropping the back length at most halves an element's size.
        if self.is_empty() && listpack.len() <= 2 * SMALL_BYTES + LISTPACK_OVERHEAD {
            let pack = Pack::from_untrusted(listpack)?;
            if pack.used_bytes() <= SMALL_BYTES && pack.len() <= limit.count {
                self.body = Body::packed(pack);
                return Ok(());
            }
        }
        let chunk = Chunk::from_untrusted(listpack)?;
        if chunk.count() == 0 {
            return Ok(());
        }
        if self.is_empty() && chunk.is_within(limit) {
            self.body = Body::special(Box::new(chunk));
            return Ok(());
        }
        let quicklist = self.make_large();
        quicklist.len += chunk.count();
        quicklist.buffer_bytes += chunk.capacity();
        quicklist.chunks.push_back(chunk);
        Ok(())
    }

    /// Converts back to a smaller encoding if removals have made that possible.
    pub fn shrink(&mut self, limits: &EncodingLimits) {
        let limit = ChunkLimit::from_setting(limits.list_max_listpack_size).half();
        if let Form::Large(QuickList { chunks, .. }) = self.body.get_mut()
            && chunks.len() <= 1
            && chunks.front().is_none_or(|chunk| chunk.is_within(limit))
        {
            let mut chunk = chunks.pop_front().unwrap_or_default();
            chunk.shrink_excess();
            self.body = Body::special(Box::new(chunk));
        }
        if let Form::Special(chunk) = self.body.get_mut() {
            // Hysteresis: use half the limit, so that one element cannot flip the encoding back and
            // forth.
            if chunk.packed_len() <= SMALL_BYTES / 2 {
                let mut pack = Pack::new();
                pack.append(chunk.iter());
                self.body = Body::packed(pack);
            } else if chunk.used_bytes() < chunk.capacity() / 4 {
                chunk.shrink_excess();
            }
        }
    }

    /// Converts a pack to a single chunk.
    fn make_chunk(&mut self) {
        if let Form::Packed(pack) = self.body.get() {
            self.body = Body::special(Box::new(Chunk::from_pack(pack)));
        }
    }

    /// Converts to the large encoding if necessary and returns it.
    fn make_large(&mut self) -> &mut QuickList {
        self.make_chunk();
        if let Form::Special(chunk) = self.body.get_mut() {
            let mut quicklist = Box::new(QuickList::default());
            if chunk.count() > 0 {
                quicklist.len = chunk.count();
                quicklist.buffer_bytes = chunk.capacity();
                quicklist.chunks.push_back(std::mem::take(chunk));
            }
            self.body = Body::large(quicklist);
        }
        match self.body.get_mut() {
            Form::Large(quicklist) => quicklist,
            _ => unreachable!("converted above"),
        }
    }

    /// Number of chunks in memory.
    pub(crate) fn chunk_count(&self) -> usize {
        match self.body.get() {
            Form::Packed(_) | Form::Special(_) => 1,
            Form::Large(quicklist) => quicklist.chunks.len(),
        }
    }

    /// Returns chunk `at` of a large list.
    fn quicklist_chunk(&self, at: usize) -> Option<&Chunk> {
        match self.body.get() {
            Form::Packed(_) | Form::Special(_) => None,
            Form::Large(quicklist) => quicklist.chunks.get(at),
        }
    }

    fn trim_end(&mut self, end: End, count: usize) {
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let from = if end == End::Front { 0 } else { pack.len() - count };
                let at = pack.seek(from).unwrap_or(pack.end());
                pack.remove(at, count);
            }
            Form::Special(chunk) => chunk.trim(end, count),
            Form::Large(quicklist) => quicklist.trim_end(end, count),
        }
    }

    /// Returns the chunk containing `index` and the index within that chunk.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        match self.body.get() {
            Form::Packed(_) | Form::Special(_) => (index < self.len()).then_some((0, index)),
            Form::Large(quicklist) => quicklist.locate(index),
        }
    }
}

/// Whether the pack stays within `SMALL_BYTES` after adding `item`.
fn fits_in_pack(pack: &Pack, item: Item<'_>) -> bool {
    pack.used_bytes() + codec::body_len(item) <= SMALL_BYTES
}

/// Removes up to `budget` elements matching `needle`, after skipping the first `skip` matches.
fn remove_from_pack(pack: &mut Pack, needle: Needle<'_>, skip: usize, budget: usize) -> usize {
    let (mut at, mut match_count, mut removed) = (pack.start(), 0, 0);
    while at < pack.end() && removed < budget {
        let (item, next) = pack.read(at);
        let is_match = needle.matches(item);
        match_count += usize::from(is_match);
        if is_match && match_count > skip {
            pack.remove(at, 1);
            removed += 1;
        } else {
            at = next;
        }
    }
    removed
}

impl QuickList {
    #[inline]
    fn pop_with<R>(&mut self, end: End, visit: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        if self.len == 0 {
            return None;
        }
        self.len -= 1;
        let chunk = self.end_chunk_mut(end);
        let result = chunk.pop_with(end, visit);
        if chunk.count() == 0 {
            self.drop_end_chunk(end);
        }
        result
    }

    #[inline]
    fn push(&mut self, end: End, item: Item<'_>, limit: ChunkLimit) {
        let chunks = &mut self.chunks;
        let end_chunk = if end == End::Front { chunks.front_mut() } else { chunks.back_mut() };
        if !end_chunk.as_ref().is_some_and(|chunk| chunk.fits(item, limit)) {
            if let Some(full) = end_chunk {
                let before = full.capacity();
                full.shrink_excess();
                self.buffer_bytes = self.buffer_bytes + full.capacity() - before;
            }
            let chunk = Chunk::preallocated(item, limit, end == End::Front);
            self.buffer_bytes += chunk.capacity();
            if end == End::Front { chunks.push_front(chunk) } else { chunks.push_back(chunk) }
        }
        let chunk = self.end_chunk_mut(end);
        let before = chunk.capacity();
        chunk.push(end, item);
        let after = chunk.capacity();
        self.buffer_bytes = self.buffer_bytes + after - before;
        self.len += 1;
    }

    #[inline]
    fn end_chunk_mut(&mut self, end: End) -> &mut Chunk {
        let chunks = &mut self.chunks;
        let end_chunk = if end == End::Front { chunks.front_mut() } else { chunks.back_mut() };
        end_chunk.expect("a non-empty list has chunks")
    }

    /// Inserts before element `inner` of chunk `at`.
    fn insert(&mut self, at: usize, inner: usize, item: Item<'_>, limit: ChunkLimit) {
        self.len += 1;
        if self.chunks[at].fits(item, limit) {
            self.update_chunk(at, |chunk| chunk.insert(inner, item));
        } else if inner == 0 && at > 0 && self.chunks[at - 1].fits(item, limit) {
            self.update_chunk(at - 1, |chunk| chunk.push_back(item));
        } else {
            self.split_and_insert(at, inner, item, limit);
        }
    }

    /// Splits the full chunk `at` before element `inner` and inserts there.
    fn split_and_insert(&mut self, at: usize, inner: usize, item: Item<'_>, limit: ChunkLimit) {
        let mut target = at;
        if inner > 0 {
            let rest = self.chunks[at].split_off(inner);
            self.buffer_bytes += rest.capacity();
            self.chunks.insert(at + 1, rest);
            target = at + 1;
        }
        if inner > 0 && self.chunks[at].fits(item, limit) {
            self.update_chunk(at, |chunk| chunk.push_back(item));
        } else if inner > 0 && self.chunks[target].fits(item, limit) {
            self.update_chunk(target, |chunk| chunk.push_front(item));
        } else {
            self.chunks.insert(target, Chunk::default());
            self.update_chunk(target, |chunk| chunk.push_back(item));
        }
    }

    /// Modifies a chunk and updates the memory accounting.
    fn update_chunk(&mut self, at: usize, change: impl FnOnce(&mut Chunk)) {
        let chunk = &mut self.chunks[at];
        let before = chunk.capacity();
        change(chunk);
        let after = chunk.capacity();
        self.buffer_bytes = self.buffer_bytes + after - before;
    }

    fn drop_end_chunk(&mut self, end: End) {
        let chunks = &mut self.chunks;
        let end_chunk = if end == End::Front { chunks.pop_front() } else { chunks.pop_back() };
        self.buffer_bytes -= end_chunk.map_or(0, |chunk| chunk.capacity());
    }

    fn trim_end(&mut self, end: End, mut count: usize) {
        self.len -= count;
        while count > 0 {
            let chunk = self.end_chunk_mut(end);
            let trim_count = chunk.count().min(count);
            chunk.trim(end, trim_count);
            count -= trim_count;
            if chunk.count() == 0 {
                self.drop_end_chunk(end);
            }
        }
    }

    /// Drops empty chunks and merges neighbours that together fill at most half a chunk.
    fn compact(&mut self, limit: ChunkLimit) {
        let mut merged: VecDeque<Chunk> = VecDeque::with_capacity(self.chunks.len());
        for chunk in self.chunks.drain(..).filter(|chunk| chunk.count() > 0) {
            match merged.back_mut() {
                Some(last)
                    if last.packed_len() + chunk.packed_len() + LISTPACK_OVERHEAD
                        <= limit.bytes / 2
                        && last.count() + chunk.count() <= limit.count =>
                {
                    last.append(&chunk);
                }
                _ => merged.push_back(chunk),
            }
        }
        self.buffer_bytes = merged.iter().map(Chunk::capacity).sum();
        self.chunks = merged;
    }

    /// Returns the chunk containing `index` and the index within that chunk.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index < self.len / 2 {
            let mut rest = index;
            for (at, chunk) in self.chunks.iter().enumerate() {
                if rest < chunk.count() {
                    return Some((at, rest));
                }
                rest -= chunk.count();
            }
        } else {
            let mut before = self.len;
            for (at, chunk) in self.chunks.iter().enumerate().rev() {
                before -= chunk.count();
                if index >= before {
                    return Some((at, index - before));
                }
            }
        }
        unreachable!("chunk counts sum to the list length")
    }
}

/// One quicklist node.
#[derive(Debug, Clone, Copy)]
pub struct ListNode<'a>(Node<'a>);

#[derive(Debug, Clone, Copy)]
enum Node<'a> {
    Pack(&'a Pack),
    Chunk(&'a Chunk),
}

impl ListNode<'_> {
    /// Number of elements in the node.
    pub fn count(&self) -> usize {
        match self.0 {
            Node::Pack(pack) => pack.len(),
            Node::Chunk(chunk) => chunk.count(),
        }
    }

    /// Number of bytes that [`ListNode::write_listpack`] appends.
    pub fn listpack_len(&self) -> usize {
        match self.0 {
            Node::Pack(pack) => pack.listpack_len(),
            Node::Chunk(chunk) => chunk.packed_len() + LISTPACK_OVERHEAD,
        }
    }

    /// Appends the node to `out` as a listpack.
    pub fn write_listpack(&self, out: &mut Vec<u8>) {
        match self.0 {
            Node::Pack(pack) => pack.write_listpack(out),
            Node::Chunk(chunk) => {
                let total = u32::try_from(self.listpack_len()).expect("a chunk is below 4 GiB");
                let count = u16::try_from(self.count()).unwrap_or(u16::MAX);
                out.extend_from_slice(&total.to_le_bytes());
                out.extend_from_slice(&count.to_le_bytes());
                chunk.write_packed(out);
                out.push(codec::END);
            }
        }
    }
}

/// Forward iterator over a list.
#[derive(Clone)]
pub struct ListIter<'a> {
    list: &'a List,
    chunk_index: usize,
    current: ChunkIter<'a>,
}

impl<'a> Iterator for ListIter<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        loop {
            if let Some(item) = self.current.next() {
                return Some(item);
            }
            self.current = self.list.quicklist_chunk(self.chunk_index + 1)?.iter();
            self.chunk_index += 1;
        }
    }
}

/// Reverse iterator over a list.
#[derive(Clone)]
pub struct ListIterBack<'a> {
    list: &'a List,
    chunk_index: usize,
    current: ChunkIter<'a>,
}

impl<'a> Iterator for ListIterBack<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        loop {
            if let Some(item) = self.current.next_back() {
                return Some(item);
            }
            if self.chunk_index == 0 {
                return None;
            }
            self.chunk_index -= 1;
            self.current = self.list.quicklist_chunk(self.chunk_index)?.iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn limits(size: i64) -> EncodingLimits {
        EncodingLimits { list_max_listpack_size: size, ..EncodingLimits::default() }
    }

    fn texts(list: &List) -> Vec<Vec<u8>> {
        list.iter().map(Item::to_vec).collect()
    }

    #[test]
    fn converts_to_quicklist_and_back() {
        let limits = limits(-2);
        let mut list = List::new();
        let mut pushed = 0;
        while list.encoding() == Encoding::ListPack {
            list.push_front(b"sixteen bytes...", &limits);
            pushed += 1;
        }
        assert_eq!(pushed, (8192 - 7 - 16) / 18 + 2, "the push that would exceed 8 KiB");
        while list.encoding() == Encoding::QuickList {
            list.pop_front().unwrap();
            list.shrink(&limits);
            pushed -= 1;
        }
        assert_eq!(pushed, (4096 - 7) / 18, "below half of it");
    }

    #[test]
    fn only_variable_width_elements_have_two_bytes_overhead() {
        let limits = limits(-2);
        let each = |width: fn(usize) -> usize| {
            let mut list = List::new();
            for number in 0..100_000 {
                let width = width(number);
                list.push_front(format!("e{number:0width$}").as_bytes(), &limits);
            }
            list.heap_bytes() as f64 / 100_000.0
        };
        let (same, different) = (each(|_| 15), each(|number| 14 + number % 3));
        assert!(same < 16.2, "{same} bytes an item of 16");
        assert!(different < 18.3, "{different} bytes an item of 15 to 17");
        let mut small = List::new();
        assert_eq!(small.heap_bytes(), 0);
        (0..5).for_each(|_| small.push_back(b"sixteen bytes...", &limits));
        assert_eq!(small.heap_bytes(), 96, "five times 17, and 6");
    }

    #[test]
    fn fixed_width_chunk_accepts_a_different_length() {
        // Every operation that adds a different-length element to a fixed-width chunk.
        type Change = fn(&mut List, &[u8], &EncodingLimits);
        let changes: [Change; 4] = [
            |list, text, limits| list.push_back(text, limits),
            |list, text, limits| list.push_front(text, limits),
            |list, text, limits| list.insert(2, text, limits),
            |list, text, limits| assert!(list.set(2, text, limits)),
        ];
        for (change, want) in changes.iter().zip(["abcd.", ".abcd", "ab.cd", "ab.d"]) {
            for (other, size) in [("", -2), ("7", -2), ("longer", -2), ("longer", 3), ("1234", 2)] {
                let (limits, mut list) = (limits(size), List::new());
                for text in ["aaaa", "bbbb", "cccc", "dddd"] {
                    list.push_back(text.as_bytes(), &limits);
                }
                change(&mut list, other.as_bytes(), &limits);
                let want: Vec<Vec<u8>> = want
                    .chars()
                    .map(|mark| if mark == '.' { other.into() } else { [mark as u8; 4].into() })
                    .collect();
                assert_eq!(texts(&list), want, "{other:?} with {size}");
                let back: Vec<_> = list.iter_back_from(want.len() - 1).map(Item::to_vec).collect();
                assert!(back.iter().eq(want.iter().rev()), "{other:?} with {size}, backwards");
            }
        }
    }

    #[test]
    fn fixed_width_chunk_round_trips_and_rejects_corruption() {
        let limits = limits(-2);
        for width in [1, 7, 8, 15, 16, 17, 63, 64, 200, 4096] {
            for count in [1, 2, 40] {
                let want: Vec<Vec<u8>> = (0..count).map(|n| vec![b'a' + n; width]).collect();
                let (mut list, mut bytes, mut copy) = (List::new(), Vec::new(), List::new());
                want.iter().for_each(|text| list.push_back(text, &limits));
                let nodes: Vec<_> = list.nodes().collect();
                for node in nodes {
                    bytes.clear();
                    node.write_listpack(&mut bytes);
                    assert_eq!(bytes.len(), node.listpack_len());
                    copy.append_listpack(&bytes, &limits).unwrap();
                }
                assert_eq!(texts(&copy), want, "{count} of {width}");
                assert!(copy.heap_bytes() <= list.heap_bytes(), "{count} of {width}");
                for at in 0..bytes.len().min(600) {
                    let mut damaged = bytes.clone();
                    damaged[at] ^= 0x80;
                    let read = List::new().append_listpack(&damaged, &limits);
                    let is_text = (b'a'..b'a' + count).contains(&bytes[at]);
                    assert!(read.is_err() || is_text, "{count} of {width}, byte {at}");
                }
            }
        }
    }

    #[test]
    fn oversized_element_gets_its_own_chunk() {
        let (limits, mut list) = (limits(-1), List::new());
        let large = vec![b'x'; 100_000];
        for text in [&b"a"[..], &large, b"b", b"c"] {
            list.push_back(text, &limits);
        }
        list.insert(3, &large, &limits);
        assert!(list.set(0, &large, &limits));
        let lens: Vec<usize> = list.iter().map(Item::len).collect();
        assert_eq!(lens, [100_000, 100_000, 1, 100_000, 1]);
    }

    #[derive(Debug, Clone)]
    enum Edit {
        Push(bool, String),
        Pop(bool),
        Set(prop::sample::Index, String),
        Insert(prop::sample::Index, String),
        Remove(i64, String),
        Trim(prop::sample::Index, prop::sample::Index),
    }

    fn text() -> impl Strategy<Value = String> {
        prop_oneof![1 => "[ab]", 1 => "-?[0-9]{1,6}", 1 => "[a-z]{0,70}", 6 => "[ab]{5}"]
    }

    fn edit() -> impl Strategy<Value = Edit> {
        prop_oneof![
            8 => (any::<bool>(), text()).prop_map(|(front, text)| Edit::Push(front, text)),
            2 => any::<bool>().prop_map(Edit::Pop),
            2 => (any::<prop::sample::Index>(), text()).prop_map(|(at, text)| Edit::Set(at, text)),
            4 => (any::<prop::sample::Index>(), text()).prop_map(|(at, text)| Edit::Insert(at, text)),
            1 => (-3i64..4, text()).prop_map(|(count, text)| Edit::Remove(count, text)),
            1 => (any::<prop::sample::Index>(), any::<prop::sample::Index>())
                .prop_map(|(start, stop)| Edit::Trim(start, stop)),
        ]
    }

    fn remove_from(model: &mut Vec<Vec<u8>>, count: i64, text: &[u8]) -> usize {
        let mut places: Vec<usize> = (0..model.len()).filter(|&at| model[at] == text).collect();
        if count < 0 {
            places.reverse();
        }
        if count != 0 {
            places.truncate(count.unsigned_abs() as usize);
        }
        places.sort_unstable();
        for &at in places.iter().rev() {
            model.remove(at);
        }
        places.len()
    }

    fn apply(list: &mut List, model: &mut Vec<Vec<u8>>, edit: Edit, limits: &EncodingLimits) {
        match edit {
            Edit::Push(true, text) => {
                list.push_front(text.as_bytes(), limits);
                model.insert(0, text.into_bytes());
            }
            Edit::Push(false, text) => {
                list.push_back(text.as_bytes(), limits);
                model.push(text.into_bytes());
            }
            Edit::Pop(front) => {
                let got = if front { list.pop_front() } else { list.pop_back() };
                let want =
                    if front && !model.is_empty() { Some(model.remove(0)) } else { model.pop() };
                assert_eq!(got, want);
                list.shrink(limits);
            }
            Edit::Set(at, text) if !model.is_empty() => {
                let at = at.index(model.len());
                assert!(list.set(at, text.as_bytes(), limits));
                model[at] = text.into_bytes();
            }
            Edit::Set(..) => assert!(!list.set(0, b"x", limits)),
            Edit::Insert(at, text) => {
                let at = at.index(model.len() + 1);
                list.insert(at, text.as_bytes(), limits);
                model.insert(at, text.into_bytes());
            }
            Edit::Remove(count, text) => {
                let want = remove_from(model, count, text.as_bytes());
                assert_eq!(list.remove(count, text.as_bytes(), limits), want);
            }
            Edit::Trim(start, stop) => {
                // Trims keep most elements, or the list would never grow.
                let start = start.index(model.len() / 8 + 1);
                let stop = model.len() - stop.index(model.len() / 8 + 1);
                list.trim(start, stop);
                *model = model.get(start..stop).map_or_else(Vec::new, <[Vec<u8>]>::to_vec);
            }
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_vec(size in prop_oneof![Just(-2i64), Just(3), Just(-1), Just(1), Just(50)],
                          edits in prop::collection::vec(edit(), 0..250)) {
            let limits = limits(size);
            let (mut list, mut model) = (List::new(), Vec::new());
            for edit in edits {
                apply(&mut list, &mut model, edit, &limits);
                prop_assert_eq!(list.len(), model.len());
            }
            prop_assert_eq!(&texts(&list), &model);
            if let Form::Large(quicklist) = list.body.get() {
                let buffer_bytes: usize = quicklist.chunks.iter().map(Chunk::capacity).sum();
                prop_assert_eq!(quicklist.buffer_bytes, buffer_bytes);
            }
            for at in 0..model.len() {
                prop_assert_eq!(list.get(at).map(Item::to_vec), Some(model[at].clone()));
                prop_assert_eq!(list.iter_from(at).count(), model.len() - at);
                let back: Vec<_> = list.iter_back_from(at).map(Item::to_vec).collect();
                prop_assert!(back.iter().eq(model[..=at].iter().rev()));
            }
            let mut copy = List::new();
            for node in list.nodes().filter(|node| node.count() > 0) {
                let mut bytes = Vec::new();
                node.write_listpack(&mut bytes);
                copy.append_listpack(&bytes, &limits).unwrap();
            }
            prop_assert_eq!(&texts(&copy), &model);
        }
    }
}
