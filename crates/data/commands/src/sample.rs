//! Random sampling from collections.

use std::hash::Hash;

use hashbrown::HashSet;
use slotward_resp::Reply;

use crate::error::CmdError;
use crate::random::Random;
use crate::size_limit::SizeLimit;

/// The sample requested by the count of `SRANDMEMBER`, `HRANDFIELD` or `ZRANDMEMBER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sample {
    /// This many distinct elements, or all if there are fewer.
    Distinct(usize),
    /// This many elements, sampled with replacement.
    Repeating(usize),
}

/// Maximum sample size with replacement. Bounds the memory that a client-supplied count can
/// consume.
const REPEATING_MAX: u64 = 1 << 28;

impl Sample {
    /// Interprets a count argument.
    ///
    /// # Errors
    /// If the count is negative and its magnitude is too large.
    pub(crate) fn from_count(count: i64) -> Result<Sample, CmdError> {
        match count {
            0.. => Ok(Sample::Distinct(usize::try_from(count).unwrap_or(usize::MAX))),
            i64::MIN => Err(CmdError::CountOutOfRange),
            _ if count.unsigned_abs() > REPEATING_MAX => Err(CmdError::ReplyTooLong),
            _ => Ok(Sample::Repeating(count.unsigned_abs() as usize)),
        }
    }
}

/// Calls `write_one` `count` times, unless the reply would exceed the limit.
///
/// # Errors
/// As soon as the first elements show that the reply is too large.
pub(crate) fn repeat(
    reply: &mut Reply,
    count: usize,
    limit: SizeLimit,
    mut write_one: impl FnMut(&mut Reply),
) -> Result<(), CmdError> {
    /// The size is extrapolated from this many elements and bytes.
    const SAMPLE_MIN: (usize, usize) = (16, 1 << 20);
    let start = reply.len();
    for written in 1..=count {
        write_one(reply);
        let bytes = reply.len() - start;
        let is_representative = written >= SAMPLE_MIN.0 && bytes >= SAMPLE_MIN.1;
        limit.check(if is_representative { bytes.max(bytes / written * count) } else { bytes })?;
    }
    Ok(())
}

/// Samples `count` distinct elements out of `len`, in no particular order. Shuffles `all` for large
/// samples, and otherwise calls `draw` until it has enough.
pub(crate) fn distinct<T: Copy + Eq + Hash>(
    random: &mut Random,
    len: usize,
    count: usize,
    all: impl Iterator<Item = T>,
    draw: impl Fn(u64) -> Option<T>,
) -> Vec<T> {
    if count >= len {
        return all.collect();
    }
    if count.saturating_mul(3) > len {
        let mut drawn: Vec<T> = all.collect();
        for index in 0..count {
            let other = index + random.below((drawn.len() - index) as u64) as usize;
            drawn.swap(index, other);
        }
        drawn.truncate(count);
        return drawn;
    }
    let mut seen = HashSet::with_capacity_and_hasher(count, foldhash::fast::RandomState::default());
    let draws = std::iter::from_fn(|| draw(random.next_u64()));
    draws.filter(|element| seen.insert(*element)).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_sample_has_the_requested_size() {
        let mut random = Random::new(1);
        for (why, count, want) in
            [("few", 3, 3), ("most", 80, 80), ("all", 100, 100), ("more than all", 500, 100)]
        {
            let mut drawn =
                distinct(&mut random, 100, count, 0..100u64, |number| Some(number % 100));
            drawn.sort_unstable();
            drawn.dedup();
            assert_eq!(drawn.len(), want, "{why}");
        }
    }

    #[test]
    fn counts_are_bounded() {
        assert_eq!(Sample::from_count(-5), Ok(Sample::Repeating(5)));
        assert_eq!(Sample::from_count(i64::MIN), Err(CmdError::CountOutOfRange));
        assert_eq!(Sample::from_count(i64::MIN + 1), Err(CmdError::ReplyTooLong));
    }
}
