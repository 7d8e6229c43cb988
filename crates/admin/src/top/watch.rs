//! Asks all nodes side by side, each on a thread of its own: one that hangs keeps nobody waiting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_resp::{Value, encode_command};

use super::sample::{QUESTIONS, Row, Sample};
use crate::access::Access;
use crate::client::{Client, ClientError};
use crate::cluster::process::wait_until;
use crate::cluster::status::SentinelOptions;

/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// Between two looks for new nodes and at the cluster's status.
const LOOK_FOR_NODES: Duration = Duration::from_secs(5);
/// How long a node may take to return its sentinels' status.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// So many nodes are asked for it.
const RELAYS: usize = 3;
/// A thread for a node needs little.
const STACK_BYTES: usize = 256 << 10;

/// What is known of a node.
#[derive(Debug, Default)]
struct Seen {
    before: Option<Sample>,
    now: Option<Sample>,
    silent: Option<String>,
}

type Nodes = Arc<Mutex<BTreeMap<String, Seen>>>;

/// The nodes and what they told last.
#[derive(Clone)]
pub(super) struct Watch {
    access: Access,
    interval: Duration,
    nodes: Nodes,
    /// What is wrong with the cluster as a whole; `None` before the first status.
    problems: Arc<Mutex<Option<Vec<String>>>>,
    looked: Instant,
}

impl Watch {
    /// Begins to ask every node of the cluster, so often.
    pub(super) fn begin(access: &Access, interval: Duration) -> anyhow::Result<Watch> {
        let access = access.clone();
        let found = all_nodes(&access)?;
        let looked = Instant::now();
        let mut watch =
            Watch { access, interval, nodes: Nodes::default(), problems: Arc::default(), looked };
        watch.add(found)?;
        watch.in_background(Watch::ask_status);
        Ok(watch)
    }

    fn add(&mut self, found: Vec<String>) -> anyhow::Result<()> {
        for address in found {
            if self.nodes.lock().contains_key(&address) {
                continue;
            }
            self.nodes.lock().insert(address.clone(), Seen::default());
            let (nodes, access, interval) =
                (self.nodes.clone(), self.access.clone(), self.interval);
            let ask = move || keep_asking(&nodes, &access, &address, interval);
            let thread = thread::Builder::new().name("top".to_owned()).stack_size(STACK_BYTES);
            thread.spawn(ask).context("a thread for a node")?;
        }
        Ok(())
    }

    /// Looks for new nodes now and then, in the background: who is asked may hang.
    pub(super) fn look_for_nodes(&mut self) {
        if self.looked.elapsed() < LOOK_FOR_NODES {
            return;
        }
        self.looked = Instant::now();
        self.in_background(|watch| {
            if let Ok(found) = all_nodes(&watch.access) {
                let _ = watch.add(found);
            }
            watch.ask_status();
        });
    }

    fn in_background(&self, work: fn(&mut Watch)) {
        let mut watch = self.clone();
        // Without a thread, what is known has to do.
        let _ = thread::Builder::new().name("top-nodes".to_owned()).spawn(move || work(&mut watch));
    }

    /// Asks the sentinels through nodes that answer.
    fn ask_status(&mut self) {
        let mut relays = self.access.named().to_vec();
        let answering = self.rows().into_iter().filter(|row| row.silent.is_none());
        relays.extend(answering.map(|row| row.node).take(RELAYS));
        relays.sort();
        relays.dedup();
        let source = SentinelOptions::default().source_or(&self.access, relays);
        let problems = match source.newest_report(STATUS_TIMEOUT) {
            Ok(report) => {
                // A master without slots does not list its dead replicas.
                let tls = self.access.speaks_tls();
                let _ = self.add(report.dead_nodes().map(|node| node.endpoint(tls)).collect());
                report.problems()
            }
            Err(error) => vec![format!("the cluster's status is unknown: {error:#}")],
        };
        *self.problems.lock() = Some(problems);
    }

    /// What is wrong with the cluster as a whole, one line each.
    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.lock().clone().unwrap_or_default()
    }

    /// Waits for the first status until the deadline.
    pub(super) fn await_status(&self, deadline: Instant) {
        if !wait_until(deadline, || self.problems.lock().is_some()) {
            let unknown = "the cluster's status is unknown: no answer in time".to_owned();
            self.problems.lock().get_or_insert(vec![unknown]);
        }
    }

    /// Waits until every node has answered twice or is known not to, but no longer than until then.
    pub(super) fn settle(&self, deadline: Instant) {
        let is_told = |seen: &Seen| seen.before.is_some() || seen.silent.is_some();
        while Instant::now() < deadline && !self.nodes.lock().values().all(is_told) {
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// All nodes at this moment.
    pub(super) fn rows(&self) -> Vec<Row> {
        let nodes = self.nodes.lock();
        let samples = nodes.values().filter_map(|seen| seen.now.as_ref());
        let behind: BTreeMap<String, u64> = samples.flat_map(Sample::replicas).collect();
        let row = |(address, seen): (&String, &Seen)| {
            let mut row = match &seen.now {
                Some(now) => now.row(address, seen.before.as_ref()),
                None => Row { node: address.clone(), ..Row::default() },
            };
            row.lag_bytes = behind.get(address).copied().or(row.lag_bytes);
            row.silent.clone_from(&seen.silent);
            row
        };
        nodes.iter().map(row).collect()
    }
}

/// The addresses of all nodes, also of those that are down or own no slots.
fn all_nodes(access: &Access) -> anyhow::Result<Vec<String>> {
    let topology = access.seen_topology()?;
    if topology.is_cluster {
        return Ok(access.nodes()?.into_iter().map(|line| line.address).collect());
    }
    // A replica does not know the others. If its master is down, it is all that is known.
    let masters = topology.shards.iter().map(|shard| shard.master.clone()).collect();
    let shards = access.through(masters).seen_topology().unwrap_or(topology).shards.into_iter();
    Ok(shards.flat_map(|shard| [vec![shard.master], shard.replicas].concat()).collect())
}

fn keep_asking(nodes: &Nodes, access: &Access, address: &str, interval: Duration) {
    let mut client = None;
    loop {
        let begun = Instant::now();
        let told = ask(access, address, &mut client);
        if let Some(seen) = nodes.lock().get_mut(address) {
            match told {
                Ok(sample) => {
                    seen.before = seen.now.replace(sample);
                    seen.silent = None;
                }
                Err(error) => {
                    client = None;
                    *seen = Seen { silent: Some(error.to_string()), ..Seen::default() };
                }
            }
        }
        thread::sleep(interval.saturating_sub(begun.elapsed()));
    }
}

/// All questions at once, on a connection that stays.
fn ask(access: &Access, address: &str, client: &mut Option<Client>) -> Result<Sample, ClientError> {
    let client = match client {
        Some(client) => client,
        None => client.insert(access.connect_for(address, PATIENCE)?),
    };
    let mut request = Vec::new();
    for question in QUESTIONS {
        encode_command(&mut request, question.iter().map(|word| word.as_bytes()));
    }
    client.send(&request)?;
    let mut refusal = None;
    let mut replies: [Option<Value>; QUESTIONS.len()] = Default::default();
    for reply in &mut replies {
        match client.receive() {
            Ok(value) => *reply = Some(value),
            // Older servers, and users without the right, lack some of it.
            Err(error @ ClientError::Refused(..)) => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    let sample = Sample::read(Instant::now(), replies);
    sample.ok_or_else(|| refusal.unwrap_or_else(|| ClientError::NotRedis(address.to_owned())))
}
