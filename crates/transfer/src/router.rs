//! The connections to the masters of a deployment.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::time::{Duration, Instant};

use slotward_client::{RespClient, Security};
use slotward_deployment::{Pipeline, Redirect, Request, Transport, route};
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_tls::Wire;
use slotward_types::host_port;
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::discovery::{Layout, discover};
use crate::memory::NodeMemory;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one pipeline, which may carry the largest value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long rejected commands are retried. Covers a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Below the shortest idle `timeout` of a server.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);

pub(crate) type Link = RespClient<Wire>;

/// How to connect to a deployment.
#[derive(Clone)]
pub struct Endpoint {
    /// Any of its nodes, as `HOST:PORT`.
    pub seeds: Vec<String>,
    /// Transport security.
    pub security: Security,
    /// The user name, which may be empty, and the password.
    pub login: Option<(Vec<u8>, Vec<u8>)>,
    /// The database number.
    pub db: u32,
    /// The largest value to hold in memory.
    pub value_bytes_max: usize,
}

/// A command whose first argument is its key. `name` may include a subcommand.
pub(crate) fn key_command(name: &str, key: &[u8], arguments: &[&[u8]]) -> Request {
    let name = name.split(' ').map(str::as_bytes);
    let words: Vec<_> = name.chain([key]).chain(arguments.iter().copied()).collect();
    Request::new(key, &words)
}

/// Connections to the masters of a deployment.
pub struct Router {
    pub(crate) endpoint: Endpoint,
    pub(crate) layout: Layout,
    /// With the time of their last use.
    links: HashMap<String, (Link, Instant)>,
    /// The nodes to which a connection has broken.
    pub(crate) broken: BTreeSet<String>,
    pub(crate) reply_timeout: Duration,
}

impl Router {
    /// Connects and discovers the masters.
    ///
    /// # Errors
    /// If no seed is reachable, or the login fails.
    pub async fn connect(endpoint: Endpoint) -> Result<Router, Error> {
        let mut router = Router {
            endpoint,
            layout: Layout::default(),
            links: HashMap::new(),
            broken: BTreeSet::new(),
            reply_timeout: REPLY_TIMEOUT,
        };
        router.refresh().await?;
        Ok(router)
    }

    pub(crate) async fn refresh(&mut self) -> Result<(), Error> {
        let mut failure = Error::Unavailable("no node is specified".to_owned());
        for address in [self.masters(), self.endpoint.seeds.clone()].concat() {
            let attempt =
                async { discover(&mut self.endpoint.log_in(&address).await?, &address).await };
            match timeout(2 * CONNECT_TIMEOUT, attempt).await {
                Ok(Ok(layout)) => {
                    self.layout = layout;
                    return Ok(());
                }
                Ok(Err(error @ Error::Reply(_))) => return Err(error),
                Ok(Err(error)) => failure = error,
                Err(elapsed) => failure = Error::Connection(address, elapsed.into()),
            }
        }
        Err(failure)
    }

    pub(crate) fn masters(&self) -> Vec<String> {
        self.layout.masters.iter().map(|master| master.address.clone()).collect()
    }

    /// Sends a command to one node. An error reply is returned as a value.
    pub(crate) async fn call(&mut self, address: &str, words: &[&[u8]]) -> Result<Value, Error> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().copied());
        Ok(self.exchange(address, &bytes, 1).await?.remove(0))
    }

    /// Sends a command to every master.
    pub(crate) async fn broadcast(&mut self, words: &[&[u8]]) -> Result<Vec<Value>, Error> {
        let mut replies = Vec::new();
        for address in self.masters() {
            replies.push(self.call(&address, words).await?);
        }
        Ok(replies)
    }

    /// The number of keys in the database, if available.
    pub(crate) async fn total_keys(&mut self) -> Option<u64> {
        let sizes = self.broadcast(&[b"DBSIZE"]).await.ok()?;
        sizes.iter().map(|size| size.as_integer().map(i64::unsigned_abs)).sum()
    }

    /// A node's memory, which counts as unlimited if the user may not run `INFO`.
    pub(crate) async fn memory(&mut self, address: &str) -> Result<NodeMemory, Error> {
        let info = match self.call(address, &[b"INFO"]).await? {
            Value::Error(_) => Value::Null,
            info => info,
        };
        Ok(NodeMemory::new(address, info.as_str().unwrap_or_default()))
    }

    /// The memory of every master.
    pub(crate) async fn memories(&mut self) -> Result<Vec<NodeMemory>, Error> {
        let mut all = Vec::new();
        for address in self.masters() {
            all.push(self.memory(&address).await?);
        }
        Ok(all)
    }

    /// Runs commands that are safe to repeat, and repeats them if a connection breaks.
    pub(crate) async fn read(&mut self, requests: &[Request]) -> Result<Vec<Value>, Error> {
        let started = Instant::now();
        loop {
            match self.run(requests).await {
                Err(Error::Connection(_, error))
                    if error.kind() != io::ErrorKind::FileTooLarge
                        && started.elapsed() < RETRY_TIMEOUT =>
                {
                    sleep(RETRY_INTERVAL).await;
                    self.refresh().await?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Runs each command at most once. Redirects may change their order.
    pub(crate) async fn run(&mut self, requests: &[Request]) -> Result<Vec<Value>, Error> {
        let replies = route(self, requests).await?;
        for reply in &replies {
            if let Value::Error(text) = reply
                && ErrorCode::of(text).is_retryable()
            {
                return Err(Error::Reply(text.clone()));
            }
        }
        Ok(replies)
    }

    /// Reconnecting later instead would hide that a master has restarted.
    async fn ping_idle_links(&mut self) -> Result<(), Error> {
        for address in self.masters() {
            if self.links.get(&address).is_some_and(|(_, used)| used.elapsed() > KEEPALIVE_INTERVAL)
            {
                self.call(&address, &[b"PING"]).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn master_of(&self, slot: u16) -> Result<&String, Error> {
        let has_slot = |&(first, last): &(u16, u16)| (first..=last).contains(&slot);
        let owner = self.layout.masters.iter().find(|master| master.slots.iter().any(has_slot));
        owner
            .map(|master| &master.address)
            .ok_or_else(|| Error::Unavailable(format!("slot {slot} has no master")))
    }

    /// Sends encoded commands to one node, and reads `count` replies.
    pub(crate) async fn exchange(
        &mut self,
        address: &str,
        bytes: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, Error> {
        let mut link = match self.links.remove(address) {
            Some((link, _)) => link,
            None => self.endpoint.open_database(address).await?,
        };
        let replies = timeout(self.reply_timeout, link.pipeline(bytes, count)).await;
        let replies = replies.map_err(io::Error::from).flatten().map_err(|error| {
            self.broken.insert(address.to_owned());
            let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
            let error =
                if is_closed { io::Error::other("the connection was closed") } else { error };
            Error::Connection(address.to_owned(), error)
        })?;
        if replies.first().and_then(Value::error_code) == Some(ErrorCode::NoAuth) {
            return Err(Error::Reply(format!("NOAUTH {address} requires a password")));
        }
        self.links.insert(address.to_owned(), (link, Instant::now()));
        Ok(replies)
    }
}

impl Transport for Router {
    type Request = Request;
    type Error = Error;

    fn owner(&self, request: &Request) -> Result<Cow<'_, str>, Error> {
        self.master_of(request.slot().get()).map(Cow::from)
    }

    async fn send(&mut self, pipelines: &[Pipeline<'_, Request>]) -> Result<Vec<Value>, Error> {
        self.ping_idle_links().await?;
        let mut outcomes = Vec::new();
        for pipeline in pipelines {
            let bytes = pipeline.encode();
            let replies = self.exchange(&pipeline.address, &bytes, pipeline.reply_count()).await?;
            outcomes.extend(pipeline.outcomes(replies));
        }
        Ok(outcomes)
    }

    /// `MOVED` leads to a refresh instead. Commands for all masters, such as `WAIT`, must use the
    /// same connections as the writes, so the layout has to name the new owner.
    async fn follow(&mut self, redirect: Redirect) -> Result<Option<String>, Error> {
        Ok(redirect.is_ask.then_some(redirect.address))
    }

    fn retry_timeout(&self) -> Duration {
        RETRY_TIMEOUT
    }

    async fn prepare_retry(&mut self, delay: Duration) -> Result<(), Error> {
        sleep(delay).await;
        self.refresh().await
    }
}

impl Endpoint {
    async fn log_in(&self, address: &str) -> Result<Link, Error> {
        let broken = |error| Error::Connection(address.to_owned(), error);
        let (host, port) = host_port::parse(address)
            .ok_or_else(|| broken(io::Error::other("expected HOST:PORT")))?;
        let wire = timeout(CONNECT_TIMEOUT, self.security.connect(host, port)).await;
        let wire = wire.map_err(io::Error::from).flatten().map_err(broken)?;
        let mut link =
            RespClient::new(wire, CONNECT_TIMEOUT).with_max_reply_bytes(self.value_bytes_max);
        if let Some((user, password)) = &self.login
            && let Some(refusal) = link.log_in_if_required(user, password).await.map_err(broken)?
        {
            return Err(Error::Reply(format!("{refusal} (node {address}).")));
        }
        link.request(slotward_client::NAME_TOOL).await.map_err(broken)?;
        Ok(link)
    }

    async fn open_database(&self, address: &str) -> Result<Link, Error> {
        let mut link = self.log_in(address).await?;
        if self.db != 0 {
            let reply = link.request(&["SELECT", &self.db.to_string()]).await;
            checked(reply.map_err(|error| Error::Connection(address.to_owned(), error))?)?;
        }
        Ok(link)
    }
}

pub(crate) fn checked(reply: Value) -> Result<Value, Error> {
    match reply {
        Value::Error(text) => Err(Error::Reply(text)),
        reply => Ok(reply),
    }
}

/// Looks up a name in an array of alternating names and values.
pub(crate) fn lookup<'v>(reply: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = reply.as_array()?.as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
}
