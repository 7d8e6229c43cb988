//! Pipelines single-key commands to their masters, and follows redirects.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::{Duration, Instant};

use slotward_client::{RespClient, Security};
use slotward_resp::{Value, encode_command};
use slotward_tls::Wire;
use slotward_types::{Slot, host_port, slot_of};
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::discovery::{Layout, discover, with_host};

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

/// An encoded command whose first argument is its key.
#[derive(Debug)]
pub(crate) struct Request {
    slot: Slot,
    pub(crate) bytes: Vec<u8>,
}

impl Request {
    pub(crate) fn new(command: &str, key: &[u8], arguments: &[&[u8]]) -> Request {
        let name = command.split(' ').map(str::as_bytes);
        let words: Vec<_> = name.chain([key]).chain(arguments.iter().copied()).collect();
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words);
        Request { slot: slot_of(key), bytes }
    }
}

/// Connections to the masters of a deployment.
pub struct Router {
    pub(crate) endpoint: Endpoint,
    pub(crate) layout: Layout,
    /// With the time of their last use.
    links: HashMap<String, (Link, Instant)>,
    /// The number of connections that have broken.
    pub(crate) disconnects: u64,
}

/// The progress of a request.
#[derive(Clone)]
enum Attempt {
    ToOwner,
    Asking(String),
    Done(Value),
}

impl Router {
    /// Connects and discovers the masters.
    ///
    /// # Errors
    /// If no seed is reachable, or the login fails.
    pub async fn connect(endpoint: Endpoint) -> Result<Router, Error> {
        let mut router =
            Router { endpoint, layout: Layout::default(), links: HashMap::new(), disconnects: 0 };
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

    /// Runs reads, and repeats them if a connection breaks.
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
        let mut attempts = vec![Attempt::ToOwner; requests.len()];
        let started = Instant::now();
        let mut delay = Duration::ZERO;
        while let Some(rejection) = self.attempt(requests, &mut attempts).await? {
            if started.elapsed() >= RETRY_TIMEOUT {
                return Err(Error::Reply(rejection));
            }
            sleep(std::mem::replace(&mut delay, RETRY_INTERVAL)).await;
            self.refresh().await?;
        }
        let replies = attempts.into_iter().map(|attempt| match attempt {
            Attempt::Done(reply) => reply,
            _ => unreachable!("no request was rejected"),
        });
        Ok(replies.collect())
    }

    /// Sends the unfinished requests. Returns an error reply if any must be retried.
    async fn attempt(
        &mut self,
        requests: &[Request],
        attempts: &mut [Attempt],
    ) -> Result<Option<String>, Error> {
        self.ping_idle_links().await?;
        let mut pipelines: BTreeMap<String, (Vec<u8>, Vec<Option<usize>>)> = BTreeMap::new();
        for (index, (request, attempt)) in requests.iter().zip(&*attempts).enumerate() {
            let address = match attempt {
                Attempt::Done(_) => continue,
                Attempt::Asking(address) => address,
                Attempt::ToOwner => self.owner(request.slot.get())?,
            };
            let (bytes, indexes) = pipelines.entry(address.clone()).or_default();
            if let Attempt::Asking(_) = attempt {
                encode_command(bytes, [&b"ASKING"[..]]);
                indexes.push(None);
            }
            bytes.extend_from_slice(&request.bytes);
            indexes.push(Some(index));
        }
        let mut rejection = None;
        for (address, (bytes, indexes)) in pipelines {
            let replies = self.exchange(&address, &bytes, indexes.len()).await?;
            for (index, reply) in indexes.into_iter().zip(replies) {
                let Some(index) = index else { continue };
                attempts[index] = match reply {
                    Value::Error(text) if is_transient(&text) => {
                        let target =
                            text.strip_prefix("ASK ").and_then(|rest| rest.split(' ').nth(1));
                        let target = target.map(|target| with_host(target, &address));
                        rejection = Some(text);
                        target.map_or(Attempt::ToOwner, Attempt::Asking)
                    }
                    reply => Attempt::Done(reply),
                };
            }
        }
        Ok(rejection)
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

    pub(crate) fn owner(&self, slot: u16) -> Result<&String, Error> {
        let has_slot = |&(first, last): &(u16, u16)| (first..=last).contains(&slot);
        let owner = self.layout.masters.iter().find(|master| master.slots.iter().any(has_slot));
        owner
            .map(|master| &master.address)
            .ok_or_else(|| Error::Unavailable(format!("slot {slot} has no master")))
    }

    async fn exchange(
        &mut self,
        address: &str,
        bytes: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, Error> {
        let mut link = match self.links.remove(address) {
            Some((link, _)) => link,
            None => self.endpoint.open_database(address).await?,
        };
        let replies = timeout(REPLY_TIMEOUT, link.pipeline(bytes, count)).await;
        let replies = replies.map_err(io::Error::from).flatten().map_err(|error| {
            self.disconnects += 1;
            let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
            let error =
                if is_closed { io::Error::other("the connection was closed") } else { error };
            Error::Connection(address.to_owned(), error)
        })?;
        if matches!(replies.first(), Some(Value::Error(text)) if text.starts_with("NOAUTH")) {
            return Err(Error::Reply(format!("NOAUTH {address} requires a password")));
        }
        self.links.insert(address.to_owned(), (link, Instant::now()));
        Ok(replies)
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
        let words: Vec<&[u8]> = match &self.login {
            None => return Ok(link),
            Some((user, password)) if user.is_empty() => vec![b"AUTH", password],
            Some((user, password)) => vec![b"AUTH", user, password],
        };
        match link.request(&words).await.map_err(broken)? {
            Value::Error(text) if !text.contains("without any password") => {
                Err(Error::Reply(format!("{text} (node {address}).")))
            }
            _ => Ok(link),
        }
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

/// Whether the command did not run, and may succeed later or on another node.
fn is_transient(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "LOADING", "READONLY", "BUSY"]
        .contains(&code)
}

pub(crate) fn checked(reply: Value) -> Result<Value, Error> {
    match reply {
        Value::Error(text) => Err(Error::Reply(text)),
        reply => Ok(reply),
    }
}

/// Looks up a name in an array of alternating names and values.
pub(crate) fn lookup<'v>(reply: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = reply.as_array()?.chunks_exact(2);
    pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
}
