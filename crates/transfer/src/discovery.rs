//! Finds the masters of a deployment, with as few permissions as possible.

use std::io;

use slotward_deployment::{Redirect, has_host_names, use_preferred_endpoints, with_host};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_topology::cluster_nodes::{self, NodeLine};
use slotward_types::{Slot, tag_of};

use crate::Error;
use crate::router::{Link, checked, lookup};

/// A master and its slots.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Master {
    /// Inclusive ranges.
    pub slots: Vec<(u16, u16)>,
    /// `HOST:PORT`.
    pub address: String,
}

impl Master {
    pub(crate) fn slot_ranges(&self) -> SlotRanges {
        let numbers = self.slots.iter().flat_map(|(first, last)| *first..=*last);
        numbers.filter_map(|number| Slot::new(number.into()).ok()).collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub(crate) is_cluster: bool,
    pub(crate) masters: Vec<Master>,
}

/// Returns the layout that the node or sentinel at `address` reports.
pub(crate) async fn discover(link: &mut Link, address: &str) -> Result<Layout, Error> {
    let broken = |error| Error::Connection(address.to_owned(), error);
    let hello = checked(link.request(&["HELLO", "2"]).await.map_err(broken)?)?;
    let text = |reply: &Value, name| Some(lookup(reply, name)?.as_str()?.to_owned());
    let master = match (text(&hello, "mode").as_deref(), text(&hello, "role").as_deref()) {
        (Some("cluster"), _) => return cluster_layout(link, address).await,
        (Some("sentinel"), _) => {
            let groups = checked(link.request(&["SENTINEL", "MASTERS"]).await.map_err(broken)?)?;
            match groups.as_array() {
                Some([group]) => text(group, "ip").zip(text(group, "port")),
                _ => None,
            }
        }
        (_, Some("replica")) => {
            let info = checked(link.request(&["INFO", "replication"]).await.map_err(broken)?)?;
            let get = |name| Some(field(info.as_str()?, name)?.to_owned());
            get("master_host").zip(get("master_port"))
        }
        _ => return Ok(single_master(address.to_owned())),
    };
    let unknown =
        || Error::Unavailable(format!("{address} knows no single master: specify a data node"));
    master.map(|(host, port)| single_master(format!("{host}:{port}"))).ok_or_else(unknown)
}

fn single_master(address: String) -> Layout {
    Layout {
        is_cluster: false,
        masters: vec![Master { address, slots: vec![(0, Slot::COUNT - 1)] }],
    }
}

async fn cluster_layout(link: &mut Link, address: &str) -> Result<Layout, Error> {
    let broken = |error| Error::Connection(address.to_owned(), error);
    let mut masters = match link.request(&["CLUSTER", "NODES"]).await.map_err(broken)? {
        Value::Error(text) => {
            probe_masters(link, address).await.map_err(broken)?.ok_or(Error::Reply(text))?
        }
        reply => preferred_nodes(link, reply.as_str().unwrap_or_default())
            .await
            .map_err(broken)?
            .into_iter()
            .filter(|line| line.has_flag("master") && !line.slots.is_empty())
            .map(|line| Master { address: with_host(&line.address, address), slots: line.slots })
            .collect(),
    };
    masters.sort();
    Ok(Layout { is_cluster: true, masters })
}

/// Parses this node's reply to `CLUSTER NODES`, with the addresses that it wants clients to use.
async fn preferred_nodes(link: &mut Link, text: &str) -> io::Result<Vec<NodeLine>> {
    let mut nodes = cluster_nodes::parse(text);
    if has_host_names(&nodes) {
        use_preferred_endpoints(&mut nodes, &link.request(&["CLUSTER", "SLOTS"]).await?);
    }
    Ok(nodes)
}

/// Derives the slot owners from redirects, for a user who may read keys but not the topology. Returns
/// `None` if the node does not support or allow `CLUSTERSCAN`.
///
/// # Errors
/// If the connection breaks.
pub async fn probe_masters(link: &mut Link, address: &str) -> io::Result<Option<Vec<Master>>> {
    if let Value::Error(text) = link.request(&["CLUSTERSCAN", "0"]).await?
        && matches!(ErrorCode::of(&text), ErrorCode::NoPerm | ErrorCode::Generic)
    {
        return Ok(None);
    }
    let mut commands = Vec::new();
    for slot in Slot::all() {
        let cursor = format!("0-{{{}}}-0", tag_of(slot));
        let slot = slot.to_string();
        let words = ["CLUSTERSCAN", &cursor, "SLOT", &slot, "COUNT", "1", "MATCH", "?"];
        encode_command(&mut commands, words.map(str::as_bytes));
    }
    let mut masters: Vec<Master> = Vec::new();
    for (slot, reply) in (0..).zip(link.pipeline(&commands, Slot::COUNT.into()).await?) {
        let owner = match (Redirect::parse(&reply, address), reply) {
            (Some(redirect), _) if !redirect.is_ask => redirect.address,
            (None, Value::Error(text)) => return Err(io::Error::other(text)),
            // Only a slot's owner sends `ASK`.
            _ => address.to_owned(),
        };
        match masters.iter_mut().find(|master| master.address == owner) {
            None => masters.push(Master { address: owner, slots: vec![(slot, slot)] }),
            Some(master) => match master.slots.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => master.slots.push((slot, slot)),
            },
        }
    }
    Ok(Some(masters))
}
