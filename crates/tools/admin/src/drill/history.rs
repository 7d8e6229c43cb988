//! Linearizability check for appends to a list and reads of its length: each operation must take
//! effect at one instant between its request and its reply.
//!
//! Each number is appended once, so the list gives the order of the writes, and a length identifies
//! the writes that a read observed.

use std::time::Instant;

/// A write.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    /// When the request was sent.
    pub(super) sent_at: Instant,
    /// When the write was acknowledged. An unacknowledged write may take effect at any later time,
    /// or never.
    pub(super) acked_at: Option<Instant>,
}

/// A read of the list's length.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read {
    /// When the request was sent.
    pub(super) sent_at: Instant,
    /// When the reply arrived.
    pub(super) replied_at: Instant,
    /// The returned length.
    pub(super) length: usize,
}

/// Counts reads that returned less than an earlier read.
pub(super) fn non_monotonic_reads(reads: &[Read]) -> u64 {
    let mut longest = 0;
    let shorter = reads.iter().filter(|read| {
        let before = longest;
        longest = longest.max(read.length);
        read.length < before
    });
    shorter.count() as u64
}

/// Counts writes and reads that contradict the list's order. `list` holds the writes in list order;
/// `reads` are sequential reads by one client.
pub(super) fn count_violations(list: &[Write], reads: &[Read]) -> u64 {
    // For each index: the earliest end of the writes from there on, and the latest start of the
    // writes before it.
    let mut first_end = vec![None; list.len() + 1];
    for (at, write) in list.iter().enumerate().rev() {
        first_end[at] = [first_end[at + 1], write.acked_at].into_iter().flatten().min();
    }
    let begins = list.iter().scan(None, |latest, write| {
        *latest = (*latest).max(Some(write.sent_at));
        Some(*latest)
    });
    let last_begin: Vec<Option<Instant>> = std::iter::once(None).chain(begins).collect();
    let is_before = |ended: Option<Instant>, began| ended.is_some_and(|ended| ended < began);

    // A write later in the list completed before this one started.
    let misplaced =
        list.iter().enumerate().filter(|(at, write)| is_before(first_end[at + 1], write.sent_at));
    let impossible = reads.iter().filter(|read| {
        // The read saw a write that was not yet sent, or missed an acknowledged one.
        read.length > list.len()
            || last_begin[read.length].is_some_and(|began| began > read.replied_at)
            || is_before(first_end[read.length], read.sent_at)
    });
    misplaced.count() as u64 + impossible.count() as u64 + non_monotonic_reads(reads)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn linearizability_violations_are_counted() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let write =
            |began, ended: Option<u64>| Write { sent_at: at(began), acked_at: ended.map(at) };
        let read =
            |began, ended, length| Read { sent_at: at(began), replied_at: at(ended), length };
        let (a, b, c) = (write(0, Some(10)), write(20, None), write(30, Some(40)));
        for (why, list, reads, want) in [
            ("in order", vec![a, b, c], vec![read(11, 12, 1), read(41, 42, 3)], 0),
            ("an unacknowledged write may apply late", vec![a, c, b], vec![read(41, 42, 2)], 0),
            ("a write before one that had ended", vec![c, a], vec![], 1),
            ("a read that missed an acknowledged write", vec![a, b, c], vec![read(41, 42, 2)], 1),
            ("a read of an unsent write", vec![a, b, c], vec![read(11, 12, 2)], 1),
            ("while it was written", vec![a, b, c], vec![read(5, 6, 0), read(7, 8, 1)], 0),
            ("read, then rolled back", vec![a, b], vec![read(21, 22, 2), read(23, 24, 1)], 1),
            ("longer than it ever was", vec![a], vec![read(50, 51, 2)], 1),
        ] {
            assert_eq!(count_violations(&list, &reads), want, "{why}");
        }
    }
}
