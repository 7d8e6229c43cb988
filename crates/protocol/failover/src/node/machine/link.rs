//! A replica's link to its master.

use slotward_types::{Epoch, Millis};

use super::{LostLink, NodeMachine, RoleState};
use crate::message::LinkState;
use crate::node::NodeEffect;

impl NodeMachine {
    pub(super) fn on_link(&mut self, link_epoch: Epoch, state: LinkState) {
        let RoleState::Replica { epoch, link, .. } = &mut self.role_state else { return };
        if link_epoch != *epoch {
            return;
        }
        *link = state;
        self.lost_link = None;
        if state == LinkState::Up {
            self.history_epoch = link_epoch;
            self.heartbeat_due = true;
        }
    }

    pub(super) fn on_link_down(
        &mut self,
        now: Millis,
        closed: bool,
        effects: &mut Vec<NodeEffect>,
    ) {
        let RoleState::Replica { epoch, link, host, port, .. } = &mut self.role_state else {
            return;
        };
        let was_up = *link == LinkState::Up;
        *link = LinkState::Down;
        if closed && was_up {
            let epoch = *epoch;
            let host = host.clone();
            let port = *port;
            effects.push(NodeEffect::ProbeMaster { epoch, host: host.clone(), port });
            let lost_link = LostLink {
                epoch,
                host,
                port,
                closed_at: now,
                probed_at: now,
                probe_connected: false,
                master_exited: false,
            };
            self.lost_link = Some(lost_link);
        }
    }

    /// Fast path: if the master closed the link and accepts no connection for `reconnect_wait`, its
    /// process has exited.
    pub(super) fn probe_lost_link(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let wait = self.timing.reconnect_wait;
        let Some(lost_link) = self.lost_link.as_mut().filter(|lost_link| !lost_link.master_exited)
        else {
            return;
        };
        if lost_link.probe_connected && now.since(lost_link.probed_at) >= Millis(wait.0 / 2) {
            lost_link.probed_at = now;
            let epoch = lost_link.epoch;
            let host = lost_link.host.clone();
            let port = lost_link.port;
            effects.push(NodeEffect::ProbeMaster { epoch, host, port });
        } else if !lost_link.probe_connected
            && now.since(lost_link.closed_at) >= wait
            && now.since(lost_link.probed_at) >= Millis(wait.0 / 2)
        {
            lost_link.master_exited = true;
            if let RoleState::Replica { epoch, link, .. } = &mut self.role_state
                && *epoch == lost_link.epoch
            {
                *link = LinkState::Gone;
            }
            self.heartbeat_due = true;
        }
    }

    pub(super) fn on_master_probed(&mut self, epoch: Epoch, reached: bool) {
        if let Some(link) = self.lost_link.as_mut().filter(|link| link.epoch == epoch) {
            link.probe_connected = reached;
        }
    }
}
