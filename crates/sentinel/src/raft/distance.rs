//! Round-trip time (RTT) estimates for the other members, measured with small requests, and the RPC
//! timeouts derived from them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::RaftId;
use super::group::Group;
use super::pace::Pace;

/// Number of samples kept. The minimum is the RTT; any excess is queueing delay.
const ANSWERS: usize = 8;
/// The first sample includes connection setup.
const ANSWERS_MIN: usize = 2;
/// A member without a reply for this long is ignored.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Base timeout of every RPC, regardless of RTT: the peer's disk may be busy.
const ANSWER: Duration = Duration::from_millis(500);
/// TCP's initial congestion window, which doubles every round trip.
const FIRST_BYTES: usize = 14_000;
/// The lowest supported throughput.
const BYTES_PER_SECOND: usize = 256 << 10;

/// RTT estimates by member. Shared by clones.
#[derive(Clone, Default)]
pub(super) struct Distances(Arc<Mutex<BTreeMap<RaftId, Answers>>>);

struct Answers {
    took: VecDeque<Duration>,
    last: Instant,
}

impl Answers {
    fn way(&self) -> Option<Duration> {
        self.took.iter().min().copied().filter(|_| self.took.len() >= ANSWERS_MIN)
    }
}

impl Distances {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RaftId, Answers>> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// Records an RTT sample for a member.
    pub(super) fn answered(&self, id: RaftId, took: Duration) {
        let mut all = self.lock();
        let answers = all
            .entry(id)
            .or_insert_with(|| Answers { took: VecDeque::new(), last: Instant::now() });
        answers.last = Instant::now();
        answers.took.push_back(took);
        if answers.took.len() > ANSWERS {
            answers.took.pop_front();
        }
    }

    /// Returns the RTT to this member, or zero if unknown.
    pub(super) fn to(&self, id: RaftId) -> Duration {
        self.lock().get(&id).and_then(Answers::way).unwrap_or_default()
    }

    /// Returns the RTT to a majority of the voters (counting `me`), and to all responsive voters.
    /// `None` if too few respond.
    pub(super) fn of_voters(
        &self,
        me: RaftId,
        voters: &BTreeSet<RaftId>,
    ) -> Option<(Duration, Duration)> {
        let mut all = self.lock();
        all.retain(|_, answers| answers.last.elapsed() < SILENT_AFTER);
        let others = voters.iter().filter(|id| **id != me);
        let mut ways: Vec<Duration> =
            others.filter_map(|id| all.get(id).and_then(Answers::way)).collect();
        ways.sort_unstable();
        let needed = voters.len() / 2;
        Some((*ways.get(needed.checked_sub(1)?)?, *ways.last()?))
    }
}

impl Group {
    /// Records an RTT sample for a member.
    pub(crate) fn answered(&self, id: RaftId, took: Duration) {
        self.inner.network.distances.answered(id, took);
    }

    /// Returns the RTT to a member, or zero if unknown.
    pub(crate) fn distance(&self, id: RaftId) -> Duration {
        self.inner.network.distances.to(id)
    }

    /// Scales Raft's timeouts to the RTT between the voters.
    pub(crate) fn keep_pace(&self) {
        let voters = self.status().voters;
        let ways = self.inner.network.distances.of_voters(self.raft_id(), &voters);
        let Some((majority, all)) = ways else { return };
        let pace = Pace::for_distances(majority, all, self.inner.election);
        let before = pace.set();
        if (before.percent > 100) != (pace.percent > 100) {
            let (way, percent) = (majority.as_millis(), pace.percent);
            tracing::info!(
                "a majority of the sentinels is {way} ms away: election timeouts are scaled to {percent} %"
            );
        }
    }
}

/// Returns the timeout for sending `bytes` and receiving the reply.
pub(super) fn patience(bytes: usize, way: Duration) -> Duration {
    let rounds = 2 + (bytes / FIRST_BYTES + 1).ilog2();
    let sending = Duration::from_millis((bytes * 1000 / BYTES_PER_SECOND) as u64);
    ANSWER + way * rounds + sending
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_way_is_what_the_fastest_answer_took() {
        let distances = Distances::default();
        distances.answered(2, ms(900));
        assert_eq!(distances.to(2), ms(0), "one answer says nothing: it waited for the connection");
        for took in [301, 650, 300] {
            distances.answered(2, ms(took));
        }
        assert_eq!(distances.to(2), ms(300));
        (0..ANSWERS).for_each(|_| distances.answered(2, ms(20)));
        assert_eq!(distances.to(2), ms(20), "it has come nearer");
        (0..ANSWERS).for_each(|_| distances.answered(2, ms(80)));
        assert_eq!(distances.to(2), ms(80), "it has gone away");
    }

    #[test]
    fn a_majority_is_as_near_as_its_farthest_member() {
        let distances = Distances::default();
        for (id, way) in [(2, 1), (3, 150), (4, 80), (5, 300)] {
            (0..2).for_each(|_| distances.answered(id, ms(way)));
        }
        for (why, voters, want) in [
            ("alone", &[1][..], None),
            ("one near, one far", &[1, 2, 3], Some((1, 150))),
            ("both far", &[1, 3, 5], Some((150, 300))),
            ("two of four", &[1, 2, 3, 4, 5], Some((80, 300))),
            ("one never answered", &[1, 2, 9], Some((1, 1))),
            ("nobody did", &[1, 8, 9], None),
            ("a listener asks", &[2, 3, 4], Some((1, 150))),
        ] {
            let voters = voters.iter().copied().collect();
            let want = want.map(|(majority, all)| (ms(majority), ms(all)));
            assert_eq!(distances.of_voters(1, &voters), want, "{why}");
        }
    }

    #[test]
    fn time_grows_with_size_and_distance() {
        assert!(patience(0, ms(0)) >= ms(500));
        assert!(patience(0, ms(300)) >= ms(500 + 2 * 300));
        assert!(patience(1 << 20, ms(0)) >= ms(4000));
        // Half a megabyte on a new intercontinental connection takes seven round trips.
        assert!(patience(500_000, ms(300)) >= ms(7 * 300 + 1900));
    }
}
