//! Per-connection state.

use std::collections::BTreeSet;

use slotward_commands::{CommandId, TrackingOptions};
use slotward_resp::Protocol;
use slotward_topology::Viewpoint;

/// One client's connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// `CLIENT ID`.
    pub(crate) id: u64,
    /// The client's address.
    pub(crate) address: String,
    /// The address that the client has connected to.
    pub(crate) local_address: String,
    /// Determines which addresses are reported to the client.
    pub(crate) viewpoint: Viewpoint,
    /// `CLIENT SETNAME`.
    pub(crate) name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub(crate) library: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub(crate) library_version: String,
    /// The RESP version.
    pub(crate) protocol: Protocol,
    /// The authenticated user. An unauthenticated client can only log in.
    pub(crate) user: Option<Box<[u8]>>,
    /// Whether the connection is beyond `maxclients`, and so may not subscribe.
    pub(crate) is_reserved: bool,
    /// Whether protected mode applies: the client is on another host, and has no certificate.
    pub(crate) is_untrusted: bool,
    /// The current or last command.
    pub(crate) last_command: Option<CommandId>,
    /// `CLIENT REPLY`.
    pub(crate) reply_mode: ReplyMode,
    /// `CLIENT NO-EVICT`.
    pub(crate) is_no_evict: bool,
    /// `CLIENT TRACKING`.
    pub(crate) tracking: Option<TrackingOptions>,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub(crate) is_caching_set: bool,
    /// `SUBSCRIBE`.
    pub(crate) channels: BTreeSet<Vec<u8>>,
    /// `PSUBSCRIBE`.
    pub(crate) patterns: BTreeSet<Vec<u8>>,
}

impl Session {
    /// Whether the client has any subscriptions.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions() > 0
    }

    /// The number of subscribed channels and patterns.
    pub(crate) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Restores the initial state.
    pub(crate) fn reset(&mut self, user: Option<Box<[u8]>>) {
        let Session { id, address, local_address, viewpoint, is_reserved, is_untrusted, .. } =
            std::mem::take(self);
        *self = Session {
            id,
            address,
            local_address,
            viewpoint,
            user,
            is_reserved,
            is_untrusted,
            ..Session::default()
        };
    }
}

/// The state of `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The current command is `CLIENT REPLY SKIP`.
    SkipNext,
    /// The current command follows it.
    Skip,
}

impl ReplyMode {
    /// The mode in which the next command starts.
    pub(super) fn next(self) -> ReplyMode {
        match self {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            mode => mode,
        }
    }
}
