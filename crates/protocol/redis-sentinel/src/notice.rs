//! Pub/Sub events in Redis Sentinel's format. Their addresses are kept apart from the text, because
//! subscribers may reach a server at different ones.

use std::fmt;

use crate::Address;

/// Events that do not run the notification script.
const QUIET_CHANNELS: &[&str] = &[
    "+slave",
    "+sentinel",
    "+sentinel-address-switch",
    "+reboot",
    "+role-change",
    "-role-change",
    "+convert-to-slave",
    "+fix-slave-config",
    "+failover-state-send-slaveof-noone",
    "+failover-state-wait-promotion",
    "+slave-reconf-sent",
    "+slave-reconf-inprog",
    "+slave-reconf-done",
];

/// An event for subscribers, with addresses of type `A`. Displays as its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice<A = Address> {
    /// `+sdown`, `+switch-master`…
    pub channel: &'static str,
    /// The group's name; empty if the event concerns none.
    pub group: String,
    /// The start of the payload.
    pub subject: Subject<A>,
    /// The rest of the payload, if any.
    pub details: String,
}

/// What an event is about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Subject<A = Address> {
    /// No server.
    Nothing,
    /// `master <group> <host> <port>`.
    Master(A),
    /// `slave <host>:<port> <host> <port> @ <group> <master's host> <master's port>`.
    Replica { replica: A, master: A },
    /// `sentinel <id> <host> <port> @ <group> <master's host> <master's port>`.
    Sentinel { id: String, sentinel: A, master: A },
    /// `<group> <old host> <old port> <new host> <new port>`.
    Switch { from: A, to: A },
    /// `<group> epoch <epoch> from <host>:<port>`.
    FormerMaster { epoch: u64, master: A },
}

impl<A> Notice<A> {
    /// Creates an event without details.
    pub fn new(channel: &'static str, group: &str, subject: Subject<A>) -> Notice<A> {
        Notice { channel, group: group.to_owned(), subject, details: String::new() }
    }

    /// Sets the words that follow the subject.
    #[must_use]
    pub fn with_details(self, details: impl Into<String>) -> Notice<A> {
        Notice { details: details.into(), ..self }
    }

    /// Whether the event runs its group's notification script.
    pub fn runs_script(&self) -> bool {
        !QUIET_CHANNELS.contains(&self.channel)
    }

    /// Converts the addresses.
    pub fn map<B>(&self, convert: impl Fn(&A) -> B) -> Notice<B> {
        let subject = match &self.subject {
            Subject::Nothing => Subject::Nothing,
            Subject::Master(master) => Subject::Master(convert(master)),
            Subject::Replica { replica, master } => {
                Subject::Replica { replica: convert(replica), master: convert(master) }
            }
            Subject::Sentinel { id, sentinel, master } => Subject::Sentinel {
                id: id.clone(),
                sentinel: convert(sentinel),
                master: convert(master),
            },
            Subject::Switch { from, to } => {
                Subject::Switch { from: convert(from), to: convert(to) }
            }
            Subject::FormerMaster { epoch, master } => {
                Subject::FormerMaster { epoch: *epoch, master: convert(master) }
            }
        };
        Notice::new(self.channel, &self.group, subject).with_details(&self.details)
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = &self.group;
        let words = |at: &Address| format!("{} {}", at.host, at.port);
        match &self.subject {
            Subject::Nothing => return f.write_str(&self.details),
            Subject::Master(master) => write!(f, "master {group} {}", words(master)),
            Subject::Replica { replica, master } => {
                write!(f, "slave {replica} {} @ {group} {}", words(replica), words(master))
            }
            Subject::Sentinel { id, sentinel, master } => {
                write!(f, "sentinel {id} {} @ {group} {}", words(sentinel), words(master))
            }
            Subject::Switch { from, to } => write!(f, "{group} {} {}", words(from), words(to)),
            Subject::FormerMaster { epoch, master } => {
                write!(f, "{group} epoch {epoch} from {master}")
            }
        }?;
        if self.details.is_empty() { Ok(()) } else { write!(f, " {}", self.details) }
    }
}
