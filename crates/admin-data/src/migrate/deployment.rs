//! The connections to one side of a migration.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use slotward_admin_client::access::{Access, Topology};
use slotward_admin_client::client::{Client, ClientError, connect_tcp, has_reply};
use slotward_deployment::{Pipeline, Redirect, Request, Transport, route_blocking};
use slotward_resp::known_error::root_cause;
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_types::Slot;

use super::discovery::{Master, is_sentinel};
use super::method::Method;
use crate::backup::restore::preflight;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest expected rate of `DUMP` and `RESTORE`, which extends the timeout.
const BYTES_PER_SECOND: usize = 2 << 20;

/// A failure that may go away without the operator's help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unavailable(pub(super) String);

pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ClientError::Unreachable(..) | ClientError::Io(..)) => true,
        Some(ClientError::ErrorReply(_, text)) => is_transient_reply(text),
        _ => error.is::<Unavailable>(),
    }
}

/// Whether a server does not offer a command, or not to this user. Each service words that differently.
pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    has_reply(error, &|text| {
        !is_transient_reply(text)
            && !ErrorCode::of(text).is_login_failure()
            && !KnownError::ProxyPort.matches(text)
    })
}

fn is_transient_reply(text: &str) -> bool {
    let cause = root_cause(text);
    ErrorCode::of(cause).is_transient() || KnownError::WaitOnReplica.matches(cause)
}

struct Link {
    client: Client,
    socket: TcpStream,
    db: u16,
}

impl Link {
    fn set_timeout(&self, timeout: Duration) -> std::io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))?;
        self.socket.set_write_timeout(Some(timeout))
    }
}

pub(super) struct Deployment {
    pub(super) access: Access,
    /// The nodes or sentinels to ask for the topology, in order.
    pub(super) seeds: Vec<String>,
    pub(super) group: Option<String>,
    sentinel_password: Option<String>,
    pub(super) is_cluster: bool,
    /// How a source is read.
    pub(super) method: Method,
    pub(super) masters: Vec<Master>,
    /// The index of each slot's master.
    pub(super) owners: Vec<u16>,
    /// Every node that has been seen as a master or replica.
    pub(super) members: BTreeSet<String>,
    /// The name of the connections, by which other migrations recognize this one.
    pub(super) client_name: String,
    /// The number of pipelines with an unknown outcome.
    pub(super) broken_pipelines: u64,
    /// Whether a connection was replaced since the last poll, so that its node may have restarted.
    pub(super) has_reconnected: bool,
    /// Whether `CLUSTER NODES` is refused.
    pub(super) hides_topology: bool,
    /// The topology that redirects have shown, and when.
    pub(super) probed_topology: Option<(Instant, Topology)>,
    /// Whether `MEMORY USAGE` is refused.
    pub(super) hides_sizes: bool,
    links: HashMap<String, Link>,
}

impl Deployment {
    pub(super) fn connect(
        access: Access,
        group: Option<String>,
        sentinel_password: Option<String>,
        client_name: String,
    ) -> anyhow::Result<Deployment> {
        let mut new = Deployment {
            seeds: access.seeds().to_vec(),
            access,
            group,
            sentinel_password,
            is_cluster: false,
            method: Method::default(),
            masters: Vec::new(),
            owners: vec![0; Slot::COUNT.into()],
            broken_pipelines: 0,
            has_reconnected: false,
            members: BTreeSet::new(),
            client_name,
            hides_topology: false,
            probed_topology: None,
            hides_sizes: false,
            links: HashMap::new(),
        };
        new.refresh().map_err(|error| match error.downcast_ref() {
            Some(ClientError::ErrorReply(node, text))
                if ErrorCode::of(text) == ErrorCode::NoAuth =>
            {
                anyhow!(
                    "{node} requires a password: use redis://USER:PASSWORD@{node}, or a profile"
                )
            }
            _ => error,
        })?;
        Ok(new)
    }

    fn open(&self, address: &str) -> Result<Link, ClientError> {
        let connect = || {
            let socket = connect_tcp(address, CONNECT_TIMEOUT)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
            let client =
                Client::from_stream(address, self.access.tls().wrap(address, socket.try_clone()?)?);
            Ok(Link { client, socket, db: 0 })
        };
        let mut link =
            connect().map_err(|error| ClientError::Unreachable(address.to_owned(), error))?;
        let client = &mut link.client;
        match self.access.log_in(client).and_then(|()| client.call(&["PING"])) {
            Err(ClientError::ErrorReply(..)) if self.log_in_to_sentinel(client) => {}
            outcome => drop(outcome?),
        }
        // Both are optional. Reads should not make every key look recently used.
        for words in [["CLIENT", "SETNAME", &self.client_name], ["CLIENT", "NO-TOUCH", "ON"]] {
            match client.call(&words) {
                Err(ClientError::ErrorReply(..)) => {}
                outcome => drop(outcome?),
            }
        }
        client.set_reply_bytes_max(usize::MAX);
        Ok(link)
    }

    fn log_in_to_sentinel(&self, client: &mut Client) -> bool {
        self.sentinel_password.iter().all(|password| client.log_in("", password).is_ok())
            && client.text(&["INFO", "server"]).is_ok_and(|info| is_sentinel(&info))
    }

    fn link(&mut self, address: &str) -> Result<&mut Link, ClientError> {
        if !self.links.contains_key(address) {
            self.links.insert(address.to_owned(), self.open(address)?);
        }
        Ok(self.links.get_mut(address).expect("inserted above"))
    }

    /// Runs commands that may be repeated, because the node may have closed an idle connection.
    pub(super) fn with_client<T>(
        &mut self,
        address: &str,
        run: impl Fn(&mut Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let was_open = self.links.contains_key(address);
        let outcome = run(&mut self.link(address)?.client);
        if let Err(Some(ClientError::Io(_, error))) =
            outcome.as_ref().map_err(anyhow::Error::downcast_ref)
        {
            self.links.remove(address);
            if was_open && error.kind() != ErrorKind::TimedOut {
                self.has_reconnected = true;
                return self.with_client(address, run);
            }
        }
        outcome
    }

    pub(super) fn call(&mut self, address: &str, words: &[&str]) -> anyhow::Result<Value> {
        self.with_client(address, |client| Ok(client.call(words)?))
    }

    /// Fails if a master would refuse one of these commands with any arguments.
    pub(super) fn probe(&mut self, commands: &[&str]) -> anyhow::Result<()> {
        for master in self.addresses() {
            for command in commands {
                let words = Vec::from_iter(command.split(' '));
                self.with_client(&master, |client| Ok(preflight::probe(client, &words)?))?;
            }
        }
        Ok(())
    }

    /// Waits for the reply to `SELECT`, so that nothing runs in the wrong database.
    fn link_in(&mut self, address: &str, db: u16) -> anyhow::Result<&mut Link> {
        let link = self.link(address)?;
        if link.db != db {
            link.client
                .call(&["SELECT", &db.to_string()])
                .with_context(|| format!("cannot use database {db}"))?;
            link.db = db;
        }
        Ok(link)
    }

    pub(super) fn call_in(
        &mut self,
        address: &str,
        db: u16,
        words: &[&str],
    ) -> anyhow::Result<Value> {
        let reply = self.link_in(address, db).and_then(|link| Ok(link.client.call(words)?));
        reply.inspect_err(|_| drop(self.links.remove(address)))
    }

    /// Runs each request at most once, on all masters concurrently. `value_bytes` is the expected size
    /// of the values. Permanent errors are returned as replies.
    pub(super) fn run(
        &mut self,
        db: u16,
        requests: &[Request],
        value_bytes: usize,
    ) -> anyhow::Result<Vec<Value>> {
        let timeout = REPLY_TIMEOUT + Duration::from_secs((value_bytes / BYTES_PER_SECOND) as u64);
        let mut batch = Batch { deployment: self, db, timeout };
        let replies = route_blocking(&mut batch, requests)?;
        if replies.iter().filter_map(Value::error_code).any(ErrorCode::is_redirect) {
            return Err(
                Unavailable("the nodes disagree about the owner of a slot".to_owned()).into()
            );
        }
        Ok(replies)
    }

    /// Sends all pipelines before it reads any reply, so that the masters work concurrently.
    fn exchange(
        &mut self,
        db: u16,
        pipelines: &[Pipeline<'_, Request>],
        timeout: Duration,
    ) -> anyhow::Result<Vec<Vec<Value>>> {
        for pipeline in pipelines {
            let link = self.link_in(&pipeline.address, db)?;
            link.set_timeout(timeout)?;
            link.client.send(&pipeline.encode())?;
        }
        let mut outcomes = Vec::new();
        for pipeline in pipelines {
            let link = self.link(&pipeline.address)?;
            let replies = (0..pipeline.reply_count()).map(|_| link.client.receive_value());
            outcomes.push(pipeline.outcomes(replies.collect::<Result<_, _>>()?));
            link.set_timeout(REPLY_TIMEOUT)?;
        }
        Ok(outcomes)
    }
}

/// The transport for one call of [`Deployment::run`].
struct Batch<'d> {
    deployment: &'d mut Deployment,
    db: u16,
    timeout: Duration,
}

impl Transport for Batch<'_> {
    type Request = Request;
    type Error = anyhow::Error;

    fn owner(&self, request: &Request) -> anyhow::Result<Cow<'_, str>> {
        let master = self.deployment.owners[request.slot().index()];
        Ok(self.deployment.masters[usize::from(master)].address().into())
    }

    async fn follow(&mut self, redirect: Redirect) -> anyhow::Result<Option<String>> {
        self.deployment.probed_topology = None;
        Ok(Some(redirect.address))
    }

    /// A transient error other than a redirect ends the call. The migration retries it after it has
    /// checked both sides for a failover.
    async fn send(&mut self, pipelines: &[Pipeline<'_, Request>]) -> anyhow::Result<Vec<Value>> {
        let outcomes =
            self.deployment.exchange(self.db, pipelines, self.timeout).inspect_err(|_| {
                // Unread replies would be taken for those of later requests.
                self.deployment.links.clear();
                self.deployment.broken_pipelines += 1;
            })?;
        for (pipeline, replies) in pipelines.iter().zip(&outcomes) {
            for reply in replies {
                if let Value::Error(text) = reply
                    && is_transient_reply(text)
                    && !ErrorCode::of(text).is_redirect()
                {
                    return Err(
                        ClientError::ErrorReply(pipeline.address.clone(), text.clone()).into()
                    );
                }
            }
        }
        Ok(outcomes.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aborted_transaction_is_classified_by_its_cause() {
        let is_transient = |cause| {
            is_transient_reply(&format!("EXECABORT Transaction discarded because of: {cause}"))
        };
        assert!(is_transient("CLUSTERDOWN The cluster is down"));
        assert!(!is_transient("NOPERM No permissions to access a key"));
    }
}
