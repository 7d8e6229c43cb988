//! What a connection remembers between commands.

use std::collections::BTreeSet;

use slotward_resp::Protocol;
use slotward_topology::Viewpoint;

/// One client's connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// `CLIENT ID`.
    pub(crate) id: u64,
    /// Where it comes from.
    pub(crate) address: String,
    /// Where it stands, and so how it reaches everybody.
    pub(crate) viewpoint: Viewpoint,
    /// `CLIENT SETNAME`.
    pub(crate) name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub(crate) library: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub(crate) library_version: String,
    /// The version of the protocol it speaks.
    pub(crate) protocol: Protocol,
    /// Who it is; nobody yet may only log in.
    pub(crate) user: Option<Box<[u8]>>,
    /// `SUBSCRIBE`.
    pub(crate) channels: BTreeSet<Vec<u8>>,
    /// `PSUBSCRIBE`.
    pub(crate) patterns: BTreeSet<Vec<u8>>,
}

impl Session {
    /// Whether it hears of events.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions() > 0
    }

    /// Channels and patterns together.
    pub(crate) fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Back to how it was when it connected.
    pub(crate) fn reset(&mut self, user: Option<Box<[u8]>>) {
        let (id, address) = (self.id, std::mem::take(&mut self.address));
        let viewpoint = std::mem::take(&mut self.viewpoint);
        *self = Session { id, address, viewpoint, user, ..Session::default() };
    }
}
