//! Selects the next slots to move, so that each master ends up with few ranges.

use std::cmp::Reverse;

use slotward_types::Slot;

/// Maximum number of slots in one move.
const BATCH_MAX: usize = 1024;

/// Inclusive.
pub(super) type Range = (u16, u16);

/// A range that moves between two owners, given by index.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) range: Range,
}

pub(super) fn len((first, last): Range) -> usize {
    usize::from(last - first) + 1
}

/// Keeps `count` slots of a range, at the end that adjoins the `target`'s slots if one does.
pub(super) fn shorten((first, last): Range, count: usize, target: &[Range]) -> Range {
    let span = count as u16 - 1;
    let touches_head = target.iter().any(|range| range.1 + 1 == first);
    if touches_head { (first, first + span) } else { (last - span, last) }
}

/// Returns the next transfer towards equal shares for the first `kept` owners. The others are
/// drained first.
pub(super) fn next_transfer(owners: &[&[Range]], kept: usize) -> Option<Transfer> {
    let counts =
        Vec::from_iter(owners.iter().map(|ranges| ranges.iter().copied().map(len).sum::<usize>()));
    let total = usize::from(Slot::COUNT);
    let low = total / kept;
    let high = total.div_ceil(kept);
    // Exact shares would leave ranges of single slots.
    let tolerance = low / 100;
    let is_draining = counts[kept..].iter().any(|count| *count > 0);
    let amount = |from: usize, to: usize| match (counts[from], counts[to]) {
        (_, has) if from >= kept => high.saturating_sub(has),
        _ if is_draining => 0,
        (gives, has) if gives > high + tolerance || has + tolerance < low => {
            gives.saturating_sub(low).min(high.saturating_sub(has))
        }
        _ => 0,
    };
    let mut candidates = Vec::new();
    for (from, to) in (0..owners.len()).flat_map(|from| (0..kept).map(move |to| (from, to))) {
        let amount = amount(from, to);
        for &(first, last) in owners[from].iter().filter(|_| amount > 0) {
            let whole = len((first, last));
            let slack = if is_draining { tolerance / 2 } else { 0 };
            let size = if whole <= amount + slack { whole } else { amount };
            let touches_head = owners[to].iter().any(|range| range.1 + 1 == first);
            let touches_tail = owners[to].iter().any(|range| range.0 == last + 1);
            let merges = if size == whole {
                1 + u8::from(touches_head) + u8::from(touches_tail)
            } else {
                u8::from(touches_head || touches_tail)
            };
            let range = shorten((first, last), size.min(BATCH_MAX), owners[to]);
            // Rounding differences come last, or slots would pass through a third owner one by one.
            let rank = (
                amount > 1,
                merges,
                touches_head || touches_tail,
                size > tolerance,
                Reverse(first),
            );
            candidates.push((rank, Transfer { from, to, range }));
        }
    }
    candidates.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, transfer)| transfer)
}
