//! Gathers the connections of a lightly loaded node on as few workers as it needs.
//!
//! A worker that sleeps between most requests pays for a wakeup and for cold caches each time, and
//! its commands contend with those of other workers. Gathered connections return to the workers that
//! they came from as soon as one worker is busy or runs a slow command.

use crate::balance::{BUSY_LOAD_MIN, Placement, WorkerLoad};
use slotward_types::Millis;

/// The most load that is gathered on one worker. Well below [`BUSY_LOAD_MIN`], so that connections
/// come to rest.
const GATHERED_LOAD_MAX: u64 = 450_000;
/// With less load, a worker costs too little to be worth a move.
const ACTIVE_LOAD_MIN: u64 = 5000;
/// The pause after connections were sent back. It doubles each time, so that bursts of load or
/// regular slow commands do not keep them moving.
const PAUSE_MIN: Millis = Millis(200);
const PAUSE_MAX: Millis = Millis(60_000);

/// A worker's counters at the last call.
#[derive(Debug, Default, Clone, Copy)]
struct Totals {
    micros: u64,
    slow_batches: u64,
}

/// Decides where connections gather.
#[derive(Debug, Default)]
pub struct Gatherer {
    totals: Vec<Totals>,
    last_call: Millis,
    /// Whether connections may have moved since they were last sent back.
    has_gathered: bool,
    pause: Millis,
    paused_until: Millis,
}

impl Gatherer {
    /// Gives each worker a placement for its connections. Call about ten times a second.
    pub fn give_orders(&mut self, workers: &[WorkerLoad], is_enabled: bool, now: Millis) {
        let (loads, has_slow_batch) = self.sample(workers, now);
        let needs_all = has_slow_batch || loads.iter().any(|load| *load >= BUSY_LOAD_MIN);
        if needs_all && std::mem::take(&mut self.has_gathered) {
            let is_repeated = now.since(self.paused_until) < PAUSE_MAX;
            let doubled = Millis(if is_repeated { self.pause.0 * 2 } else { 0 });
            self.pause = doubled.clamp(PAUSE_MIN, PAUSE_MAX);
            self.paused_until = now + self.pause;
        }
        if needs_all || !is_enabled || now < self.paused_until {
            return workers.iter().for_each(|worker| worker.place(Placement::Home));
        }
        for (worker, placement) in workers.iter().zip(pack(&loads)) {
            self.has_gathered |= placement != Placement::Stay;
            worker.place(placement);
        }
    }

    /// Each worker's load since the last call, and whether any has run a slow batch.
    fn sample(&mut self, workers: &[WorkerLoad], now: Millis) -> (Vec<u64>, bool) {
        let elapsed_ms = now.since(std::mem::replace(&mut self.last_call, now)).0.max(1);
        self.totals.resize(workers.len(), Totals::default());
        let mut loads = Vec::with_capacity(workers.len());
        let mut has_slow_batch = false;
        for (worker, before) in workers.iter().zip(&mut self.totals) {
            let totals = Totals { micros: worker.micros(), slow_batches: worker.slow_batches() };
            loads.push((totals.micros - before.micros) * 1000 / elapsed_ms);
            has_slow_batch |= totals.slow_batches != before.slow_batches;
            *before = totals;
        }
        (loads, has_slow_batch)
    }
}

/// Moves the load of each active worker to the busiest one that has room for it.
fn pack(loads: &[u64]) -> Vec<Placement> {
    let mut active: Vec<usize> =
        (0..loads.len()).filter(|index| loads[*index] >= ACTIVE_LOAD_MIN).collect();
    active.sort_by_key(|index| std::cmp::Reverse(loads[*index]));
    let mut placements = vec![Placement::Stay; loads.len()];
    let mut targets: Vec<(usize, u64)> = Vec::new();
    for index in active {
        let load = loads[index];
        match targets.iter_mut().find(|(_, total)| total + load <= GATHERED_LOAD_MAX) {
            Some((target, total)) => {
                *total += load;
                placements[index] = Placement::Join(*target as u16);
            }
            None => targets.push((index, load)),
        }
    }
    placements
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::balance::ConnectionLoad;

    /// Twelve workers that started with one connection each.
    struct Node {
        workers: [WorkerLoad; 12],
        connections: Vec<(usize, ConnectionLoad)>,
        gatherer: Gatherer,
        now: Millis,
        moves: usize,
    }

    impl Node {
        fn new() -> Node {
            Node {
                workers: Default::default(),
                connections: (0..12).map(|worker| (worker, ConnectionLoad::default())).collect(),
                gatherer: Gatherer::default(),
                now: Millis(0),
                moves: 0,
            }
        }

        /// Each connection keeps its worker busy for `percent` of the time.
        fn run(&mut self, tenths: u64, percent: u64) {
            for _ in 0..tenths {
                for (worker, load) in &mut self.connections {
                    for _ in 0..percent * 10 {
                        self.workers[*worker].record(load, 0, 90);
                        if let Some(target) = self.workers[*worker].claim_move(*worker, load) {
                            *worker = target;
                            self.moves += 1;
                        }
                    }
                }
                self.now += Millis(100);
                self.gatherer.give_orders(&self.workers, true, self.now);
            }
        }

        fn run_slow_command(&mut self) {
            let (worker, load) = &mut self.connections[3];
            self.workers[*worker].record(load, 0, 20_000);
        }

        fn workers_in_use(&self) -> usize {
            self.connections.iter().map(|(worker, _)| worker).collect::<BTreeSet<_>>().len()
        }
    }

    #[test]
    fn a_node_uses_the_workers_that_its_load_needs() {
        for (percent, workers) in [(1, 1), (3, 1), (10, 3), (20, 6), (30, 12)] {
            let mut node = Node::new();
            node.run(50, percent);
            assert_eq!((node.workers_in_use(), node.moves), (workers, 12 - workers), "{percent} %");
        }
    }

    #[test]
    fn a_burst_or_a_slow_command_spreads_all_connections_at_once() {
        let mut node = Node::new();
        node.run(20, 1);
        node.run(2, 8);
        assert_eq!(node.workers_in_use(), 12);
        node.run(20, 1);
        assert_eq!(node.workers_in_use(), 1);
        node.run_slow_command();
        node.run(2, 1);
        assert_eq!(node.workers_in_use(), 12);
    }

    #[test]
    fn regular_slow_commands_do_not_keep_connections_moving() {
        let mut node = Node::new();
        let mut seconds_gathered = 0;
        for _ in 0..300 {
            node.run(10, 1);
            seconds_gathered += usize::from(node.workers_in_use() == 1);
            node.run_slow_command();
        }
        assert!(seconds_gathered < 15, "{seconds_gathered} s");
    }

    #[test]
    fn all_connections_go_back_when_gathering_is_switched_off() {
        let mut node = Node::new();
        node.run(20, 1);
        node.gatherer.give_orders(&node.workers, false, node.now);
        node.run(1, 1);
        assert_eq!(node.workers_in_use(), 12);
    }
}
