//! Polls each node on its own thread, so that a hung node does not block the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_admin_cluster::process::wait_until;
use slotward_admin_cluster::status::SentinelOptions;
use slotward_resp::{Value, encode_command};

use super::sample::{Row, SAMPLE_COMMANDS, Sample};

/// Timeout for a node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of node discovery and cluster status checks.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a node to relay its sentinels' status.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of nodes queried for the status.
const STATUS_RELAYS_MAX: usize = 3;
/// Stack size of a polling thread.
const STACK_BYTES: usize = 256 << 10;

/// A node's last two samples, or its error.
#[derive(Debug, Default)]
struct NodeSamples {
    previous: Option<Sample>,
    latest: Option<Sample>,
    error: Option<String>,
}

type Nodes = Arc<Mutex<BTreeMap<String, NodeSamples>>>;

/// The nodes and their latest samples.
#[derive(Clone)]
pub(super) struct NodePoller {
    access: Access,
    interval: Duration,
    nodes: Nodes,
    /// Cluster-wide problems; `None` before the first status.
    problems: Arc<Mutex<Option<Vec<String>>>>,
    discovered_at: Instant,
}

impl NodePoller {
    /// Starts polling every node at this interval.
    pub(super) fn start(access: &Access, interval: Duration) -> anyhow::Result<NodePoller> {
        let access = access.clone();
        let found = all_nodes(&access)?;
        let discovered_at = Instant::now();
        let mut watch = NodePoller {
            access,
            interval,
            nodes: Nodes::default(),
            problems: Arc::default(),
            discovered_at,
        };
        watch.add(found)?;
        watch.in_background(NodePoller::refresh_status);
        Ok(watch)
    }

    fn add(&mut self, found: Vec<String>) -> anyhow::Result<()> {
        for address in found {
            if self.nodes.lock().contains_key(&address) {
                continue;
            }
            self.nodes.lock().insert(address.clone(), NodeSamples::default());
            let nodes = self.nodes.clone();
            let access = self.access.clone();
            let interval = self.interval;
            let poll = move || poll_loop(&nodes, &access, &address, interval);
            let thread = thread::Builder::new().name("top".to_owned()).stack_size(STACK_BYTES);
            thread.spawn(poll).context("cannot spawn a polling thread")?;
        }
        Ok(())
    }

    /// Discovers new nodes if due. Runs in the background, because the queried node may hang.
    pub(super) fn discover_nodes(&mut self) {
        if self.discovered_at.elapsed() < DISCOVERY_INTERVAL {
            return;
        }
        self.discovered_at = Instant::now();
        self.in_background(|watch| {
            if let Ok(found) = all_nodes(&watch.access) {
                let _ = watch.add(found);
            }
            watch.refresh_status();
        });
    }

    fn in_background(&self, work: fn(&mut NodePoller)) {
        let mut watch = self.clone();
        // If no thread can be spawned, keep the current state.
        let _ = thread::Builder::new().name("top-nodes".to_owned()).spawn(move || work(&mut watch));
    }

    /// Queries the sentinels through reachable nodes.
    fn refresh_status(&mut self) {
        let mut relays = self.access.seeds().to_vec();
        let reachable = self.rows().into_iter().filter(|row| row.silent.is_none());
        relays.extend(reachable.map(|row| row.node).take(STATUS_RELAYS_MAX));
        relays.sort();
        relays.dedup();
        let source = SentinelOptions::default().source_or(&self.access, relays);
        let problems = match source.newest_report(STATUS_TIMEOUT) {
            Ok(report) => {
                // A master without slots does not list its dead replicas.
                let tls = self.access.uses_tls();
                let _ = self.add(report.dead_nodes().map(|node| node.endpoint(tls)).collect());
                report.problems()
            }
            Err(error) => vec![format!("the cluster's status is unknown: {error:#}")],
        };
        *self.problems.lock() = Some(problems);
    }

    /// Cluster-wide problems, one line each.
    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.lock().clone().unwrap_or_default()
    }

    /// Waits for the first status until the deadline.
    pub(super) fn await_status(&self, deadline: Instant) {
        if !wait_until(deadline, || self.problems.lock().is_some()) {
            let unknown = "the cluster's status is unknown: timed out".to_owned();
            self.problems.lock().get_or_insert(vec![unknown]);
        }
    }

    /// Waits until every node has two samples or an error, or until the deadline.
    pub(super) fn await_samples(&self, deadline: Instant) {
        let is_ready = |state: &NodeSamples| state.previous.is_some() || state.error.is_some();
        while Instant::now() < deadline && !self.nodes.lock().values().all(is_ready) {
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The current row of every node.
    pub(super) fn rows(&self) -> Vec<Row> {
        let nodes = self.nodes.lock();
        let samples = nodes.values().filter_map(|state| state.latest.as_ref());
        let lags: BTreeMap<String, u64> = samples.flat_map(Sample::replica_lags).collect();
        let row = |(address, state): (&String, &NodeSamples)| {
            let mut row = match &state.latest {
                Some(now) => now.row(address, state.previous.as_ref()),
                None => Row { node: address.clone(), ..Row::default() },
            };
            row.lag_bytes = lags.get(address).copied().or(row.lag_bytes);
            row.silent.clone_from(&state.error);
            row
        };
        nodes.iter().map(row).collect()
    }
}

/// The addresses of all nodes, including nodes that are down or own no slots.
fn all_nodes(access: &Access) -> anyhow::Result<Vec<String>> {
    let topology = access.partial_topology()?;
    if topology.is_cluster {
        return Ok(access.nodes()?.into_iter().map(|line| line.address).collect());
    }
    // Query the master, since a replica does not know its siblings. Fall back to the replica's view
    // if the master is down.
    let masters = topology.shards.iter().map(|shard| shard.master.clone()).collect();
    let shards =
        access.with_seeds(masters).partial_topology().unwrap_or(topology).shards.into_iter();
    Ok(shards.flat_map(|shard| [vec![shard.master], shard.replicas].concat()).collect())
}

fn poll_loop(nodes: &Nodes, access: &Access, address: &str, interval: Duration) {
    let mut client = None;
    loop {
        let started = Instant::now();
        let result = poll(access, address, &mut client);
        if let Some(state) = nodes.lock().get_mut(address) {
            match result {
                Ok(sample) => {
                    state.previous = state.latest.replace(sample);
                    state.error = None;
                }
                Err(error) => {
                    client = None;
                    *state =
                        NodeSamples { error: Some(error.to_string()), ..NodeSamples::default() };
                }
            }
        }
        thread::sleep(interval.saturating_sub(started.elapsed()));
    }
}

/// Takes a sample with one pipeline on a persistent connection.
fn poll(
    access: &Access,
    address: &str,
    client: &mut Option<Client>,
) -> Result<Sample, ClientError> {
    let client = match client {
        Some(client) => client,
        None => client.insert(access.connect_with_timeout(address, REPLY_TIMEOUT)?),
    };
    let mut request = Vec::new();
    for command in SAMPLE_COMMANDS {
        encode_command(&mut request, command.iter().map(|word| word.as_bytes()));
    }
    client.send(&request)?;
    let mut refusal = None;
    let mut replies: [Option<Value>; SAMPLE_COMMANDS.len()] = Default::default();
    for reply in &mut replies {
        match client.receive() {
            Ok(value) => *reply = Some(value),
            // Older servers and users without permission get errors for some commands.
            Err(error @ ClientError::ErrorReply(..)) => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    let sample = Sample::read(Instant::now(), replies);
    sample.ok_or_else(|| refusal.unwrap_or_else(|| ClientError::NotRedis(address.to_owned())))
}
