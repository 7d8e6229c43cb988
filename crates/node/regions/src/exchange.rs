//! The periodic exchange of state with the other region, which also drives a switch.
//!
//! Every master takes part, so that any of them can learn of a newer term. Only the follower's
//! coordinator, the first of [`members::masters`], adopts definitions (functions, indexes and
//! users) and takes over.
//!
//! See docs/internals/cross-region.md.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use slotward_engine::Node;
use slotward_engine::worker::Worker;
use slotward_regions::status::NodeStatus;
use slotward_regions::{Checkpoint, Region, Resync, Role};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dial::{self, MEMBER_TIMEOUT};
use super::follower::Follower;
use super::master::Master;
use super::pairing::{self, transition};
use super::protocol::{Exchange, Request, SourceMaster, Summary};
use super::{RETRY_DELAY, TICK, definitions, members, status};

const EXCHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// The interval and time limit for awaiting the last units of a switch, per exchange.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(10);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a reply waits for a master's announced address. Without it, links are relayed.
const ADDRESS_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum number of the other region's addresses that are kept.
pub(super) const ADDRESSES_MAX: usize = 16;

struct Exchanger {
    worker: Rc<Worker>,
    master: Master,
    follower: Option<Rc<Follower>>,
}

/// Runs until the master's epoch or the pairing ends.
pub(super) async fn run(worker: Rc<Worker>, master: Master, pair: u64) {
    let node = &master.node;
    let mut exchanger = Exchanger { worker, master: master.clone(), follower: None };
    let exchanging = async {
        // The first failure is not reported: the two regions commit a new pairing one after the
        // other.
        let Err(_first) = exchanger.exchange().await;
        loop {
            sleep(RETRY_DELAY).await;
            let Err(error) = exchanger.exchange().await;
            status::report(
                &node.regions.stats.peer_error,
                format!("cannot reach the other region: {error:#}"),
            );
        }
    };
    let ended = async {
        while master.is_current() && node.regions.region().is_some_and(|region| region.pair == pair)
        {
            sleep(TICK).await;
        }
    };
    tokio::select! {
        _ = exchanging => {}
        () = ended => *node.regions.stats.peer_error.lock() = None,
    }
    *node.regions.stats.users_problem.lock() = None;
}

impl Exchanger {
    async fn exchange(&mut self) -> anyhow::Result<Infallible> {
        let node = &self.master.node.clone();
        let own = || pairing::committed(node).context("there is no second region");
        let mut connection = dial::peer(node, &own()?, None, None).await?;
        let mut changed = node.regions.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let region = own()?;
            let is_coordinator = members::masters(node).first().map(|first| first.id)
                == node.cluster.slot_map.load().me();
            let definitions = if is_coordinator && region.role.is_follower() {
                definitions::hashes(node, &region)
            } else {
                Vec::new()
            };
            let request = Exchange {
                region,
                problem: status::follower_problem(node),
                coordinator: is_coordinator.then(|| dial::own_endpoint(node).announced),
                definitions,
            };
            let summary: Summary = connection.call(&Request::Exchange(request)).await?;
            match self.on_summary(summary, is_coordinator).await {
                Ok(()) => *node.regions.stats.peer_error.lock() = None,
                Err(error) => status::report(&node.regions.stats.peer_error, format!("{error:#}")),
            }
            let _elapsed = timeout(EXCHANGE_INTERVAL, changed.changed()).await;
        }
    }

    async fn on_summary(
        &mut self,
        mut summary: Summary,
        is_coordinator: bool,
    ) -> anyhow::Result<()> {
        let node = &self.master.node;
        let next_password = definitions::keep_member_login(node, &mut summary.definitions);
        let peer = &summary.region;
        transition(node, |own| own.on_peer(peer)).await?;
        if node.regions.region().is_some_and(|own| own.term >= peer.term) {
            node.regions.has_asked_peer.store(true, Ordering::Relaxed);
        }
        // The rest is for a follower of this peer in its term. It tests the applied state, so that
        // no unit is applied while this master still accepts its clients' writes.
        let Some(own) = node.regions.region().filter(|own| peer.serves(own)) else { return Ok(()) };
        self.follower.take_if(|follower| !follower.is_current());
        self.follower
            .get_or_insert_with(|| Follower::start(&self.worker, &self.master, &own))
            .set_sources(summary.masters);
        let mut is_complete = true;
        for (kind, payload) in &summary.definitions {
            let surplus = definitions::surplus(node, *kind, payload);
            // The operator has chosen the primary's data. What it lacks is saved first, as for
            // slots.
            if own.resync != Resync::Never {
                definitions::save(node, own.term, surplus).await?;
            } else if !surplus.is_empty() && !shares_lineage(node).await {
                // The primary may have lost the definitions, rather than dropped them.
                is_complete = false;
                continue;
            }
            definitions::adopt(node, peer, *kind, payload)
                .await
                .with_context(|| format!("cannot adopt the primary's {kind}"))?;
        }
        if let Some(password) = next_password {
            definitions::set_member_password(node, peer, &password)
                .await
                .context("cannot replace the revoked masterauth")?;
        }
        // Checkpoints do not cover definitions, so the takeover also waits until all of the
        // primary's are adopted.
        if let Some(last) = summary.last.as_ref().filter(|_| is_complete) {
            let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
            while own.role == Role::Claiming && Instant::now() < deadline {
                // `take_over` runs on the committed state. If a timeout has abandoned the attempt
                // meanwhile, it does nothing, because the primary may have resumed writes.
                if let Some(reached) = total_checkpoint(node, &own).await
                    && transition(node, |own| own.take_over(&reached, peer, last)).await?
                {
                    break;
                }
                sleep(CHECKPOINT_INTERVAL).await;
            }
        } else if is_coordinator
            && own.resync != Resync::Never
            && status::region_status(node).await.has_resynced()
        {
            // The permission to discard data was for one divergence. Left in place, it would let a
            // primary that later loses its data overwrite this region.
            let end_resync = |current: &Region| {
                if *current != *own {
                    return None;
                }
                let mut next = current.clone();
                next.resync = Resync::Never;
                Some(next)
            };
            transition(node, end_resync).await?;
        }
        Ok(())
    }
}

/// Whether the primary has answered for all slots, and none has diverged.
async fn shares_lineage(node: &Arc<Node>) -> bool {
    status::region_status(node).await.masters.iter().all(
        |NodeStatus { progress, slots, .. }| {
            !progress.has_diverged()
                && progress.streaming + progress.copying + progress.stopped_count() >= *slots
        },
    )
}

/// Reacts to the other region's state, and describes this one.
pub(super) async fn reply(node: &Arc<Node>, request: &Exchange) -> anyhow::Result<Summary> {
    // Only a master with a lease replies, since any other may have been replaced. Its state may
    // still be outdated, which `Region::on_peer` allows for.
    Master::new(node)?;
    pairing::ensure_paired(node, &request.region)?;
    transition(node, |own| own.on_peer(&request.region)).await?;
    let add_address = |own: &Region| {
        let address =
            request.coordinator.clone().filter(|address| !own.peer_addresses.contains(address))?;
        let mut next = own.clone();
        next.peer_addresses.insert(0, address);
        next.peer_addresses.truncate(ADDRESSES_MAX);
        Some(next)
    };
    transition(node, add_address).await?;
    let region = pairing::ensure_paired(node, &request.region)?;
    let mut summary = Summary { masters: Vec::new(), definitions: Vec::new(), last: None, region };
    if summary.region.serves(&request.region) {
        // Only the follower's coordinator gets the final checkpoint, because only it adopts
        // definitions. They are read afterwards, and cannot change while this region yields.
        if summary.region.role == Role::Yielding && request.coordinator.is_some() {
            summary.last = total_checkpoint(node, &summary.region).await;
        }
        summary.definitions = definitions::differing(node, &summary.region, &request.definitions);
        if let Some(problem) = &request.problem {
            *node.regions.stats.follower_problem.lock() = Some((
                Instant::now(),
                format!("region {} reports: {problem}", request.region.name),
            ));
        }
        summary.masters = source_masters(node).await;
    }
    Ok(summary)
}

pub(super) async fn source_masters(node: &Arc<Node>) -> Vec<SourceMaster> {
    let mut lookups = JoinSet::new();
    for members::Member { id, slots, .. } in members::masters(node) {
        let node = node.clone();
        lookups.spawn_local(async move {
            let endpoint = timeout(ADDRESS_TIMEOUT, dial::endpoint_of(&node, id))
                .await
                .ok()
                .and_then(Result::ok);
            SourceMaster { id, announced: endpoint.map(|(_, endpoint)| endpoint.announced), slots }
        });
    }
    lookups.join_all().await
}

/// The checkpoint of all slots, if every master has entered `state`.
async fn total_checkpoint(node: &Arc<Node>, state: &Region) -> Option<Checkpoint> {
    // A master that fails to reply leaves a gap in the slots, so there is no total.
    let parts =
        members::call_each(node, &members::masters(node), Request::Checkpoint(state.clone())).await;
    Checkpoint::total(parts.into_iter().flatten(), &node.region_slots())
}

/// This master's checkpoint, once it has entered `state` and its in-sync set has caught up.
///
/// In a yielding primary the result is final: the state takes effect in the same barrier action
/// that pauses writes.
pub(super) async fn checkpoint(node: &Arc<Node>, state: &Region) -> anyhow::Result<Checkpoint> {
    let has_entered = || node.regions.region().is_some_and(|own| own.is_same_step(state));
    timeout(MEMBER_TIMEOUT, node.regions.changed.subscribe().wait_for(|()| has_entered()))
        .await??;
    // Without a lease, this node may have a successor with later writes.
    let master = Master::new(node)?;
    let (checkpoint, end) =
        node.with_positions(|positions, end| (positions.checkpoint(&node.shard_slots()), end));
    // A failover must not take back a unit that the checkpoint counts. In the follower, that would
    // lose a write after the old primary had been told that all had arrived.
    timeout(MEMBER_TIMEOUT, master.wait_replicated(end.offset)).await??;
    // If the attempt was abandoned during the wait, writes may have resumed.
    ensure!(has_entered(), "the region's role has changed");
    Ok(checkpoint)
}
