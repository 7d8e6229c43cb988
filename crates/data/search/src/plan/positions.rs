//! Term proximity within a document.

use smallvec::SmallVec;

use super::cursor::Cursor;

/// The term positions of one query node. Stored inline: they are collected per document and are
/// nearly always few.
pub(super) type Positions = SmallVec<u32, 8>;

/// Which of a pattern's terms in a document count for its positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PatternTerms {
    /// For matching.
    All,
    /// For scores, as in Redis.
    First,
}

/// The positions of each child that has terms. A group of only tags gets an empty list.
fn all_positions<'c>(
    cursors: impl Iterator<Item = &'c Cursor<'c>>,
    doc: u32,
    terms: PatternTerms,
) -> SmallVec<Positions, 4> {
    let mut all = SmallVec::new();
    for cursor in cursors {
        let mut out = Positions::new();
        let has_terms = cursor.positions(doc, terms, &mut out);
        if !out.is_empty() || (has_terms && cursor.is_group()) {
            out.sort_unstable();
            all.push(out);
        }
    }
    all
}

/// Whether the query terms occur with at most `slop` other words between them.
pub(super) fn within_slop(cursors: &[Cursor<'_>], doc: u32, slop: u32, in_order: bool) -> bool {
    let mut positions = all_positions(cursors.iter(), doc, PatternTerms::All);
    positions.retain(|positions| !positions.is_empty());
    if positions.is_empty() {
        // Tags and numbers have no positions and pass. Terms indexed without positions fail.
        return !cursors.iter().any(|cursor| cursor.has_words(doc));
    }
    if in_order { ordered_match(&positions, slop) } else { unordered_match(&positions, slop) }
}

/// Whether the terms occur in order, with at most `slop` intervening words in total.
fn ordered_match(positions: &[Positions], slop: u32) -> bool {
    let Some((first, others)) = positions.split_first() else { return false };
    let mut next = SmallVec::<usize, 4>::from_iter(std::iter::repeat_n(0, others.len()));
    'start: for &start in first {
        let mut last = start;
        let mut gap = 0;
        for (positions, next) in others.iter().zip(&mut next) {
            // Later starts cannot use earlier positions.
            while positions.get(*next).is_some_and(|position| *position <= last) {
                *next += 1;
            }
            let Some(&position) = positions.get(*next) else { return false };
            gap += position - last - 1;
            if gap > slop {
                continue 'start;
            }
            last = position;
        }
        return true;
    }
    false
}

/// Whether the terms occur in any order, with at most `slop` intervening words.
fn unordered_match(positions: &[Positions], slop: u32) -> bool {
    let mut next = SmallVec::<usize, 4>::from_iter(std::iter::repeat_n(0, positions.len()));
    if positions.is_empty() {
        return false;
    }
    loop {
        let heads = || positions.iter().zip(&next).map(|(positions, next)| positions[*next]);
        let (lowest, low) =
            heads().enumerate().min_by_key(|(_, position)| *position).unwrap_or((0, 0));
        let high = heads().max().unwrap_or(low);
        if high - low < (positions.len() as u32).saturating_add(slop)
            && (positions.len() == 1 || high > low)
        {
            return true;
        }
        next[lowest] += 1;
        if next[lowest] == positions[lowest].len() {
            return false;
        }
    }
}

/// The proximity divisor of a score: closer terms score higher.
///
/// As in Redis, each child is compared with the next, so their order matters.
pub(super) fn distance<'c>(cursors: impl Iterator<Item = &'c Cursor<'c>> + Clone, doc: u32) -> f64 {
    let matched = cursors.clone().filter(|cursor| cursor.is_at(doc)).count();
    if matched < 2 {
        return 1.0;
    }
    let positions = all_positions(cursors, doc, PatternTerms::First);
    let squares = positions.windows(2).map(|pair| {
        let min_gap = match (&pair[0][..], &pair[1][..]) {
            ([], []) => 0,
            // Redis treats a child without positions as preceding the first word.
            ([], [first, ..]) | ([first, ..], []) => first + 1,
            (a, b) => min_gap(a, b),
        };
        u64::from(min_gap) * u64::from(min_gap)
    });
    match squares.sum::<u64>() {
        0 => (matched - 1) as f64,
        sum => (sum as f64).sqrt().floor(),
    }
}

/// The minimum distance between elements of two sorted lists.
fn min_gap(a: &[u32], b: &[u32]) -> u32 {
    let mut a = a.iter().peekable();
    let mut b = b.iter().peekable();
    let mut min = u32::MAX;
    while let (Some(&&x), Some(&&y)) = (a.peek(), b.peek()) {
        min = min.min(x.abs_diff(y));
        if min <= 1 {
            break;
        }
        if y > x {
            a.next()
        } else {
            b.next()
        };
    }
    min
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn proximity_checks_respect_slop() {
        let positions =
            [SmallVec::from([1, 5, 9]), SmallVec::from([2, 7]), SmallVec::from([8, 11])];
        for (slop, in_order, together) in [(0, false, true), (1, true, true), (2, true, true)] {
            assert_eq!(ordered_match(&positions, slop), in_order, "{slop}");
            assert_eq!(unordered_match(&positions, slop), together, "{slop}");
        }
        assert!(!ordered_match(&[SmallVec::from([5]), SmallVec::from([5])], 9));
        assert!(!unordered_match(&[SmallVec::from([1]), SmallVec::from([9])], 6));
        assert!(unordered_match(&[SmallVec::from([1]), SmallVec::from([9])], 7));
    }
}
