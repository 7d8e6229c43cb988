//! A sentinel's readiness check.

use std::sync::atomic::{AtomicBool, Ordering};

use slotward_http::{Request, Response, Status};
use slotward_types::host_port;

use super::Http;
use crate::control::SentinelView;
use crate::raft::{RaftId, raft_id};

/// Conditions that must hold once after startup. They pace a rolling update. If they applied later
/// too, one failure would make all sentinels unready.
#[derive(Default)]
pub(super) struct StartupChecks {
    was_reachable: AtomicBool,
    was_redundant: AtomicBool,
}

pub(super) async fn handle(http: &Http, request: &Request) -> Response {
    let view = http.server.control.view().await.ok_or("this sentinel is stopping");
    match view.and_then(|view| check(http, &view, request.query_param("redundant").is_some())) {
        Ok(()) => Response::text(Status::OK, "ready"),
        Err(reason) => Response::text(Status::SERVICE_UNAVAILABLE, reason),
    }
}

fn check(http: &Http, view: &SentinelView, needs_redundancy: bool) -> Result<(), &'static str> {
    if !view.has_quorum() {
        return Err("the sentinels have no leader");
    }
    let me = raft_id(&http.server.me);
    let voters = &view.group.voters;
    let is_down = |id: &RaftId| view.liveness.get(id).is_some_and(|(_, down)| *down);
    if !http.startup.was_reachable.load(Ordering::Relaxed) {
        if !voters.contains(&me) {
            return Err("not a voter yet");
        }
        if voters.iter().any(|id| *id != me && !is_down(id) && !view.greeted_by.contains(id)) {
            return Err("another sentinel has not reached this one yet");
        }
        if view.stale_hosts.contains(host_port::host(&http.server.me.resp)) {
            return Err("DNS does not return this sentinel's address yet");
        }
        http.startup.was_reachable.store(true, Ordering::Relaxed);
    }
    let up = voters.iter().filter(|id| !is_down(id)).count();
    if up == voters.len() || up > voters.len() / 2 + 1 {
        http.startup.was_redundant.store(true, Ordering::Relaxed);
    }
    // The leader is exempt, so that clients always find a sentinel.
    if !needs_redundancy
        || view.group.is_leader
        || http.startup.was_redundant.load(Ordering::Relaxed)
    {
        Ok(())
    } else {
        Err("the group cannot lose another sentinel")
    }
}
