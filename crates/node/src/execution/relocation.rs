//! The state that a connection takes along when it moves to another worker.

use std::rc::Rc;
use std::sync::Arc;

use slotward_commands::Fieldsets;
use slotward_keyspace::DbIndex;
use slotward_node_base::platform::stream::AcceptedSocket;
use slotward_node_base::services::acl::Account;
use slotward_node_base::services::balance::ConnectionLoad;
use slotward_node_base::services::clients::{Client, mark};
use slotward_node_base::services::pubsub::Mailbox;
use slotward_resp::Protocol;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::oneshot;

use crate::execution::conn::{Conn, ReplyMode};
use crate::execution::in_sync::WriteAcks;

/// Asks a worker to take over a connection.
pub struct Invitation {
    /// The entry in the client list.
    pub client: Arc<Client>,
    /// Signals that the worker can receive the client's push messages.
    pub ready: oneshot::Sender<()>,
    /// Closed without a value if the connection stays where it is.
    pub arrival: oneshot::Receiver<MovedConnection>,
}

/// A connection between two workers.
pub struct MovedConnection {
    /// The socket.
    pub socket: AcceptedSocket,
    /// Input that was received but not executed.
    pub unread: Vec<u8>,
    /// What the client has set on the connection.
    pub options: ConnOptions,
}

/// The fields of a [`Conn`] that last from one command to the next.
pub struct ConnOptions {
    db: DbIndex,
    protocol: Protocol,
    account: Option<Arc<Account>>,
    readonly: bool,
    reply_mode: ReplyMode,
    staleness_max: Option<Millis>,
    write_acks: WriteAcks,
    last_write: ReplOffset,
    last_command: u16,
    fieldsets: Fieldsets,
    no_touch: bool,
    load: ConnectionLoad,
}

impl Conn {
    /// Whether [`ConnOptions`] are all of the connection's state. Call between batches.
    pub fn is_movable(&self) -> bool {
        // Every field is named, so that a new one cannot be lost unnoticed.
        let Conn {
            client,
            asking,
            fence,
            transaction,
            watched,
            pending_replies,
            closing,
            takeover,
            replconf,
            debug,
            blocked,
            mailbox,
            receives_pushes,
            output_buffer,
            tracking,
            proxy,
            reservation,
            // Taken along.
            db: _,
            protocol: _,
            account: _,
            readonly: _,
            reply_mode: _,
            staleness_max: _,
            write_acks: _,
            last_write: _,
            last_command: _,
            fieldsets: _,
            no_touch: _,
            load: _,
            // Derived, or in use only during a batch.
            permissions: _,
            pending_reply_count: _,
            awaits_in_sync: _,
            reply_offset: _,
            has_written: _,
            pending_effects: _,
            paced_write: _,
            undo: _,
            speculation: _,
            loads: _,
            script: _,
            script_micros: _,
            exec_requested: _,
            deferred_replicaof: _,
            cluster_change: _,
            unserved_slots: _,
            is_push_reply: _,
            has_published: _,
            throttle: _,
            large_request: _,
            slow_command: _,
            reply_memory: _,
        } = self;
        // Other threads address push messages to a worker.
        let has_pushes = *receives_pushes
            || tracking.is_some()
            || mailbox.has_messages()
            || client.has_flag(mark::MAINTENANCE)
            || client.is_pinned();
        let is_between_requests = !asking
            && transaction.is_none()
            && watched.is_empty()
            && blocked.is_none()
            && pending_replies.is_none()
            && output_buffer.is_none()
            && debug.is_none();
        let is_plain_client =
            fence.is_none() && replconf.is_none() && proxy.is_none() && reservation.is_none();
        !has_pushes && is_between_requests && is_plain_client && !closing && takeover.is_none()
    }

    /// Ends the connection on this worker.
    pub fn into_options(self) -> ConnOptions {
        ConnOptions {
            db: self.db,
            protocol: self.protocol,
            account: self.account,
            readonly: self.readonly,
            reply_mode: self.reply_mode,
            staleness_max: self.staleness_max,
            write_acks: self.write_acks,
            last_write: self.last_write,
            last_command: self.last_command,
            fieldsets: self.fieldsets,
            no_touch: self.no_touch,
            load: self.load,
        }
    }
}

impl ConnOptions {
    /// Continues the connection on the mailbox's worker.
    pub fn into_conn(self, mailbox: Rc<Mailbox>) -> Conn {
        Conn {
            db: self.db,
            protocol: self.protocol,
            readonly: self.readonly,
            reply_mode: self.reply_mode,
            staleness_max: self.staleness_max,
            write_acks: self.write_acks,
            last_write: self.last_write,
            last_command: self.last_command,
            fieldsets: self.fieldsets,
            no_touch: self.no_touch,
            load: self.load,
            ..Conn::with_mailbox(mailbox, self.account)
        }
    }
}
