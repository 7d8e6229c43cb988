//! A watched server: a master or a replica.

use slotward_types::Millis;

use crate::Address;
use crate::group::Settings;
use crate::info::{Report, Role};
use crate::monitor::{Common, Ends, Question, Target, To};
use crate::pulse::{Connection, Pulse};

/// A server of a group, for as long as the group knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerId(pub(crate) u32);

/// How far a replica is on its way to a new master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reconf {
    None,
    /// It has been told, at this time.
    Sent(Millis),
    /// It says that it follows the new master.
    InProgress,
    /// And hears from it.
    Done,
}

/// One server.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: Address,
    /// Where its name led when it was last connected to.
    pub(crate) ip: Option<String>,
    pub(crate) pulse: Pulse,
    /// The connection that hears what other sentinels say there.
    pub(crate) ears: Connection,
    /// The last that came over it.
    pub(crate) heard_hello: Millis,
    /// When we last said something there.
    pub(crate) greeted: Option<Millis>,
    /// What it last said of itself, when, and the text.
    pub(crate) report: Option<Report>,
    pub(crate) info_at: Option<Millis>,
    pub(crate) info: String,
    info_asked: Option<Millis>,
    /// What it says it is, and since when.
    pub(crate) role: Role,
    pub(crate) role_since: Millis,
    /// Since when it follows whom it follows.
    pub(crate) follows_since: Millis,
    /// Subjectively down since then.
    pub(crate) down_since: Option<Millis>,
    /// When it last began to be down, also if it is back.
    pub(crate) last_down: Option<Millis>,
    /// A new process since then, that has not answered a ping well yet.
    pub(crate) rebooted: Option<Millis>,
    pub(crate) reconf: Reconf,
    /// Whether a script that held it up was ended.
    pub(crate) killed_script: bool,
}

impl Server {
    pub(crate) fn new(now: Millis, address: Address, role: Role) -> Server {
        Server {
            address,
            ip: None,
            pulse: Pulse::new(now),
            ears: Connection::default(),
            heard_hello: now,
            greeted: None,
            report: None,
            info_at: None,
            info: String::new(),
            info_asked: None,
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

    /// Whether it can be told something now.
    pub(crate) fn is_reached(&self) -> bool {
        self.pulse.link.is_open() && self.down_since.is_none()
    }

    /// Whether it is there, by its name or by its address.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        let host = &address.host;
        self.address.port == address.port
            && (self.address.host == *host || self.ip.as_ref() == Some(host))
    }

    /// Keeps its connections and asks what is due.
    pub(crate) fn tend(
        &mut self,
        common: &mut Common,
        settings: &Settings,
        (group, id): (&str, ServerId),
        info_period: Millis,
    ) {
        let to = |listens| To::Server {
            group: group.to_owned(),
            address: self.address.clone(),
            listens,
        };
        self.pulse.give_up_if_stuck(common, settings.down_after);
        self.pulse.link.keep(common, || (Target::Server(group.to_owned(), id), to(false)));
        // Our own hellos come back over it.
        let silent = common.now.since(self.heard_hello) > Millis(common.periods.publish.0 * 3);
        let old = self.ears.open_since.is_some_and(|at| {
            common.now.since(at)
                > common.periods.reconnect.max(Millis(common.periods.publish.0 * 3))
        });
        if silent && old {
            self.ears.close(common);
        }
        self.ears.keep(common, || (Target::Ears(group.to_owned(), id), to(true)));
        let due = |at: Option<Millis>, period| at.is_none_or(|at| common.now.since(at) >= period);
        if due(self.info_at, info_period) && due(self.info_asked, info_period) {
            self.ask_info(common, settings);
        }
        self.pulse.ping(common, settings.down_after, settings.command("PING"));
    }

    /// Has it describe itself now.
    pub(crate) fn ask_info(&mut self, common: &mut Common, settings: &Settings) {
        if self.pulse.ask(common, Question::Info, &[settings.command("INFO")]) {
            self.info_asked = Some(common.now);
        }
    }

    /// Has it follow somebody, or be a master, and says so in its file; its clients connect anew and find
    /// the new master. All of that or nothing.
    pub(crate) fn order(
        &mut self,
        common: &mut Common,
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
            self.pulse.ask(common, Question::Order, words);
        }
        self.ask_info(common, settings);
    }

    pub(crate) fn on_opened(&mut self, common: &Common, ends: Ends) {
        self.pulse.on_open(common.now, ends.here);
        self.ip = Some(ends.there);
        self.info_asked = None;
    }

    /// Ends its connections; new ones are made at once.
    pub(crate) fn hang_up(&mut self, common: &mut Common) {
        self.pulse.close(common);
        self.ears.close(common);
    }

    /// Whether it has not been down for so long.
    pub(crate) fn is_well_for(&self, now: Millis, time: Millis) -> bool {
        self.down_since.is_none() && self.last_down.is_none_or(|at| now.since(at) > time)
    }
}
