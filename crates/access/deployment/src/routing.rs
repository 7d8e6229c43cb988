//! Sends requests to the owners of their slots, follows redirects and retries.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotward_resp::{ErrorCode, Value};
use slotward_types::Backoff;

use crate::request::{Pipeline, Queued};
use crate::{Connector, Deployment, Error, Redirect, Refusal, Request};

/// After this many redirects in a row, the nodes disagree about the slot, and need time to settle.
pub(crate) const REDIRECTS_MAX: usize = 5;
/// A stale topology needs hardly any wait, and a failover takes at least tens of milliseconds.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// Where requests go first.
#[derive(Clone, Copy)]
enum Start<'a> {
    Owner { db: u32 },
    Node(&'a str),
}

/// A request that has no final reply yet.
struct Pending {
    index: usize,
    /// Where the last redirect pointed. `None` stands for the [`Start`].
    target: Option<String>,
    is_asking: bool,
    redirects: usize,
}

impl Pending {
    fn new(index: usize) -> Pending {
        Pending { index, target: None, is_asking: false, redirects: 0 }
    }
}

impl<C: Connector> Deployment<C> {
    /// Runs each request at most once, and returns the replies in the order of the requests. Redirects
    /// may change the order in which they run.
    ///
    /// A request that is still rejected at the retry timeout has the last rejection as its reply.
    ///
    /// # Errors
    /// See [`Error`]. Any of the requests may then have run.
    pub async fn run<R: Borrow<Request>>(
        &mut self,
        db: u32,
        requests: &[R],
    ) -> Result<Vec<Value>, Error<C::Error>> {
        self.route(Start::Owner { db }, requests).await
    }

    /// Like [`Deployment::run`], but starts at this node, and so needs no topology. The requests run
    /// in the database that the connector has selected.
    pub async fn run_at(
        &mut self,
        address: &str,
        requests: &[Request],
    ) -> Result<Vec<Value>, Error<C::Error>> {
        self.route(Start::Node(address), requests).await
    }

    async fn route<R: Borrow<Request>>(
        &mut self,
        start: Start<'_>,
        requests: &[R],
    ) -> Result<Vec<Value>, Error<C::Error>> {
        let db = if let Start::Owner { db } = start { Some(db) } else { None };
        // The first attempt may be slow, and must not use up the time for retries.
        let mut first_reply_at = None;
        let mut backoff = BACKOFF;
        let mut replies = vec![Value::Null; requests.len()];
        let mut pending: Vec<Pending> = (0..requests.len()).map(Pending::new).collect();
        while !pending.is_empty() {
            let pipelines = self.group_by_node(start, requests, &pending)?;
            let received = self.send(db, &pipelines).await?;
            let senders = self.store_replies(&pipelines, received, &mut replies)?;

            let waited = first_reply_at.get_or_insert_with(Instant::now).elapsed();
            let may_retry = waited < self.policy.retry_timeout;
            let mut must_wait = false;
            for Pending { index, redirects, .. } in std::mem::take(&mut pending) {
                let reply = &replies[index];
                if redirects < REDIRECTS_MAX
                    && let Some(redirect) =
                        Redirect::parse(reply, &pipelines[senders[index]].address)
                    && let Some(target) = self.connector.follow(&redirect).await?
                {
                    let is_asking = redirect.is_ask;
                    if !is_asking {
                        self.moved.insert(redirect.slot, target.clone());
                    }
                    let redirects = redirects + 1;
                    pending.push(Pending { index, target: Some(target), is_asking, redirects });
                } else if may_retry && reply.error_code().is_some_and(ErrorCode::is_retryable) {
                    pending.push(Pending::new(index));
                    must_wait = true;
                }
            }
            if must_wait
                && let Some(topology) =
                    self.connector.prepare_retry(backoff.next_delay(), &self.topology).await?
            {
                self.set_topology(topology);
            }
        }
        Ok(replies)
    }

    fn group_by_node<'r, R: Borrow<Request>>(
        &self,
        start: Start<'_>,
        requests: &'r [R],
        pending: &[Pending],
    ) -> Result<Vec<Pipeline<'r>>, Error<C::Error>> {
        let mut by_node = BTreeMap::<&str, Vec<_>>::new();
        for &Pending { index, ref target, is_asking, .. } in pending {
            let request: &Request = requests[index].borrow();
            let address = match (target, start) {
                (Some(target), _) => target.as_str(),
                (None, Start::Node(address)) => address,
                (None, Start::Owner { .. }) => {
                    self.master_of(request.slot())
                        .ok_or(Error::<C::Error>::NoMaster(request.slot()))?
                }
            };
            by_node.entry(address).or_default().push(Queued { request, is_asking, index });
        }
        let pipelines = by_node
            .into_iter()
            .map(|(address, requests)| Pipeline { address: address.to_owned(), requests });
        Ok(pipelines.collect())
    }

    /// Puts each reply at its request's index. Returns the pipeline that carried each request.
    fn store_replies(
        &self,
        pipelines: &[Pipeline<'_>],
        received: Vec<Vec<Value>>,
        replies: &mut [Value],
    ) -> Result<Vec<usize>, Error<C::Error>> {
        let mut senders = vec![0; replies.len()];
        for (sender, (pipeline, received)) in pipelines.iter().zip(received).enumerate() {
            for (queued, reply) in pipeline.requests.iter().zip(received) {
                if let Value::Error(text) = &reply
                    && self.policy.ends_call.is_some_and(|ends_call| ends_call(text))
                {
                    let address = pipeline.address.clone();
                    return Err(Error::Refused(Refusal { address, text: text.clone() }));
                }
                replies[queued.index] = reply;
                senders[queued.index] = sender;
            }
        }
        Ok(senders)
    }
}
