//! Finds the masters of a cluster, a sentinel group or a single server, with as few permissions as
//! possible.

use std::io;

use slotward_client::RespClient;
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, Value};
use slotward_tls::Wire;
use slotward_topology::cluster_nodes;
use slotward_types::Slot;

use crate::probe::{Findings, Probe};
use crate::{Topology, has_host_names, use_preferred_endpoints, with_host};

type Link = RespClient<Wire>;

/// Why a node has not led to the masters.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The node returned this error reply.
    #[error("{0}")]
    Reply(String),
    /// The node at this address is a sentinel without exactly one group, or a replica without a master.
    #[error("{0} knows no single master: specify a data node")]
    NoSingleMaster(String),
}

/// Returns the masters that the node or sentinel at `address` reports. Replicas are left out, so two
/// results are equal as long as no key has changed its master.
pub async fn discover(link: &mut Link, address: &str) -> Result<Topology, DiscoveryError> {
    let hello = query(link, &["HELLO", "2"]).await?;
    let text = |reply: &Value, name| Some(lookup(reply, name)?.as_str()?.to_owned());
    let master = match (text(&hello, "mode").as_deref(), text(&hello, "role").as_deref()) {
        (Some("cluster"), _) => return cluster_masters(link, address).await,
        (Some("sentinel"), _) => match query(link, &["SENTINEL", "MASTERS"]).await?.as_array() {
            Some([group]) => text(group, "ip").zip(text(group, "port")),
            _ => None,
        },
        (_, Some("replica")) => {
            let info = query(link, &["INFO", "replication"]).await?;
            let get = |name| Some(field(info.as_str()?, name)?.to_owned());
            get("master_host").zip(get("master_port"))
        }
        _ => return Ok(Topology::of_master(address.to_owned(), Vec::new())),
    };
    let (host, port) = master.ok_or_else(|| DiscoveryError::NoSingleMaster(address.to_owned()))?;
    Ok(Topology::of_master(format!("{host}:{port}"), Vec::new()))
}

async fn query(link: &mut Link, words: &[&str]) -> Result<Value, DiscoveryError> {
    match link.request(words).await? {
        Value::Error(text) => Err(DiscoveryError::Reply(text)),
        reply => Ok(reply),
    }
}

async fn cluster_masters(link: &mut Link, address: &str) -> Result<Topology, DiscoveryError> {
    let mut nodes = match link.request(&["CLUSTER", "NODES"]).await? {
        Value::Error(text) => {
            return probe_masters(link, address).await?.ok_or(DiscoveryError::Reply(text));
        }
        reply => cluster_nodes::parse(reply.as_str().unwrap_or_default()),
    };
    if has_host_names(&nodes) {
        use_preferred_endpoints(&mut nodes, &link.request(&["CLUSTER", "SLOTS"]).await?);
    }
    let mut topology = Topology::of_cluster(&nodes);
    for shard in &mut topology.shards {
        shard.master = with_host(&shard.master, address);
        shard.replicas.clear();
    }
    Ok(topology)
}

/// Finds the masters with slots by [`Probe::ClusterScan`]. Returns `None` if the node does not support
/// or allow that.
///
/// # Errors
/// If the connection breaks, or a slot is not served.
pub async fn probe_masters(link: &mut Link, address: &str) -> io::Result<Option<Topology>> {
    if let Value::Error(text) = link.request(&["CLUSTERSCAN", "0"]).await?
        && matches!(ErrorCode::of(&text), ErrorCode::NoPerm | ErrorCode::Generic)
    {
        return Ok(None);
    }
    let slots = Vec::from_iter(Slot::all());
    let replies = link.pipeline(&Probe::ClusterScan.commands(&slots), slots.len()).await?;
    let mut findings = Findings::default();
    findings.add(address, &slots, replies).map_err(|refusal| io::Error::other(refusal.text))?;
    let mut topology = findings.into_topology();
    topology.shards.retain(|shard| !shard.slots.is_empty());
    Ok(Some(topology))
}

/// Looks up a name in an array of alternating names and values.
pub fn lookup<'v>(reply: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = reply.as_array()?.as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
}
