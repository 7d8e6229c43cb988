//! A group's composition and health, which decide whether the sentinels' Raft group can take it
//! over. That requires all servers to be Slotward nodes.

use slotward_types::{Millis, NodeId};

use crate::Address;
use crate::group::Group;
use crate::info::Role;
use crate::monitor::{Monitor, MonitorShared};
use crate::server::Server;

/// Time without a reply after which the survey ignores a server. `SENTINEL RESET` removes it
/// immediately.
const UNRESPONSIVE_TIMEOUT: Millis = Millis(30_000);
/// Maximum wait for a server that was never reached: its address may be reachable only from its
/// master.
const FIRST_CONTACT_TIMEOUT: Millis = Millis(5_000);
/// Maximum time that a replica of the wrong master delays the takeover.
const RECONFIGURE_TIMEOUT: Millis = Millis(30_000);
/// The `INFO` field that identifies a Slotward node.
const SLOTWARD_FIELD: &str = "slotward_version:";

/// The server implementations in a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Composition {
    /// Some servers have not replied to `INFO` yet.
    Unknown,
    /// All servers are Slotward nodes.
    Slotward,
    /// This server is not a Slotward node.
    Mixed(Address),
}

/// A snapshot of a group's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// The master's address.
    pub master: Address,
    /// The replicas that are Slotward nodes and have the master's data.
    pub replicas: Vec<Address>,
    /// A Slotward node that was replaced as the master, and has not become a replica yet.
    pub former_master: Option<Address>,
    /// The server implementations.
    pub composition: Composition,
    /// Whether all sentinels consider the master healthy and no reconfiguration is in progress.
    pub is_stable: bool,
    /// The other sentinels that monitor the group.
    pub sentinels: Vec<NodeId>,
}

impl Monitor {
    /// Returns a snapshot of a group's state.
    pub fn survey(&self, now: Millis, name: &str) -> Option<Survey> {
        self.groups.get(name).map(|group| group.survey(&self.shared, now))
    }

    /// Suspends or resumes failover for a group. A suspended group is only observed. A failover
    /// that has not reconfigured any server yet is aborted.
    pub fn set_suspended(&mut self, now: Millis, name: &str, suspended: bool) {
        self.shared.now = now;
        if let Some(group) = self.groups.get_mut(name)
            && group.suspended != suspended
        {
            group.suspended = suspended;
            // All sentinels resume together, so add jitter to avoid a split vote.
            let wait = self.shared.jitter(Millis(500));
            group.next_attempt_at = group.next_attempt_at.max(now + wait);
            group.drive_failover(&mut self.shared);
        }
    }

    /// Removes a group that the Raft group now manages. Returns whether it existed.
    pub fn hand_over(&mut self, name: &str) -> bool {
        let effect_count = self.shared.effects.len();
        let is_known = self.remove(name);
        // Suppress `-monitor`: subscribers keep receiving this group's events.
        let is_event = |effect: &crate::Effect| matches!(effect, crate::Effect::Publish(_));
        let new = self.shared.effects.split_off(effect_count);
        self.shared.effects.extend(new.into_iter().filter(|effect| !is_event(effect)));
        is_known
    }
}

impl Group {
    fn survey(&self, shared: &MonitorShared, now: Millis) -> Survey {
        let master = &self.servers[&self.master];
        let replicas = self.replicas().map(|(_, server)| server);
        let synced_replicas = replicas.filter(|server| {
            is_slotward(server)
                && has_data(server)
                && server.commands.unresponsive_for(now) <= UNRESPONSIVE_TIMEOUT
        });
        let down = self.sentinels.values().any(|other| other.reports_down);
        let others = self.sentinels.iter().filter(|(_, other)| other.down_since.is_none());
        // A replica of another master would refuse adoption. It is about to be reconfigured.
        let is_switching = |server: &Server| {
            self.is_misconfigured(server)
                && now.since(server.master_changed_at) <= RECONFIGURE_TIMEOUT
        };
        let former_master = self.replicas().find(|(_, server)| server.is_slotward_master);
        Survey {
            master: master.address.clone(),
            former_master: former_master.map(|(_, server)| server.address.clone()),
            replicas: synced_replicas.map(|server| server.address.clone()).collect(),
            composition: self.composition(now),
            is_stable: !down
                && self.failover.is_none()
                && self.odown_since.is_none()
                && !self.replicas().any(|(_, server)| is_switching(server))
                && shared.tilt_since.is_none()
                && master.down_since.is_none()
                && master.commands.link.is_open()
                && master.report.as_ref().is_some_and(|report| report.role == Role::Master),
            sentinels: others.map(|(id, _)| *id).collect(),
        }
    }

    fn composition(&self, now: Millis) -> Composition {
        let mut composition = Composition::Slotward;
        for (id, server) in &self.servers {
            let is_unseen = server.info.is_empty();
            let timeout = if is_unseen { FIRST_CONTACT_TIMEOUT } else { UNRESPONSIVE_TIMEOUT };
            if *id != self.master && server.commands.unresponsive_for(now) > timeout {
                continue;
            }
            if is_unseen {
                composition = Composition::Unknown;
            } else if !is_slotward(server) {
                return Composition::Mixed(server.address.clone());
            }
        }
        composition
    }
}

pub(crate) fn is_slotward(server: &Server) -> bool {
    server.info.lines().any(|line| line.starts_with(SLOTWARD_FIELD))
}

/// Whether a replica has completed a sync and is not in a full sync now.
fn has_data(server: &Server) -> bool {
    let is_loading = server.info.lines().any(|line| line.trim_end() == "master_sync_in_progress:1");
    !is_loading && server.report.as_ref().is_some_and(|report| report.offset > 0)
}
