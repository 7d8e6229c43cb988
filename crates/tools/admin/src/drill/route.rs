//! Routes a client to one shard's master. It follows redirects and looks for the new master as soon
//! as the old one fails, so the measured outage is the server's and not the client's.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError, exchange};
use slotward_deployment::{Connector, Deployment, Error, Policy, Redirect, Request, block_on};
use slotward_resp::{ErrorCode, Value};

/// Period after a node's failure during which redirects to it are ignored.
const SUSPECT_PERIOD: Duration = Duration::from_millis(300);
/// Period after a node's failure during which it gets a short timeout: it may be frozen, and
/// waiting for it would delay finding its successor.
const PROBATION_PERIOD: Duration = Duration::from_secs(5);
/// Reply timeout during the probation period.
const PROBATION_TIMEOUT: Duration = Duration::from_millis(30);
/// Delay between attempts while no node serves.
const RETRY_DELAY: Duration = Duration::from_millis(3);

/// The reason a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CallError {
    /// The code of an error reply. The command was not executed.
    Refused(String),
    /// No connection: the command was not sent.
    Unreachable,
    /// The connection closed before the reply. The outcome is unknown.
    ConnectionLost,
    /// The reply timed out. The outcome is unknown.
    TimedOut,
}

impl From<Error<ClientError>> for CallError {
    fn from(error: Error<ClientError>) -> CallError {
        match error {
            Error::Connector(ClientError::ErrorReply(_, text)) => CallError::refused(&text),
            Error::Select { refusal, .. } | Error::Refused(refusal) => {
                CallError::refused(&refusal.text)
            }
            Error::Connector(ClientError::Unreachable(..)) | Error::NoMaster(_) => {
                CallError::Unreachable
            }
            Error::Connector(ClientError::Io(_, error)) if is_timeout(&error) => {
                CallError::TimedOut
            }
            Error::Connector(_) => CallError::ConnectionLost,
        }
    }
}

impl CallError {
    fn refused(reply: &str) -> CallError {
        CallError::Refused(ErrorCode::word(reply).to_owned())
    }

    /// A one-word label for error counts.
    pub(super) fn label(&self) -> &str {
        match self {
            CallError::Refused(label) => label,
            CallError::Unreachable => "unreachable",
            CallError::ConnectionLost => "lost",
            CallError::TimedOut => "timeout",
        }
    }
}

/// The result of a call.
pub(super) struct CallResult {
    /// The reply and the node that sent it.
    pub(super) outcome: Result<(Value, String), CallError>,
    /// The number of redirects followed.
    pub(super) redirects: u64,
}

/// Setup for every new connection.
#[derive(Debug, Clone, Default)]
pub(super) struct ConnectionSetup {
    /// Connection options.
    pub(super) access: Access,
    /// Whether writes wait for the in-sync replicas.
    pub(super) in_sync: bool,
}

/// A client of one shard. It never retries by itself: a drill counts every error that a client sees.
pub(super) struct Route {
    deployment: Deployment<Members>,
}

/// The shard's nodes, and which of them to try.
struct Members {
    nodes: Vec<String>,
    setup: ConnectionSetup,
    timeout: Duration,
    target: String,
    /// Nodes that failed, and when.
    suspects: Vec<(String, Instant)>,
    /// The redirects that the current call has followed.
    redirects: u64,
    /// Whether a node on probation has replied in the current call.
    has_ended_probation: bool,
}

impl Route {
    /// Creates a client that connects to the first of `nodes` initially.
    pub(super) fn new(nodes: &[String], setup: &ConnectionSetup, timeout: Duration) -> Route {
        let members = Members {
            target: nodes[0].clone(),
            nodes: nodes.to_vec(),
            setup: setup.clone(),
            timeout,
            suspects: Vec::new(),
            redirects: 0,
            has_ended_probation: false,
        };
        Route { deployment: Deployment::new(members, Policy::default()) }
    }

    /// Sends a command once to the presumed master. After an error, the next call tries another
    /// node.
    pub(super) fn call(&mut self, argv: &[&str]) -> CallResult {
        let words = Vec::from_iter(argv.iter().map(|word| word.as_bytes()));
        let start = self.deployment.connector.target.clone();
        let replies = block_on(self.deployment.run_at(&start, &[Request::new(b"", &words)]));
        let members = &mut self.deployment.connector;
        let redirects = std::mem::take(&mut members.redirects);
        let outcome = match replies.map(|mut replies| replies.remove(0)) {
            Ok(Value::Error(text)) => Err(CallError::refused(&text)),
            Ok(value) => Ok((value, members.target.clone())),
            Err(error) => Err(error.into()),
        };
        if let Err(failure) = &outcome {
            members.try_next_node(failure);
        }
        let target = members.target.clone();
        if std::mem::take(&mut members.has_ended_probation) {
            // Reconnect with the normal timeout.
            self.deployment.disconnect(&target);
        }
        self.deployment.disconnect_others(&target);
        CallResult { outcome, redirects }
    }

    /// Retries until the call succeeds. Returns the last error at the deadline.
    pub(super) fn call_with_retry(
        &mut self,
        argv: &[&str],
        deadline: Instant,
    ) -> Result<Value, CallError> {
        loop {
            match self.call(argv).outcome {
                Ok((value, _)) => return Ok(value),
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => {}
            }
        }
    }
}

impl Members {
    fn is_suspect(&self, address: &str) -> bool {
        self.failed_within(address, SUSPECT_PERIOD)
    }

    fn failed_within(&self, address: &str, time: Duration) -> bool {
        self.suspects.iter().any(|(known, at)| known == address && at.elapsed() < time)
    }

    /// Switches to the shard's next node, trying recently failed ones last.
    fn try_next_node(&mut self, failure: &CallError) {
        if ErrorCode::of(failure.label()) != ErrorCode::Moved {
            self.suspects
                .retain(|(known, at)| *known != self.target && at.elapsed() < PROBATION_PERIOD);
            if !matches!(failure, CallError::Refused(_)) {
                self.suspects.push((self.target.clone(), Instant::now()));
            }
        }
        let at = self.nodes.iter().position(|node| *node == self.target).unwrap_or(0);
        let others = (1..=self.nodes.len()).map(|step| &self.nodes[(at + step) % self.nodes.len()]);
        let next = others.clone().find(|node| !self.is_suspect(node)).or(others.clone().next());
        self.target = next.expect("there is at least one node").clone();
        std::thread::sleep(RETRY_DELAY);
    }
}

impl Connector for Members {
    type Link = Client;
    type Error = ClientError;

    async fn open(&mut self, address: &str) -> Result<Client, ClientError> {
        let timeout = if self.failed_within(address, PROBATION_PERIOD) {
            self.timeout.min(PROBATION_TIMEOUT)
        } else {
            self.timeout
        };
        let mut client = self.setup.access.connect_with_timeout(address, timeout)?;
        if self.setup.in_sync {
            client.call(&["CLIENT", "WRITE-ACKS", "INSYNC"])?;
        }
        Ok(client)
    }

    async fn exchange(
        &mut self,
        address: &str,
        client: &mut Client,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, ClientError> {
        let replies = exchange(client, commands, count)?;
        if self.failed_within(address, PROBATION_PERIOD) {
            self.has_ended_probation = true;
            self.suspects.retain(|(known, _)| known != address);
        }
        Ok(replies)
    }

    /// Replicas redirect to a dead master until the failover, and it may be frozen.
    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, ClientError> {
        if redirect.is_ask || self.is_suspect(&redirect.address) {
            return Ok(None);
        }
        self.redirects += 1;
        self.target.clone_from(&redirect.address);
        Ok(Some(redirect.address.clone()))
    }
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_node_is_tried_last() {
        let nodes = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let route = Route::new(&nodes, &ConnectionSetup::default(), Duration::from_millis(1));
        let mut route = route.deployment.connector;
        route.try_next_node(&CallError::TimedOut);
        assert_eq!(route.target, "b:1");
        assert!(route.is_suspect("a:1"));
        route.try_next_node(&CallError::Refused("CLUSTERDOWN".to_owned()));
        route.try_next_node(&CallError::Unreachable);
        assert_eq!(route.target, "b:1", "a and c have failed, b has not");
    }
}
