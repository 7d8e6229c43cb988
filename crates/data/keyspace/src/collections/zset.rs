//! Sorted sets: members ordered by score, then lexicographically.
//!
//! A small sorted set is an ordered pack of alternating members and scores. A large one has a hash
//! table for score lookups and an order-statistic tree for ranks and ranges. The table's records
//! own the members; the tree points to them.
//!
//! **Invariant:** a record is in the table exactly as long as a pointer to it is in the tree.

use std::cmp::Ordering;
use std::ops::Range;

use slotward_types::{Defrag, Relocate, UnixMillis};
use smallvec::SmallVec;

use super::codec;
use super::has_duplicates;
use super::hash::Pairs;
use super::index::Index;
use super::item::Item;
use super::list::End;
use super::one_of::{Form, Never, OneOf};
use super::pack::{InvalidPack, PACK_BYTES_MAX, Pack, PackIter};
use super::record::{Record, ScorePtr, ScoreRecord};
use super::tree::{MemberPtr, Tree, TreeEntry, TreeIter, TreeIterBack};
use super::{DefragStep, Expiring};
use crate::value::{Encoding, EncodingLimits};

/// Members with scores, which are never NaN.
pub struct SortedSet {
    pub(super) body: Body,
}

type Body = OneOf<Pack, Box<LargeZSet>, Never>;

pub(super) struct LargeZSet {
    // The tree points into the records, so it is declared (and dropped) first.
    tree: Tree<ScorePtr>,
    index: Index<ScoreRecord>,
}

/// A bound of a score range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ScoreBound {
    /// The score.
    pub value: f64,
    /// Whether the bound itself is excluded.
    pub exclusive: bool,
}

/// A bound of a lexicographic range, over members with equal scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// Before every member (`-`).
    Min,
    /// After every member (`+`).
    Max,
    /// An inclusive bound (`[a`).
    Inclusive(&'a [u8]),
    /// An exclusive bound (`(a`).
    Exclusive(&'a [u8]),
}

impl ScoreBound {
    /// Whether `score` falls below this lower bound.
    fn begins_after(self, score: f64) -> bool {
        if self.exclusive { score <= self.value } else { score < self.value }
    }

    /// Whether `score` satisfies this upper bound.
    fn ends_at_or_after(self, score: f64) -> bool {
        if self.exclusive { score < self.value } else { score <= self.value }
    }
}

impl LexBound<'_> {
    fn begins_after(self, member: &[u8]) -> bool {
        match self {
            LexBound::Min => false,
            LexBound::Max => true,
            LexBound::Inclusive(text) => member < text,
            LexBound::Exclusive(text) => member <= text,
        }
    }

    fn ends_at_or_after(self, member: &[u8]) -> bool {
        match self {
            LexBound::Min => false,
            LexBound::Max => true,
            LexBound::Inclusive(text) => member <= text,
            LexBound::Exclusive(text) => member < text,
        }
    }
}

impl Clone for SortedSet {
    fn clone(&self) -> Self {
        match self.body.get() {
            Form::Packed(pack) => {
                SortedSet { body: Body::packed(pack.clone()).with_expiries_of(&self.body) }
            }
            Form::Large(_) => self.to_large(),
        }
    }
}

impl Default for SortedSet {
    fn default() -> Self {
        SortedSet::new()
    }
}

impl std::fmt::Debug for SortedSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl SortedSet {
    /// Creates an empty sorted set.
    pub fn new() -> SortedSet {
        SortedSet { body: Body::packed(Pack::new()) }
    }

    /// An empty sorted set for `len` members, already in its final encoding.
    pub fn for_len(len: usize, limits: &EncodingLimits) -> SortedSet {
        let mut set = SortedSet::new();
        if len > limits.zset_max_listpack_entries {
            set.make_large();
        }
        set
    }

    /// Builds a sorted set from distinct members in ascending order, without a search for each.
    pub fn from_ordered(members: &[(Item<'_>, f64)], limits: &EncodingLimits) -> SortedSet {
        let mut set = SortedSet::for_len(members.len(), limits);
        for &(member, score) in members {
            member.with_bytes(|member| match set.body.get_mut() {
                Form::Packed(pack) if fits_in_pack(pack, member, limits) => {
                    let at = pack.end();
                    with_score_item(normalize_score(score), |score| {
                        pack.insert(at, &[Item::of(member), score]);
                    });
                }
                _ => _ = set.insert(member, score, limits),
            });
        }
        set
    }

    /// Sorts members as a sorted set does.
    pub fn sort(members: &mut [(Item<'_>, f64)]) {
        members.sort_by(|entry, (member, score)| {
            match entry.1.partial_cmp(score).filter(|order| order.is_ne()) {
                Some(order) => order,
                None => member.with_bytes(|member| order(*entry, *score, member)),
            }
        });
    }

    /// Builds a sorted set from a pack of alternating members and scores.
    ///
    /// # Errors
    /// If a score is missing or not a number, a member is duplicated, or the order is wrong.
    pub fn from_pack(pack: Pack, limits: &EncodingLimits) -> Result<SortedSet, InvalidPack> {
        if !pack.len().is_multiple_of(2) || has_duplicates(pack.iter().step_by(2), pack.len() / 2) {
            return Err(InvalidPack);
        }
        let mut last: Option<(Item<'_>, f64)> = None;
        for (member, score) in Pairs(pack.iter()) {
            let score = checked_score(score).ok_or(InvalidPack)?;
            let precedes = |last| member.with_bytes(|member| order(last, score, member).is_lt());
            if !last.is_none_or(precedes) {
                return Err(InvalidPack);
            }
            last = Some((member, score));
        }
        let too_long = |item: Item<'_>| item.len() > limits.zset_max_listpack_value;
        let large = pack.len() / 2 > limits.zset_max_listpack_entries
            || pack.iter().step_by(2).any(too_long);
        let mut set = SortedSet { body: Body::packed(pack) };
        if large {
            set.make_large();
        }
        Ok(set)
    }

    /// Returns the pack, if the set has that encoding.
    pub fn as_pack(&self) -> Option<&Pack> {
        if let Form::Packed(pack) = self.body.get() { Some(pack) } else { None }
    }

    /// Number of members.
    pub fn len(&self) -> usize {
        match self.body.get() {
            Form::Packed(pack) => pack.len() / 2,
            Form::Large(large) => large.tree.len(),
        }
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        match self.body.get() {
            Form::Packed(pack) => pack.is_empty(),
            Form::Large(large) => large.tree.len() == 0,
        }
    }

    /// `listpack` or `skiplist`.
    pub fn encoding(&self) -> Encoding {
        match self.body.get() {
            Form::Packed(_) => Encoding::ListPack,
            Form::Large(_) => Encoding::SkipList,
        }
    }

    /// The table, if the set has the large encoding.
    #[inline]
    pub(super) fn index(&self) -> Option<&Index<ScoreRecord>> {
        if let Form::Large(large) = self.body.get() { Some(&large.index) } else { None }
    }

    pub(super) fn set_large_expiry(&mut self, member: &[u8], at: Option<UnixMillis>) {
        if let Form::Large(large) = self.body.get_mut()
            && large.index.expiry(member) != at
            && let Some(found) = large.index.get(large.index.hash(member), member)
        {
            large.replace(member, found.score, |record| record.with_expiry(at));
        }
    }

    /// The position of a member in a packed set.
    pub(super) fn position(&self, member: &[u8]) -> Option<usize> {
        let pack = self.as_pack()?;
        Some(pack.index_of(pack.find(member, 2)?) / 2)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Item<'_>> {
        self.iter().map(|(member, _)| member)
    }

    /// Heap usage in bytes. The tree's share is estimated.
    pub fn heap_bytes(&self) -> usize {
        let members = match self.body.get() {
            Form::Packed(pack) => pack.allocated_bytes(),
            // A leaf entry takes 16 bytes, and leaves are about three quarters full.
            Form::Large(large) => large.index.heap_bytes() + large.tree.len() * 22,
        };
        members + self.body.expiry_bytes()
    }

    /// Prefetches the scores of these members of a large set.
    pub(crate) fn prefetch(&self, members: &[&[u8]]) {
        if let Form::Large(large) = self.body.get() {
            large.index.prefetch(members);
        }
    }

    /// Whether `member` is in the set.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.score(member).is_some()
    }

    /// The score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.body.get() {
            Form::Packed(pack) => {
                let at = pack.find(member, 2)?;
                Some(score_of(pack.read(pack.skip(at)).0))
            }
            Form::Large(large) => {
                large.index.get(large.index.hash(member), member).map(|found| found.score)
            }
        }
    }

    /// Inserts a member or updates its score. Returns the previous score.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &EncodingLimits) -> Option<f64> {
        let mut old = None;
        self.update(member, limits, |current| {
            old = current;
            Some(score)
        });
        old
    }

    /// Calls `decide` with the member's current score, if any, and stores the score it returns, if
    /// any.
    ///
    /// # Panics
    /// If the score is NaN.
    #[inline]
    pub fn update(
        &mut self,
        member: &[u8],
        limits: &EncodingLimits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) {
        self.make_room_for_expiry();
        let (pack, mut expiries) = match self.body.split_mut() {
            (Form::Large(large), _) => return large.update(member, decide),
            (Form::Packed(pack), expiries) => (pack, expiries),
        };
        let at = pack.find(member, 2);
        let old = at.map(|at| score_of(pack.read(pack.skip(at)).0));
        let Some(score) = decide(old).map(normalize_score) else { return };
        let mut expires_at = None;
        match at {
            Some(_) if old == Some(score) => return,
            Some(at) => {
                if let Some(expiries) = &mut expiries {
                    let rank = pack.index_of(at) / 2;
                    expires_at = expiries.get(rank);
                    expiries.on_remove(rank..rank + 1);
                }
                pack.remove(at, 2);
            }
            None if fits_in_pack(pack, member, limits) => {}
            None => {
                self.make_large();
                let Form::Large(large) = self.body.get_mut() else { unreachable!("converted") };
                return large.add(large.index.hash(member), member, score);
            }
        }
        let at = insert_in_pack(pack, member, score);
        if let Some(expiries) = expiries {
            let rank = pack.index_of(at) / 2;
            expiries.on_insert(rank);
            expiries.set(rank, expires_at);
        }
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self.body.split_mut() {
            (Form::Packed(pack), expiries) => {
                let at = pack.find(member, 2)?;
                let score = score_of(pack.read(pack.skip(at)).0);
                if let Some(expiries) = expiries {
                    let rank = pack.index_of(at) / 2;
                    expiries.on_remove(rank..rank + 1);
                }
                pack.remove(at, 2);
                Some(score)
            }
            (Form::Large(large), _) => {
                let hash = large.index.hash(member);
                let score = large.index.get(hash, member)?.score;
                assert!(large.tree.remove(score, member), "every record is in the tree");
                large.index.remove(hash, member);
                Some(score)
            }
        }
    }

    /// Returns the member's zero-based rank and its score.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match self.body.get() {
            Form::Packed(pack) => Pairs(pack.iter())
                .enumerate()
                .find(|(_, (item, _))| item.with_bytes(|text| text == member))
                .map(|(rank, (_, score))| (rank, score_of(score))),
            Form::Large(large) => {
                let score = large.index.get(large.index.hash(member), member)?.score;
                Some((large.tree.rank_of(score, member), score))
            }
        }
    }

    /// The ranks of the members with scores in this range.
    pub fn ranks_by_score(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        match self.body.get() {
            Form::Packed(pack) => {
                let (at, start) =
                    skip_while(pack, pack.start(), |_, score| min.begins_after(score));
                start..start + skip_while(pack, at, |_, score| max.ends_at_or_after(score)).1
            }
            Form::Large(large) => clamped_range(
                large.tree.partition_point(|entry| min.begins_after(entry.score)),
                large.tree.partition_point(|entry| max.ends_at_or_after(entry.score)),
            ),
        }
    }

    /// The ranks of the members in this lexicographic range. Assumes that all scores are equal.
    pub fn ranks_by_lex(&self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        match self.body.get() {
            // If they are not, the result is that of Redis's linear search.
            Form::Packed(_) => {
                let is_before =
                    |(item, _): &(Item<'_>, f64)| item.with_bytes(|text| min.begins_after(text));
                let is_within = |(item, _): &(Item<'_>, f64)| {
                    item.with_bytes(|text| max.ends_at_or_after(text))
                };
                let start = self.iter().take_while(is_before).count();
                start..start + self.iter_from(start).take_while(is_within).count()
            }
            Form::Large(large) => clamped_range(
                large.tree.partition_point(|entry| min.begins_after(entry.ptr.member())),
                large.tree.partition_point(|entry| max.ends_at_or_after(entry.ptr.member())),
            ),
        }
    }

    /// All members with their scores, ascending.
    pub fn iter(&self) -> SortedIter<'_> {
        self.iter_from(0)
    }

    /// Iterates in ascending order from `rank`.
    pub fn iter_from(&self, rank: usize) -> SortedIter<'_> {
        SortedIter(match self.body.get() {
            Form::Packed(pack) => {
                let at = pack.seek(rank.saturating_mul(2)).unwrap_or(pack.end());
                Either::Pack(pack.iter_at(at))
            }
            Form::Large(large) => Either::Tree(large.tree.iter_from(rank)),
        })
    }

    /// The members with ranks below `end`, descending.
    pub fn iter_back_from(&self, end: usize) -> SortedIterBack<'_> {
        SortedIterBack(match self.body.get() {
            Form::Packed(pack) => Either::Pack(PackIterBack::new(pack, end)),
            Form::Large(large) => Either::Tree(large.tree.iter_back_from(end)),
        })
    }

    /// Removes the members with these ranks.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        let count = ranks.end.min(self.len()).saturating_sub(ranks.start);
        if count == 0 {
            return;
        }
        self.clear_expiries(ranks.start, count);
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let at = pack.seek(ranks.start * 2).expect("the ranks were checked");
                pack.remove(at, count * 2);
            }
            Form::Large(large) => {
                (0..count).for_each(|_| large.remove_at(ranks.start, |_, _| ()));
            }
        }
    }

    /// Removes the member with the lowest (`Front`) or highest score and passes it to `visit`.
    pub fn pop_with<R>(&mut self, end: End, visit: impl FnOnce(Item<'_>, f64) -> R) -> Option<R> {
        let last = self.len().checked_sub(1)?;
        let rank = if end == End::Front { 0 } else { last };
        self.clear_expiries(rank, 1);
        match self.body.get_mut() {
            Form::Packed(pack) => {
                let at = pack.seek(rank * 2).expect("the set is not empty");
                let (member, next) = pack.read(at);
                let result = visit(member, score_of(pack.read(next).0));
                pack.remove(at, 2);
                Some(result)
            }
            Form::Large(large) => {
                Some(large.remove_at(rank, |member, score| visit(Item::Bytes(member), score)))
            }
        }
    }

    /// Runs one scan step from `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Every member present for the whole scan is visited.
    pub fn scan(&self, cursor: u64, visit: &mut dyn FnMut(Item<'_>, f64)) -> u64 {
        match self.body.get() {
            Form::Packed(_) => {
                self.iter().for_each(|(member, score)| visit(member, score));
                0
            }
            Form::Large(large) => {
                large.index.scan(cursor, |found| visit(Item::Bytes(found.member), found.score))
            }
        }
    }

    /// Returns a member and its score, selected by `random`.
    pub fn random(&self, random: u64) -> Option<(Item<'_>, f64)> {
        let rank = random.checked_rem(self.len() as u64)? as usize;
        self.iter_from(rank).next()
    }

    /// Call before removing `count` members of a packed set, starting at `rank`.
    #[inline]
    fn clear_expiries(&mut self, rank: usize, count: usize) {
        if let Some(expiries) = self.body.expiries_mut() {
            expiries.on_remove(rank..rank + count);
        }
    }

    /// A copy in the large encoding.
    fn to_large(&self) -> SortedSet {
        let mut large = Box::new(LargeZSet { tree: Tree::new(), index: Index::new() });
        for (member, score) in self.iter() {
            member.with_bytes(|member| large.add(large.index.hash(member), member, score));
        }
        let mut copy = SortedSet { body: Body::large(large) };
        copy.restore_expiries(self.first_to_expire(usize::MAX));
        copy
    }

    pub(super) fn make_large(&mut self) {
        *self = self.to_large();
    }

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        self.body.relocate(defrag);
        let Form::Large(LargeZSet { tree, index }) = self.body.get_mut() else { return None };
        index.defragment_with(step, defrag, |index, step, defrag| {
            defragment_large(tree, index, step, defrag)
        })
    }
}

impl LargeZSet {
    #[inline]
    fn update(&mut self, member: &[u8], decide: impl FnOnce(Option<f64>) -> Option<f64>) {
        let hash = self.index.hash(member);
        let old = self.index.get(hash, member).map(|found| found.score);
        let Some(score) = decide(old).map(normalize_score) else { return };
        match old {
            None => self.add(hash, member, score),
            Some(old) if old == score => {}
            Some(old) if self.index.is_frozen() => self.replace(member, old, |record| {
                let mut copy = record.with_expiry(record.expires_at());
                copy.set_score(score);
                copy
            }),
            Some(old) => {
                assert!(self.tree.rescore(old, member, score), "every record is in the tree");
                self.index.update(hash, member, |record, _| {
                    record.set_score(score);
                    None
                });
            }
        }
    }

    /// Replaces the record of a member that has this score.
    fn replace(
        &mut self,
        member: &[u8],
        score: f64,
        new: impl FnOnce(&ScoreRecord) -> ScoreRecord,
    ) {
        assert!(self.tree.remove(score, member), "every record is in the tree");
        self.index.update(self.index.hash(member), member, |record, _| {
            let record = new(record);
            self.tree.insert(TreeEntry { score: record.view().score, ptr: record.view().ptr });
            Some(record)
        });
    }

    fn add(&mut self, hash: u64, member: &[u8], score: f64) {
        let record = ScoreRecord::new(member, score);
        let ptr = record.view().ptr;
        self.index.insert(hash, record);
        self.tree.insert(TreeEntry { score, ptr });
    }

    fn remove_at<R>(&mut self, rank: usize, visit: impl FnOnce(&[u8], f64) -> R) -> R {
        let entry = self.tree.remove_at(rank);
        // Copied, because removing the record frees the original.
        let member = SmallVec::<u8, 64>::from(entry.ptr.member());
        let existed = self.index.remove(self.index.hash(&member), &member);
        assert!(existed, "every member in the tree has its record");
        visit(&member, entry.score)
    }
}

/// Positions count the buckets first, then the ranks.
fn defragment_large(
    tree: &mut Tree<ScorePtr>,
    index: &mut Index<ScoreRecord>,
    step: DefragStep,
    defrag: &mut Defrag,
) -> Option<u128> {
    let buckets = index.buckets() as u128;
    let Some(position) = step.position.checked_sub(buckets) else {
        return index.defragment_buckets(step, defrag).or(Some(buckets));
    };
    let (ranks, _) = DefragStep { position, ..step }.range(tree.len(), 2);
    let mut rank = ranks.start;
    let mut member = Vec::new();
    while rank < ranks.end {
        rank += tree.defragment_leaf(rank, defrag, &mut |ptr, defrag| {
            ptr.member().clone_into(&mut member);
            index.update(index.hash(&member), &member, |record, _| {
                record.relocated(defrag).inspect(|moved| *ptr = moved.view().ptr)
            });
        });
    }
    (rank < tree.len()).then_some(buckets + rank as u128)
}

/// Asserts that the score is not NaN and maps -0 to +0, as Redis's listpack encoding does.
fn normalize_score(score: f64) -> f64 {
    assert!(!score.is_nan(), "score must not be NaN");
    score + 0.0
}

fn clamped_range(start: usize, end: usize) -> Range<usize> {
    start..end.max(start)
}

fn fits_in_pack(pack: &Pack, member: &[u8], limits: &EncodingLimits) -> bool {
    pack.len() / 2 < limits.zset_max_listpack_entries
        && member.len() <= limits.zset_max_listpack_value
        && pack.used_bytes() + member.len() + 40 <= PACK_BYTES_MAX
}

/// Returns the member's offset.
fn insert_in_pack(pack: &mut Pack, member: &[u8], score: f64) -> usize {
    let (at, _) =
        skip_while(pack, pack.start(), |item, other| order((item, other), score, member).is_le());
    with_score_item(score, |score| pack.insert(at, &[Item::of(member), score]));
    at
}

/// Skips the members from offset `at` that satisfy `before`, which must hold for a prefix. Returns the
/// offset after them, and their number.
///
/// A score with a fraction is text. Parsing it costs far more than skipping it, so most are skipped.
#[inline]
fn skip_while(
    pack: &Pack,
    mut at: usize,
    before: impl Fn(Item<'_>, f64) -> bool,
) -> (usize, usize) {
    let (end, mut count) = (pack.end(), 0);
    for stride in [8, 1] {
        let next = |at: usize| Some(pack.skip(pack.skip(at))).filter(|at| *at < end);
        while at < end
            && let Some(last) = (1..stride).try_fold(at, |at, _| next(at))
        {
            let (member, score_at) = pack.read(last);
            let (score, after) = pack.read(score_at);
            if !before(member, score_of(score)) {
                break;
            }
            (at, count) = (after, count + stride);
        }
    }
    (at, count)
}

/// Compares an entry with `(score, member)`.
fn order(entry: (Item<'_>, f64), score: f64, member: &[u8]) -> Ordering {
    match entry.1.partial_cmp(&score) {
        Some(Ordering::Equal) | None => entry.0.with_bytes(|text| text.cmp(member)),
        Some(order) => order,
    }
}

/// Calls `visit` with the packed form of a score: an integer if it is whole, else its shortest
/// string.
fn with_score_item<R>(score: f64, visit: impl FnOnce(Item<'_>) -> R) -> R {
    /// Integers up to this value convert exactly between `f64` and `i64`.
    const EXACT_INT_MAX: f64 = 9_007_199_254_740_992.0;
    if score.abs() <= EXACT_INT_MAX && score.fract() == 0.0 {
        return visit(Item::Int(score as i64));
    }
    let mut text = ryu::Buffer::new();
    visit(Item::Bytes(text.format(score).as_bytes()))
}

fn checked_score(item: Item<'_>) -> Option<f64> {
    match item {
        Item::Int(number) => Some(number as f64),
        Item::Bytes(text) => {
            let score: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
            (!score.is_nan()).then(|| normalize_score(score))
        }
    }
}

#[inline]
fn score_of(item: Item<'_>) -> f64 {
    checked_score(item).expect("scores of a packed sorted set were checked")
}

enum Either<P, T> {
    Pack(P),
    Tree(T),
}

fn item_of(entry: &TreeEntry<ScorePtr>) -> (Item<'_>, f64) {
    (Item::Bytes(entry.ptr.member()), entry.score)
}

/// Members with their scores, ascending.
pub struct SortedIter<'a>(Either<PackIter<'a>, TreeIter<'a, ScorePtr>>);

impl<'a> Iterator for SortedIter<'a> {
    type Item = (Item<'a>, f64);

    #[inline]
    fn next(&mut self) -> Option<(Item<'a>, f64)> {
        match &mut self.0 {
            Either::Pack(items) => {
                let member = items.next()?;
                Some((member, score_of(items.next().expect("a member has a score"))))
            }
            Either::Tree(entries) => entries.next().map(item_of),
        }
    }
}

/// Reverse iterator over a packed sorted set. A pack can only be read forwards, so the offsets are
/// collected first.
struct PackIterBack<'a> {
    pack: &'a Pack,
    offsets: Vec<u32>,
}

impl<'a> PackIterBack<'a> {
    /// The members with ranks below `end`.
    fn new(pack: &'a Pack, end: usize) -> Self {
        let bytes = pack.raw_bytes();
        let mut at = pack.start();
        let count = end.min(pack.len() / 2);
        let mut offsets = Vec::with_capacity(count);
        for _ in 0..count {
            offsets.push(at as u32);
            at = codec::skip_bare(bytes, codec::skip_bare(bytes, at));
        }
        PackIterBack { pack, offsets }
    }
}

impl<'a> Iterator for PackIterBack<'a> {
    type Item = (Item<'a>, f64);

    fn next(&mut self) -> Option<Self::Item> {
        let (member, score_at) = self.pack.read(self.offsets.pop()? as usize);
        Some((member, score_of(self.pack.read(score_at).0)))
    }
}

/// Members with their scores, descending.
pub struct SortedIterBack<'a>(Either<PackIterBack<'a>, TreeIterBack<'a, ScorePtr>>);

impl<'a> Iterator for SortedIterBack<'a> {
    type Item = (Item<'a>, f64);

    #[inline]
    fn next(&mut self) -> Option<(Item<'a>, f64)> {
        match &mut self.0 {
            Either::Pack(members) => members.next(),
            Either::Tree(entries) => entries.next().map(item_of),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_view_is_unaffected_by_writes() {
        let limits = EncodingLimits::default();
        let mut set = SortedSet::new();
        let names: Vec<String> = (0..1000).map(|number| format!("m{number}")).collect();
        for (number, name) in names.iter().enumerate() {
            set.insert(name.as_bytes(), number as f64, &limits);
        }
        let frozen = crate::ValueRef::ZSet(&set).freeze_table().expect("it is large");
        for (number, name) in names.iter().enumerate() {
            match number % 3 {
                0 => _ = set.insert(name.as_bytes(), -1.0, &limits),
                1 => _ = set.remove(name.as_bytes()),
                _ => {}
            }
        }
        let (len, mut sum) = (frozen.len(), 0.0);
        frozen.read(&mut |member| {
            sum += member.score.unwrap();
            true
        });
        assert_eq!((len, sum), (1000, 499_500.0));
        assert_eq!(set.len(), 667);
        assert!(set.iter().take(334).all(|(_, score)| score == -1.0), "its order is right");
        assert_eq!(set.rank(b"m2").map(|(rank, _)| rank), Some(334));
    }
    use proptest::prelude::*;

    type Model = Vec<(f64, Vec<u8>)>;

    fn limits(entries: usize) -> EncodingLimits {
        EncodingLimits { zset_max_listpack_entries: entries, ..EncodingLimits::default() }
    }

    fn all(items: impl Iterator<Item = (impl Into<Vec<u8>>, f64)>) -> Model {
        items.map(|(member, score)| (score, member.into())).collect()
    }

    fn sort(model: &mut Model) {
        model.sort_by(|a, b| a.partial_cmp(b).unwrap());
    }

    impl From<Item<'_>> for Vec<u8> {
        fn from(item: Item<'_>) -> Self {
            item.to_vec()
        }
    }

    #[test]
    fn encoding_changes_as_in_redis() {
        let limits = limits(2);
        let long = "x".repeat(65);
        for (why, members, want) in [
            ("at the limit", &["a", "b"][..], Encoding::ListPack),
            ("beyond it", &["a", "b", "c"], Encoding::SkipList),
            ("a long member", &[&long], Encoding::SkipList),
        ] {
            let mut set = SortedSet::new();
            for member in members {
                assert_eq!(set.insert(member.as_bytes(), 1.0, &limits), None);
            }
            assert_eq!(set.encoding(), want, "{why}");
        }
    }

    #[test]
    fn untrusted_packs_are_validated() {
        let limits = EncodingLimits::default();
        for (why, texts, good) in [
            ("in order", &["a", "1", "b", "1.5", "c", "inf"][..], true),
            ("the exponent that Redis writes", &["a", "1e+20"], true),
            ("a score is missing", &["a", "1", "b"], false),
            ("not a number", &["a", "x"], false),
            ("not a number", &["a", "nan"], false),
            ("out of order", &["a", "2", "b", "1"], false),
            ("equal scores out of order", &["b", "1", "a", "1"], false),
            ("duplicate member", &["a", "1", "a", "2"], false),
        ] {
            let mut pack = Pack::new();
            texts.iter().for_each(|text| pack.push_back(Item::of(text.as_bytes())));
            assert_eq!(SortedSet::from_pack(pack, &limits).is_ok(), good, "{why}");
        }
    }

    #[test]
    fn scores_survive_packing() {
        let limits = EncodingLimits::default();
        let mut set = SortedSet::new();
        for (at, score) in [
            0.1,
            -1.5,
            1e300,
            -1e-300,
            f64::INFINITY,
            f64::NEG_INFINITY,
            9_007_199_254_740_993.0,
            9.3e18,
            -4096.0,
            -0.0,
        ]
        .into_iter()
        .enumerate()
        {
            let member = [b'a' + at as u8];
            set.insert(&member, score, &limits);
            assert_eq!(set.score(&member).map(f64::to_bits), Some((score + 0.0).to_bits()));
        }
        assert_eq!(set.encoding(), Encoding::ListPack);
    }

    fn apply(set: &mut SortedSet, model: &mut Model, edit: (u8, Vec<u8>, i32), limit: usize) {
        let (kind, member, score) = edit;
        let score = f64::from(score) / 2.0;
        let known = model.iter().position(|(_, other)| *other == member);
        let had = known.map(|at| model[at].0);
        match kind {
            0 => {
                assert_eq!(set.remove(&member), had);
                known.map(|at| model.remove(at));
            }
            1 | 2 => {
                let end = if kind == 1 { End::Front } else { End::Back };
                let got = set.pop_with(end, |member, score| (score, member.to_vec()));
                let want = match end {
                    End::Front if !model.is_empty() => Some(model.remove(0)),
                    _ => model.pop(),
                };
                assert_eq!(got, want);
            }
            _ => {
                assert_eq!(set.insert(&member, score, &limits(limit)), had);
                known.map(|at| model.remove(at));
                model.push((score, member));
                sort(model);
            }
        }
        assert_eq!(set.len(), model.len());
    }

    fn check_ranges(set: &SortedSet, model: &Model) {
        for bound in -5..6 {
            for (exclusive, width) in [(false, 3), (true, 0), (true, 4), (false, -1)] {
                let min = ScoreBound { value: f64::from(bound) / 2.0, exclusive };
                let max = ScoreBound { value: f64::from(bound + width) / 2.0, exclusive };
                let count = |score: f64| {
                    if exclusive {
                        score > min.value && score < max.value
                    } else {
                        score >= min.value && score <= max.value
                    }
                };
                let want: Model =
                    model.iter().filter(|(score, _)| count(*score)).cloned().collect();
                let ranks = set.ranks_by_score(min, max);
                let got = all(set.iter_from(ranks.start).take(ranks.len()));
                assert_eq!(got, want);
                let mut back = all(set.iter_back_from(ranks.end).take(ranks.len()));
                back.reverse();
                assert_eq!(back, want);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn behaves_like_a_sorted_vec(limit in 0usize..20, edits in prop::collection::vec(
            (0u8..12, "[ab]{1,4}|[0-9]{1,2}", -4i32..5), 0..300))
        {
            let (mut set, mut model) = (SortedSet::new(), Model::new());
            for (kind, member, score) in edits {
                apply(&mut set, &mut model, (kind, member.into_bytes(), score), limit);
            }
            prop_assert_eq!(&all(set.iter()), &model);
            prop_assert_eq!(&all(set.clone().iter()), &model);
            let mut members = Vec::from_iter(set.iter_back_from(set.len()));
            SortedSet::sort(&mut members);
            let rebuilt = SortedSet::from_ordered(&members, &limits(limit));
            prop_assert_eq!(&all(rebuilt.iter()), &model);
            prop_assert_eq!(rebuilt.as_pack().is_some(), model.len() <= limit);
            for (rank, (score, member)) in model.iter().enumerate() {
                prop_assert_eq!(set.rank(member), Some((rank, *score)));
                prop_assert_eq!(set.score(member), Some(*score));
            }
            check_ranges(&set, &model);
            let mut scanned = Model::new();
            let mut cursor = 0;
            loop {
                cursor = set.scan(cursor, &mut |member, score| scanned.push((score, member.to_vec())));
                if cursor == 0 { break; }
            }
            sort(&mut scanned);
            scanned.dedup();
            prop_assert_eq!(&scanned, &model);
            if let Some(pack) = set.as_pack() {
                let copy = SortedSet::from_pack(pack.clone(), &limits(limit)).unwrap();
                prop_assert_eq!(&all(copy.iter()), &model);
            }
            let third = model.len() / 3;
            set.remove_ranks(third..third * 2);
            model.drain(third..third * 2);
            prop_assert_eq!(&all(set.iter()), &model);
        }

        #[test]
        fn lex_ranges_match_the_model(
            limit in prop_oneof![Just(0usize), Just(200)],
            members in prop::collection::btree_set("[a-d]{0,3}", 0..60), low in "[a-d]{0,2}", high in "[a-d]{0,2}"
        ) {
            let mut set = SortedSet::new();
            for member in &members {
                set.insert(member.as_bytes(), 0.0, &limits(limit));
            }
            let (low, high) = (low.as_bytes(), high.as_bytes());
            for (min, max) in [
                (LexBound::Min, LexBound::Max),
                (LexBound::Max, LexBound::Min),
                (LexBound::Inclusive(low), LexBound::Exclusive(high)),
                (LexBound::Exclusive(low), LexBound::Inclusive(high)),
                (LexBound::Inclusive(low), LexBound::Max),
            ] {
                let want: Vec<_> = members
                    .iter()
                    .map(String::as_bytes)
                    .filter(|text| !min.begins_after(text) && max.ends_at_or_after(text))
                    .collect();
                let ranks = set.ranks_by_lex(min, max);
                let got: Vec<_> =
                    set.iter_from(ranks.start).take(ranks.len()).map(|(item, _)| item.to_vec()).collect();
                prop_assert_eq!(got, want);
            }
        }
    }
}
