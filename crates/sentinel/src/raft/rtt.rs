//! Round-trip time (RTT) estimates for the other members, measured with small requests, and the RPC
//! timeouts derived from them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::RaftId;
use super::group::Group;
use super::scaled_clock::TimeScale;

/// Number of samples kept. The minimum is the RTT; any excess is queueing delay, as on a busy CPU.
const SAMPLES_MAX: usize = 8;
/// The first sample includes connection setup.
const SAMPLES_MIN: usize = 2;
/// A member without a reply for this long is ignored.
const SAMPLE_TTL: Duration = Duration::from_secs(3);
/// Base timeout of every RPC, regardless of RTT: the peer's disk may be busy.
const BASE_TIMEOUT: Duration = Duration::from_millis(500);
/// TCP's initial congestion window, which doubles every round trip.
const INITIAL_WINDOW_BYTES: usize = 14_000;
/// The lowest supported throughput.
const BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// RTT estimates by member. Shared by clones.
#[derive(Clone, Default)]
pub(super) struct RttTracker(Arc<Mutex<BTreeMap<RaftId, Samples>>>);

struct Samples {
    rtts: VecDeque<Duration>,
    updated_at: Instant,
}

impl Samples {
    fn rtt(&self) -> Option<Duration> {
        self.rtts.iter().min().copied().filter(|_| self.rtts.len() >= SAMPLES_MIN)
    }

    /// The median, which includes the delay that a request usually meets.
    fn typical(&self) -> Option<Duration> {
        let mut rtts = Vec::from_iter(self.rtts.iter().copied());
        rtts.sort_unstable();
        (rtts.len() >= SAMPLES_MIN).then(|| rtts[(rtts.len() - 1) / 2])
    }
}

impl RttTracker {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RaftId, Samples>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Records an RTT sample for a member.
    pub(super) fn record_rtt(&self, id: RaftId, rtt: Duration) {
        let mut all = self.lock();
        let samples = all
            .entry(id)
            .or_insert_with(|| Samples { rtts: VecDeque::new(), updated_at: Instant::now() });
        samples.updated_at = Instant::now();
        samples.rtts.push_back(rtt);
        if samples.rtts.len() > SAMPLES_MAX {
            samples.rtts.pop_front();
        }
    }

    /// Returns the RTT to this member, or zero if unknown.
    pub(super) fn get(&self, id: RaftId) -> Duration {
        self.lock().get(&id).and_then(Samples::rtt).unwrap_or_default()
    }

    /// Returns the typical RTT to a majority of the voters (counting `me`), and to all responsive
    /// voters. `None` if too few respond.
    pub(super) fn voter_rtts(
        &self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
    ) -> Option<(Duration, Duration)> {
        let mut all = self.lock();
        all.retain(|_, samples| samples.updated_at.elapsed() < SAMPLE_TTL);
        let others = voters.iter().filter(|id| **id != me);
        let mut rtts: Vec<Duration> =
            others.filter_map(|id| all.get(id).and_then(Samples::typical)).collect();
        rtts.sort_unstable();
        let needed = voters.len() / 2;
        Some((*rtts.get(needed.checked_sub(1)?)?, *rtts.last()?))
    }
}

impl Group {
    /// Records an RTT sample for a member.
    pub(crate) fn record_rtt(&self, id: RaftId, rtt: Duration) {
        self.inner.network.rtts.record_rtt(id, rtt);
    }

    /// Returns the RTT to a member, or zero if unknown.
    pub(crate) fn rtt(&self, id: RaftId) -> Duration {
        self.inner.network.rtts.get(id)
    }

    /// Scales Raft's timeouts to the RTT between the voters, and lets the election backoff decay.
    pub(crate) fn scale_timeouts_to_rtt(&self) {
        self.inner.log.update_backoff();
        let voters = self.status().voters;
        let rtts = self.inner.network.rtts.voter_rtts(self.raft_id(), &voters);
        let Some((majority, all)) = rtts else { return };
        let time_scale = TimeScale::for_rtts(majority, all, self.inner.election_timeout);
        let before = time_scale.set();
        if (before.percent > 100) != (time_scale.percent > 100) {
            let rtt = majority.as_millis();
            let percent = time_scale.percent;
            tracing::info!(
                "a majority of the sentinels is {rtt} ms away: election timeouts are scaled to {percent} %"
            );
        }
    }
}

/// Returns the timeout for sending `bytes` and receiving the reply.
pub(super) fn rpc_timeout(bytes: usize, rtt: Duration) -> Duration {
    let rounds = 2 + (bytes / INITIAL_WINDOW_BYTES + 1).ilog2();
    let transfer_time = Duration::from_millis((bytes * 1000 / BYTES_PER_SECOND_MIN) as u64);
    BASE_TIMEOUT + rtt * rounds + transfer_time
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn rtt_is_the_minimum_sample() {
        let distances = RttTracker::default();
        distances.record_rtt(2, ms(900));
        assert_eq!(
            distances.get(2),
            ms(0),
            "the first sample is ignored: it includes connection setup"
        );
        for took in [301, 650, 300] {
            distances.record_rtt(2, ms(took));
        }
        assert_eq!(distances.get(2), ms(300));
        (0..SAMPLES_MAX).for_each(|_| distances.record_rtt(2, ms(20)));
        assert_eq!(distances.get(2), ms(20), "the RTT has fallen");
        (0..SAMPLES_MAX).for_each(|_| distances.record_rtt(2, ms(80)));
        assert_eq!(distances.get(2), ms(80), "the RTT has risen");
    }

    #[test]
    fn majority_rtt_is_that_of_its_slowest_member() {
        let distances = RttTracker::default();
        for (id, rtt) in [(2, 1), (3, 150), (4, 80), (5, 300)] {
            (0..2).for_each(|_| distances.record_rtt(id, ms(rtt)));
        }
        for (why, voters, want) in [
            ("alone", &[1][..], None),
            ("one near, one far", &[1, 2, 3], Some((1, 150))),
            ("both far", &[1, 3, 5], Some((150, 300))),
            ("two of four", &[1, 2, 3, 4, 5], Some((80, 300))),
            ("one never answered", &[1, 2, 9], Some((1, 1))),
            ("no peer replied", &[1, 8, 9], None),
            ("a listener asks", &[2, 3, 4], Some((1, 150))),
        ] {
            let voters = voters.iter().copied().collect();
            let want = want.map(|(majority, all)| (ms(majority), ms(all)));
            assert_eq!(distances.voter_rtts(1, &voters), want, "{why}");
        }
    }

    #[test]
    fn timeout_grows_with_size_and_rtt() {
        assert!(rpc_timeout(0, ms(0)) >= ms(500));
        assert!(rpc_timeout(0, ms(300)) >= ms(500 + 2 * 300));
        assert!(rpc_timeout(1 << 20, ms(0)) >= ms(4000));
        // Half a megabyte on a new intercontinental connection takes seven round trips.
        assert!(rpc_timeout(500_000, ms(300)) >= ms(7 * 300 + 1900));
    }
}
