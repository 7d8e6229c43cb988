//! Stretches Raft's timeouts when elections fail because of slow disks or busy CPUs.
//!
//! A member cannot measure why a peer is late, so it doubles its timeouts with each election that
//! follows closely on others. Its own disk it can measure: an election takes several fsyncs in a
//! row, and the peers' disks are usually alike.

use std::time::Duration;

use tokio::time::Instant;

/// Recent elections that do not stretch the timeouts. A split vote is normal.
const FREE_ELECTIONS: u32 = 2;
/// The timeouts double at most this many times.
const DOUBLINGS_MAX: u32 = 6;
/// One election is forgotten after each such period with a leader.
const DECAY_INTERVAL: Duration = Duration::from_secs(5);
/// The fsyncs between a vote and the new leader's first heartbeat, with a margin.
const FSYNCS_PER_ELECTION: u32 = 3;

/// What this member's last saved vote says about its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The election is undecided.
    Electing,
    Following,
    Leading,
}

/// The recent elections of this member.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElectionBackoff {
    standing: Standing,
    /// The number of recent elections at `updated_at`.
    elections: u32,
    updated_at: Instant,
    /// The time it took to save the last vote.
    vote_latency: Duration,
}

impl ElectionBackoff {
    pub(super) fn new(now: Instant) -> ElectionBackoff {
        ElectionBackoff {
            standing: Standing::Following,
            elections: 0,
            updated_at: now,
            vote_latency: Duration::ZERO,
        }
    }

    /// Records a vote that took `latency` to save.
    pub(super) fn on_vote(&mut self, now: Instant, standing: Standing, latency: Duration) {
        let elections = self.recent_elections(now) + u32::from(standing == Standing::Electing);
        self.elections = elections.min(FREE_ELECTIONS + DOUBLINGS_MAX);
        self.standing = standing;
        self.updated_at = now;
        self.vote_latency = latency;
    }

    fn recent_elections(&self, now: Instant) -> u32 {
        if self.standing == Standing::Electing {
            return self.elections;
        }
        let periods = now.duration_since(self.updated_at).as_secs() / DECAY_INTERVAL.as_secs();
        self.elections.saturating_sub(u32::try_from(periods).unwrap_or(u32::MAX))
    }

    /// The factor for the timeouts, given the minimum election timeout. A leader keeps its pace,
    /// because its followers may be less patient than it is.
    pub(super) fn factor(&self, now: Instant, election_timeout: Duration) -> u32 {
        let doubled = 1 << self.recent_elections(now).saturating_sub(FREE_ELECTIONS);
        let disk_time = self.vote_latency * FSYNCS_PER_ELECTION;
        let for_disk = disk_time.as_millis().div_ceil(election_timeout.as_millis().max(1));
        // A disk that has hung for a minute says little about the next write.
        let for_disk = u32::try_from(for_disk).unwrap_or(u32::MAX).min(1 << DOUBLINGS_MAX);
        match self.standing {
            Standing::Leading => 1,
            Standing::Following => doubled,
            Standing::Electing => doubled.max(for_disk),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_millis(150);
    const FAST: Duration = Duration::from_millis(2);

    #[test]
    fn repeated_elections_double_the_timeouts_until_a_leader_lasts() {
        let start = Instant::now();
        let mut backoff = ElectionBackoff::new(start);
        let factors = [(); 10].map(|()| {
            backoff.on_vote(start, Standing::Electing, FAST);
            backoff.factor(start, ELECTION)
        });
        assert_eq!(factors, [1, 1, 2, 4, 8, 16, 32, 64, 64, 64]);
        let later = start + DECAY_INTERVAL * 100;
        assert_eq!(backoff.factor(later, ELECTION), 64, "there is still no leader");
        backoff.on_vote(later, Standing::Following, FAST);
        let factor_after = |periods| backoff.factor(later + DECAY_INTERVAL * periods, ELECTION);
        assert_eq!([0, 1, 6].map(factor_after), [64, 32, 1]);
    }

    #[test]
    fn a_slow_disk_stretches_only_the_election() {
        let (now, slow) = (Instant::now(), Duration::from_secs(1));
        for (standing, factor) in
            [(Standing::Electing, 20), (Standing::Following, 1), (Standing::Leading, 1)]
        {
            let mut backoff = ElectionBackoff::new(now);
            backoff.on_vote(now, standing, slow);
            assert_eq!(backoff.factor(now, ELECTION), factor, "{standing:?}");
        }
    }
}
