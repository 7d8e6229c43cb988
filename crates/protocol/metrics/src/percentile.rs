//! Percentiles from the cumulative buckets of `LATENCY HISTOGRAM`.

/// Returns the latency in microseconds at `quantile` of the calls between two histograms.
pub fn percentile_between(now: &[(u64, u64)], prev: &[(u64, u64)], quantile: f64) -> Option<u64> {
    // Empty buckets are omitted, so use the nearest lower one.
    let earlier = |up_to: u64| {
        let below = prev.iter().take_while(|(bound, _)| *bound <= up_to);
        below.last().map_or(0, |(_, count)| *count)
    };
    let delta = |(up_to, count): &(u64, u64)| count.saturating_sub(earlier(*up_to));
    let total = delta(now.last()?);
    let rank = (total as f64 * quantile).ceil() as u64;
    let found = now.iter().find(|bucket| total > 0 && delta(bucket) >= rank);
    found.map(|(up_to, _)| *up_to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_the_last_interval() {
        let prev = [(1, 100), (4, 110)];
        let now = [(1, 100), (2, 150), (4, 210), (64, 211)];
        assert_eq!(percentile_between(&now, &prev, 0.5), Some(4));
        assert_eq!(percentile_between(&now, &prev, 0.99), Some(4));
        assert_eq!(percentile_between(&now, &prev, 1.0), Some(64));
        assert_eq!(percentile_between(&now, &now, 0.5), None, "nothing was called");
        assert_eq!(percentile_between(&[], &[], 0.5), None);
    }
}
