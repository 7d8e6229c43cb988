//! The permanent positions of a list's elements, which identify and order them in all regions.
//!
//! The elements of one command have consecutive positions, and share a [`Span`].

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::clock::{RegionId, Timestamp, Version};
use crate::name::{Kind, Name};
use crate::plant::{Plant, planted};
use crate::shift::Shift;

/// The number of spans at which a chunk is split. The simulator must reach it.
const CHUNK_SPANS_MAX: usize = if cfg!(feature = "plants") { 2 } else { 128 };
const REGION_BITS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The version of the push, negated at the head of the list.
    stamp: i64,
    index: u32,
}

impl Position {
    pub(crate) fn of(name: &Name) -> Option<Position> {
        let (stamp, index) = name.member.split_first_chunk()?;
        let stamp = i64::from_be_bytes(*stamp) ^ i64::MIN;
        Some(Position { stamp, index: u32::from_be_bytes(index.try_into().ok()?) })
    }

    /// The time of its push.
    pub(crate) fn pushed_at(self) -> Timestamp {
        Timestamp(self.stamp.unsigned_abs() >> REGION_BITS)
    }

    /// The position that its push would have had with a shifted version.
    pub(crate) fn shifted(self, shift: Shift) -> Position {
        let packed = self.stamp.unsigned_abs();
        let region_bits = packed & ((1 << REGION_BITS) - 1);
        let Ok(region) = RegionId::try_from(region_bits as u8) else { return self };
        let time = shift.version(Version { time: self.pushed_at(), region }).time;
        let stamp = (time.0 << REGION_BITS | region_bits).cast_signed();
        Position { stamp: if self.stamp < 0 { stamp.wrapping_neg() } else { stamp }, ..self }
    }

    /// Names sort like positions.
    pub(crate) fn name(self) -> Name {
        let stamp = (self.stamp ^ i64::MIN).to_be_bytes();
        Name { kind: Kind::List, member: [&stamp[..], &self.index.to_be_bytes()].concat() }
    }
}

/// Consecutive positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    stamp: i64,
    first: u32,
    len: u32,
}

impl Span {
    /// Rule 20: a write's version is higher than any that it has seen, so these positions lie beyond
    /// all existing ones.
    pub(crate) fn pushed(version: Version, is_head: bool, len: usize) -> Span {
        let region =
            if planted(Plant::ReusesPositions) { 0 } else { version.region.index() as u64 };
        let stamp = (version.time.0 << REGION_BITS | region).cast_signed();
        Span {
            stamp: if is_head { stamp.wrapping_neg() } else { stamp },
            first: 0,
            len: len as u32,
        }
    }

    /// The positions of a list that is older than the region's membership.
    pub(crate) fn initial(region: RegionId, len: usize) -> Span {
        Span { stamp: region.index() as i64, first: 0, len: len as u32 }
    }

    pub(crate) fn shifted(self, shift: Shift) -> Span {
        Span { stamp: self.at(0).shifted(shift).stamp, ..self }
    }

    pub(crate) fn single(Position { stamp, index }: Position) -> Span {
        Span { stamp, first: index, len: 1 }
    }

    /// Adds a position if it is the next one.
    pub(crate) fn try_extend(&mut self, position: Position) -> bool {
        let is_next = self.at(self.len()) == position;
        self.len += u32::from(is_next);
        is_next
    }

    fn len(self) -> usize {
        self.len as usize
    }

    fn at(self, offset: usize) -> Position {
        Position { stamp: self.stamp, index: self.first.wrapping_add(offset as u32) }
    }

    fn part(self, range: Range<usize>) -> Span {
        Span { first: self.at(range.start).index, len: range.len() as u32, ..self }
    }

    pub(crate) fn positions(self) -> impl Iterator<Item = Position> {
        (0..self.len()).map(move |offset| self.at(offset))
    }
}

/// A change of a list's positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Splice {
    /// Removes all positions.
    Clear,
    /// Adds positions that the list lacks.
    Insert(Span),
    /// Removes the positions at these indexes.
    Remove(Range<usize>),
}

/// Never empty. Snapshots share its spans.
#[derive(Debug, Clone)]
struct Chunk {
    len: usize,
    spans: Arc<Vec<Span>>,
}

impl Chunk {
    fn new(spans: Vec<Span>) -> Chunk {
        Chunk { len: spans.iter().map(|span| span.len()).sum(), spans: Arc::new(spans) }
    }
}

/// Ascending positions. Like the list itself, they are quickest to reach near either end.
#[derive(Debug, Clone, Default)]
pub(crate) struct Positions {
    len: usize,
    chunks: VecDeque<Chunk>,
}

impl Positions {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> {
        self.chunks.iter().flat_map(|chunk| chunk.spans.iter().copied())
    }

    /// The chunk that has a position, or would get it.
    fn chunk_for(&self, position: Position) -> usize {
        self.chunks.partition_point(|chunk| chunk.spans[0].at(0) <= position).saturating_sub(1)
    }

    /// The index of a position, or else the one at which it would be inserted.
    pub(crate) fn index_of(&self, position: Position) -> Result<usize, usize> {
        let at = self.chunk_for(position);
        let mut index = if at < self.chunks.len() / 2 {
            self.chunks.range(..at).map(|chunk| chunk.len).sum()
        } else {
            self.len - self.chunks.range(at..).map(|chunk| chunk.len).sum::<usize>()
        };
        let spans = self.chunks.get(at).into_iter().flat_map(|chunk| chunk.spans.iter());
        for span in spans.take_while(|span| span.at(0) <= position) {
            if position < span.at(span.len()) {
                return Ok(index + (position.index - span.first) as usize);
            }
            index += span.len();
        }
        Err(index)
    }

    /// The chunk and the span that have an index, and its offset in that span.
    fn locate(&self, index: usize) -> Option<(usize, usize, usize)> {
        if index >= self.len {
            return None;
        }
        let (mut at, mut start) =
            if index < self.len / 2 { (0, 0) } else { (self.chunks.len(), self.len) };
        while start > index {
            at -= 1;
            start -= self.chunks[at].len;
        }
        while start + self.chunks[at].len <= index {
            start += self.chunks[at].len;
            at += 1;
        }
        for (number, span) in self.chunks[at].spans.iter().enumerate() {
            if index < start + span.len() {
                return Some((at, number, index - start));
            }
            start += span.len();
        }
        None
    }

    /// The names of the elements at these indexes.
    pub(crate) fn names(&self, range: Range<usize>) -> Vec<Name> {
        let Some((at, number, offset)) = self.locate(range.start) else { return Vec::new() };
        let first = self.chunks[at].spans[number];
        let later = self.chunks.range(at..).flat_map(|chunk| chunk.spans.iter()).skip(number + 1);
        let spans = [first.part(offset..first.len())].into_iter().chain(later.copied());
        spans.flat_map(Span::positions).take(range.len()).map(Position::name).collect()
    }

    pub(crate) fn apply(&mut self, splice: &Splice) {
        match splice {
            Splice::Clear => *self = Positions::default(),
            Splice::Insert(span) if span.len > 0 => self.insert(*span),
            Splice::Insert(_) => {}
            Splice::Remove(range) => self.remove(range.start, range.len()),
        }
    }

    fn insert(&mut self, span: Span) {
        self.len += span.len();
        let at = self.chunk_for(span.at(0));
        let Some(chunk) = self.chunks.get_mut(at) else {
            self.chunks = VecDeque::from([Chunk::new(vec![span])]);
            return;
        };
        let spans = Arc::make_mut(&mut chunk.spans);
        spans.insert(spans.partition_point(|other| other.at(0) < span.at(0)), span);
        chunk.len += span.len();
        self.rebalance(at);
    }

    fn remove(&mut self, start: usize, mut count: usize) {
        while count > 0
            && let Some((at, number, offset)) = self.locate(start)
        {
            let chunk = &mut self.chunks[at];
            if (number, offset) == (0, 0) && chunk.len <= count {
                count -= chunk.len;
                self.len -= chunk.len;
                self.chunks.remove(at);
                continue;
            }
            let span = chunk.spans[number];
            let removed = count.min(span.len() - offset);
            let rest = [span.part(0..offset), span.part(offset + removed..span.len())];
            let rest = rest.into_iter().filter(|part| part.len > 0);
            Arc::make_mut(&mut chunk.spans).splice(number..=number, rest);
            chunk.len -= removed;
            self.len -= removed;
            count -= removed;
            self.rebalance(at);
        }
    }

    /// Splits a chunk that has too many spans.
    fn rebalance(&mut self, at: usize) {
        let spans = &self.chunks[at].spans;
        if spans.len() >= CHUNK_SPANS_MAX {
            let (first, second) = spans.split_at(spans.len() / 2);
            let [first, second] = [first, second].map(|half| Chunk::new(half.to_vec()));
            self.chunks[at] = first;
            self.chunks.insert(at + 1, second);
        }
    }
}
