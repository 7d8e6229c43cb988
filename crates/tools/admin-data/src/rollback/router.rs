//! How a replay sends its commands and transactions.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{anyhow, bail};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError, call_failure, exchange};
use slotward_deployment::{Connector, Deployment, Error, Policy, Topology, block_on};
use slotward_resp::{ErrorCode, Value};
use slotward_transfer::NodeMemory;

/// Reply timeout, long enough to restore a large value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for redirects and retries of one request, for example during a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// A command's database and arguments.
pub(super) type Command<'a> = (u16, Vec<&'a [u8]>);

/// A command or a transaction.
pub(super) struct Request {
    /// The database of the first command.
    db: u16,
    /// Routed by the first argument, which is a key in most commands. A redirect corrects a wrong
    /// guess.
    encoded: slotward_deployment::Request,
    /// The request's first command and argument, for messages.
    pub(super) label: String,
}

impl Request {
    /// Multiple commands become a transaction.
    pub(super) fn new(commands: &[Command<'_>]) -> Request {
        let (db, first) = &commands[0];
        let key = first.get(1).copied().unwrap_or_default();
        let name = first[0].escape_ascii();
        let key_prefix = key[..key.len().min(80)].escape_ascii();
        let label = format!("{name} {key_prefix}");
        let encode = |argv: &[&[u8]]| slotward_deployment::Request::new(key, argv);
        if commands.len() == 1 {
            return Request { db: *db, encoded: encode(first), label };
        }
        let mut selected = *db;
        let mut queued = Vec::new();
        for (db, argv) in commands {
            if std::mem::replace(&mut selected, *db) != *db {
                queued.push(slotward_deployment::Request::select((*db).into()));
            }
            queued.push(encode(argv));
        }
        let encoded = slotward_deployment::Request::transaction(key, queued);
        Request { db: *db, encoded, label: format!("{label} (transaction)") }
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.encoded.size()
    }
}

/// The first error reply to a request, if there is one.
pub(super) type ErrorReply = Option<String>;

/// The last reply to a request, or its first error.
type Outcome = Result<Value, String>;

struct ReplayConnector {
    access: Access,
}

impl Connector for ReplayConnector {
    type Link = Client;
    type Error = ClientError;

    async fn open(&mut self, address: &str) -> Result<Client, ClientError> {
        self.access.connect_with_timeout(address, REPLY_TIMEOUT)
    }

    async fn exchange(
        &mut self,
        _: &str,
        client: &mut Client,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, ClientError> {
        exchange(client, commands, count)
    }

    /// Keeps the known topology if no node reports one.
    async fn prepare_retry(
        &mut self,
        delay: Duration,
        _: &Topology,
    ) -> Result<Option<Topology>, ClientError> {
        thread::sleep(delay);
        Ok(self.access.topology().ok())
    }

    /// An unreachable master may be failing over, and a refusal applies only to the requests for it.
    fn as_reply(error: &Error<ClientError>) -> Option<String> {
        match error {
            Error::Connector(error @ ClientError::Unreachable(..)) => {
                Some(format!("TRYAGAIN {error}"))
            }
            Error::Connector(error) => error.reply().map(str::to_owned),
            Error::Select { refusal, .. } => Some(refusal.text.clone()),
            Error::NoMaster(_) | Error::Refused(_) => None,
        }
    }
}

/// Connections to the masters of a cluster or a plain group.
pub(super) struct Router {
    deployment: Deployment<ReplayConnector>,
}

impl Router {
    pub(super) fn new(access: Access) -> anyhow::Result<Router> {
        let topology = access.topology()?;
        let policy =
            Policy { retry_timeout: RETRY_TIMEOUT, awaits_preamble: true, ..Policy::default() };
        let mut deployment = Deployment::new(ReplayConnector { access }, policy);
        deployment.set_topology(topology);
        Ok(Router { deployment })
    }

    pub(super) fn masters(&self) -> BTreeSet<String> {
        BTreeSet::from_iter(self.deployment.topology().masters())
    }

    /// The master that a request is sent to first.
    pub(super) fn master_of(&self, request: &Request) -> &str {
        self.deployment.master_of(request.encoded.slot()).unwrap_or_default()
    }

    pub(super) fn memory(&self, address: &str) -> Result<NodeMemory, ClientError> {
        let mut client = self.deployment.connector.access.connect(address)?;
        Ok(NodeMemory::new(address, &client.text(&["INFO"])?))
    }

    /// Like [`Router::call`], where only an error matters.
    pub(super) fn send(&mut self, request: &Request) -> anyhow::Result<ErrorReply> {
        self.call(request).map(Result::err)
    }

    /// Sends one request and waits for its outcome. Retries only if it definitely did not run.
    pub(super) fn call(&mut self, request: &Request) -> anyhow::Result<Outcome> {
        Ok(self.call_all(std::slice::from_ref(request))?.remove(0))
    }

    /// Pipelines single commands of one database whose order does not matter.
    pub(super) fn send_all(&mut self, requests: &[Request]) -> anyhow::Result<Vec<ErrorReply>> {
        Ok(self.call_all(requests)?.into_iter().map(Result::err).collect())
    }

    pub(super) fn call_all(&mut self, requests: &[Request]) -> anyhow::Result<Vec<Outcome>> {
        let Some(Request { db, label, .. }) = requests.first() else { return Ok(Vec::new()) };
        let encoded = Vec::from_iter(requests.iter().map(|request| &request.encoded));
        let replies = block_on(self.deployment.run((*db).into(), &encoded)).map_err(|error| {
            let error = call_failure(error);
            match requests.len() - 1 {
                0 => anyhow!("{label} may or may not have run: {error}"),
                more => anyhow!("{label} and {more} more may or may not have run: {error}"),
            }
        })?;
        requests.iter().zip(replies).map(|(request, reply)| outcome(request, reply)).collect()
    }
}

fn outcome(request: &Request, reply: Value) -> anyhow::Result<Outcome> {
    for inner in reply.as_array().unwrap_or_default() {
        if let Value::Error(text) = inner {
            // The rest of the transaction has run.
            return Ok(Err(format!("applied in part: {text}")));
        }
    }
    match reply {
        Value::Error(text) if ErrorCode::of(&text).is_retryable() => {
            bail!("timed out sending {}: {text}", request.label)
        }
        Value::Error(text) => Ok(Err(text)),
        reply => Ok(Ok(reply)),
    }
}
