//! Sends commands and transactions to the masters of their slots, and follows redirects.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use slotward_resp::{Value, encode_command};
use slotward_types::{Slot, slot_of};

use crate::access::Access;
use crate::client::{Client, ClientError};

/// Reply timeout, long enough to restore a large value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for redirects and retries of one request, for example during a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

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

    fn send(&mut self, request: &Request, asking: bool) -> Result<Outcome, ClientError> {
        self.select(request.db)?;
        if asking {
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
        let mut outcome = Ok(Value::Array(Vec::new()));
        for _ in 0..request.command_count {
            outcome = outcome.and(self.receive()?);
        }
        Ok(outcome)
    }

    fn receive(&mut self) -> Result<Outcome, ClientError> {
        match self.client.receive() {
            Ok(reply) => {
                let mut inner = reply.as_array().unwrap_or_default().iter();
                let error = inner.find_map(|reply| match reply {
                    // The prefix prevents a retry, since the rest of the transaction has run.
                    Value::Error(text) => Some(format!("applied in part: {text}")),
                    _ => None,
                });
                Ok(error.map_or(Ok(reply), Err))
            }
            Err(ClientError::ErrorReply(_, text)) => Ok(Err(text)),
            Err(error) => Err(error),
        }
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

    /// Like [`Router::call`], where only an error matters.
    pub(super) fn send(&mut self, request: &Request) -> anyhow::Result<ErrorReply> {
        self.call(request).map(Result::err)
    }

    /// Sends one request and waits for its outcome. Retries only if it definitely did not run.
    pub(super) fn call(&mut self, request: &Request) -> anyhow::Result<Outcome> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut address = self.owners[request.slot].clone();
        let mut asking = false;
        let mut redirects = 0;
        loop {
            let result = self.connection(&address).and_then(|it| it.send(request, asking));
            let text = match result {
                Ok(Ok(reply)) => return Ok(Ok(reply)),
                Ok(Err(text)) | Err(ClientError::ErrorReply(_, text)) => text,
                Err(error @ ClientError::Unreachable(..)) => format!("TRYAGAIN {error}"),
                Err(error) => bail!("{} may or may not have run: {error}", request.label),
            };
            if !is_retryable(&text) {
                return Ok(Err(text));
            }
            ensure!(Instant::now() < deadline, "timed out sending {}: {text}", request.label);
            match text.split(' ').collect::<Vec<_>>()[..] {
                [kind @ ("MOVED" | "ASK"), slot, to] if redirects < 5 => {
                    address = to.to_owned();
                    asking = kind == "ASK";
                    redirects = redirects + 1;
                    let owner = slot.parse().ok().and_then(|slot: usize| self.owners.get_mut(slot));
                    if let Some(owner) = owner.filter(|_| !asking) {
                        owner.clone_from(&address);
                    }
                }
                _ => {
                    thread::sleep(RETRY_DELAY);
                    // Keep the old slot map if the refresh fails.
                    let _ = self.refresh();
                    address = self.owners[request.slot].clone();
                    asking = false;
                    redirects = 0;
                }
            }
        }
    }

    /// Pipelines single commands of one database whose order does not matter.
    pub(super) fn send_all(&mut self, requests: &[Request]) -> anyhow::Result<Vec<ErrorReply>> {
        let mut by_master: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (index, request) in requests.iter().enumerate() {
            by_master.entry(self.owners[request.slot].clone()).or_default().push(index);
        }
        let mut errors = vec![Some("TRYAGAIN".to_owned()); requests.len()];
        for (address, indexes) in by_master {
            let Ok(connection) = self.connection(&address) else { continue };
            if connection.select(requests[0].db).is_err() {
                continue;
            }
            let encoded: Vec<&[u8]> = indexes.iter().map(|at| &requests[*at].encoded[..]).collect();
            connection.client.send(&encoded.concat())?;
            for index in indexes {
                errors[index] = connection.receive()?.err();
            }
        }
        for (request, error_reply) in requests.iter().zip(&mut errors) {
            if error_reply.as_deref().is_some_and(is_retryable) {
                *error_reply = self.send(request)?;
            }
        }
        Ok(errors)
    }
}

/// Whether an error reply means that the request did not run, and may run elsewhere or later.
fn is_retryable(text: &str) -> bool {
    let code = text.split(' ').next().unwrap_or_default();
    matches!(
        code,
        "MOVED" | "ASK" | "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "READONLY" | "MASTERDOWN"
    )
}
