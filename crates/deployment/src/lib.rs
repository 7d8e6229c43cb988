//! The cluster client of all tools: sends requests to the owners of their slots, follows redirects
//! and retries.
//!
//! A tool supplies its connections and its view of the topology as a [`Transport`], and calls
//! [`route`] or [`route_blocking`].
//!
//! **Invariant:** a request runs at most once. It is sent again only after a reply that proves that
//! it did not run. A broken connection proves nothing, so it ends the call.

mod endpoints;
mod redirect;
mod request;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use slotward_resp::{ErrorCode, Value};
use slotward_types::Backoff;

pub use endpoints::{has_host_names, use_preferred_endpoints};
pub use redirect::{Redirect, with_host};
pub use request::{Pipeline, Queued, Request};

/// After this many redirects in a row, the nodes disagree about the slot, and need time to settle.
const REDIRECTS_MAX: usize = 5;
/// A stale topology needs hardly any wait, and a failover takes at least tens of milliseconds.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// A tool's connections to the nodes, and its view of who owns which slot.
#[allow(async_fn_in_trait, reason = "whether a future is `Send` depends on the transport")]
pub trait Transport {
    /// What the tool sends, usually a [`Request`].
    type Request;
    /// A failure that ends the call.
    type Error;

    /// The address of the node that presumably serves a request.
    fn owner(&self, request: &Self::Request) -> Result<Cow<'_, str>, Self::Error>;

    /// Sends the pipelines, and returns one reply per request, in order. Error replies are values.
    async fn send(
        &mut self,
        pipelines: &[Pipeline<'_, Self::Request>],
    ) -> Result<Vec<Value>, Self::Error>;

    /// The address at which to follow a redirect. With `None`, the redirect counts as any other
    /// retryable error.
    async fn follow(&mut self, redirect: Redirect) -> Result<Option<String>, Self::Error> {
        Ok(Some(redirect.address))
    }

    /// How long rejected requests are retried. By default, they are not.
    fn retry_timeout(&self) -> Duration {
        Duration::ZERO
    }

    /// Waits for `delay`, then updates the owners. Needed only with a retry timeout.
    async fn prepare_retry(&mut self, _delay: Duration) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// A request that has no final reply yet.
struct Pending {
    index: usize,
    /// Where the last redirect pointed. `None` stands for the slot's owner.
    target: Option<String>,
    is_asking: bool,
    redirects: usize,
}

impl Pending {
    fn to_owner(index: usize) -> Pending {
        Pending { index, target: None, is_asking: false, redirects: 0 }
    }
}

/// Runs each request at most once, and returns the replies in the order of the requests. Redirects
/// may change the order in which they run.
///
/// A request that is still rejected at the retry timeout has the last rejection as its reply.
///
/// # Errors
/// If the transport fails. Any of the requests may then have run.
pub async fn route<T: Transport>(
    transport: &mut T,
    requests: &[T::Request],
) -> Result<Vec<Value>, T::Error> {
    // The first attempt may be slow, and must not use up the time for retries.
    let mut first_reply_at = None;
    let mut backoff = BACKOFF;
    let mut replies = vec![Value::Null; requests.len()];
    let mut pending: Vec<Pending> = (0..requests.len()).map(Pending::to_owner).collect();
    while !pending.is_empty() {
        let pipelines = group_by_node(transport, requests, &pending)?;
        let received = transport.send(&pipelines).await?;
        let senders = store_replies(&pipelines, received, &mut replies);

        let may_retry =
            first_reply_at.get_or_insert_with(Instant::now).elapsed() < transport.retry_timeout();
        let mut must_wait = false;
        for Pending { index, redirects, .. } in std::mem::take(&mut pending) {
            let reply = &replies[index];
            let sender = &pipelines[senders[index]].address;
            if redirects < REDIRECTS_MAX
                && let Some(redirect) = Redirect::parse(reply, sender)
            {
                let is_asking = redirect.is_ask;
                let target = transport.follow(redirect).await?;
                if target.is_some() {
                    pending.push(Pending { index, target, is_asking, redirects: redirects + 1 });
                    continue;
                }
            }
            if may_retry && reply.error_code().is_some_and(ErrorCode::is_retryable) {
                pending.push(Pending::to_owner(index));
                must_wait = true;
            }
        }
        if must_wait {
            transport.prepare_retry(backoff.next_delay()).await?;
        }
    }
    Ok(replies)
}

/// Like [`route`], for a transport that blocks instead of awaiting.
///
/// # Errors
/// As [`route`].
///
/// # Panics
/// If the transport awaits something that is not ready.
pub fn route_blocking<T: Transport>(
    transport: &mut T,
    requests: &[T::Request],
) -> Result<Vec<Value>, T::Error> {
    let routing = pin!(route(transport, requests));
    match routing.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => panic!("a blocking transport must not yield"),
    }
}

fn group_by_node<'r, T: Transport>(
    transport: &T,
    requests: &'r [T::Request],
    pending: &[Pending],
) -> Result<Vec<Pipeline<'r, T::Request>>, T::Error> {
    let mut by_node = BTreeMap::<Cow<'_, str>, Vec<_>>::new();
    for &Pending { index, ref target, is_asking, .. } in pending {
        let request = &requests[index];
        let address = match target {
            Some(target) => Cow::Borrowed(target.as_str()),
            None => transport.owner(request)?,
        };
        by_node.entry(address).or_default().push(Queued { request, is_asking, index });
    }
    let pipelines = by_node
        .into_iter()
        .map(|(address, requests)| Pipeline { address: address.into_owned(), requests });
    Ok(pipelines.collect())
}

/// Puts each reply at its request's index. Returns the pipeline that carried each request.
fn store_replies<R>(
    pipelines: &[Pipeline<'_, R>],
    received: Vec<Value>,
    replies: &mut [Value],
) -> Vec<usize> {
    let mut received = received.into_iter();
    let mut senders = vec![0; replies.len()];
    for (sender, pipeline) in pipelines.iter().enumerate() {
        for queued in &pipeline.requests {
            replies[queued.index] = received.next().expect("one reply per request");
            senders[queued.index] = sender;
        }
    }
    senders
}
