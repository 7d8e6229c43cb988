//! Triggers persistence on nodes and waits for it to complete.
//!
//! A command that loads or moves data reports success only once the data would survive a crash of
//! all nodes. Each node's settings are respected: a node without persistence is not made to write
//! files.

use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use slotward_resp::info::field;
use slotward_resp::{KnownError, Value};

use crate::access::{Access, Shard};
use crate::client::{Client, ClientError};
use crate::stop;

/// Interval between completion checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for a reply, and for a lagging replica to make progress.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The file that a node loads at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Persistence {
    /// The AOF.
    Aof,
    /// The snapshot file.
    Snapshot,
    /// Persistence is disabled.
    Disabled,
}

/// The result of persisting a set of shards.
#[derive(Debug, Default)]
pub struct PersistReport {
    /// Number of nodes that persisted all their data.
    persisted_count: usize,
    /// Nodes with persistence disabled.
    without_persistence: Vec<String>,
    /// Warnings about nodes whose disk may hold older data.
    pub warnings: Vec<String>,
}

impl fmt::Display for PersistReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = if self.persisted_count == 1 {
            "1 node".to_owned()
        } else {
            format!("{} nodes", self.persisted_count)
        };
        let mut lines = Vec::new();
        if self.persisted_count > 0 {
            lines.push(format!("The data are on disk at {nodes}."));
        }
        if !self.without_persistence.is_empty() {
            lines.push(format!(
                "Not on disk, because `save` and `appendonly` are off: {}.",
                self.without_persistence.join(", ")
            ));
        }
        lines.extend(self.warnings.iter().map(|why| format!("Warning: {why}")));
        f.write_str(&lines.join("\n"))
    }
}

/// Persists the masters' current data on all nodes of these shards.
///
/// # Errors
/// Fails if a master cannot write. A failing replica (which resyncs from its master later) or a
/// node that rejects the request is only listed in the result.
pub fn persist(access: &Access, shards: &[Shard]) -> anyhow::Result<PersistReport> {
    persist_until(access, shards, None)
}

/// Like `persist`, but treats a save that is unfinished at the deadline as failed.
pub fn persist_until(
    access: &Access,
    shards: &[Shard],
    deadline: Option<Instant>,
) -> anyhow::Result<PersistReport> {
    let mut report = PersistReport::default();
    let mut saving_nodes = Vec::new();
    for shard in shards {
        let mut master = Node::connect(access, &shard.master)?;
        let offset = master.offset()?;
        let outcome = master.start_save(deadline);
        saving_nodes.extend(report.record(true, master, outcome)?);
        for replica in &shard.replicas {
            match Node::connect(access, replica) {
                Ok(mut replica) => {
                    let outcome =
                        replica.wait_for_offset(offset).and_then(|()| replica.start_save(deadline));
                    saving_nodes.extend(report.record(false, replica, outcome)?);
                }
                Err(error) => report.warnings.push(not_persisted_warning(replica, &error)),
            }
        }
    }
    for (is_master, mut node) in saving_nodes {
        let outcome = node.wait_for_save(deadline);
        if let Some((_, node)) = report.record(is_master, node, outcome)? {
            match node.persistence {
                Persistence::Disabled => report.without_persistence.push(node.address),
                Persistence::Aof | Persistence::Snapshot => report.persisted_count += 1,
            }
        }
    }
    Ok(report)
}

fn not_persisted_warning(node: &str, error: &anyhow::Error) -> String {
    format!("the data may not be on the disk of {node}: {error:#}")
}

impl PersistReport {
    /// Returns the node if it succeeded; otherwise records the failure.
    fn record(
        &mut self,
        is_master: bool,
        node: Node,
        outcome: anyhow::Result<()>,
    ) -> anyhow::Result<Option<(bool, Node)>> {
        let Err(error) = outcome else { return Ok(Some((is_master, node))) };
        let is_refusal = matches!(error.downcast_ref(), Some(ClientError::ErrorReply(..)));
        let warning = not_persisted_warning(&node.address, &error);
        ensure!(!is_master || is_refusal, warning);
        self.warnings.push(warning);
        Ok(None)
    }
}

/// A node being persisted.
struct Node {
    address: String,
    client: Client,
    persistence: Persistence,
}

impl Node {
    fn connect(access: &Access, address: &str) -> anyhow::Result<Node> {
        let client = access.connect_with_timeout(address, TIMEOUT)?;
        Ok(Node { address: address.to_owned(), client, persistence: Persistence::Disabled })
    }

    /// The node's replication offset.
    fn offset(&mut self) -> anyhow::Result<u64> {
        let info = self.client.text(&["INFO", "replication"])?;
        let offset = field(&info, "master_repl_offset").and_then(|text| text.parse().ok());
        Ok(offset.unwrap_or_default())
    }

    /// Waits until a replica has its master's log up to this offset.
    fn wait_for_offset(&mut self, offset: u64) -> anyhow::Result<()> {
        let mut furthest = [0; 3];
        let mut progressed_at = Instant::now();
        loop {
            let info = self.client.text(&["INFO"])?;
            let counters = ["master_repl_offset", "master_sync_read_bytes", "loading_loaded_bytes"]
                .map(|name| field(&info, name).and_then(|text| text.parse().ok()).unwrap_or(0));
            if counters[0] >= offset {
                return Ok(());
            }
            // A full sync that starts over has to get further than before.
            for (furthest, counter) in furthest.iter_mut().zip(counters) {
                if counter > *furthest {
                    *furthest = counter;
                    progressed_at = Instant::now();
                }
            }
            stop::check()?;
            ensure!(progressed_at.elapsed() < TIMEOUT, "it does not catch up with its master");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts a save. A save already in progress may predate the data, so this retries until a new
    /// save starts.
    fn start_save(&mut self, deadline: Option<Instant>) -> anyhow::Result<()> {
        self.persistence = persistence(&mut self.client)?;
        let command = match self.persistence {
            Persistence::Aof => "BGREWRITEAOF",
            Persistence::Snapshot => "BGSAVE",
            Persistence::Disabled => return Ok(()),
        };
        loop {
            match self.client.call(&[command]) {
                Ok(_) => return Ok(()),
                Err(ClientError::ErrorReply(_, text)) if KnownError::InProgress.matches(&text) => {
                    thread::sleep(POLL_INTERVAL)
                }
                Err(error) => return Err(error.into()),
            }
            check_deadline(deadline)?;
        }
    }

    /// Waits for the save to finish.
    fn wait_for_save(&mut self, deadline: Option<Instant>) -> anyhow::Result<()> {
        let (busy, outcome) = match self.persistence {
            Persistence::Aof => {
                (["aof_rewrite_scheduled", "aof_rewrite_in_progress"], "aof_last_bgrewrite_status")
            }
            Persistence::Snapshot => (["rdb_bgsave_in_progress"; 2], "rdb_last_bgsave_status"),
            Persistence::Disabled => return Ok(()),
        };
        loop {
            let info = self.client.text(&["INFO", "persistence"])?;
            if busy.iter().all(|name| field(&info, name) != Some("1")) {
                let outcome = field(&info, outcome).unwrap_or("unknown");
                ensure!(outcome == "ok", "writing ended with '{outcome}'; its log says why");
                return Ok(());
            }
            ensure!(field(&info, "slotward_disk_status") != Some("hung"), "its disk is hung");
            check_deadline(deadline)?;
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Fails on interruption or once the deadline has passed.
fn check_deadline(deadline: Option<Instant>) -> anyhow::Result<()> {
    stop::check()?;
    ensure!(
        deadline.is_none_or(|deadline| Instant::now() < deadline),
        "gave up waiting for its file to be written; INFO persistence shows when it is"
    );
    Ok(())
}

/// Whether a node saves a snapshot before it commits a slot move.
///
/// # Errors
///
/// If the node does not reveal its settings.
pub fn saves_for_each_move(client: &mut Client) -> anyhow::Result<bool> {
    Ok(persistence(client)? == Persistence::Snapshot
        && setting(client, "slot-migration-save")? == "yes")
}

/// A setting's value, which is empty if the node has no such setting.
fn setting(client: &mut Client, name: &str) -> anyhow::Result<String> {
    let reply = client.call(&["CONFIG", "GET", name])?;
    let value = reply.as_array().and_then(|pair| pair.get(1)).and_then(Value::as_str);
    Ok(value.unwrap_or_default().to_owned())
}

fn persistence(client: &mut Client) -> anyhow::Result<Persistence> {
    let info = client.text(&["INFO", "persistence"])?;
    if field(&info, "aof_enabled") == Some("1") {
        return Ok(Persistence::Aof);
    }
    let points = setting(client, "save")?;
    Ok(if points.is_empty() { Persistence::Disabled } else { Persistence::Snapshot })
}
