//! Failure detection: subjectively down (SDOWN) and objectively down (ODOWN).

use slotward_resp::Value;
use slotward_types::{Millis, NodeId};

use crate::failover::Step;
use crate::group::Group;
use crate::info::Role;
use crate::monitor::{MonitorShared, RequestKind};
use crate::server::ServerId;

/// Validity period of another sentinel's reply.
const REPLY_VALIDITY: Millis = Millis(5000);

impl Group {
    /// Updates the SDOWN state of every server and sentinel.
    pub(crate) fn check_subjectively_down(&mut self, shared: &mut MonitorShared) {
        let now = shared.now;
        let ids: Vec<ServerId> = self.servers.keys().copied().collect();
        for id in ids {
            let down = self.is_subjectively_down(shared, id);
            let server = self.servers.get_mut(&id).expect("the id is a key of this map");
            if down == server.down_since.is_some() {
                continue;
            }
            server.down_since = down.then_some(now);
            if down {
                server.last_down = Some(now);
            }
            self.emit(shared, if down { "+sdown" } else { "-sdown" }, id, &[]);
        }
        let ids: Vec<NodeId> = self.sentinels.keys().copied().collect();
        for id in ids {
            let downtime = shared.peers.get(&id).map(|peer| peer.commands.unresponsive_for(now));
            let down = downtime.is_some_and(|downtime| downtime > self.settings.down_after);
            let other = self.sentinels.get_mut(&id).expect("the id is a key of this map");
            if down != other.down_since.is_some() {
                other.down_since = down.then_some(now);
                self.emit_sentinel_event(shared, if down { "+sdown" } else { "-sdown" }, id);
            }
        }
    }

    fn is_subjectively_down(&self, shared: &MonitorShared, id: ServerId) -> bool {
        let now = shared.now;
        let server = &self.servers[&id];
        if server.commands.unresponsive_for(now) > self.settings.down_after {
            return true;
        }
        if id != self.master {
            return false;
        }
        let role_timeout = self.settings.down_after + Millis(shared.periods.info.0 * 2);
        let is_replica =
            server.role == Role::Replica && now.since(server.role_since) > role_timeout;
        let reboots = server.rebooted_at.zip(self.settings.reboot_down_after);
        is_replica || reboots.is_some_and(|(at, limit)| now.since(at) > limit)
    }

    /// Updates the master's ODOWN state from the other sentinels' replies.
    pub(crate) fn check_objectively_down(&mut self, shared: &mut MonitorShared) {
        let now = shared.now;
        let mut down_reports = 0;
        for other in self.sentinels.values_mut() {
            if other.replied_at.is_none_or(|at| now.since(at) > REPLY_VALIDITY) {
                other.reports_down = false;
            }
            down_reports += u32::from(other.reports_down);
        }
        let down = self.servers[&self.master].down_since.is_some();
        let is_odown = down && down_reports + 1 >= self.settings.quorum;
        if is_odown == self.odown_since.is_some() {
            return;
        }
        self.odown_since = is_odown.then_some(now);
        if is_odown {
            // Jitter avoids a split vote.
            self.next_attempt_at = self.next_attempt_at.max(now + shared.jitter(Millis(100)));
            let count = format!("{}/{}", down_reports + 1, self.settings.quorum);
            self.emit(shared, "+odown", self.master, &["#quorum", &count]);
        } else {
            self.emit(shared, "-odown", self.master, &[]);
        }
    }

    /// Queries the other sentinels about the master's state. A candidate also requests their votes.
    pub(crate) fn query_peers(&mut self, shared: &mut MonitorShared) {
        let now = shared.now;
        let is_candidate =
            self.failover.as_ref().is_some_and(|failover| failover.step == Step::Candidate);
        if self.servers[&self.master].down_since.is_none() && !is_candidate {
            return;
        }
        let master = self.announced_address(shared, self.master);
        let candidate = match &self.failover {
            Some(_) => shared.me.id.to_string(),
            None => "*".to_owned(),
        };
        let epoch = self.failover.as_ref().map_or(shared.epoch, |failover| failover.epoch);
        let port = master.port.to_string();
        let epoch = epoch.to_string();
        let argv = ["SENTINEL", "is-master-down-by-addr", &master.host, &port, &epoch, &candidate];
        let mut peers = std::mem::take(&mut shared.peers);
        for (id, other) in &mut self.sentinels {
            let due = other.queried_at.is_none_or(|at| now.since(at) >= shared.periods.ask);
            let Some(peer) = peers.get_mut(id).filter(|_| due) else { continue };
            if peer.commands.send(shared, RequestKind::Down(self.name.clone()), &argv) {
                other.queried_at = Some(now);
            }
        }
        shared.peers = peers;
    }

    /// Handles another sentinel's reply: the master's down state, its vote and the vote's epoch.
    pub(crate) fn on_master_down_reply(
        &mut self,
        shared: &mut MonitorShared,
        id: NodeId,
        reply: &Value,
    ) {
        let Some([down, leader, epoch]) = reply.as_array() else { return };
        let (Some(down), Some(epoch)) = (down.as_integer(), epoch.as_integer()) else { return };
        let Some(other) = self.sentinels.get_mut(&id) else { return };
        other.replied_at = Some(shared.now);
        other.reports_down = down == 1;
        if let Some(leader) = leader.as_str().and_then(|leader| leader.parse().ok()) {
            other.vote = Some((leader, epoch.unsigned_abs()));
        }
        if shared.tilt_since.is_none() {
            self.drive_failover(shared);
        }
    }
}
