//! What differs between the tools: how they connect, and what they retry.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slotward_resp::Value;

use crate::{Error, Redirect, Topology};

/// A tool's way to the nodes: its login, TLS, timeouts and error messages.
#[allow(async_fn_in_trait, reason = "whether a future is `Send` depends on the connector")]
pub trait Connector {
    /// A connection to one node.
    type Link;
    /// A failure that ends the call.
    type Error;

    /// Connects and logs in.
    async fn open(&mut self, address: &str) -> Result<Self::Link, Self::Error>;

    /// Comes before each [`Connector::exchange`]. With [`Policy::is_concurrent`], it is called for all
    /// nodes first, so a connector that writes the commands here lets the nodes work at the same time.
    fn write_ahead(&mut self, _link: &mut Self::Link, _commands: &[u8]) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Writes the commands, unless they were written ahead, and reads `count` replies. Error replies
    /// are values.
    async fn exchange(
        &mut self,
        address: &str,
        link: &mut Self::Link,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, Self::Error>;

    /// The address at which to follow a redirect. With `None`, the redirect counts as any other
    /// retryable error.
    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, Self::Error> {
        Ok(Some(redirect.address.clone()))
    }

    /// Waits for `delay`, then returns a topology to replace the known one. Needed only with a
    /// [`Policy::retry_timeout`].
    async fn prepare_retry(
        &mut self,
        _delay: Duration,
        _known: &Topology,
    ) -> Result<Option<Topology>, Self::Error> {
        Ok(None)
    }

    /// An error reply to stand in for a failure to connect or to select the database. Nothing was
    /// sent to that node yet, so the reply may be a retryable one. With `None`, the call ends.
    fn as_reply(_error: &Error<Self::Error>) -> Option<String> {
        None
    }
}

/// How a tool's requests are sent and retried. By default they only follow redirects.
#[derive(Debug, Clone, Copy, Default)]
pub struct Policy {
    /// How long rejected requests are retried.
    pub retry_timeout: Duration,
    /// Selects the error replies that end the call, before any request is redirected or retried.
    pub ends_call: Option<fn(&str) -> bool>,
    /// Whether all nodes get their requests before any reply is read.
    pub is_concurrent: bool,
    /// Whether a request waits for the replies to its `ASKING` and `MULTI`. If a pipelined `MULTI` is
    /// rejected, the commands run outside a transaction.
    pub awaits_preamble: bool,
    /// Before requests are sent, masters whose connection has been idle for this long get a `PING`.
    /// A server closes idle connections, and reconnecting would hide that it has restarted.
    pub keepalive: Option<Duration>,
}

/// Runs a call of a deployment whose connector blocks instead of awaiting.
///
/// # Panics
/// If the connector awaits something that is not ready.
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => panic!("a blocking connector must not yield"),
    }
}
