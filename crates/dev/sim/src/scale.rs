//! Measures the control plane's cost as a cluster grows, and the recovery time when half of the
//! masters crash at once.

use std::fmt::Write;
use std::time::Duration;

use slotward_topology::Timing;

use crate::world::{Plan, Proc, RealClock, World};

/// The table header.
pub const TABLE_HEADER: &str = "\
| Nodes | Leader: MB/s | of a core | Each node: of a core | kB/s | Masters that die | Served again after ms | MB sent meanwhile | Leader busy for ms |
|--:|--:|--:|--:|--:|--:|--:|--:|--:|";

/// Duration of the idle measurement, in simulated milliseconds.
const MEASURE_MS: u64 = 10_000;

/// Measures a cluster with one master and one replica per shard. Returns a row of the table in
/// docs/reference/performance.md.
///
/// # Errors
/// If the cluster does not start serving or does not recover.
pub fn scale(shards: usize, clock: RealClock) -> Result<String, String> {
    let mut world = World::new(Plan {
        seed: 1,
        sentinels: 3,
        voters: 3,
        shards: vec![2; shards],
        timing: Timing::default(),
        drift_percent: 8,
        repl_timeout_us: 60_000_000,
        has_lifelines: true,
        has_proxies: false,
    });
    world.clients_paused = true;
    world.measure(clock);
    let all_serve = |world: &World| (0..shards).all(|shard| world.master(shard).is_some());
    if !world.run_until(120_000, all_serve) {
        return Err(format!("{shards} shards do not begin to serve"));
    }
    world.run_for(5_000);
    world.measure(clock);
    world.run_for(MEASURE_MS);
    let idle = world.measure(clock);
    let leader = world.leader();
    let nodes = 2 * shards;
    let per_second = |bytes: u64| bytes as f64 / (MEASURE_MS as f64 / 1000.0);
    let cpu_percent = |busy: Duration| busy.as_secs_f64() * 1000.0 / MEASURE_MS as f64 * 100.0;
    let nodes_cpu_time = |world: &World| -> Duration {
        world.nodes().filter_map(|node| idle.cpu_time.get(&node)).sum()
    };
    let mut row = String::new();
    let _infallible = write!(
        row,
        "| {nodes} | {:.1} | {:.1} % | {:.2} % | {:.1} |",
        per_second(idle.bytes.get(&leader).copied().unwrap_or(0)) / 1e6,
        cpu_percent(idle.cpu_time.get(&leader).copied().unwrap_or_default()),
        cpu_percent(nodes_cpu_time(&world)) / nodes as f64,
        per_second(idle.bytes.values().sum::<u64>()) / 2.0 / nodes as f64 / 1e3,
    );
    let victims: Vec<Proc> =
        (0..shards).step_by(2).filter_map(|shard| world.master(shard)).collect();
    let died_at = world.now_ms();
    victims.iter().for_each(|victim| world.kill(*victim));
    if !world.run_until(120_000, all_serve) {
        return Err(format!("{row} {} masters are not replaced", victims.len()));
    }
    let took = world.now_ms() - died_at;
    let recovery = world.measure(clock);
    let (_, topology_bytes) = recovery.messages.get("topologies").copied().unwrap_or_default();
    let busy = recovery.cpu_time.get(&leader).copied().unwrap_or_default();
    let _infallible = write!(
        row,
        " {} | {took} | {:.1} | {:.0} |",
        victims.len(),
        topology_bytes as f64 / 1e6,
        busy.as_secs_f64() * 1000.0,
    );
    Ok(row)
}
