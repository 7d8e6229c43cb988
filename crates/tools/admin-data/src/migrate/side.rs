//! The source or the target of a migration: how it connects, and which failures may pass.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError, call_failure, connect_tcp, has_reply};
use slotward_deployment::{
    Connector, Deployment, Error, Policy, Redirect, Request, Topology, block_on,
};
use slotward_resp::known_error::root_cause;
use slotward_resp::{ErrorCode, KnownError, Value};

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

pub(super) struct Link {
    address: String,
    client: Client,
    socket: TcpStream,
}

impl Link {
    fn set_timeout(&self, timeout: Duration) -> Result<(), ClientError> {
        let set = self.socket.set_read_timeout(Some(timeout));
        set.and_then(|()| self.socket.set_write_timeout(Some(timeout)))
            .map_err(|error| ClientError::Io(self.address.clone(), error))
    }
}

pub(super) struct SideConnector {
    access: Access,
    sentinel_password: Option<String>,
    /// The name of the connections, by which other migrations recognize this one.
    pub(super) client_name: String,
    /// The timeout of the pipelines that are being sent.
    timeout: Duration,
    /// The topology that redirects have shown, and when.
    pub(super) probed_topology: Option<(Instant, Topology)>,
}

impl SideConnector {
    fn log_in_to_sentinel(&self, client: &mut Client) -> bool {
        self.sentinel_password.iter().all(|password| client.log_in("", password).is_ok())
            && client.text(&["INFO", "server"]).is_ok_and(|info| is_sentinel(&info))
    }
}

impl Connector for SideConnector {
    type Link = Link;
    type Error = ClientError;

    async fn open(&mut self, address: &str) -> Result<Link, ClientError> {
        let connect = || {
            let socket = connect_tcp(address, CONNECT_TIMEOUT)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
            let client =
                Client::from_stream(address, self.access.tls().wrap(address, socket.try_clone()?)?);
            Ok(Link { address: address.to_owned(), client, socket })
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

    fn write_ahead(&mut self, link: &mut Link, commands: &[u8]) -> Result<(), ClientError> {
        link.set_timeout(self.timeout)?;
        link.client.send(commands)
    }

    async fn exchange(
        &mut self,
        _: &str,
        link: &mut Link,
        _: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, ClientError> {
        let replies = (0..count).map(|_| link.client.receive_value()).collect::<Result<_, _>>()?;
        link.set_timeout(REPLY_TIMEOUT)?;
        Ok(replies)
    }

    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, ClientError> {
        self.probed_topology = None;
        Ok(Some(redirect.address.clone()))
    }
}

pub(super) struct Side {
    pub(super) access: Access,
    /// The nodes or sentinels to ask for the topology, in order.
    pub(super) seeds: Vec<String>,
    pub(super) group: Option<String>,
    pub(super) is_cluster: bool,
    /// How a source is read.
    pub(super) method: Method,
    pub(super) masters: Vec<Master>,
    /// Every node that has been seen as a master or replica.
    pub(super) members: BTreeSet<String>,
    /// The number of pipelines with an unknown outcome.
    pub(super) broken_pipelines: u64,
    /// Whether a connection was replaced since the last poll, so that its node may have restarted.
    pub(super) has_reconnected: bool,
    /// Whether `CLUSTER NODES` is refused.
    pub(super) hides_topology: bool,
    /// Whether `MEMORY USAGE` is refused.
    pub(super) hides_sizes: bool,
    /// Its shards are those of `masters`, in the same order.
    pub(super) deployment: Deployment<SideConnector>,
}

impl Side {
    pub(super) fn connect(
        access: Access,
        group: Option<String>,
        sentinel_password: Option<String>,
        client_name: String,
    ) -> anyhow::Result<Side> {
        let connector = SideConnector {
            access: access.clone(),
            sentinel_password,
            client_name,
            timeout: REPLY_TIMEOUT,
            probed_topology: None,
        };
        let policy = Policy {
            // The migration retries these itself, after it has checked both sides for a failover.
            ends_call: Some(|text| is_transient_reply(text) && !ErrorCode::of(text).is_redirect()),
            is_concurrent: true,
            ..Policy::default()
        };
        let mut new = Side {
            seeds: access.seeds().to_vec(),
            access,
            group,
            is_cluster: false,
            method: Method::default(),
            masters: Vec::new(),
            broken_pipelines: 0,
            has_reconnected: false,
            members: BTreeSet::new(),
            hides_topology: false,
            hides_sizes: false,
            deployment: Deployment::new(connector, policy),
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

    /// Has the next refresh probe the slots again.
    pub(super) fn forget_probed_topology(&mut self) {
        self.deployment.connector.probed_topology = None;
    }

    /// Runs commands that may be repeated, because the node may have closed an idle connection.
    pub(super) fn with_client<T>(
        &mut self,
        address: &str,
        run: impl Fn(&mut Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let was_open = self.deployment.is_connected(address);
        let outcome = run(&mut block_on(self.deployment.link(address))?.client);
        if let Err(Some(ClientError::Io(_, error))) =
            outcome.as_ref().map_err(anyhow::Error::downcast_ref)
        {
            self.deployment.disconnect(address);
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

    pub(super) fn call_in(
        &mut self,
        address: &str,
        db: u16,
        words: &[&str],
    ) -> anyhow::Result<Value> {
        let reply = block_on(self.deployment.link_in(address, db.into()))
            .map_err(call_failure)
            .and_then(|link| Ok(link.client.call(words)?));
        reply.inspect_err(|_| self.deployment.disconnect(address))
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
        self.deployment.connector.timeout = timeout;
        let replies = block_on(self.deployment.run(db.into(), requests));
        self.deployment.connector.timeout = REPLY_TIMEOUT;
        if matches!(replies, Err(Error::Connector(_) | Error::Select { .. })) {
            // Whatever has broken one connection has probably broken the others too.
            drop(self.deployment.take_links());
            self.broken_pipelines += 1;
        }
        let replies = replies.map_err(call_failure)?;
        if replies.iter().filter_map(Value::error_code).any(ErrorCode::is_redirect) {
            return Err(
                Unavailable("the nodes disagree about the owner of a slot".to_owned()).into()
            );
        }
        Ok(replies)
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
