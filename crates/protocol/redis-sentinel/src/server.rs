//! A watched server: a master or a replica.

use slotward_types::Millis;

use crate::Address;
use crate::group::Settings;
use crate::info::{Report, Role};
use crate::link::{CommandLink, Connection};
use crate::monitor::{Destination, LinkAddresses, LinkOwner, MonitorShared, RequestKind};

/// Identifies a server within its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerId(pub(crate) u32);

/// A replica's progress in switching to a new master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reconf {
    None,
    /// `SLAVEOF` was sent at this time.
    Sent(Millis),
    /// The replica reports the new master.
    InProgress,
    /// The replica's replication link is up.
    Done,
}

/// The state of a monitored server.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: Address,
    /// The IP address resolved at the last connect.
    pub(crate) ip: Option<String>,
    pub(crate) commands: CommandLink,
    /// The Pub/Sub connection for hello messages.
    pub(crate) pubsub: Connection,
    /// Time of the last hello received.
    pub(crate) hello_received_at: Millis,
    /// Time of the last hello sent.
    pub(crate) hello_sent_at: Option<Millis>,
    /// The last `INFO` reply: parsed, its time, and its text.
    pub(crate) report: Option<Report>,
    pub(crate) info_at: Option<Millis>,
    pub(crate) info: String,
    info_requested_at: Option<Millis>,
    /// The reported role, and when it last changed.
    pub(crate) role: Role,
    pub(crate) role_since: Millis,
    /// Whether the last report, even before this sentinel's restart, came from a Slotward master.
    pub(crate) is_slotward_master: bool,
    /// When the server's reported master last changed.
    pub(crate) master_changed_at: Millis,
    /// When the server entered SDOWN.
    pub(crate) down_since: Option<Millis>,
    /// When the server last entered SDOWN, even if it has recovered.
    pub(crate) last_down: Option<Millis>,
    /// When a restart was detected. Cleared by the first `PONG`.
    pub(crate) rebooted_at: Option<Millis>,
    pub(crate) reconf: Reconf,
    /// Whether we saw a master switch that this server has not followed yet.
    pub(crate) is_switch_pending: bool,
    /// Whether `SCRIPT KILL` was sent.
    pub(crate) script_kill_sent: bool,
}

impl Server {
    pub(crate) fn new(now: Millis, address: Address, role: Role) -> Server {
        Server {
            address,
            ip: None,
            commands: CommandLink::new(now),
            pubsub: Connection::default(),
            hello_received_at: now,
            hello_sent_at: None,
            report: None,
            info_at: None,
            info: String::new(),
            info_requested_at: None,
            role,
            role_since: now,
            is_slotward_master: false,
            master_changed_at: now,
            down_since: None,
            last_down: None,
            rebooted_at: None,
            reconf: Reconf::None,
            is_switch_pending: false,
            script_kill_sent: false,
        }
    }

    /// Whether the server is connected and not down.
    pub(crate) fn is_reachable(&self) -> bool {
        self.commands.link.is_open() && self.down_since.is_none()
    }

    /// Whether `address` matches the server's port and its hostname or IP address.
    pub(crate) fn has_address(&self, address: &Address) -> bool {
        let host = &address.host;
        self.address.port == address.port
            && (self.address.host == *host || self.ip.as_ref() == Some(host))
    }

    /// Maintains the connections and sends the periodic requests.
    pub(crate) fn maintain(
        &mut self,
        shared: &mut MonitorShared,
        settings: &Settings,
        (group, id): (&str, ServerId),
        info_period: Millis,
    ) {
        let to = |subscribes| Destination::Server {
            group: group.to_owned(),
            address: self.address.clone(),
            subscribes,
        };
        self.commands.close_if_stalled(shared, settings.down_after);
        self.commands
            .link
            .ensure_connected(shared, || (LinkOwner::Server(group.to_owned(), id), to(false)));
        // Our own hellos are echoed, so a healthy subscription is never idle.
        let is_idle =
            shared.now.since(self.hello_received_at) > Millis(shared.periods.publish.0 * 3);
        let old_enough = self.pubsub.open_since.is_some_and(|at| {
            shared.now.since(at)
                > shared.periods.reconnect.max(Millis(shared.periods.publish.0 * 3))
        });
        if is_idle && old_enough {
            self.pubsub.close(shared);
        }
        self.pubsub
            .ensure_connected(shared, || (LinkOwner::PubSub(group.to_owned(), id), to(true)));
        let due = |at: Option<Millis>, period| at.is_none_or(|at| shared.now.since(at) >= period);
        if due(self.info_at, info_period) && due(self.info_requested_at, info_period) {
            self.request_info(shared, settings);
        }
        self.commands.ping(shared, settings.down_after, settings.command("PING"));
    }

    /// Sends `INFO` now.
    pub(crate) fn request_info(&mut self, shared: &mut MonitorShared, settings: &Settings) {
        if self.commands.send(shared, RequestKind::Info, &[settings.command("INFO")]) {
            self.info_requested_at = Some(shared.now);
        }
    }

    /// In one transaction, sets the server's master (or promotes it), rewrites its config file, and
    /// disconnects its clients so that they discover the new master.
    pub(crate) fn send_replicaof(
        &mut self,
        shared: &mut MonitorShared,
        settings: &Settings,
        master: Option<&Address>,
    ) {
        let (host, port) = match master {
            Some(master) => (master.host.clone(), master.port.to_string()),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        let client = settings.command("CLIENT");
        for argv in [
            &[settings.command("MULTI")][..],
            &[settings.command("SLAVEOF"), &host, &port],
            &[settings.command("CONFIG"), "REWRITE"],
            &[client, "KILL", "TYPE", "normal"],
            &[client, "KILL", "TYPE", "pubsub"],
            &[settings.command("EXEC")],
        ] {
            self.commands.send(shared, RequestKind::Command, argv);
        }
        self.request_info(shared, settings);
    }

    pub(crate) fn on_opened(&mut self, shared: &MonitorShared, addresses: LinkAddresses) {
        self.commands.on_open(shared.now, addresses.local);
        self.ip = Some(addresses.remote);
        self.info_requested_at = None;
    }

    /// Closes both connections. They are reopened without delay.
    pub(crate) fn disconnect(&mut self, shared: &mut MonitorShared) {
        self.commands.close(shared);
        self.pubsub.close(shared);
    }

    /// Whether the server is up and has not entered SDOWN within `time`.
    pub(crate) fn is_up_for(&self, now: Millis, time: Millis) -> bool {
        self.down_since.is_none() && self.last_down.is_none_or(|at| now.since(at) > time)
    }
}
