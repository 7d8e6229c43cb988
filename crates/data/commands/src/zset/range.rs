//! Commands that read, count, store or remove rank, score and lexicographic ranges.

use std::ops::Range;

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{Expiring, LexBound, ScoreBound, SortedSet, Value, ZSetView};

use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::list::resolve_range;
use crate::zset::bounds::{
    delete_if_emptied, lex_bound, members_header, reply_member, score_bound,
};

/// The kind of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// Options implied by the command name.
#[derive(Clone, Copy)]
struct ImpliedOptions {
    by: Option<RangeKind>,
    reverse: Option<bool>,
    is_store: bool,
}

/// The bounds of a range.
#[derive(Clone, Copy)]
enum Endpoints<'a> {
    Ranks(i64, i64),
    Scores(ScoreBound, ScoreBound),
    Lex(LexBound<'a>, LexBound<'a>),
}

/// A parsed range query.
struct Query<'a> {
    endpoints: Endpoints<'a>,
    reverse: bool,
    offset: i64,
    limit: i64,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// Parses `start stop [options]` from the argument at `first` on.
    fn parse(
        call: &Call<'a>,
        first: usize,
        implied: ImpliedOptions,
    ) -> Result<Query<'a>, CmdError> {
        let mut by = implied.by;
        let mut reverse = implied.reverse;
        let mut offset = 0;
        let mut limit = -1;
        let mut with_scores = false;
        let mut index = first + 2;
        while index < call.argv.len() {
            let remaining = call.argv.len() - index - 1;
            if !implied.is_store && call.is_keyword(index, "WITHSCORES") {
                with_scores = true;
            } else if remaining >= 2 && call.is_keyword(index, "LIMIT") {
                (offset, limit) = (call.int(index + 1)?, call.int(index + 2)?);
                index += 2;
            } else if reverse.is_none() && call.is_keyword(index, "REV") {
                reverse = Some(true);
            } else if by.is_none() && call.is_keyword(index, "BYLEX") {
                by = Some(RangeKind::Lex);
            } else if by.is_none() && call.is_keyword(index, "BYSCORE") {
                by = Some(RangeKind::Score);
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        let by = by.unwrap_or(RangeKind::Rank);
        let reverse = reverse.unwrap_or(false);
        if limit != -1 && by == RangeKind::Rank {
            return Err(CmdError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if with_scores && by == RangeKind::Lex {
            return Err(CmdError::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        // In reverse order, the upper bound comes first.
        let swapped = reverse && by != RangeKind::Rank;
        let (low, high) = if swapped { (first + 1, first) } else { (first, first + 1) };
        let endpoints = Endpoints::parse(call, by, low, high)?;
        Ok(Query { endpoints, reverse, offset, limit, with_scores })
    }

    /// Returns the ranks of the range within `set`, after applying `LIMIT`.
    fn ranks(&self, set: ZSetView<'_>) -> Range<usize> {
        let ranks = match self.endpoints {
            // Rank ranges have no `LIMIT`. A count of -1 is accepted, and its offset is ignored.
            Endpoints::Ranks(start, stop) => {
                let (first, end) = resolve_range(start, stop, set.len());
                return if self.reverse { set.len() - end..set.len() - first } else { first..end };
            }
            endpoints => endpoints.ranks(set),
        };
        // A negative offset gives an empty result; a negative limit means no limit.
        let Ok(offset) = usize::try_from(self.offset) else { return 0..0 };
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        if self.reverse {
            let end = ranks.end.saturating_sub(offset).max(ranks.start);
            end.saturating_sub(limit).max(ranks.start)..end
        } else {
            let start = ranks.start.saturating_add(offset).min(ranks.end);
            start..start.saturating_add(limit).min(ranks.end)
        }
    }
}

impl<'a> Endpoints<'a> {
    fn parse(
        call: &Call<'a>,
        by: RangeKind,
        low: usize,
        high: usize,
    ) -> Result<Endpoints<'a>, CmdError> {
        let low_text = call.arg(low);
        let high_text = call.arg(high);
        Ok(match by {
            RangeKind::Rank => Endpoints::Ranks(call.int(low)?, call.int(high)?),
            RangeKind::Score => Endpoints::Scores(score_bound(low_text)?, score_bound(high_text)?),
            RangeKind::Lex => Endpoints::Lex(lex_bound(low_text)?, lex_bound(high_text)?),
        })
    }

    fn ranks(self, set: ZSetView<'_>) -> Range<usize> {
        match self {
            Endpoints::Ranks(start, stop) => {
                let (first, end) = resolve_range(start, stop, set.len());
                first..end
            }
            Endpoints::Scores(min, max) => set.ranks_by_score(min, max),
            Endpoints::Lex(min, max) => set.ranks_by_lex(min, max),
        }
    }
}

fn reply_range(
    call: &mut Call<'_>,
    by: Option<RangeKind>,
    reverse: Option<bool>,
) -> Result<(), CmdError> {
    let query = Query::parse(call, 2, ImpliedOptions { by, reverse, is_store: false })?;
    let key = call.key(1);
    let Some(set) = call.db.zset(&key)? else {
        call.reply.array(0);
        return Ok(());
    };
    let ranks = query.ranks(set);
    let count = ranks.len();
    let with_scores = query.with_scores;
    members_header(call.reply, count, with_scores);
    let reply = &mut *call.reply;
    if query.reverse {
        let items = set.iter_back_from(ranks.end).take(count);
        items.for_each(|(item, score)| reply_member(reply, item, score, with_scores));
    } else {
        let items = set.iter_from(ranks.start).take(count);
        items.for_each(|(item, score)| reply_member(reply, item, score, with_scores));
    }
    Ok(())
}

pub(super) fn zrange(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, None, None)
}

pub(super) fn zrevrange(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, Some(RangeKind::Rank), Some(true))
}

pub(super) fn zrangebyscore(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, Some(RangeKind::Score), Some(false))
}

pub(super) fn zrevrangebyscore(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, Some(RangeKind::Score), Some(true))
}

pub(super) fn zrangebylex(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, Some(RangeKind::Lex), Some(false))
}

pub(super) fn zrevrangebylex(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_range(call, Some(RangeKind::Lex), Some(true))
}

pub(super) fn zrangestore(call: &mut Call<'_>) -> Result<(), CmdError> {
    let query = Query::parse(call, 3, ImpliedOptions { by: None, reverse: None, is_store: true })?;
    let target = call.key(1);
    let source = call.key(2);
    let limits = &call.settings.limits;
    let mut stored = SortedSet::new();
    if let Some(set) = call.db.zset(&source)? {
        let ranks = query.ranks(set);
        let members = Vec::from_iter(set.iter_from(ranks.start).take(ranks.len()));
        stored = SortedSet::from_ordered(&members, limits);
        for (item, _) in members.iter().take_while(|_| set.has_ttls()) {
            item.with_bytes(|member| stored.set_member_expiry(member, set.member_expiry(member)));
        }
        if let Some([first, last]) = ranks_to_propagate(query.endpoints, set, &ranks) {
            call.effects.propagate([
                &b"ZRANGESTORE"[..],
                target.bytes,
                source.bytes,
                &first,
                &last,
            ]);
        }
    }
    store(call, &target, stored, "zrangestore");
    Ok(())
}

/// A lexicographic range over unequal scores depends on the encoding, which may differ on a
/// replica, so it is propagated by rank.
fn ranks_to_propagate(
    endpoints: Endpoints<'_>,
    set: ZSetView<'_>,
    ranks: &Range<usize>,
) -> Option<[Vec<u8>; 2]> {
    let score = |rank| set.iter_from(rank).next().map(|(_, score)| score);
    if !matches!(endpoints, Endpoints::Lex(..)) || score(0) == score(set.len() - 1) {
        return None;
    }
    let bounds = if ranks.is_empty() { [1, 0] } else { [ranks.start, ranks.end - 1] };
    Some(bounds.map(|rank| rank.to_string().into_bytes()))
}

/// Overwrites `target` with the result, or deletes it if the result is empty. Replies with the
/// size.
pub(super) fn store(
    call: &mut Call<'_>,
    target: &slotward_keyspace::Key<'_>,
    stored: SortedSet,
    event: &'static str,
) {
    let len = stored.len();
    if len > 0 {
        call.db.insert(target, Value::ZSet(stored), None);
        call.effects.add_changes(1);
        call.effects.elements.replaced(target);
        call.notify(EventClass::ZSET, event, target.bytes);
    } else if call.db.remove(target) {
        call.effects.add_changes(1);
        call.effects.elements.deleted(target);
        call.notify(EventClass::GENERIC, "del", target.bytes);
    }
    call.reply.integer(len as i64);
}

fn count(call: &mut Call<'_>, by: RangeKind) -> Result<(), CmdError> {
    let endpoints = Endpoints::parse(call, by, 2, 3)?;
    let key = call.key(1);
    let count = call.db.zset(&key)?.map_or(0, |set| endpoints.ranks(set).len());
    call.reply.integer(count as i64);
    Ok(())
}

pub(super) fn zcount(call: &mut Call<'_>) -> Result<(), CmdError> {
    count(call, RangeKind::Score)
}

pub(super) fn zlexcount(call: &mut Call<'_>) -> Result<(), CmdError> {
    count(call, RangeKind::Lex)
}

fn remove(call: &mut Call<'_>, by: RangeKind, event: &'static str) -> Result<(), CmdError> {
    let endpoints = Endpoints::parse(call, by, 2, 3)?;
    let key = call.key(1);
    let ranks = call.db.zset(&key)?.map_or(0..0, |set| endpoints.ranks(set));
    let count = ranks.len();
    if count > 0
        && let Some(set) = call.db.zset_mut(&key)?
    {
        if let Some([first, last]) = ranks_to_propagate(endpoints, ZSetView::new(set, None), &ranks)
        {
            call.effects.propagate([&b"ZREMRANGEBYRANK"[..], key.bytes, &first, &last]);
        }
        if call.effects.elements.are_tracked() {
            for (item, _) in set.iter_from(ranks.start).take(count) {
                item.with_bytes(|member| {
                    call.effects.elements.removed(&key, ElementKind::SortedSet, member)
                });
            }
        }
        set.remove_ranks(ranks);
        let emptied = set.is_empty();
        call.effects.add_changes(count as u64);
        call.notify(EventClass::ZSET, event, key.bytes);
        delete_if_emptied(call, &key, emptied);
    }
    call.reply.integer(count as i64);
    Ok(())
}

pub(super) fn zremrangebyrank(call: &mut Call<'_>) -> Result<(), CmdError> {
    remove(call, RangeKind::Rank, "zremrangebyrank")
}

pub(super) fn zremrangebyscore(call: &mut Call<'_>) -> Result<(), CmdError> {
    remove(call, RangeKind::Score, "zremrangebyscore")
}

pub(super) fn zremrangebylex(call: &mut Call<'_>) -> Result<(), CmdError> {
    remove(call, RangeKind::Lex, "zremrangebylex")
}
