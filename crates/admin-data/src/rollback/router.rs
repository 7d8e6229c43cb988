//! The connections over which a replay sends its commands and transactions.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_deployment::{Pipeline, Queued, Redirect, Transport, route_blocking};
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_transfer::NodeMemory;
use slotward_types::{Slot, slot_of};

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
    /// The database of the last command.
    last_db: u16,
    /// The slot of the first argument, which is a key in most commands. A redirect corrects a wrong
    /// guess.
    slot: usize,
    encoded: Vec<u8>,
    command_count: usize,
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
        let mut request = Request {
            db: *db,
            last_db: *db,
            slot: usize::from(slot_of(key).get()),
            encoded: Vec::new(),
            command_count: 0,
            label: format!("{name} {key_prefix}"),
        };
        for (db, argv) in commands {
            if std::mem::replace(&mut request.last_db, *db) != *db {
                request.push(&[b"SELECT", db.to_string().as_bytes()]);
            }
            request.push(argv);
        }
        if commands.len() > 1 {
            request.push(&[b"EXEC"]);
            request.label.push_str(" (transaction)");
        }
        request
    }

    fn push(&mut self, argv: &[&[u8]]) {
        encode_command(&mut self.encoded, argv.iter().copied());
        self.command_count += 1;
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.encoded.len()
    }
}

/// The first error reply to a request, if there is one.
pub(super) type ErrorReply = Option<String>;

/// The last reply to a request, or its first error.
type Outcome = Result<Value, String>;

struct Connection {
    client: Client,
    /// The selected database, if known.
    db: Option<u16>,
}

impl Connection {
    fn select(&mut self, db: u16) -> Result<(), ClientError> {
        if self.db != Some(db) {
            self.client.call(&["SELECT", &db.to_string()])?;
            self.db = Some(db);
        }
        Ok(())
    }

    /// Sends requests of one database. Single commands are pipelined.
    fn send_all(&mut self, requests: &[Queued<'_, Request>]) -> Result<Vec<Value>, ClientError> {
        if requests.iter().any(|queued| queued.is_asking || queued.request.command_count > 1) {
            // A refusal applies to one request: the earlier ones have run.
            let send = |queued| self.send(queued).or_else(as_reply);
            return requests.iter().map(send).collect();
        }
        self.select(requests[0].request.db)?;
        let encoded: Vec<&[u8]> = requests.iter().map(|it| &it.request.encoded[..]).collect();
        self.client.send(&encoded.concat())?;
        requests.iter().map(|_| self.receive()).collect()
    }

    /// Returns the request's first error, or else its last reply.
    fn send(&mut self, queued: &Queued<'_, Request>) -> Result<Value, ClientError> {
        let request = queued.request;
        self.select(request.db)?;
        if queued.is_asking {
            self.client.call(&["ASKING"])?;
        }
        if request.command_count > 1 {
            // Not pipelined: if `MULTI` is rejected, the commands must not run outside a
            // transaction.
            self.client.call(&["MULTI"])?;
        }
        if request.last_db != request.db {
            self.db = None;
        }
        self.client.send(&request.encoded)?;
        let mut outcome = Value::Null;
        for _ in 0..request.command_count {
            let reply = self.receive()?;
            if !matches!(outcome, Value::Error(_)) {
                outcome = reply;
            }
        }
        Ok(outcome)
    }

    fn receive(&mut self) -> Result<Value, ClientError> {
        let reply = self.client.receive_value()?;
        for inner in reply.as_array().unwrap_or_default() {
            if let Value::Error(text) = inner {
                // The prefix hides the code, and so prevents a retry: the rest of the transaction
                // has run.
                return Ok(Value::Error(format!("applied in part: {text}")));
            }
        }
        Ok(reply)
    }
}

/// Turns a failure from before a request was sent into a reply to it.
fn as_reply(error: ClientError) -> Result<Value, ClientError> {
    match error {
        ClientError::ErrorReply(_, text) => Ok(Value::Error(text)),
        ClientError::Unreachable(..) => Ok(Value::Error(format!("TRYAGAIN {error}"))),
        ClientError::Io(..) | ClientError::NotRedis(_) => Err(error),
    }
}

/// Connections to the masters of a cluster or a plain group.
pub(super) struct Router {
    access: Access,
    /// The master of each slot.
    owners: Vec<String>,
    connections: BTreeMap<String, Connection>,
}

impl Router {
    pub(super) fn new(access: Access) -> anyhow::Result<Router> {
        let owners = vec![String::new(); usize::from(Slot::COUNT)];
        let mut router = Router { access, owners, connections: BTreeMap::new() };
        router.refresh()?;
        Ok(router)
    }

    fn refresh(&mut self) -> anyhow::Result<()> {
        for (slots, master) in self.access.topology()?.owners() {
            for (first, last) in slots {
                self.owners[usize::from(*first)..=usize::from(*last)].fill(master.to_owned());
            }
        }
        Ok(())
    }

    fn connection(&mut self, address: &str) -> Result<&mut Connection, ClientError> {
        if !self.connections.contains_key(address) {
            let client = self.access.connect_with_timeout(address, REPLY_TIMEOUT)?;
            self.connections.insert(address.to_owned(), Connection { client, db: Some(0) });
        }
        Ok(self.connections.get_mut(address).expect("inserted above"))
    }

    pub(super) fn masters(&self) -> BTreeSet<String> {
        self.owners.iter().cloned().collect()
    }

    /// The master that a request is sent to first.
    pub(super) fn master_of(&self, request: &Request) -> &str {
        &self.owners[request.slot]
    }

    pub(super) fn memory(&self, address: &str) -> Result<NodeMemory, ClientError> {
        Ok(NodeMemory::new(address, &self.access.connect(address)?.text(&["INFO"])?))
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
        let replies = route_blocking(self, requests)?;
        let mut outcomes = Vec::new();
        for (request, reply) in requests.iter().zip(replies) {
            outcomes.push(match reply {
                Value::Error(text) if ErrorCode::of(&text).is_retryable() => {
                    bail!("timed out sending {}: {text}", request.label)
                }
                Value::Error(text) => Err(text),
                reply => Ok(reply),
            });
        }
        Ok(outcomes)
    }
}

impl Transport for Router {
    type Request = Request;
    type Error = anyhow::Error;

    fn owner(&self, request: &Request) -> anyhow::Result<Cow<'_, str>> {
        Ok(self.master_of(request).into())
    }

    async fn send(&mut self, pipelines: &[Pipeline<'_, Request>]) -> anyhow::Result<Vec<Value>> {
        let mut replies = Vec::new();
        for Pipeline { address, requests } in pipelines {
            let sent = self.connection(address).and_then(|it| it.send_all(requests));
            match sent.or_else(|error| Ok::<_, ClientError>(vec![as_reply(error)?; requests.len()]))
            {
                Ok(received) => replies.extend(received),
                Err(error) => {
                    let label = &requests[0].request.label;
                    match requests.len() - 1 {
                        0 => bail!("{label} may or may not have run: {error}"),
                        more => bail!("{label} and {more} more may or may not have run: {error}"),
                    }
                }
            }
        }
        Ok(replies)
    }

    async fn follow(&mut self, redirect: Redirect) -> anyhow::Result<Option<String>> {
        if !redirect.is_ask {
            self.owners[redirect.slot.index()].clone_from(&redirect.address);
        }
        Ok(Some(redirect.address))
    }

    fn retry_timeout(&self) -> Duration {
        RETRY_TIMEOUT
    }

    async fn prepare_retry(&mut self, delay: Duration) -> anyhow::Result<()> {
        thread::sleep(delay);
        // Keep the old slot map if the refresh fails.
        let _ = self.refresh();
        Ok(())
    }
}
