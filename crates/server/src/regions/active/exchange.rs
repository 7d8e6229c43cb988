//! The periodic exchange with the other region. Each master learns the other's masters and time.
//! The coordinator, the first of [`members::masters`], also completes a `join` or a `leave`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use slotward_crdt::CLOCK_SKEW_MS_MAX;
use slotward_regions::active::{Membership, Phase};
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use tokio::time::{sleep, timeout};

use super::HEARTBEAT_INTERVAL;
use super::membership::{self, NOT_ACTIVE, committed};
use super::protocol::{ActiveRequest, Summary};
use super::session::Session;
use crate::node::Node;
use crate::platform::clock;
use crate::platform::random::random_bytes;
use crate::regions::connection::Connection;
use crate::regions::exchange::{ADDRESSES_MAX, source_masters};
use crate::regions::master::Master;
use crate::regions::protocol::{Hello, Request};
use crate::regions::status::{PEER_TIMEOUT, report};
use crate::regions::{RETRY_DELAY, dial, members, pairing};

/// Connects to a node of the other region, preferably at `first`. `None` selects any master.
pub(in crate::regions) async fn connect(
    node: &Arc<Node>,
    own: &Membership,
    target: Option<NodeId>,
    first: Option<String>,
) -> anyhow::Result<Connection> {
    let known = first.iter().chain(&own.seeds).chain(&own.peer_addresses);
    dial::any(node, &Vec::from_iter(known.cloned()), Hello { target, from: None }).await
}

/// Fails unless the other region replies as a member.
pub(super) async fn probe(node: &Arc<Node>, own: &Membership) -> anyhow::Result<()> {
    let request = Request::Active(ActiveRequest::Exchange { from: own.clone(), address: None });
    let call = async { connect(node, own, None, None).await?.call::<Summary>(&request).await };
    timeout(PEER_TIMEOUT, call).await.ok().context("the request timed out")?.map(drop)
}

pub(super) async fn reply(
    node: &Arc<Node>,
    from: &Membership,
    address: Option<String>,
) -> anyhow::Result<Summary> {
    // A node without a lease may have an outdated topology.
    Master::new(node)?;
    let own = membership::ensure_peer(node, from)?;
    if let Some(address) = address.filter(|address| !own.peer_addresses.contains(address)) {
        let mut next = own.clone();
        next.peer_addresses.insert(0, address);
        next.peer_addresses.truncate(ADDRESSES_MAX);
        membership::advance(node, &own, Some(next)).await?;
    }
    let mut masters = source_masters(node).await;
    if !node.is_cluster() {
        masters.iter_mut().for_each(|master| master.slots = SlotRanges::full());
    }
    Ok(Summary { masters, now: clock::unix_now().0 })
}

impl Session {
    pub(super) async fn keep_exchanging(&self) {
        // The first failure is not reported: the regions commit a join one after the other.
        let Err(_first) = self.exchange(false).await;
        loop {
            sleep(RETRY_DELAY).await;
            let Err(error) = self.exchange(true).await;
            let problem = &self.node.regions.stats.peer_error;
            report(problem, format!("cannot reach the other region: {error:#}"));
        }
    }

    async fn exchange(&self, is_retry: bool) -> anyhow::Result<Infallible> {
        let node = &self.node;
        let own = committed(node).context(NOT_ACTIVE)?;
        // The first address may lead to a node that accepts connections, but cannot serve.
        let [random] = random_bytes();
        let other = own.peer_addresses.iter().cycle().nth(random.into());
        let was_connected = self.has_connected.replace(false);
        let first = other.filter(|_| is_retry && was_connected).cloned();
        let mut connection = connect(node, &own, None, first).await?;
        self.has_connected.set(true);
        loop {
            let own = committed(node).context(NOT_ACTIVE)?;
            let me = node.cluster.slot_map.load().me();
            let is_coordinator = members::masters(node).first().map(|first| first.id) == me;
            if matches!(own.phase, Phase::Active | Phase::Leaving) {
                let address = is_coordinator.then(|| dial::own_endpoint(node).announced);
                let request = ActiveRequest::Exchange { from: own.clone(), address };
                let sent_at = clock::unix_now().0;
                self.on_summary(connection.call(&Request::Active(request)).await?, sent_at);
            }
            if is_coordinator {
                coordinate(node, &mut connection, &own).await?;
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    fn on_summary(&self, summary: Summary, sent_at: i64) {
        self.sources.replace(summary.masters);
        self.peer_time.set(Some((summary.now, Instant::now())));
        // The other clock was read at some point between the request and the reply.
        let skew = (sent_at - summary.now).max(summary.now - clock::unix_now().0);
        let problem = &self.node.regions.stats.peer_error;
        if skew > CLOCK_SKEW_MS_MAX {
            report(problem, "the regions' clocks differ by over 5 s: synchronize them".to_owned());
        } else {
            *problem.lock() = None;
        }
    }
}

/// Takes the next step of a `join` or `leave`, if one is due.
async fn coordinate(
    node: &Arc<Node>,
    peer: &mut Connection,
    own: &Membership,
) -> anyhow::Result<()> {
    let next = match own.phase {
        Phase::Joining => {
            let addresses = match pairing::region_facts(node).await {
                Ok(facts) => pairing::announced_addresses(&facts),
                // A node that has failed since `join` checked it must not hold up the rest.
                Err(_) => vec![dial::own_endpoint(node).announced],
            };
            peer.call::<()>(&Request::Active(ActiveRequest::Admit(own.founder(addresses)))).await?;
            Some(Phase::Active)
        }
        // Once the other region has forgotten this one, it acknowledges nothing more. That it had
        // everything is therefore committed first.
        Phase::Leaving if super::region_status(node).await.is_drained() => Some(Phase::Left),
        Phase::Left => {
            peer.call::<()>(&Request::Active(ActiveRequest::Remove(own.clone()))).await?;
            None
        }
        Phase::Active | Phase::Leaving => return Ok(()),
    };
    membership::advance(node, own, next.map(|phase| Membership { phase, ..own.clone() })).await
}
