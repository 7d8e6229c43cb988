//! The periodic exchange with each other region. A master learns that region's masters and time, and
//! what it knows about the members.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use slotward_crdt::{CLOCK_SKEW_MS_MAX, RegionId};
use slotward_engine::Node;
use slotward_regions::active::{Membership, Phase};
use slotward_runtime::clock;
use slotward_runtime::random::random_bytes;
use slotward_topology::SlotRanges;
use tokio::time::{sleep, timeout};

use super::membership::{self, NOT_ACTIVE, committed};
use super::protocol::{ActiveRequest, Envelope, Summary};
use super::route::{self, Destination};
use super::session::{Peer, Session};
use super::{HEARTBEAT_INTERVAL, version};
use crate::connection::Connection;
use crate::exchange::{ADDRESSES_MAX, source_masters};
use crate::master::Master;
use crate::protocol::Request;
use crate::status::report;
use crate::{RETRY_DELAY, dial};

/// Failures are not reported for this long, since regions learn of a new member one after the other.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The interval at which a direct connection is tried while another region relays.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the peer's summary and its membership.
async fn call(
    connection: &mut Connection,
    own: &Membership,
    to: RegionId,
    address: Option<String>,
) -> anyhow::Result<(Summary, Membership)> {
    let request = ActiveRequest::Exchange { envelope: Envelope { from: own.clone(), to }, address };
    connection.call(&Request::Active(request)).await
}

/// Fails unless a peer replies as a member.
pub(super) async fn probe(
    node: &Arc<Node>,
    own: &Membership,
    peer: RegionId,
) -> anyhow::Result<()> {
    let destination = Destination::new(node, own, peer);
    let call = async {
        let mut connection = destination.connect().await?;
        version::check_node(&mut connection).await?;
        call(&mut connection, own, peer, None).await
    };
    timeout(destination.time_limit(), call).await.ok().context("the request timed out")?.map(drop)
}

pub(super) async fn reply(
    node: &Arc<Node>,
    envelope: &Envelope,
    address: Option<String>,
) -> anyhow::Result<(Summary, Membership)> {
    // A node without a lease may have an outdated topology.
    Master::new(node)?;
    let own = membership::ensure_peer(node, envelope)?;
    // Without this reply, it opens no links. A region of 0.5.0 adopts the version from our requests.
    Membership::check_version(envelope.from.merge_version)?;
    let mut next = own.clone();
    next.merge(&envelope.from);
    if let Some((peer, address)) = next.member_mut(envelope.from.id).zip(address)
        && !peer.addresses.contains(&address)
    {
        peer.addresses.insert(0, address);
        peer.addresses.truncate(ADDRESSES_MAX);
    }
    membership::advance(node, &own, Some(next)).await?;
    let mut masters = source_masters(node).await;
    if !node.is_cluster() {
        masters.iter_mut().for_each(|master| master.slots = SlotRanges::full());
    }
    Ok((Summary { masters, now: clock::unix_now().0 }, own))
}

impl Session {
    pub(super) async fn keep_exchanging(self: Rc<Self>, peer: Rc<Peer>) {
        let started_at = Instant::now();
        let mut is_retry = false;
        loop {
            let result = tokio::select! {
                result = self.exchange(&peer, is_retry) => result.map(drop),
                () = self.find_direct_route(&peer) => Ok(()),
            };
            peer.is_reachable.set(false);
            is_retry = result.is_err();
            if let Err(error) = result {
                if started_at.elapsed() > QUIET_TIME {
                    report(&peer.problem, format!("cannot reach region {}: {error:#}", peer.name));
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Any one address may lead to a node that accepts connections, but cannot serve.
    fn at_random_address<'a>(&'a self, own: &'a Membership, peer: &Peer) -> Destination<'a> {
        let [random] = random_bytes();
        let first = own
            .peer(peer.id)
            .and_then(|it| it.seeds.iter().chain(&it.addresses).cycle().nth(random.into()));
        Destination { first: first.cloned(), ..Destination::new(&self.node, own, peer.id) }
    }

    /// Returns when a region that was reached through others can be reached directly.
    async fn find_direct_route(&self, peer: &Peer) {
        loop {
            sleep(DIRECT_RETRY_INTERVAL).await;
            if !route::current(&self.node, peer.id).is_empty()
                && let Some(own) = committed(&self.node)
                && self.at_random_address(&own, peer).try_route(&[]).await.is_ok()
            {
                return;
            }
        }
    }

    async fn exchange(&self, peer: &Peer, is_retry: bool) -> anyhow::Result<Infallible> {
        let node = &self.node;
        let own = committed(node).context(NOT_ACTIVE)?;
        let destination = if is_retry {
            self.at_random_address(&own, peer)
        } else {
            Destination::new(node, &own, peer.id)
        };
        let mut connection = destination.connect().await?;
        version::check_node(&mut connection).await?;
        loop {
            let own = committed(node).context(NOT_ACTIVE)?;
            if matches!(own.phase, Phase::Active | Phase::Leaving) {
                let address = self.is_coordinator().then(|| dial::own_endpoint(node).announced);
                let sent_at = clock::unix_now().0;
                let (summary, theirs) = call(&mut connection, &own, peer.id, address).await?;
                self.on_summary(&own, peer, summary, sent_at);
                if self.is_coordinator() {
                    let mut next = own.clone();
                    next.merge(&theirs);
                    membership::advance(node, &own, Some(next)).await?;
                }
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    fn on_summary(&self, own: &Membership, peer: &Peer, summary: Summary, sent_at: i64) {
        peer.sources.replace(summary.masters);
        peer.time.set(Some((summary.now, Instant::now())));
        peer.is_reachable.set(true);
        // The other clock was read at some point between the request and the reply.
        let skew = (sent_at - summary.now).max(summary.now - clock::unix_now().0);
        let name = &peer.name;
        if skew > CLOCK_SKEW_MS_MAX {
            report(
                &peer.problem,
                format!(
                    "the clocks of this region and {name} differ by over 5 s: synchronize them"
                ),
            );
        } else if let Some(relay) =
            route::current(&self.node, peer.id).first().and_then(|id| own.peer(*id))
        {
            report(
                &peer.problem,
                format!("region {name} can only be reached through {}", relay.name),
            );
        } else {
            *peer.problem.lock() = None;
        }
    }
}
