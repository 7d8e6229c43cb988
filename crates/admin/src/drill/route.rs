//! Routes a client to one shard's master. It follows redirects and looks for the new master as soon
//! as the old one fails, so the measured outage is the server's and not the client's.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_deployment::{Pipeline, Redirect, Transport, route_blocking};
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

impl CallError {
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

/// A client of one shard.
pub(super) struct Route {
    nodes: Vec<String>,
    setup: ConnectionSetup,
    timeout: Duration,
    target: String,
    client: Option<Client>,
    /// Nodes that failed, and when.
    suspects: Vec<(String, Instant)>,
}

impl Route {
    /// Creates a client that connects to the first of `nodes` initially.
    pub(super) fn new(nodes: &[String], setup: &ConnectionSetup, timeout: Duration) -> Route {
        Route {
            target: nodes[0].clone(),
            nodes: nodes.to_vec(),
            setup: setup.clone(),
            timeout,
            client: None,
            suspects: Vec::new(),
        }
    }

    /// Sends a command once to the presumed master. After an error, the next call tries another
    /// node.
    pub(super) fn call(&mut self, argv: &[&str]) -> CallResult {
        let mut call = Call { route: self, argv, redirects: 0 };
        let replies = route_blocking(&mut call, &[()]);
        let redirects = call.redirects;
        let outcome = match replies.map(|mut replies| replies.remove(0)) {
            Ok(Value::Error(text)) | Err(ClientError::ErrorReply(_, text)) => {
                Err(CallError::Refused(ErrorCode::word(&text).to_owned()))
            }
            Ok(value) => Ok((value, self.target.clone())),
            Err(ClientError::Unreachable(..)) => Err(CallError::Unreachable),
            Err(ClientError::Io(_, error)) if is_timeout(&error) => Err(CallError::TimedOut),
            Err(ClientError::Io(..) | ClientError::NotRedis(_)) => Err(CallError::ConnectionLost),
        };
        if let Err(failure) = &outcome {
            self.try_next_node(failure);
        }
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

    fn attempt(&mut self, argv: &[&str]) -> Result<Value, ClientError> {
        if self.client.is_none() {
            let timeout = if self.failed_within(&self.target, PROBATION_PERIOD) {
                self.timeout.min(PROBATION_TIMEOUT)
            } else {
                self.timeout
            };
            let mut client = self.setup.access.connect_with_timeout(&self.target, timeout)?;
            if self.setup.in_sync {
                client.call(&["CLIENT", "WRITE-ACKS", "INSYNC"])?;
            }
            self.client = Some(client);
        }
        let client = self.client.as_mut().expect("connected above");
        let outcome = client.call(argv);
        if !matches!(outcome, Ok(_) | Err(ClientError::ErrorReply(..))) {
            self.client = None;
        } else if self.failed_within(&self.target, PROBATION_PERIOD) {
            // The node replied, so reconnect with the normal timeout.
            self.client = None;
            self.suspects.retain(|(known, _)| *known != self.target);
        }
        outcome
    }

    fn is_suspect(&self, address: &str) -> bool {
        self.failed_within(address, SUSPECT_PERIOD)
    }

    fn failed_within(&self, address: &str, time: Duration) -> bool {
        self.suspects.iter().any(|(known, at)| known == address && at.elapsed() < time)
    }

    fn switch_to(&mut self, address: String) {
        if self.target != address {
            self.client = None;
            self.target = address;
        }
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
        let next = next.expect("there is at least one node").clone();
        self.switch_to(next);
        std::thread::sleep(RETRY_DELAY);
    }
}

/// The transport for one command. It never retries: a drill counts every error that a client sees.
struct Call<'c> {
    route: &'c mut Route,
    argv: &'c [&'c str],
    redirects: u64,
}

impl Transport for Call<'_> {
    type Request = ();
    type Error = ClientError;

    fn owner(&self, (): &()) -> Result<Cow<'_, str>, ClientError> {
        Ok(self.route.target.as_str().into())
    }

    async fn send(&mut self, _: &[Pipeline<'_, ()>]) -> Result<Vec<Value>, ClientError> {
        match self.route.attempt(self.argv) {
            Err(ClientError::ErrorReply(_, text)) => Ok(vec![Value::Error(text)]),
            reply => Ok(vec![reply?]),
        }
    }

    /// Replicas redirect to a dead master until the failover, and it may be frozen.
    async fn follow(&mut self, redirect: Redirect) -> Result<Option<String>, ClientError> {
        if redirect.is_ask || self.route.is_suspect(&redirect.address) {
            return Ok(None);
        }
        self.redirects += 1;
        self.route.switch_to(redirect.address.clone());
        Ok(Some(redirect.address))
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
        let mut route = Route::new(&nodes, &ConnectionSetup::default(), Duration::from_millis(1));
        route.try_next_node(&CallError::TimedOut);
        assert_eq!(route.target, "b:1");
        assert!(route.is_suspect("a:1"));
        route.try_next_node(&CallError::Refused("CLUSTERDOWN".to_owned()));
        route.try_next_node(&CallError::Unreachable);
        assert_eq!(route.target, "b:1", "a and c have failed, b has not");
    }
}
