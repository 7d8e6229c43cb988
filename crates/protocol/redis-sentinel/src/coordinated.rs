//! A coordinated failover: the master hands over with its `FAILOVER` command, so no write is lost.

use slotward_resp::Value;
use slotward_types::Millis;

use crate::group::Group;
use crate::monitor::{MonitorShared, RequestKind};
use crate::server::ServerId;

/// The time that the sentinel waits beyond the master's own timeout, to see a late promotion.
const PROMOTION_GRACE: Millis = Millis(1000);

impl Group {
    /// Whether the master is reachable and has the `FAILOVER` command.
    pub(crate) fn can_hand_over(&self) -> bool {
        let master = &self.servers[&self.master];
        master.is_reachable() && master.info.contains("master_failover_state:")
    }

    /// The time after which a handover has failed.
    pub(crate) fn handover_timeout(&self) -> Millis {
        self.settings.down_after.min(self.settings.failover_timeout) + PROMOTION_GRACE
    }

    /// Asks the master to hand over to this replica. Its writers stay paused until they are
    /// disconnected, so that they look for the new master instead of getting `READONLY`.
    pub(crate) fn start_handover(&mut self, shared: &mut MonitorShared, to: ServerId) {
        let replica = &self.servers[&to];
        // `FAILOVER` knows a replica only by the address in the master's own `INFO`.
        let listed = self.servers[&self.master].report.iter().flat_map(|report| &report.replicas);
        let mut listed = listed.filter(|address| replica.has_address(address));
        let to = listed.next().unwrap_or(&replica.address).clone();
        let port = to.port.to_string();
        let timeout = self.handover_timeout().since(PROMOTION_GRACE).0.to_string();
        let settings = &self.settings;
        let master = self.servers.get_mut(&self.master).expect("the master exists");
        for argv in [
            &[settings.command("MULTI")][..],
            &[settings.command("FAILOVER"), "TO", &to.host, &port, "TIMEOUT", &timeout],
            &[settings.command("CLIENT"), "PAUSE", &timeout, "WRITE"],
        ] {
            master.commands.send(shared, RequestKind::Command, argv);
        }
        master.commands.send(shared, RequestKind::Handover, &[settings.command("EXEC")]);
    }

    /// Handles the reply to the transaction of [`Group::start_handover`].
    pub(crate) fn on_handover_reply(&mut self, shared: &mut MonitorShared, reply: &Value) {
        let first = reply.as_array().and_then(<[Value]>::first).unwrap_or(reply);
        if matches!(first, Value::Error(_)) && self.is_handing_over() {
            self.abort_handover(shared, "-failover-abort-master-refused");
        }
    }

    /// Makes the master accept writes again, and ends the failover.
    pub(crate) fn abort_handover(
        &mut self,
        shared: &mut MonitorShared,
        channel: &'static str,
    ) -> bool {
        self.send_to(shared, self.master, "FAILOVER", &["ABORT"]);
        self.send_to(shared, self.master, "CLIENT", &["UNPAUSE"]);
        // The usual delay lets a rival finish, and there is none. The master may have crashed.
        self.next_attempt_at = shared.now;
        self.abort(shared, channel)
    }

    /// Saves the roles of both servers and disconnects their clients, as after any other failover.
    pub(crate) fn finish_handover(&mut self, shared: &mut MonitorShared, to: ServerId) {
        for id in [self.master, to] {
            self.send_to(shared, id, "CONFIG", &["REWRITE"]);
            self.send_to(shared, id, "CLIENT", &["KILL", "TYPE", "normal"]);
            self.send_to(shared, id, "CLIENT", &["KILL", "TYPE", "pubsub"]);
        }
        self.send_to(shared, self.master, "CLIENT", &["UNPAUSE"]);
    }

    fn send_to(&mut self, shared: &mut MonitorShared, id: ServerId, name: &str, args: &[&str]) {
        let argv = [&[self.settings.command(name)][..], args].concat();
        let server = self.servers.get_mut(&id).expect("the server exists");
        server.commands.send(shared, RequestKind::Command, &argv);
    }
}
