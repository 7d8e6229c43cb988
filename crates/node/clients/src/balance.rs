//! Decides when connections move from a busy worker to an idle one.
//!
//! Each worker and connection measures its load: the microseconds per second that its batches take.
//! Once a second, busy workers get an order to shed some load. Their connections check that order
//! after each batch, so no task has to scan the clients.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use slotward_types::Millis;

use crate::stats::Counter;

/// A worker with less load keeps its connections: they hardly wait for each other.
const BUSY_LOAD_MIN: u64 = 600_000;
/// A smaller difference between two workers may be noise.
const DIFFERENCE_MIN: u64 = 250_000;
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
}

/// One connection's load.
#[derive(Debug, Default, Clone, Copy)]
pub struct ConnectionLoad {
    /// The Unix second that `current` covers, truncated.
    second: u16,
    current: u32,
    /// The load in the second before.
    last: u32,
}

impl WorkerLoad {
    /// Records a batch that has used the worker for `micros`, at this Unix time in seconds.
    #[inline]
    pub fn record(&self, connection: &mut ConnectionLoad, second: i64, micros: u64) {
        let second = second as u16;
        let micros = micros + BATCH_OVERHEAD_MICROS;
        if connection.second != second {
            let is_next = connection.second.wrapping_add(1) == second;
            let last = if is_next { connection.current } else { 0 };
            *connection = ConnectionLoad { second, current: 0, last };
        }
        connection.current =
            connection.current.saturating_add(u32::try_from(micros).unwrap_or(u32::MAX));
        self.total.add(micros);
    }

    /// Stops sending connections to other workers, until the next order.
    pub fn cancel_orders(&self) {
        self.excess.store(0, Ordering::Relaxed);
    }

    /// Whether the worker has an order to shed load.
    #[inline]
    pub fn may_move(&self) -> bool {
        self.excess.load(Ordering::Relaxed) > 0
    }

    /// The worker to which a connection of this one should move, if any. Counts the connection as
    /// moved.
    pub fn claim_move(&self, connection: &ConnectionLoad) -> Option<usize> {
        let load = u64::from(connection.last);
        // The excess is half the difference. Moving twice as much would only swap the roles.
        let shed =
            |excess: u64| (1..=excess * 3 / 2).contains(&load).then(|| excess.saturating_sub(load));
        self.excess.try_update(Ordering::Acquire, Ordering::Relaxed, shed).ok()?;
        Some(self.target.load(Ordering::Relaxed))
    }
}

/// Compares the workers' loads.
#[derive(Debug, Default)]
pub struct Balancer {
    /// Each worker's total at the last call.
    totals: Vec<u64>,
    last_call: Millis,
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
                for _ in 0..*ms {
                    workers[*worker].record(load, second, 1000 - BATCH_OVERHEAD_MICROS);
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

    #[test]
    fn connections_move_only_if_that_evens_the_load() {
        assert_eq!(balanced(vec![(0, 150); 6]).map(|loads| loads.len()), [3, 3, 0]);
        assert_eq!(balanced(vec![(0, 100); 4]).map(|loads| loads.len()), [4, 0, 0], "not busy");
        assert_eq!(balanced(vec![(1, 950)]), [vec![], vec![950], vec![]]);
        assert_eq!(balanced(vec![(1, 900), (1, 50)]), [vec![50], vec![900], vec![]]);
    }
}
