//! Whose command runs.
//!
//! A connection has one caller for its lifetime, and takes it along to another worker. A blocked
//! client's command, a master's stream and a module's timer each have their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_clients::acl::{Account, CachedPermissions};
use slotward_clients::registry::{Client, mark};
use slotward_commands::Fieldsets;
use slotward_keyspace::DbIndex;
use slotward_resp::{Protocol, Reply};
use slotward_types::{Millis, ReplOffset};

use crate::node::Node;
use crate::output::in_sync::WriteAcks;

/// Whether the client wants replies (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// Send replies.
    On,
    /// Suppress all replies.
    Off,
    /// Suppress the replies to this command and the next.
    SkipNext,
    /// Suppress the reply to this command.
    Skip,
}

/// A client, its user, and the options that apply to each of its commands.
pub struct Caller {
    /// The state shared with other tasks.
    pub client: Arc<Client>,
    /// The authenticated user, if any.
    pub account: Option<Arc<Account>>,
    /// The user's permissions, if they need checking.
    pub(crate) permissions: CachedPermissions,
    /// The selected database.
    pub db: DbIndex,
    /// The RESP version of replies.
    pub protocol: Protocol,
    /// The `CLIENT REPLY` mode.
    pub reply_mode: ReplyMode,
    /// Set by `READONLY`: a replica may serve the client's reads.
    pub readonly: bool,
    /// Maximum staleness of reads on a replica.
    pub staleness_max: Option<Millis>,
    /// The `CLIENT WRITE-ACKS` mode.
    pub write_acks: WriteAcks,
    /// Commands do not update the keys' access statistics (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// Fieldsets prepared for `HIMPORT`.
    pub fieldsets: Fieldsets,
    /// The ID of the last command.
    pub last_command: u16,
    /// The log offset after the client's last write (`WAIT`).
    pub last_write: ReplOffset,
}

impl Caller {
    /// The client with its current user, and default options.
    pub(crate) fn of(client: Arc<Client>) -> Caller {
        Caller {
            account: client.account.load_full(),
            client,
            permissions: CachedPermissions::default(),
            db: DbIndex::default(),
            protocol: Protocol::Resp2,
            reply_mode: ReplyMode::On,
            readonly: false,
            staleness_max: None,
            write_acks: WriteAcks::default(),
            no_touch: false,
            fieldsets: Fieldsets::default(),
            last_command: u16::MAX,
            last_write: ReplOffset(0),
        }
    }

    /// A new client, logged in as `account`.
    pub fn new(client: Arc<Client>, account: Option<Arc<Account>>) -> Caller {
        client.account.store(account);
        Caller::of(client)
    }

    /// The author of a command from a master, an AOF or a slot move. It may do anything.
    pub(crate) fn for_replay(node: &Node, db: DbIndex) -> Caller {
        Caller { db, ..Caller::new(Client::for_master(), Some(node.acl.superuser())) }
    }

    /// Switches the protocol version, starting with the next reply.
    pub fn set_protocol(&mut self, protocol: Protocol, reply: &mut Reply) {
        self.protocol = protocol;
        reply.set_protocol(protocol);
        let number = if protocol == Protocol::Resp3 { 3 } else { 2 };
        self.client.protocol.store(number, Ordering::Relaxed);
    }

    /// Whether only subscription commands are allowed: a RESP2 client cannot distinguish other
    /// replies from messages.
    #[cold]
    pub fn is_in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.client.has_flag(mark::SUBSCRIBED)
    }
}
