//! How a transfer connects to a deployment, and which of its commands it repeats.

use std::io;
use std::time::{Duration, Instant};

use slotward_client::{RespClient, Security};
use slotward_deployment::discovery::{DiscoveryError, discover};
use slotward_deployment::{Connector, Deployment, Policy, Redirect, Request, Topology};
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_tls::Wire;
use slotward_types::{Slot, host_port};
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::memory::NodeMemory;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one pipeline, which may carry the largest value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long rejected commands are retried. Covers a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Below the shortest idle `timeout` of a server.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);

type Link = RespClient<Wire>;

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
    pub(crate) deployment: Deployment<TransferConnector>,
}

pub(crate) struct TransferConnector {
    endpoint: Endpoint,
    pub(crate) reply_timeout: Duration,
}

impl Router {
    /// Connects and discovers the masters.
    ///
    /// # Errors
    /// If no seed is reachable, or the login fails.
    pub async fn connect(endpoint: Endpoint) -> Result<Router, Error> {
        let connector = TransferConnector { endpoint, reply_timeout: REPLY_TIMEOUT };
        let policy = Policy {
            retry_timeout: RETRY_TIMEOUT,
            keepalive: Some(KEEPALIVE_INTERVAL),
            ..Policy::default()
        };
        let mut router = Router { deployment: Deployment::new(connector, policy) };
        router.refresh().await?;
        Ok(router)
    }

    pub(crate) async fn refresh(&mut self) -> Result<(), Error> {
        let topology = self.endpoint().discover(self.topology()).await?;
        self.deployment.set_topology(topology);
        Ok(())
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.deployment.connector.endpoint
    }

    pub(crate) fn topology(&self) -> &Topology {
        self.deployment.topology()
    }

    pub(crate) fn masters(&self) -> Vec<String> {
        self.topology().masters()
    }

    /// Sends a command to one node. An error reply is returned as a value.
    pub(crate) async fn call(&mut self, address: &str, words: &[&[u8]]) -> Result<Value, Error> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().copied());
        Ok(self.exchange(address, bytes, 1).await?.remove(0))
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
        let replies = self.deployment.run(self.endpoint().db, requests).await?;
        for reply in &replies {
            if let Value::Error(text) = reply
                && ErrorCode::of(text).is_retryable()
            {
                return Err(Error::Reply(text.clone()));
            }
        }
        Ok(replies)
    }

    pub(crate) fn master_of(&self, slot: Slot) -> Result<&str, Error> {
        self.deployment.master_of(slot).ok_or_else(|| no_master(slot))
    }

    /// Sends encoded commands to one node, and reads `count` replies.
    pub(crate) async fn exchange(
        &mut self,
        address: &str,
        commands: Vec<u8>,
        count: usize,
    ) -> Result<Vec<Value>, Error> {
        self.deployment.link_in(address, self.endpoint().db).await?;
        self.deployment.exchange(address, commands, count).await
    }
}

fn no_master(slot: Slot) -> Error {
    Error::Unavailable(format!("slot {slot} has no master"))
}

impl From<slotward_deployment::Error<Error>> for Error {
    fn from(error: slotward_deployment::Error<Error>) -> Error {
        use slotward_deployment::Error::{Connector, NoMaster, Refused, Select};
        match error {
            Connector(error) => error,
            NoMaster(slot) => no_master(slot),
            Select { refusal, .. } | Refused(refusal) => Error::Reply(refusal.text),
        }
    }
}

impl Connector for TransferConnector {
    type Link = Link;
    type Error = Error;

    async fn open(&mut self, address: &str) -> Result<Link, Error> {
        self.endpoint.log_in(address).await
    }

    fn write_ahead(&mut self, link: &mut Link, commands: &[u8]) -> Result<(), Error> {
        link.write_ahead(commands);
        Ok(())
    }

    async fn exchange(
        &mut self,
        address: &str,
        link: &mut Link,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, Error> {
        let replies = timeout(self.reply_timeout, link.pipeline(commands, count)).await;
        let replies = replies.map_err(io::Error::from).flatten().map_err(|error| {
            let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
            let error =
                if is_closed { io::Error::other("the connection was closed") } else { error };
            Error::Connection(address.to_owned(), error)
        })?;
        if replies.first().and_then(Value::error_code) == Some(ErrorCode::NoAuth) {
            return Err(Error::Reply(format!("NOAUTH {address} requires a password")));
        }
        Ok(replies)
    }

    /// `MOVED` leads to a refresh instead. Commands for all masters, such as `WAIT`, must use the
    /// same connections as the writes, so the topology has to name the new owner.
    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, Error> {
        Ok(redirect.is_ask.then(|| redirect.address.clone()))
    }

    async fn prepare_retry(
        &mut self,
        delay: Duration,
        known: &Topology,
    ) -> Result<Option<Topology>, Error> {
        sleep(delay).await;
        self.endpoint.discover(known).await.map(Some)
    }
}

impl Endpoint {
    /// Asks the known masters, then the seeds, until one of them answers.
    async fn discover(&self, known: &Topology) -> Result<Topology, Error> {
        let mut failure = Error::Unavailable("no node is specified".to_owned());
        for address in [known.masters(), self.seeds.clone()].concat() {
            match timeout(2 * CONNECT_TIMEOUT, self.discover_at(&address)).await {
                Ok(outcome @ (Ok(_) | Err(Error::Reply(_)))) => return outcome,
                Ok(Err(error)) => failure = error,
                Err(elapsed) => failure = Error::Connection(address.clone(), elapsed.into()),
            }
        }
        Err(failure)
    }

    async fn discover_at(&self, address: &str) -> Result<Topology, Error> {
        discover(&mut self.log_in(address).await?, address).await.map_err(|error| match error {
            DiscoveryError::Io(error) => Error::Connection(address.to_owned(), error),
            DiscoveryError::Reply(text) => Error::Reply(text),
            DiscoveryError::NoSingleMaster(_) => Error::Unavailable(error.to_string()),
        })
    }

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
}

pub(crate) fn checked(reply: Value) -> Result<Value, Error> {
    match reply {
        Value::Error(text) => Err(Error::Reply(text)),
        reply => Ok(reply),
    }
}
