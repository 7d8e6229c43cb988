//! Lists: a deque of packed chunks.
//!
//! A tiny list is a pack and a larger one a single chunk (both `listpack`); beyond
//! `list-max-listpack-size` it has several chunks (`quicklist`). Chunks keep their spare capacity
//! at the growing end, so pushing at the head moves no memory. Index lookups sum chunk counts from
//! the nearer end.

use std::collections::VecDeque;

use slotward_types::{Defrag, Relocate};

use super::DefragStep;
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

    /// Returns a copy that shares the chunks until either list changes them.
    pub(crate) fn share(&self) -> List {
        let body = match self.body.get() {
            Form::Packed(pack) => Body::packed(pack.clone()),
            Form::Special(chunk) => Body::special(Box::new(chunk.share())),
            Form::Large(list) => {
                let chunks = list.chunks.iter().map(Chunk::share).collect();
                Body::large(Box::new(QuickList { chunks, ..*list }))
            }
        };
        List { body }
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

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        /// Copying a chunk takes about as long as moving this many small allocations.
        const CHUNK_WEIGHT: usize = 8;
        self.body.relocate(defrag);
        match self.body.get_mut() {
            Form::Packed(_) => None,
            Form::Special(chunk) => {
                chunk.relocate(defrag);
                None
            }
            Form::Large(list) => {
                let (chunks, next) = step.range(list.chunks.len(), CHUNK_WEIGHT);
                list.chunks.range_mut(chunks).for_each(|chunk| chunk.relocate(defrag));
                next
            }
        }
    }
}

/// Whether the pack stays within `SMALL_BYTES` after adding `item`.
fn fits_in_pack(pack: &Pack, item: Item<'_>) -> bool {
    pack.used_bytes() + codec::body_len(item) <= SMALL_BYTES
}

/// Removes up to `budget` elements matching `needle`, after skipping the first `skip` matches.
fn remove_from_pack(pack: &mut Pack, needle: Needle<'_>, skip: usize, budget: usize) -> usize {
    let mut at = pack.start();
    let mut match_count = 0;
    let mut removed = 0;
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
mod tests;
