//! Finds the nodes of all regions, and sends requests to them.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_resp::KnownError;
use slotward_resp::info::field;
use slotward_topology::SlotRanges;
use slotward_verify::{Member, Request, Response, decode, encode};

use crate::regions::{active, own_status};

/// Long enough for a listing to cross a slow link between regions.
const RELAY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Node {
    pub(super) member: Member,
    /// Its region, unless that is the local one.
    pub(super) remote_region: Option<OtherRegion>,
}

impl Node {
    /// Unique across all regions, which may use the same addresses.
    pub(super) fn name(&self) -> String {
        match &self.remote_region {
            Some(region) => {
                format!("{} in region {}", self.member.address, region.name.escape_debug())
            }
            None => self.member.address.clone(),
        }
    }

    pub(super) fn call(&self, access: &Access, request: &Request) -> anyhow::Result<Response> {
        match (&self.remote_region, self.member.id) {
            (Some(region), Some(id)) => relay(access, region, &id.to_string(), request),
            _ => send(access.connect(&self.member.address)?, request, &[]),
        }
    }
}

fn relay(
    access: &Access,
    region: &OtherRegion,
    target: &str,
    request: &Request,
) -> anyhow::Result<Response> {
    let (_, address) = access.connect_any()?;
    let target =
        Vec::from_iter([target].into_iter().chain(region.is_active.then_some(&region.name[..])));
    send(access.connect_with_timeout(&address, RELAY_TIMEOUT)?, request, &target)
}

fn send(mut client: Client, request: &Request, target: &[&str]) -> anyhow::Result<Response> {
    let payload = encode(request);
    let mut words = vec![&b"SLOTWARD"[..], b"VERIFY", &payload];
    words.extend(target.iter().map(|word| word.as_bytes()));
    client.set_reply_bytes_max(usize::MAX);
    let reply = client.call_bytes(&words).map_err(|error| {
        if error.is(KnownError::Unsupported) {
            anyhow!("it is not a Slotward data node, or its version does not support verify")
        } else {
            error.into()
        }
    })?;
    reply.as_bytes().and_then(decode).context("the reply is invalid, or of another version")
}

/// The nodes to compare.
pub(super) struct Layout {
    /// The masters that take the writes.
    pub(super) sources: Vec<Node>,
    /// All other nodes.
    pub(super) copies: Vec<Node>,
    /// Why another region is missing, if one is.
    pub(super) peer_error: Option<String>,
}

#[derive(Clone, PartialEq)]
pub(super) struct OtherRegion {
    name: String,
    is_primary: bool,
    is_active: bool,
}

fn other_regions(access: &Access) -> anyhow::Result<Vec<OtherRegion>> {
    if let Some(own) = own_status(access)?.region {
        return Ok(vec![OtherRegion {
            name: own.peer_name,
            is_primary: own.role.is_follower(),
            is_active: false,
        }]);
    }
    let own = active::own_status(access)?.region;
    let peers = own.iter().flat_map(|own| own.peers());
    Ok(peers
        .map(|peer| OtherRegion { name: peer.name.clone(), is_primary: false, is_active: true })
        .collect())
}

impl Layout {
    pub(super) fn discover(access: &Access, is_local: bool) -> anyhow::Result<Layout> {
        let members = local_members(access)?.into_iter();
        let mut nodes: Vec<Node> =
            members.map(|member| Node { member, remote_region: None }).collect();
        let mut peer_error = None;
        let mut is_primary_remote = false;
        for region in if is_local { Vec::new() } else { other_regions(access)? } {
            match relay(access, &region, "ANY", &Request::Members { uses_tls: false })
                .and_then(into_members)
            {
                Ok(members) => {
                    is_primary_remote = region.is_primary;
                    let remote = |member| Node { member, remote_region: Some(region.clone()) };
                    nodes.extend(members.into_iter().map(remote));
                }
                Err(error) => {
                    peer_error = Some(format!("region {}: {error:#}", region.name.escape_debug()))
                }
            }
        }
        let (sources, copies) =
            nodes.into_iter().filter(|node| !node.member.slots.is_empty()).partition(|node| {
                node.member.is_master && node.remote_region.is_some() == is_primary_remote
            });
        Ok(Layout { sources, copies, peer_error })
    }
}

fn into_members(response: Response) -> anyhow::Result<Vec<Member>> {
    let Response::Members(members) = response else { bail!("the reply is not a list of nodes") };
    Ok(members)
}

fn local_members(access: &Access) -> anyhow::Result<Vec<Member>> {
    // This also makes the other nodes known, in case the given ones fail.
    let topology = access.topology()?;
    let (client, address) = access.connect_any()?;
    let response = send(client, &Request::Members { uses_tls: access.uses_tls() }, &[]);
    let mut members = into_members(response.context(address.clone())?)?;
    if members.is_empty() {
        // Without sentinels there is one shard, and only its master knows the replicas.
        let info = access.connect(&address)?.text(&["INFO", "replication"])?;
        ensure!(
            field(&info, "master_link_status") != Some("down"),
            "{address} is not connected to its master, so they cannot be compared"
        );
        for address in access.live_nodes()? {
            let is_master = address == topology.shards[0].master;
            members.push(Member { id: None, address, slots: SlotRanges::full(), is_master });
        }
    }
    Ok(members)
}
