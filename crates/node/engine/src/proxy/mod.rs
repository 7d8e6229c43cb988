//! The proxy ports, which make a group or a cluster look like one server. See
//! docs/internals/proxy.md.
//!
//! A non-clustered group only needs the [`relay`]. In a cluster, the [`entry`] queues a client's
//! commands in its [`session`], and [`forwarding`] sends them over a [`link`] to the [`owner`].
//! Notifications and invalidations come back over [`feeds`].

mod connect;
mod delivery;
mod entry;
pub mod feeds;
pub mod forwarding;
pub mod header;
mod link;
mod owner;
pub mod peers;
mod pool;
pub mod relay;
mod session;
mod transaction;
mod written;

use std::time::Duration;

use slotward_client::TOOL_NAME;
use slotward_clients::proxy::Endpoint;
use slotward_clients::registry::mark;
use slotward_config::Settings;
use slotward_proxy::CommandOrder;
use slotward_resp::Args;
use slotward_types::Slot;

use crate::connection::Conn;
use crate::connection::session::ClientSession;
use crate::pipeline::context::{ExecutionContext, Flow};
use crate::pipeline::prepare::{PreparedCommand, slots_of};
use session::Session;

pub use owner::SegmentState;
pub(crate) use pool::LinkPool;

/// How long a client waits for an unavailable node, or for its successor.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay between attempts.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(10);

/// A connection's part in forwarding.
pub enum ProxyState {
    /// A client of a cluster's proxy port.
    Entry(Session),
    /// A link from an entry.
    Owner(SegmentState),
}

impl Conn {
    /// Sets up a connection that a cluster node accepted on a proxy port.
    pub fn start_proxy_session(&mut self, endpoint: Endpoint) {
        self.caller.readonly = endpoint == Endpoint::Reader;
        self.caller.client.set_flag(mark::READER, self.caller.readonly);
        self.caller.client.set_flag(mark::PROXY_CLIENT, true);
        self.session.proxy = Some(Box::new(ProxyState::Entry(Session::new(endpoint))));
    }
}

impl ClientSession {
    /// Whether the client sees the cluster as a single server.
    #[inline]
    pub fn is_proxy_client(&self) -> bool {
        matches!(self.proxy.as_deref(), Some(ProxyState::Entry(_)))
    }

    /// Whether commands wait to be forwarded.
    #[inline]
    pub fn must_forward(&self) -> bool {
        matches!(self.proxy.as_deref(), Some(ProxyState::Entry(session)) if !session.window.pipeline.is_empty())
    }

    /// Stops watching keys at another node.
    pub fn end_remote_watch(&mut self) {
        if let Some(ProxyState::Entry(session)) = self.proxy.as_deref_mut() {
            session.watch = None;
        }
    }

    /// Overrides `proxy-order`. Any other client's commands run in order anyway.
    pub fn set_command_order(&mut self, order: Option<CommandOrder>) {
        if self.is_proxy_client() {
            self.proxy_entry().order = order;
        }
    }

    fn command_order(&mut self, settings: &Settings) -> CommandOrder {
        self.proxy_entry().order.unwrap_or_else(|| {
            // The tools work on bulks of independent keys.
            if self.client.names.lock().name == TOOL_NAME {
                return CommandOrder::Slot;
            }
            CommandOrder::parse(settings.proxy_order.as_bytes()).expect("the setting is valid")
        })
    }

    fn proxy_entry(&mut self) -> &mut Session {
        match self.proxy.as_deref_mut() {
            Some(ProxyState::Entry(session)) => session,
            _ => unreachable!("the connection is a proxy client"),
        }
    }
}

impl ExecutionContext<'_> {
    /// Handles a command of a proxy client or a link. Returns `None` if it runs as usual.
    #[inline(never)]
    pub(crate) fn intercept(
        &mut self,
        prepared: &PreparedCommand,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Option<Flow> {
        let slots = slots_of(prepared, slots);
        if self.session.is_proxy_client() {
            self.intercept_at_entry(prepared.lookup(), argv, slots)
        } else {
            self.intercept_at_owner(prepared.lookup(), argv, slots)
        }
    }

    /// Arranges a retry of a command that was refused with `error`. Returns `None` if the client
    /// must get the error.
    pub(crate) fn retry_through_proxy(&mut self, error: &str) -> Option<Flow> {
        // A running transaction or script may already have written.
        if self.session.proxy.is_none() || self.unit.is_atomic() {
            return None;
        }
        let rejection = self.rejection_for(error)?;
        if self.session.is_proxy_client() {
            self.session.proxy_entry().on_local_rejection().then_some(Flow::Outdated)
        } else {
            Some(self.reject_segment(&rejection))
        }
    }
}
