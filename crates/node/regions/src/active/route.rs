//! Connections to other regions, directly or through those in between.
//!
//! Deltas pass on the writes of third regions by themselves. Reports, messages and requests must
//! come from their own region, so other regions relay their bytes.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use serde::de::DeserializeOwned;
use slotward_crdt::RegionId;
use slotward_engine::Node;
use slotward_regions::active::{Member, Membership};
use slotward_regions::frame::{self, Codec};
use slotward_tls::Wire;
use slotward_types::{NodeId, host_port};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::membership::{NOT_ACTIVE, committed};
use super::protocol::{ActiveRequest, RELAY, Relay};
use crate::connection::Connection;
use crate::dial;
use crate::protocol::{Hello, Request};
use crate::status::PEER_TIMEOUT;

const NOT_A_MEMBER: &str = "the region is not a member";

/// A node of another region.
pub(crate) struct Destination<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) own: &'a Membership,
    pub(super) region: RegionId,
    /// `None` selects any master.
    pub(crate) target: Option<NodeId>,
    /// The address to try first.
    pub(super) first: Option<String>,
}

/// The regions through which this node last reached another, in order.
pub(super) fn current(node: &Node, region: RegionId) -> Vec<RegionId> {
    node.regions.active.routes.lock()[region.index()].clone()
}

/// The peer with this name, or else the first.
pub(crate) fn peer_named<'a>(
    own: &'a Membership,
    name: Option<&str>,
) -> anyhow::Result<&'a Member> {
    let found = own.peers().find(|peer| name.is_none_or(|name| name == peer.name));
    found.with_context(|| {
        format!(
            "there is no such region: this is {}, and the others are {}",
            own.name,
            own.peer_names()
        )
    })
}

impl<'a> Destination<'a> {
    pub(crate) fn new(node: &'a Arc<Node>, own: &'a Membership, region: RegionId) -> Self {
        Destination { node, own, region, target: None, first: None }
    }

    /// Connects through these regions.
    pub(super) async fn connect_via(&self, route: &[RegionId]) -> anyhow::Result<Connection> {
        let entry = self.own.peer(*route.first().unwrap_or(&self.region)).context(NOT_A_MEMBER)?;
        let mut greeting = Vec::new();
        for next in route.iter().chain([&self.region]).skip(1) {
            greeting.extend(frame::encode(&RELAY, Codec::None));
            greeting
                .extend(frame::encode(&Relay { group: self.own.group, to: *next }, Codec::None));
        }
        greeting.extend(dial::greeting(&Hello { target: self.target, from: None }));
        let first = self.first.iter().filter(|_| route.is_empty());
        let addresses: Vec<String> =
            first.chain(&entry.seeds).chain(&entry.addresses).cloned().collect();
        dial::any_with(self.node, &addresses, greeting).await
    }

    /// Like [`Destination::connect_via`], and makes that the current route.
    pub(super) async fn try_route(&self, route: &[RegionId]) -> anyhow::Result<Connection> {
        let connection = self.connect_via(route).await?;
        self.node.regions.active.routes.lock()[self.region.index()] = route.to_vec();
        Ok(connection)
    }

    /// Tries the current route, the direct one, and one through each other region. Routes thus grow
    /// by one region at a time.
    pub(crate) async fn connect(&self) -> anyhow::Result<Connection> {
        if self.own.peers().count() < 2 {
            return self.try_route(&[]).await;
        }
        let through = |peer: &Member| [current(self.node, peer.id), vec![peer.id]].concat();
        let mut routes = vec![current(self.node, self.region)];
        for route in [Vec::new()].into_iter().chain(self.own.peers().map(through)) {
            if !route.contains(&self.region) && !routes.contains(&route) {
                routes.push(route);
            }
        }
        let mut direct_error = anyhow!("the connection timed out");
        for route in routes {
            match timeout(PEER_TIMEOUT, self.try_route(&route)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) if route.is_empty() => direct_error = error,
                _ => {}
            }
        }
        self.node.regions.active.routes.lock()[self.region.index()].clear();
        Err(direct_error)
    }

    /// Sends one request.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        request: ActiveRequest,
    ) -> anyhow::Result<T> {
        let call = async { self.connect().await?.call(&Request::Active(request)).await };
        timeout(self.time_limit(), call).await.ok().context("the request timed out")?
    }

    /// The time to try a route through each region.
    pub(crate) fn time_limit(&self) -> std::time::Duration {
        PEER_TIMEOUT * self.own.peers().count() as u32
    }
}

/// Opens the next hop for a client in another region. Only members of the group can be reached.
pub(crate) async fn open_relay(node: &Node, Relay { group, to }: Relay) -> anyhow::Result<Wire> {
    let own = committed(node).filter(|own| own.group == group).context(NOT_ACTIVE)?;
    let peer = own.peer(to).context(NOT_A_MEMBER)?;
    let mut attempts = JoinSet::new();
    for (index, address) in peer.seeds.iter().chain(&peer.addresses).cloned().enumerate() {
        let tls = dial::tls(node)?;
        attempts.spawn_local(async move {
            tokio::time::sleep(crate::RETRY_DELAY * index as u32).await;
            let (host, port) = host_port::parse(&address)?;
            slotward_tls::connect(Some(&tls), host, port).await.ok()
        });
    }
    loop {
        let attempt = attempts.join_next().await;
        if let Some(wire) =
            attempt.with_context(|| format!("{} cannot reach {} either", own.name, peer.name))??
        {
            return Ok(wire);
        }
    }
}
