//! A watched server: a master or a replica.

use slotward_types::Millis;

use crate::Address;
use crate::group::Settings;
use crate::info::{Report, Role};
use crate::link::{CommandLink, Connection};
use crate::monitor::{Destination, LinkAddresses, MonitorShared, RequestKind, Target};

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
    /// Its replication link is up.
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
    /// When its reported master last changed.
    pub(crate) follows_since: Millis,
    /// When it entered SDOWN.
    pub(crate) down_since: Option<Millis>,
    /// When it last entered SDOWN, even if it has recovered.
    pub(crate) last_down: Option<Millis>,
    /// When a restart was detected. Cleared by the first `PONG`.
    pub(crate) rebooted: Option<Millis>,
    pub(crate) reconf: Reconf,
    /// Whether `SCRIPT KILL` was sent.
    pub(crate) killed_script: bool,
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
            follows_since: now,
            down_since: None,
            last_down: None,
            rebooted: None,
            reconf: Reconf::None,
            killed_script: false,
        }
    }

    /// Whether it is connected and not down.
    pub(crate) fn is_reachable(&self) -> bool {
        self.commands.link.is_open() && self.down_since.is_none()
    }

    /// Whether `address` matches its hostname or IP address, and its port.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        let host = &address.host;
        self.address.port == address.port
            && (self.address.host == *host || self.ip.as_ref() == Some(host))
    }

    /// Maintains the connections and sends the periodic requests.
    pub(crate) fn maintain(
        &mut self,
        common: &mut MonitorShared,
        settings: &Settings,
        (group, id): (&str, ServerId),
        info_period: Millis,
    ) {
        let to = |subscribes| Destination::Server {
            group: group.to_owned(),
            address: self.address.clone(),
            subscribes,
        };
        self.commands.close_if_stalled(common, settings.down_after);
        self.commands
            .link
            .ensure_connected(common, || (Target::Server(group.to_owned(), id), to(false)));
        // Our own hellos are echoed, so a healthy subscription is never idle.
        let silent =
            common.now.since(self.hello_received_at) > Millis(common.periods.publish.0 * 3);
        let old = self.pubsub.open_since.is_some_and(|at| {
            common.now.since(at)
                > common.periods.reconnect.max(Millis(common.periods.publish.0 * 3))
        });
        if silent && old {
            self.pubsub.close(common);
        }
        self.pubsub.ensure_connected(common, || (Target::PubSub(group.to_owned(), id), to(true)));
        let due = |at: Option<Millis>, period| at.is_none_or(|at| common.now.since(at) >= period);
        if due(self.info_at, info_period) && due(self.info_requested_at, info_period) {
            self.request_info(common, settings);
        }
        self.commands.ping(common, settings.down_after, settings.command("PING"));
    }

    /// Sends `INFO` now.
    pub(crate) fn request_info(&mut self, common: &mut MonitorShared, settings: &Settings) {
        if self.commands.send(common, RequestKind::Info, &[settings.command("INFO")]) {
            self.info_requested_at = Some(common.now);
        }
    }

    /// In one transaction, sets the server's master (or promotes it), rewrites its config file, and
    /// disconnects its clients so that they discover the new master.
    pub(crate) fn send_replicaof(
        &mut self,
        common: &mut MonitorShared,
        settings: &Settings,
        master: Option<&Address>,
    ) {
        let (host, port) = match master {
            Some(master) => (master.host.clone(), master.port.to_string()),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        let client = settings.command("CLIENT");
        for words in [
            &[settings.command("MULTI")][..],
            &[settings.command("SLAVEOF"), &host, &port],
            &[settings.command("CONFIG"), "REWRITE"],
            &[client, "KILL", "TYPE", "normal"],
            &[client, "KILL", "TYPE", "pubsub"],
            &[settings.command("EXEC")],
        ] {
            self.commands.send(common, RequestKind::Command, words);
        }
        self.request_info(common, settings);
    }

    pub(crate) fn on_opened(&mut self, common: &MonitorShared, addresses: LinkAddresses) {
        self.commands.on_open(common.now, addresses.local);
        self.ip = Some(addresses.remote);
        self.info_requested_at = None;
    }

    /// Closes both connections. They are reopened without delay.
    pub(crate) fn disconnect(&mut self, common: &mut MonitorShared) {
        self.commands.close(common);
        self.pubsub.close(common);
    }

    /// Whether it is up and has not entered SDOWN within `time`.
    pub(crate) fn is_up_for(&self, now: Millis, time: Millis) -> bool {
        self.down_since.is_none() && self.last_down.is_none_or(|at| now.since(at) > time)
    }
}
