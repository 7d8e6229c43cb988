//! Decides when connections move between workers.
//!
//! Each worker and connection measures its load: the microseconds per second that its batches take.
//! Once a second, busy workers get an order to shed some load. Their connections check that order
//! after each batch, so no task has to scan the clients.
//!
//! Connections that mostly hold the multi-slot lock exclusively, as those of job queues do, take
//! turns anyway. They gather on the first worker while it has room, which saves a wakeup per turn.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use slotward_types::{Millis, UnixMillis};

use crate::stats::Counter;

/// A worker with less load keeps its connections: they hardly wait for each other.
const BUSY_LOAD_MIN: u64 = 600_000;
/// A smaller difference between two workers may be noise.
const DIFFERENCE_MIN: u64 = 250_000;
/// The worker on which connections gather.
const GATHERING_WORKER: usize = 0;
/// It takes connections up to the first load, and sheds them from the second. Other workers could
/// take over only their I/O, at the price of a wakeup.
const GATHERED_LOAD_MAX: u64 = 850_000;
const SATURATED_LOAD_MIN: u64 = 950_000;
/// A connection gathers once it has had this many more exclusive batches than others.
const EXCLUSIVE_LEAD: u8 = 32;
/// A new connection's load is estimated from its batches in at least this time.
const SAMPLE_MS_MIN: u64 = 30;
/// After an attempt to move, a connection waits for this many of its active seconds. So it neither
/// bounces between workers, nor pays for a refused attempt with each batch.
const REST_SECONDS: u8 = 5;
/// The system calls of a batch, which are not measured.
const BATCH_OVERHEAD_MICROS: u64 = 10;

/// One worker's load, and its order.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct WorkerLoad {
    /// Microseconds since startup.
    total: Counter,
    /// The load to shed, and the worker to take it.
    excess: AtomicU64,
    target: AtomicUsize,
    /// Its load at the last order, and that of the connections that have gathered here since.
    gathered: AtomicU64,
    is_saturated: AtomicBool,
}

/// One connection's load.
#[derive(Debug, Default, Clone, Copy)]
pub struct ConnectionLoad {
    /// The Unix second that `current` covers, truncated.
    second: u16,
    /// The milliseconds of that second at which its first and its latest batch ran.
    first_ms: u16,
    latest_ms: u16,
    current: u32,
    /// The load in the second before.
    last: u32,
    /// Its recent exclusive batches, minus its others.
    exclusive_lead: u8,
    /// What is left of [`REST_SECONDS`].
    rest_seconds: u8,
}

impl ConnectionLoad {
    /// Records whether a batch has held the multi-slot lock exclusively.
    #[inline]
    pub fn record_locking(&mut self, was_exclusive: bool) {
        let change = if was_exclusive { 1 } else { -1 };
        self.exclusive_lead = self.exclusive_lead.saturating_add_signed(change).min(EXCLUSIVE_LEAD);
    }

    /// Whether the connection belongs on [`GATHERING_WORKER`].
    #[inline]
    fn should_gather(&self) -> bool {
        self.exclusive_lead == EXCLUSIVE_LEAD && self.expected() > 0
    }

    /// Its load in a whole second, or 0 if that cannot be told yet. Waiting for the end of a second
    /// would leave short jobs spread for most of their time.
    fn expected(&self) -> u64 {
        let sample_ms = u64::from(self.latest_ms.saturating_sub(self.first_ms));
        if self.last == 0 && sample_ms >= SAMPLE_MS_MIN {
            return u64::from(self.current) * 1000 / sample_ms;
        }
        if self.last == 0 { 0 } else { self.last.max(self.current).into() }
    }
}

impl WorkerLoad {
    /// Records a batch that has used the worker for `micros`.
    #[inline]
    pub fn record(&self, connection: &mut ConnectionLoad, now: UnixMillis, micros: u64) {
        let (second, ms) = ((now.0 / 1000) as u16, (now.0 % 1000) as u16);
        let micros = micros + BATCH_OVERHEAD_MICROS;
        if connection.second != second {
            let is_next = connection.second.wrapping_add(1) == second;
            let last = if is_next { connection.current } else { 0 };
            let rest_seconds = connection.rest_seconds.saturating_sub(1);
            *connection = ConnectionLoad {
                second,
                first_ms: ms,
                current: 0,
                last,
                rest_seconds,
                ..*connection
            };
        }
        connection.latest_ms = ms;
        connection.current =
            connection.current.saturating_add(u32::try_from(micros).unwrap_or(u32::MAX));
        self.total.add(micros);
    }

    /// Stops sending and taking connections, until the next order.
    pub fn cancel_orders(&self) {
        self.excess.store(0, Ordering::Relaxed);
        self.gathered.store(GATHERED_LOAD_MAX, Ordering::Relaxed);
    }

    /// Whether this worker has room for a connection that should gather. Counts it as moved.
    fn claim_room(&self, connection: &ConnectionLoad) -> bool {
        let add =
            |load: u64| Some(load + connection.expected()).filter(|sum| *sum <= GATHERED_LOAD_MAX);
        self.gathered.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// The worker to which a connection of this one should move, if any. Counts the connection as
    /// moved.
    fn claim_move(&self, connection: &ConnectionLoad) -> Option<usize> {
        let load = u64::from(connection.last);
        // The excess is half the difference. Moving twice as much would only swap the roles.
        let shed =
            |excess: u64| (1..=excess * 3 / 2).contains(&load).then(|| excess.saturating_sub(load));
        self.excess.try_update(Ordering::Acquire, Ordering::Relaxed, shed).ok()?;
        Some(self.target.load(Ordering::Relaxed))
    }
}

/// Whether [`claim_target`] is worth a try.
#[inline]
pub fn may_move(workers: &[WorkerLoad], from: usize, connection: &ConnectionLoad) -> bool {
    let has_reason = workers[from].excess.load(Ordering::Relaxed) > 0
        || from != GATHERING_WORKER && connection.should_gather();
    has_reason && connection.rest_seconds == 0
}

/// The worker to which a connection of worker `from` should move, if any. Counts it as moved.
pub fn claim_target(
    workers: &[WorkerLoad],
    from: usize,
    connection: &mut ConnectionLoad,
) -> Option<usize> {
    let target = claim_any_target(workers, from, connection)?;
    connection.rest_seconds = REST_SECONDS;
    Some(target)
}

fn claim_any_target(
    workers: &[WorkerLoad],
    from: usize,
    connection: &ConnectionLoad,
) -> Option<usize> {
    let gathering = &workers[GATHERING_WORKER];
    if from == GATHERING_WORKER {
        let stays = connection.exclusive_lead > EXCLUSIVE_LEAD / 2
            && !gathering.is_saturated.load(Ordering::Relaxed);
        if stays {
            return None;
        }
    } else if connection.should_gather() && gathering.claim_room(connection) {
        return Some(GATHERING_WORKER);
    }
    workers[from].claim_move(connection)
}

/// Compares the workers' loads.
#[derive(Debug, Default)]
pub struct Balancer {
    /// Each worker's total at the last call.
    totals: Vec<u64>,
    last_call: Millis,
    /// What that call stored in [`WorkerLoad::gathered`].
    gathered: u64,
}

impl Balancer {
    /// Pairs the busiest workers with the idlest. Call about once a second.
    pub fn give_orders(&mut self, workers: &[WorkerLoad], now: Millis) {
        let elapsed_ms = now.since(std::mem::replace(&mut self.last_call, now)).0.max(1);
        self.totals.resize(workers.len(), 0);
        let mut loads = Vec::new();
        for (index, (worker, before)) in workers.iter().zip(&mut self.totals).enumerate() {
            let total = worker.total.get();
            loads.push(((total - std::mem::replace(before, total)) * 1000 / elapsed_ms, index));
        }
        let (gathered_load, _) = loads[GATHERING_WORKER];
        // The measured load includes only a part of those that have just arrived.
        let claimed = workers[GATHERING_WORKER].gathered.load(Ordering::Relaxed);
        self.gathered = gathered_load.max(if claimed > self.gathered { claimed } else { 0 });
        workers[GATHERING_WORKER].gathered.store(self.gathered, Ordering::Relaxed);
        let is_saturated = gathered_load >= SATURATED_LOAD_MIN;
        workers[GATHERING_WORKER].is_saturated.store(is_saturated, Ordering::Relaxed);
        loads.sort_unstable();
        for (&(load, index), &(other_load, other)) in loads.iter().zip(loads.iter().rev()) {
            let difference = load.saturating_sub(other_load);
            let is_uneven = load >= BUSY_LOAD_MIN && difference >= DIFFERENCE_MIN;
            workers[index].target.store(other, Ordering::Relaxed);
            workers[index]
                .excess
                .store(if is_uneven { difference / 2 } else { 0 }, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs connections with these loads, in milliseconds per second. Returns each worker's
    /// connections after each has had several chances to move.
    fn balanced(mut placed: Vec<(usize, u64)>) -> [Vec<u64>; 3] {
        let (workers, mut balancer) = (<[WorkerLoad; 3]>::default(), Balancer::default());
        let mut loads = vec![ConnectionLoad::default(); placed.len()];
        for second in 1..10 {
            for ((worker, ms), load) in placed.iter_mut().zip(&mut loads) {
                for batch in 0..*ms {
                    let now = UnixMillis(1000 * second + (1000 * batch / *ms) as i64);
                    workers[*worker].record(load, now, 1000 - BATCH_OVERHEAD_MICROS);
                    if let Some(target) = workers[*worker].claim_move(load) {
                        assert!(second < 5, "the connections must come to rest");
                        *worker = target;
                    }
                }
            }
            balancer.give_orders(&workers, Millis(1000 * second as u64));
        }
        [0, 1, 2]
            .map(|index| placed.iter().filter(|(at, _)| *at == index).map(|(_, ms)| *ms).collect())
    }

    /// The same for connections whose batches are exclusive. Returns the number that have gathered.
    fn gathered(mut placed: Vec<(usize, u64)>) -> usize {
        let (workers, mut balancer) = (<[WorkerLoad; 3]>::default(), Balancer::default());
        let mut loads = vec![ConnectionLoad::default(); placed.len()];
        for second in 1..20 {
            for ((worker, ms), load) in placed.iter_mut().zip(&mut loads) {
                for batch in 0..*ms {
                    let now = UnixMillis(1000 * second + (1000 * batch / *ms) as i64);
                    workers[*worker].record(load, now, 1000 - BATCH_OVERHEAD_MICROS);
                    load.record_locking(true);
                    if may_move(&workers, *worker, load)
                        && let Some(target) = claim_target(&workers, *worker, load)
                    {
                        assert!(second < 10, "the connections must come to rest");
                        *worker = target;
                    }
                }
            }
            balancer.give_orders(&workers, Millis(1000 * second as u64));
        }
        placed.iter().filter(|(at, _)| *at == GATHERING_WORKER).count()
    }

    #[test]
    fn exclusive_connections_gather_while_the_worker_has_room() {
        assert_eq!(gathered(vec![(0, 50), (1, 50), (2, 50), (2, 50)]), 4);
        assert_eq!(gathered([[(1, 150); 4], [(2, 150); 4]].concat()), 5);
        assert_eq!(gathered(vec![(0, 150); 6]), 6, "a busy worker keeps them");
        assert_eq!(gathered(vec![(0, 150); 7]), 5, "a saturated one sheds them");
    }

    #[test]
    fn a_new_connection_gathers_within_its_first_second() {
        let (workers, mut load) = (<[WorkerLoad; 2]>::default(), ConnectionLoad::default());
        let moved_at = (0..1000).find(|ms| {
            workers[1].record(&mut load, UnixMillis(7000 + ms), 50);
            load.record_locking(true);
            may_move(&workers, 1, &load) && claim_target(&workers, 1, &mut load).is_some()
        });
        assert_eq!(moved_at, Some(i64::from(EXCLUSIVE_LEAD) - 1));
    }

    #[test]
    fn a_refused_connection_rests_between_attempts() {
        let (workers, mut balancer) = (<[WorkerLoad; 2]>::default(), Balancer::default());
        let (mut load, mut attempts) = (ConnectionLoad::default(), 0);
        for second in 1..=20 {
            for _ in 0..200 {
                workers[1].record(&mut load, UnixMillis(1000 * second), 10);
                load.record_locking(true);
                if may_move(&workers, 1, &load) {
                    attempts += claim_target(&workers, 1, &mut load).into_iter().count();
                }
            }
            balancer.give_orders(&workers, Millis(1000 * second as u64));
        }
        assert_eq!(attempts, 4);
    }

    #[test]
    fn an_occasional_exclusive_batch_moves_no_connection() {
        let mut load = ConnectionLoad { last: 1000, ..ConnectionLoad::default() };
        for batch in 0..1000 {
            load.record_locking(batch % 20 < 10);
            assert!(!load.should_gather());
        }
    }

    #[test]
    fn connections_move_only_if_that_evens_the_load() {
        assert_eq!(balanced(vec![(0, 150); 6]).map(|loads| loads.len()), [3, 3, 0]);
        assert_eq!(balanced(vec![(0, 100); 4]).map(|loads| loads.len()), [4, 0, 0], "not busy");
        assert_eq!(balanced(vec![(1, 950)]), [vec![], vec![950], vec![]]);
        assert_eq!(balanced(vec![(1, 900), (1, 50)]), [vec![50], vec![900], vec![]]);
    }
}
