//! Completes joins, leaves and removals. The first of [`members::masters`] does that.

use std::sync::Arc;

use anyhow::Context;
use slotward_engine::Node;
use slotward_regions::active::{Member, Membership, Phase};
use tokio::time::sleep;

use super::HEARTBEAT_INTERVAL;
use super::membership::{advance, committed};
use super::protocol::{ActiveRequest, Admission, MasterReport};
use super::route::{Destination, peer_named};
use super::session::Session;
use super::version;
use crate::protocol::Request;
use crate::status::report;
use crate::{dial, members, pairing};

impl Session {
    pub(super) fn is_coordinator(&self) -> bool {
        members::masters(&self.node).first().map(|first| first.id)
            == self.node.cluster.slot_map.load().me()
    }

    pub(super) async fn keep_coordinating(&self) {
        loop {
            let result = match committed(&self.node).filter(|_| self.is_coordinator()) {
                Some(own) => take_step(&self.node, &own).await,
                None => Ok(()),
            };
            match result {
                Ok(()) => *self.problem.lock() = None,
                Err(error) => report(&self.problem, format!("{error:#}")),
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

async fn take_step(node: &Arc<Node>, own: &Membership) -> anyhow::Result<()> {
    let mut next = own.clone();
    match own.phase {
        Phase::Joining => next = request_admission(node, own).await?,
        Phase::Left => {
            for peer in own.peers() {
                let request = ActiveRequest::Remove(own.clone());
                let call = Destination::new(node, own, peer.id).call::<()>(request).await;
                call.with_context(|| {
                    format!("cannot tell region {} that this one has left", peer.name)
                })?;
            }
            return advance(node, own, None).await;
        }
        _ if own.has_links_to_close() && has_applied(node, own).await? => next.confirm_closed(),
        // An earlier release has founded the group, and has not raised its version.
        _ if own.merge_version < Membership::MERGE_VERSION => {
            version::check_group(node, own).await?;
            next.merge_version = Membership::MERGE_VERSION;
        }
        // Once the other regions have forgotten this one, they acknowledge nothing more. That they had
        // everything is therefore committed first.
        Phase::Leaving if super::region_status(node).await.is_drained() => next.phase = Phase::Left,
        Phase::Active | Phase::Leaving => {}
    }
    advance(node, own, Some(next)).await
}

/// Returns this region's next state. If another has joined meanwhile, its ID is not the one that it
/// has guessed, and its writes so far go to a rollback file like any earlier data.
async fn request_admission(node: &Arc<Node>, own: &Membership) -> anyhow::Result<Membership> {
    let addresses = match pairing::region_facts(node).await {
        Ok(facts) => pairing::announced_addresses(&facts),
        // A node that has failed since `join` checked it must not hold up the rest.
        Err(_) => vec![dial::own_endpoint(node).announced],
    };
    let new = Member::new(own.token, own.name.clone(), addresses);
    let first = peer_named(own, None)?;
    let admission = Admission { group: own.group, new: new.clone(), founder: first.clone() };
    let ask = async |peer: &Member| {
        let request = ActiveRequest::Admit(admission.clone(), Membership::MERGE_VERSION);
        Destination::new(node, own, peer.id).call::<Membership>(request).await
    };
    let mut reply = ask(first).await;
    // The others know if it has been removed.
    for other in own.peers().skip(1) {
        if reply.is_err()
            && let Ok(group) = ask(other).await
            && group.peers().all(|peer| peer.token != first.token)
        {
            reply = Ok(group);
        }
    }
    let group =
        reply.with_context(|| format!("region {} has not admitted this one", first.name))?;
    let mut next = group.for_joining(new)?;
    for member in &mut next.members {
        if let Some(known) = own.peers().find(|known| known.name == member.name) {
            member.seeds.clone_from(&known.seeds);
            member.addresses.clone_from(&known.addresses);
        }
    }
    Ok(next)
}

/// Whether all masters work with this roster. Any later master starts with it.
async fn has_applied(node: &Arc<Node>, own: &Membership) -> anyhow::Result<bool> {
    let request = Request::Active(ActiveRequest::MasterReport);
    let reports = members::call_each::<MasterReport>(node, &members::masters(node), request).await;
    let reports: anyhow::Result<Vec<_>> = reports.into_iter().collect();
    let reports = reports.context("the removal of a region waits for a master")?;
    Ok(reports.into_iter().all(|report| own.roster().eq(report.roster)))
}
