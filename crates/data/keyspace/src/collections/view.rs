//! Read-only views that hide expired members without removing them.

use std::cell::OnceCell;
use std::ops::Range;

use slotward_types::UnixMillis;

use super::{Expiring, Hash, Item, LexBound, ScoreBound, Set, SortedSet};
use crate::table::mix;

/// A reader's view of a collection. It hides expired members that have not been removed yet.
#[derive(Debug)]
pub struct View<'a, C: ?Sized> {
    stored: &'a C,
    /// Members that expired before this time are hidden. `None` if no member is hidden.
    hidden_before: Option<UnixMillis>,
}

/// A view of a hash.
pub type HashView<'a> = View<'a, Hash>;
/// A view of a set.
pub type SetView<'a> = View<'a, Set>;
/// A view of a sorted set. Ranks count only the visible members.
pub type ZSetView<'a> = View<'a, SortedSet>;

impl<C: ?Sized> Clone for View<'_, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C: ?Sized> Copy for View<'_, C> {}

impl<'a, C: Expiring + ?Sized> View<'a, C> {
    /// Creates a view that hides members that expired before `hidden_before`, if given.
    #[inline]
    pub fn new(stored: &'a C, hidden_before: Option<UnixMillis>) -> Self {
        View { stored, hidden_before: hidden_before.filter(|now| stored.has_expired_members(*now)) }
    }

    /// Number of visible members.
    #[inline]
    pub fn len(self) -> usize {
        let hidden = self.hidden_before.map_or(0, |now| self.stored.expired_count(now));
        self.stored.member_count() - hidden
    }

    /// Whether no member is visible.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Whether the member exists and is visible.
    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        self.stored.has_member(member) && !self.hides(member)
    }

    /// The member's expiry time, if any.
    pub fn member_expiry(self, member: &[u8]) -> Option<UnixMillis> {
        self.stored.member_expiry(member).filter(|at| Some(*at) >= self.hidden_before)
    }

    /// Whether any visible member has a TTL.
    pub fn has_ttls(self) -> bool {
        self.stored.last_expiry().is_some_and(|at| Some(at) >= self.hidden_before)
    }

    #[inline]
    fn hides(self, member: &[u8]) -> bool {
        self.hidden_before
            .is_some_and(|now| self.stored.member_expiry(member).is_some_and(|at| now > at))
    }

    #[inline]
    fn shows(self, member: Item<'_>) -> bool {
        self.hidden_before.is_none() || !member.with_bytes(|member| self.hides(member))
    }

    fn hidden(self) -> Vec<Box<[u8]>> {
        self.hidden_before.map_or_else(Vec::new, |now| self.stored.expired_members(now, usize::MAX))
    }
}

/// Returns a function that repeats `draw` until it finds a visible member. If most have expired, it
/// picks from the list of `visible` ones, which is built once.
fn sampler<T: Copy>(
    draw: impl Fn(u64) -> Option<T>,
    visible: impl Fn() -> Vec<T>,
) -> impl Fn(u64) -> Option<T> {
    const DRAWS_MAX: u64 = 32;
    let list = OnceCell::new();
    move |random| {
        let redraw = || (0..DRAWS_MAX).find_map(|round| draw(mix(random ^ mix(round))));
        draw(random).or_else(redraw).or_else(|| {
            let list = list.get_or_init(&visible);
            Some(list[random.checked_rem(list.len() as u64)? as usize])
        })
    }
}

impl<'a> HashView<'a> {
    /// The value of a field.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Item<'a>> {
        self.stored.get(field).filter(|_| !self.hides(field))
    }

    /// All fields with their values.
    pub fn iter(self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> {
        self.stored.iter().filter(move |(field, _)| self.shows(*field))
    }

    /// Runs one scan step, like [`Hash::scan`].
    pub fn scan(self, cursor: u64, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) -> u64 {
        self.stored.scan(cursor, &mut |field, value| {
            if self.shows(field) {
                visit(field, value);
            }
        })
    }

    /// Returns a function that maps a random number to a field and its value.
    pub fn sampler(self) -> impl Fn(u64) -> Option<(Item<'a>, Item<'a>)> {
        let draw = move |random| self.stored.random(random).filter(|(field, _)| self.shows(*field));
        sampler(draw, move || self.iter().collect())
    }
}

impl<'a> SetView<'a> {
    /// All members.
    pub fn iter(self) -> impl Iterator<Item = Item<'a>> {
        self.stored.iter().filter(move |member| self.shows(*member))
    }

    /// Runs one scan step, like [`Set::scan`].
    pub fn scan(self, cursor: u64, visit: &mut dyn FnMut(Item<'_>)) -> u64 {
        self.stored.scan(cursor, &mut |member| {
            if self.shows(member) {
                visit(member);
            }
        })
    }

    /// Returns a function that maps a random number to a member.
    pub fn sampler(self) -> impl Fn(u64) -> Option<Item<'a>> {
        let draw = move |random| self.stored.random(random).filter(|member| self.shows(*member));
        sampler(draw, move || self.iter().collect())
    }
}

impl<'a> ZSetView<'a> {
    /// The score of a member.
    #[inline]
    pub fn score(self, member: &[u8]) -> Option<f64> {
        self.stored.score(member).filter(|_| !self.hides(member))
    }

    /// The member's rank and score.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let (rank, score) = self.stored.rank(member).filter(|_| !self.hides(member))?;
        Some((self.visible_ranks(0..rank).end, score))
    }

    /// See [`SortedSet::ranks_by_score`].
    pub fn ranks_by_score(self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        self.visible_ranks(self.stored.ranks_by_score(min, max))
    }

    /// See [`SortedSet::ranks_by_lex`].
    pub fn ranks_by_lex(self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        self.visible_ranks(self.stored.ranks_by_lex(min, max))
    }

    /// All members with their scores, ascending.
    pub fn iter(self) -> impl Iterator<Item = (Item<'a>, f64)> {
        self.iter_from(0)
    }

    /// Iterates in ascending order from `rank`.
    pub fn iter_from(self, rank: usize) -> impl Iterator<Item = (Item<'a>, f64)> {
        self.stored.iter_from(self.stored_rank(rank)).filter(move |(member, _)| self.shows(*member))
    }

    /// The members with ranks below `end`, descending.
    pub fn iter_back_from(self, end: usize) -> impl Iterator<Item = (Item<'a>, f64)> {
        self.stored
            .iter_back_from(self.stored_rank(end))
            .filter(move |(member, _)| self.shows(*member))
    }

    /// Runs one scan step, like [`SortedSet::scan`].
    pub fn scan(self, cursor: u64, visit: &mut dyn FnMut(Item<'_>, f64)) -> u64 {
        self.stored.scan(cursor, &mut |member, score| {
            if self.shows(member) {
                visit(member, score);
            }
        })
    }

    /// Returns a function that maps a random number to a member and its score.
    pub fn sampler(self) -> impl Fn(u64) -> Option<(Item<'a>, f64)> {
        let draw =
            move |random| self.stored.random(random).filter(|(member, _)| self.shows(*member));
        sampler(draw, move || self.iter().collect())
    }

    /// The members at these ranks, with their scores.
    pub fn at_ranks(self, ranks: Vec<usize>) -> impl Iterator<Item = (Item<'a>, f64)> {
        let hidden = self.visible_before_hidden();
        ranks
            .into_iter()
            .filter_map(move |rank| self.stored.iter_from(skip_hidden(&hidden, rank)).next())
    }

    #[inline]
    fn visible_ranks(self, stored: Range<usize>) -> Range<usize> {
        if self.hidden_before.is_none() {
            return stored;
        }
        let hidden = self.hidden_ranks();
        let visible = |rank| rank - hidden.partition_point(|other| *other < rank);
        visible(stored.start)..visible(stored.end)
    }

    #[inline]
    fn stored_rank(self, visible: usize) -> usize {
        if self.hidden_before.is_none() || visible == 0 {
            return visible;
        }
        skip_hidden(&self.visible_before_hidden(), visible)
    }

    /// For each hidden member in rank order, the number of visible members before it.
    fn visible_before_hidden(self) -> Vec<usize> {
        self.hidden_ranks().into_iter().enumerate().map(|(index, rank)| rank - index).collect()
    }

    #[cold]
    fn hidden_ranks(self) -> Vec<usize> {
        let mut ranks: Vec<_> =
            self.hidden().iter().filter_map(|member| Some(self.stored.rank(member)?.0)).collect();
        ranks.sort_unstable();
        ranks
    }
}

/// Converts a visible rank to a stored one.
fn skip_hidden(visible_before_hidden: &[usize], rank: usize) -> usize {
    rank + visible_before_hidden.partition_point(|visible| *visible <= rank)
}
