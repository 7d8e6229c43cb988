//! The connections to one side of a migration.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, anyhow};
use slotward_resp::{Value, encode_command};
use slotward_types::{Slot, host_port, slot_of};

use super::discovery::{Master, is_sentinel};
use crate::access::Access;
use crate::client::{Client, ClientError, connect_tcp};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest expected rate of `DUMP` and `RESTORE`, which extends the timeout.
const BYTES_PER_SECOND: usize = 2 << 20;
const REDIRECTS_MAX: usize = 5;
const TRANSIENT_CODES: [&str; 12] = [
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOQUORUM",
    "NOREPLICAS",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
    "UNCONFIRMED",
];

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

fn is_transient_reply(text: &str) -> bool {
    let text = text.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(text);
    TRANSIENT_CODES.contains(&text.split(' ').next().unwrap_or_default())
        || text.starts_with("ERR WAIT cannot be used with replica")
}

/// A command or a transaction on one key.
pub(super) struct Request {
    slot: u16,
    bytes: Vec<u8>,
    reply_count: usize,
}

impl Request {
    pub(super) fn new(key: &[u8], words: &[&[u8]]) -> Request {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().copied());
        Request { slot: slot_of(key).get(), bytes, reply_count: 1 }
    }

    pub(super) fn transaction(key: &[u8], commands: impl IntoIterator<Item = Request>) -> Request {
        let mut all = Request::new(key, &[b"MULTI"]);
        for command in commands.into_iter().chain([Request::new(key, &[b"EXEC"])]) {
            all.bytes.extend(command.bytes);
            all.reply_count += 1;
        }
        all
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }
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

    /// Reads `count` replies. Returns the first error among them, or else the last.
    fn receive(&mut self, count: usize) -> Result<Value, ClientError> {
        let mut result = Value::Null;
        for _ in 0..count {
            let reply = match self.client.receive() {
                Err(ClientError::ErrorReply(_, text)) => Value::Error(text),
                reply => reply?,
            };
            if !matches!(result, Value::Error(_)) {
                result = reply;
            }
        }
        Ok(result)
    }
}

/// By node, the indexes of requests and whether each follows an `ASK`.
type Round = BTreeMap<String, Vec<(usize, bool)>>;

pub(super) struct Deployment {
    pub(super) access: Access,
    /// The nodes or sentinels to ask for the topology, in order.
    pub(super) seeds: Vec<String>,
    pub(super) group: Option<String>,
    sentinel_password: Option<String>,
    pub(super) is_cluster: bool,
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
            masters: Vec::new(),
            owners: vec![0; Slot::COUNT.into()],
            broken_pipelines: 0,
            has_reconnected: false,
            members: BTreeSet::new(),
            client_name,
            links: HashMap::new(),
        };
        new.refresh().map_err(|error| match error.downcast_ref() {
            Some(ClientError::ErrorReply(node, text)) if text.starts_with("NOAUTH") => anyhow!(
                "{node} requires a password: use redis://USER:PASSWORD@{node}, or a profile"
            ),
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
        self.sentinel_password.iter().all(|password| client.call(&["AUTH", password]).is_ok())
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
        let owners = &self.owners;
        let mut by_master = vec![Vec::new(); self.masters.len()];
        for (index, request) in requests.iter().enumerate() {
            by_master[usize::from(owners[usize::from(request.slot)])].push((index, false));
        }
        let mut round: Round = self
            .addresses()
            .into_iter()
            .zip(by_master)
            .filter(|(_, indexes)| !indexes.is_empty())
            .collect();
        let mut replies = vec![Value::Null; requests.len()];
        let timeout = REPLY_TIMEOUT + Duration::from_secs((value_bytes / BYTES_PER_SECOND) as u64);
        for _ in 0..REDIRECTS_MAX {
            if let Err(error) = self.exchange(db, &round, requests, &mut replies, timeout) {
                self.links.clear();
                self.broken_pipelines += 1;
                return Err(error);
            }
            round = redirects(round, &replies)?;
            if round.is_empty() {
                return Ok(replies);
            }
        }
        Err(Unavailable("the nodes disagree about the owner of a slot".to_owned()).into())
    }

    fn exchange(
        &mut self,
        db: u16,
        round: &Round,
        requests: &[Request],
        replies: &mut [Value],
        timeout: Duration,
    ) -> anyhow::Result<()> {
        for (address, indexes) in round {
            let link = self.link_in(address, db)?;
            let mut bytes = Vec::new();
            for &(index, is_asking) in indexes {
                if is_asking {
                    encode_command(&mut bytes, [&b"ASKING"[..]]);
                }
                bytes.extend_from_slice(&requests[index].bytes);
            }
            link.set_timeout(timeout)?;
            link.client.send(&bytes)?;
        }
        for (address, indexes) in round {
            let link = self.link(address)?;
            for &(index, is_asking) in indexes {
                replies[index] =
                    link.receive(requests[index].reply_count + usize::from(is_asking))?;
            }
            link.set_timeout(REPLY_TIMEOUT)?;
        }
        Ok(())
    }
}

/// The requests of a round that must go to other nodes.
fn redirects(round: Round, replies: &[Value]) -> Result<Round, ClientError> {
    let mut next = Round::new();
    for (address, indexes) in round {
        for (index, _) in indexes {
            let Value::Error(text) = &replies[index] else { continue };
            if let [code @ ("MOVED" | "ASK"), _, node] = text.split(' ').collect::<Vec<_>>()[..] {
                let host =
                    if host_port::host(node).is_empty() { host_port::host(&address) } else { "" };
                next.entry(format!("{host}{node}")).or_default().push((index, code == "ASK"));
            } else if is_transient_reply(text) {
                return Err(ClientError::ErrorReply(address, text.clone()));
            }
        }
    }
    Ok(next)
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
