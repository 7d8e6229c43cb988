//! How near the words of a query stand to each other in a document.

use super::cursor::Cursor;

/// Where the words of each part stand, of those that have words. Groups of nothing but tags stand nowhere.
fn all_positions(cursors: &[Cursor<'_>], doc: u32) -> Vec<Vec<u32>> {
    let positions = |cursor: &Cursor<'_>| {
        let mut out = Vec::new();
        let has_terms = cursor.positions(doc, &mut out);
        out.sort_unstable();
        (!out.is_empty() || (has_terms && cursor.is_group())).then_some(out)
    };
    cursors.iter().filter_map(positions).collect()
}

/// Whether at some place at most so many other words stand between those of the query.
pub(super) fn are_near(cursors: &[Cursor<'_>], doc: u32, slop: u32, in_order: bool) -> bool {
    let mut positions = all_positions(cursors, doc);
    positions.retain(|positions| !positions.is_empty());
    if positions.is_empty() {
        // Tags and numbers stand nowhere. Words without positions cannot be shown to be near.
        return !cursors.iter().any(|cursor| cursor.has_words(doc));
    }
    if in_order { are_in_order(&positions, slop) } else { are_together(&positions, slop) }
}

/// Whether each word can follow the one before it, with so many others between them in all.
fn are_in_order(positions: &[Vec<u32>], slop: u32) -> bool {
    let Some((first, others)) = positions.split_first() else { return false };
    let mut next = vec![0; others.len()];
    'start: for &start in first {
        let (mut last, mut between) = (start, 0);
        for (positions, next) in others.iter().zip(&mut next) {
            // Later starts need nothing before this.
            while positions.get(*next).is_some_and(|position| *position <= last) {
                *next += 1;
            }
            let Some(&position) = positions.get(*next) else { return false };
            between += position - last - 1;
            if between > slop {
                continue 'start;
            }
            last = position;
        }
        return true;
    }
    false
}

/// Whether some place has all words, in any order, with at most so many others between them.
fn are_together(positions: &[Vec<u32>], slop: u32) -> bool {
    let mut next = vec![0; positions.len()];
    if positions.is_empty() {
        return false;
    }
    loop {
        let places = || positions.iter().zip(&next).map(|(positions, next)| positions[*next]);
        let (lowest, low) = places().enumerate().min_by_key(|(_, place)| *place).unwrap_or((0, 0));
        let high = places().max().unwrap_or(low);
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

/// By how much a score is divided: words count more where they stand together.
///
/// Each part is compared with the next one, as in Redis, so the order of the parts matters.
pub(super) fn distance(cursors: &[Cursor<'_>], doc: u32) -> f64 {
    let parts = cursors.iter().filter(|cursor| cursor.is_at(doc)).count();
    if parts < 2 {
        return 1.0;
    }
    let positions = all_positions(cursors, doc);
    let squares = positions.windows(2).map(|pair| {
        let apart = match (&pair[0][..], &pair[1][..]) {
            ([], []) => 0,
            // Redis takes what stands nowhere for something before the first word.
            ([], [first, ..]) | ([first, ..], []) => first + 1,
            (a, b) => apart(a, b),
        };
        u64::from(apart) * u64::from(apart)
    });
    match squares.sum::<u64>() {
        0 => (parts - 1) as f64,
        sum => (sum as f64).sqrt().floor(),
    }
}

/// The least distance between two ascending lists.
fn apart(a: &[u32], b: &[u32]) -> u32 {
    let (mut a, mut b) = (a.iter().peekable(), b.iter().peekable());
    let mut least = u32::MAX;
    while let (Some(&&x), Some(&&y)) = (a.peek(), b.peek()) {
        least = least.min(x.abs_diff(y));
        if least <= 1 {
            break;
        }
        if y > x {
            a.next()
        } else {
            b.next()
        };
    }
    least
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_follow_each_other() {
        let positions = [vec![1, 5, 9], vec![2, 7], vec![8, 11]];
        for (slop, in_order, together) in [(0, false, true), (1, true, true), (2, true, true)] {
            assert_eq!(are_in_order(&positions, slop), in_order, "{slop}");
            assert_eq!(are_together(&positions, slop), together, "{slop}");
        }
        assert!(!are_in_order(&[vec![5], vec![5]], 9));
        assert!(!are_together(&[vec![1], vec![9]], 6));
        assert!(are_together(&[vec![1], vec![9]], 7));
    }
}
