//! What a group is made of, for those who may take it over: a log of sentinels that manages Slotward nodes alone.

use slotward_types::{Millis, NodeId};

use crate::Address;
use crate::group::Group;
use crate::info::Role;
use crate::monitor::{Common, Monitor};
use crate::server::Server;

/// Silence after which a server does not belong to its group any more, as far as this question goes.
/// `SENTINEL RESET` forgets it at once.
const GONE_AFTER: Millis = Millis(30_000);
/// How long a server that was never reached may keep others waiting: its address may be one that only its master
/// can use.
const UNSEEN_AFTER: Millis = Millis(5_000);
/// How long a replica that follows another server than the master keeps the log waiting.
const TURNED_AFTER: Millis = Millis(30_000);
/// What Slotward nodes say in `INFO`, and others do not.
const SLOTWARD: &str = "slotward_version:";

/// Of which make the servers are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Makeup {
    /// Not all of them have described themselves.
    Unknown,
    /// All of them are Slotward nodes.
    Slotward,
    /// This one is not.
    Mixed(Address),
}

/// A group at this moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// Where its master is.
    pub master: Address,
    /// The Slotward nodes among its replicas that have the master's data.
    pub replicas: Vec<Address>,
    /// Of which make its servers are.
    pub makeup: Makeup,
    /// Whether its master is well in the eyes of all, and nobody is changing it.
    pub is_calm: bool,
    /// The other sentinels that watch it.
    pub sentinels: Vec<NodeId>,
}

impl Monitor {
    /// How a group stands.
    pub fn survey(&self, now: Millis, name: &str) -> Option<Survey> {
        self.groups.get(name).map(|group| group.survey(&self.common, now))
    }

    /// Whether somebody else is to decide about a group: then it is looked at and nothing else. A failover that has
    /// told nobody yet is given up.
    pub fn hold(&mut self, now: Millis, name: &str, held: bool) {
        self.common.now = now;
        if let Some(group) = self.groups.get_mut(name)
            && group.held != held
        {
            group.held = held;
            // All sentinels are let go at once: those that begin in the same moment would share the votes.
            let wait = self.common.jitter(Millis(500));
            group.next_try = group.next_try.max(now + wait);
            group.act(&mut self.common);
        }
    }

    /// Forgets a group that others watch from now on; whether there was one.
    pub fn hand_over(&mut self, name: &str) -> bool {
        let said = self.common.effects.len();
        let is_known = self.remove(name);
        // Whoever listens hears more of it.
        let is_news = |effect: &crate::Effect| matches!(effect, crate::Effect::Say { .. });
        let new = self.common.effects.split_off(said);
        self.common.effects.extend(new.into_iter().filter(|effect| !is_news(effect)));
        is_known
    }
}

impl Group {
    fn survey(&self, common: &Common, now: Millis) -> Survey {
        let master = &self.servers[&self.master];
        let replicas = self.replicas().map(|(_, server)| server);
        let have_data = replicas.filter(|server| {
            is_slotward(server) && has_data(server) && server.pulse.silence(now) <= GONE_AFTER
        });
        let down = self.others.values().any(|other| other.holds_down);
        let others = self.others.iter().filter(|(_, other)| other.down_since.is_none());
        // A replica that follows another server would refuse the log. We are about to set it right.
        let is_turning = |server: &Server| {
            self.is_astray(server) && now.since(server.follows_since) <= TURNED_AFTER
        };
        Survey {
            master: master.address.clone(),
            replicas: have_data.map(|server| server.address.clone()).collect(),
            makeup: self.makeup(now),
            is_calm: !down
                && self.failover.is_none()
                && self.objectively_down.is_none()
                && !self.replicas().any(|(_, server)| is_turning(server))
                && common.tilted.is_none()
                && master.down_since.is_none()
                && master.pulse.link.is_open()
                && master.report.as_ref().is_some_and(|report| report.role == Role::Master),
            sentinels: others.map(|(id, _)| *id).collect(),
        }
    }

    fn makeup(&self, now: Millis) -> Makeup {
        let mut makeup = Makeup::Slotward;
        for (id, server) in &self.servers {
            let is_unseen = server.info.is_empty();
            let patience = if is_unseen { UNSEEN_AFTER } else { GONE_AFTER };
            if *id != self.master && server.pulse.silence(now) > patience {
                continue;
            }
            if is_unseen {
                makeup = Makeup::Unknown;
            } else if !is_slotward(server) {
                return Makeup::Mixed(server.address.clone());
            }
        }
        makeup
    }
}

fn is_slotward(server: &Server) -> bool {
    server.info.lines().any(|line| line.starts_with(SLOTWARD))
}

/// Whether a replica has once had all of its master's data, and is not about to get others.
fn has_data(server: &Server) -> bool {
    let is_loading = server.info.lines().any(|line| line.trim_end() == "master_sync_in_progress:1");
    !is_loading && server.report.as_ref().is_some_and(|report| report.offset > 0)
}
