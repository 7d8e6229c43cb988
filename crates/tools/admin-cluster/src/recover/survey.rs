//! The inputs of a recovery plan: each node's stored topology, the sentinels' status, and probes of
//! the addresses of failed nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_topology::cluster_nodes;
use slotward_types::host_port;

/// A node that takes longer for a local command counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes queried concurrently.
const CONCURRENCY: usize = 64;

/// Inclusive slot ranges.
pub(super) type Ranges = Vec<(u16, u16)>;

/// The reply to `SLOTWARD TOPOLOGY`.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct StoredTopology {
    pub(super) version: u64,
    /// Whether the node's topology is newer than its sentinels'.
    pub(super) ahead: bool,
    pub(super) quorum: bool,
    pub(super) nodes: Vec<Node>,
}

/// The fields of `SLOTWARD STATUS` that a recovery needs.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Status {
    pub(super) version: u64,
    pub(super) timing: Timing,
    pub(super) shards: Vec<Shard>,
    pub(super) unassigned: Vec<Node>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Timing {
    pub(super) down_after_ms: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Shard {
    pub(super) name: String,
    pub(super) epoch: u64,
    pub(super) state: String,
    pub(super) slots: Ranges,
    /// Slots being imported key by key.
    #[serde(default)]
    pub(super) importing: Vec<u16>,
    /// The master's id.
    pub(super) master: String,
    /// The master first.
    pub(super) members: Vec<Node>,
    #[serde(default)]
    pub(super) takeovers: Vec<Takeover>,
    /// Whether the sentinels can stop the master.
    #[serde(default)]
    pub(super) fencing: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Takeover {
    pub(super) epoch: u64,
    pub(super) lost_bytes: u64,
    pub(super) exact: bool,
}

/// A node of the status. A stored topology has only ids and addresses.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) address: String,
    pub(super) tls_port: Option<u16>,
    pub(super) met: bool,
    pub(super) state: String,
    pub(super) connected: bool,
    pub(super) promotable: bool,
    pub(super) history_epoch: Option<u64>,
    pub(super) offset: Option<u64>,
    pub(super) disk: Option<String>,
}

impl Node {
    /// What is wrong with its disk, such as `hung`.
    pub(super) fn disk_fault(&self) -> Option<&str> {
        self.disk.as_deref().filter(|disk| *disk != "ok")
    }

    /// Whether the sentinels receive its heartbeats. The connection alone is not enough: it stays
    /// open if a node hangs or loses power.
    pub(super) fn is_live(&self) -> bool {
        self.connected && self.state == "online"
    }

    /// The address that this command connects to.
    pub(super) fn endpoint(&self, access: &Access) -> String {
        match (self.tls_port, host_port::split(&self.address)) {
            (Some(port @ 1..), Some((host, _))) if access.uses_tls() => format!("{host}:{port}"),
            _ => self.address.clone(),
        }
    }
}

impl Shard {
    pub(super) fn serves(&self) -> bool {
        self.state == "ok"
    }

    pub(super) fn all_failed(&self) -> bool {
        self.members.iter().all(|member| member.state == "failed")
    }
}

impl Status {
    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.shards.iter().flat_map(|shard| &shard.members).chain(&self.unassigned)
    }

    pub(super) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes().find(|node| node.id == id)
    }

    pub(super) fn shard_of(&self, id: &str) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.members.iter().any(|member| member.id == id))
    }
}

/// The result of probing an address.
#[derive(Debug, Clone, Default)]
pub(super) struct Probe {
    /// The node ID; `None` if it is not a cluster node or rejects the query.
    pub(super) id: Option<String>,
    pub(super) loading: bool,
    /// Whether it has no keys and no slots, and is not a replica.
    pub(super) empty: bool,
    /// Whether it knows no other node.
    pub(super) alone: bool,
}

/// A node that could not be queried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Unreachable {
    /// The address that was tried.
    pub address: String,
    /// Why the query failed.
    pub error: String,
}

/// The error for a server that has replied, and is not the node that had its address.
#[derive(Debug)]
struct ForeignNode(String);

impl std::fmt::Display for ForeignNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ForeignNode {}

/// A snapshot of the cluster's state.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The nodes that have a topology, with their addresses.
    pub(super) topologies: Vec<(String, StoredTopology)>,
    pub(super) unreachable: Vec<Unreachable>,
    pub(super) status: Option<Status>,
    /// Probe results by address. Unreachable addresses are absent.
    pub(super) probes: BTreeMap<String, Probe>,
    /// The loopback addresses of unreachable nodes and failed masters at which nothing listens.
    pub(super) vacant: BTreeSet<String>,
    /// The addresses at which a server has replied, but without this cluster's topology.
    pub(super) foreign: BTreeSet<String>,
}

impl Survey {
    /// Queries the seed nodes and every node they know.
    pub(super) fn collect(access: &Access) -> Survey {
        let mut survey = Survey::discover(access);
        let mut order: Vec<_> = survey.topologies.iter().collect();
        order.sort_by_key(|(_, topologies)| {
            std::cmp::Reverse((topologies.quorum, topologies.version))
        });
        survey.status = status(access, order.iter().take(3).map(|(address, _)| address)).ok();
        survey.probes = survey.status.iter().flat_map(|status| probes(access, status)).collect();
        let down = survey.status.iter().flat_map(|status| &status.shards).filter(|it| !it.serves());
        let masters = down.filter_map(|shard| shard.members.first()).map(|node| &node.address);
        let unreachable = survey.unreachable.iter().map(|node| &node.address);
        let suspects: Vec<String> = masters.chain(unreachable).cloned().collect();
        let is_vacant = in_parallel(&suspects, is_vacant);
        survey.vacant =
            suspects.into_iter().zip(is_vacant).filter(|it| it.1).map(|it| it.0).collect();
        survey
    }

    /// Collects only the stored topologies.
    fn discover(access: &Access) -> Survey {
        let mut survey = Survey::default();
        let mut next = access.seeds().to_vec();
        let mut seen: BTreeSet<String> = next.iter().cloned().collect();
        let mut ids = BTreeSet::new();
        while !next.is_empty() {
            let replies = in_parallel(&next, |address| stored(access, address));
            for (address, reply) in std::mem::take(&mut next).into_iter().zip(replies) {
                let reply = reply.and_then(|topologies| {
                    // The address may have gone to a node of another cluster.
                    let related = topologies.nodes.iter().any(|node| ids.contains(&node.id));
                    let is_seed = access.seeds().contains(&address);
                    let foreign =
                        || ForeignNode(format!("{address} is not a node of this cluster any more"));
                    ensure!(related || is_seed, foreign());
                    Ok(topologies)
                });
                match reply {
                    Ok(topologies) => {
                        ids.extend(topologies.nodes.iter().map(|node| node.id.clone()));
                        let endpoints = topologies.nodes.iter().map(|node| node.endpoint(access));
                        next.extend(endpoints.filter(|address| seen.insert(address.clone())));
                        survey.topologies.push((address, topologies));
                    }
                    Err(error) => {
                        if error.is::<ForeignNode>() {
                            survey.foreign.insert(address.clone());
                        }
                        let error = format!("{error:#}");
                        survey.unreachable.push(Unreachable { address, error });
                    }
                }
            }
        }
        survey
    }

    /// Whether the node that had this address is known to be gone.
    pub(super) fn is_vacated(&self, address: &str) -> bool {
        self.vacant.contains(address) || self.foreign.contains(address)
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.topologies.iter().any(|(_, topologies)| topologies.quorum)
    }

    pub(super) fn is_ahead(&self) -> bool {
        self.topologies.iter().any(|(_, topologies)| topologies.ahead)
    }

    /// Whether this topology is newer than the sentinels'. That shows before the node reports `ahead`.
    pub(super) fn is_newer(&self, topologies: &StoredTopology) -> bool {
        self.status.as_ref().is_some_and(|status| topologies.version > status.version)
    }

    /// The node with the newest topology, the first on a tie. Versions from a group that restarted
    /// empty do not count.
    pub(super) fn newest(&self) -> Option<&(String, StoredTopology)> {
        let rank = |topologies: &StoredTopology| {
            (topologies.ahead || self.is_newer(topologies), topologies.version)
        };
        self.topologies.iter().rev().max_by_key(|(_, topologies)| rank(topologies))
    }

    /// The errors of the unreachable nodes.
    pub(super) fn errors(&self) -> String {
        let errors: Vec<&str> = self.unreachable.iter().map(|node| node.error.as_str()).collect();
        errors.join("; ")
    }
}

/// Whether this is a loopback address at which nothing listens. A refusal from any other address
/// may come from a firewall.
fn is_vacant(address: &str) -> bool {
    let is_refused = |address: &SocketAddr| {
        address.ip().is_loopback()
            && TcpStream::connect_timeout(address, PROBE_TIMEOUT)
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    let resolved: Vec<SocketAddr> = address.to_socket_addrs().into_iter().flatten().collect();
    !resolved.is_empty() && resolved.iter().all(is_refused)
}

/// The addresses of the seed nodes and of every node they know.
pub fn addresses(access: &Access) -> Vec<String> {
    let Survey { topologies: stored, unreachable, .. } = Survey::discover(access);
    let stored = stored.into_iter().map(|(address, _)| address);
    stored.chain(unreachable.into_iter().map(|node| node.address)).collect()
}

/// Runs `query` for all addresses concurrently, so that their timeouts do not add up.
pub fn in_parallel<T: Send>(addresses: &[String], query: impl Fn(&str) -> T + Sync) -> Vec<T> {
    let batch = |batch: &[String]| {
        thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|one| scope.spawn(|| query(one))).collect();
            threads
                .into_iter()
                .map(|one| one.join().expect("query thread panicked"))
                .collect::<Vec<_>>()
        })
    };
    addresses.chunks(CONCURRENCY).flat_map(batch).collect()
}

/// Connects for commands that may take long, but gives up early on a frozen node.
pub fn connect(access: &Access, address: &str) -> Result<Client, ClientError> {
    match access.connect_with_timeout(address, PROBE_TIMEOUT)?.call(&["PING"]) {
        Ok(_) | Err(ClientError::ErrorReply(..)) => access.connect(address),
        Err(error) => Err(error),
    }
}

/// Sends one of Slotward's own commands, and names the remedy if the server lacks it.
pub fn call(client: &mut Client, words: &[&str]) -> anyhow::Result<Value> {
    client.call(words).map_err(|error| match error {
        ClientError::ErrorReply(address, text) if KnownError::Unsupported.matches(&text) => {
            let command = words[..2].join(" ");
            anyhow!("{address} does not support {command}: upgrade it to this version of Slotward")
        }
        error => error.into(),
    })
}

/// The topology that a node has accepted from its sentinels.
pub(super) fn stored(access: &Access, address: &str) -> anyhow::Result<StoredTopology> {
    let mut client = connect(access, address)?;
    let reply = call(&mut client, &["SLOTWARD", "TOPOLOGY"])?;
    let json = reply.as_bytes().ok_or_else(|| ForeignNode(format!("{address} has no topology")))?;
    let stored: StoredTopology = serde_json::from_slice(json)
        .with_context(|| format!("the topology of {address} cannot be read"))?;
    if !stored.quorum
        && stored.nodes.len() <= 1
        && let Err(ClientError::ErrorReply(_, text)) = client.call(&["SLOTWARD", "STATUS"])
        && KnownError::NoSentinels.matches(&text)
    {
        bail!(ForeignNode(format!("{address} has no sentinels")));
    }
    Ok(stored)
}

/// The status from the first of these nodes that returns one.
pub(super) fn status<'a>(
    access: &Access,
    addresses: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<Status> {
    let query = |address: &str| {
        let json = connect(access, address)?.text(&["SLOTWARD", "STATUS"])?;
        serde_json::from_str(&json).context("the status cannot be read")
    };
    let mut outcome = Err(anyhow!("no node was queried"));
    for address in addresses {
        outcome = query(address);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// If shards are down, probes the addresses of their members and of possible spare nodes.
pub(super) fn probes(access: &Access, status: &Status) -> BTreeMap<String, Probe> {
    let down = status.shards.iter().filter(|shard| !shard.serves());
    let members: Vec<&Node> = down.flat_map(|shard| &shard.members).collect();
    if members.is_empty() {
        return BTreeMap::new();
    }
    let mut endpoints: BTreeMap<String, String> =
        access.seeds().iter().map(|address| (address.clone(), address.clone())).collect();
    let nodes = members.into_iter().chain(&status.unassigned);
    endpoints.extend(nodes.map(|node| (node.address.clone(), node.endpoint(access))));
    let (addresses, endpoints): (Vec<_>, Vec<_>) = endpoints.into_iter().unzip();
    let replies = in_parallel(&endpoints, |endpoint| match probe(access, endpoint) {
        Ok(probe) => Some(probe),
        Err(ClientError::ErrorReply(_, text)) => {
            Some(Probe { loading: ErrorCode::of(&text) == ErrorCode::Loading, ..Probe::default() })
        }
        Err(_) => None,
    });
    addresses.into_iter().zip(replies).filter_map(|(at, probe)| Some((at, probe?))).collect()
}

fn probe(access: &Access, address: &str) -> Result<Probe, ClientError> {
    let mut client = access.connect_with_timeout(address, PROBE_TIMEOUT)?;
    let loading = field(&client.text(&["INFO", "persistence"])?, "loading") == Some("1");
    if loading {
        return Ok(Probe { loading, ..Probe::default() });
    }
    let has_keys = client.text(&["INFO", "keyspace"])?.contains("keys=");
    let lines = cluster_nodes::parse(&client.text(&["CLUSTER", "NODES"])?);
    let me = lines.iter().find(|line| line.has_flag("myself"));
    Ok(Probe {
        id: me.map(|me| me.id.clone()),
        loading,
        empty: !has_keys && me.is_some_and(|me| me.slots.is_empty() && me.master.is_none()),
        alone: lines.len() == 1,
    })
}
