//! Verifies an operator's fence, by trying writes as the applications' user.
//!
//! A quiet source proves nothing, since its applications may be idle.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::{ErrorCode, KnownError};
use slotward_types::Slot;

use super::discovery::Master;
use super::redirects::probe_key;

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes of each data type, with the arguments after the key. The key does not exist, and each needs
/// one or has an invalid argument, so none changes anything. `-@write` does not cover those of
/// Redis Stack, nor the vector sets of Redis 8.
const WRITES: [(&str, &[&str]); 21] = [
    ("SET", &["x", "XX"]),
    ("DEL", &[]),
    ("EXPIRE", &["1"]),
    ("INCRBY", &["x"]),
    ("SETBIT", &["x", "0"]),
    ("HSET", &["f", "v", "x"]),
    ("HDEL", &["f"]),
    ("LPUSHX", &["x"]),
    ("SREM", &["x"]),
    ("ZADD", &["x", "x"]),
    ("GEOADD", &["x", "x", "x"]),
    ("XADD", &["x", "f", "v"]),
    ("XACK", &["g", "0-1"]),
    ("VREM", &["x"]),
    ("JSON.DEL", &[]),
    ("TS.DEL", &["0", "0"]),
    ("BF.INSERT", &["NOCREATE", "ITEMS", "x"]),
    ("CF.DEL", &["x"]),
    ("CMS.INCRBY", &["x", "1"]),
    ("TOPK.ADD", &["x"]),
    ("TDIGEST.RESET", &[]),
];

/// How many of [`WRITES`] every server has in `@write`.
const CORE_WRITES: usize = 13;

/// What a server did with one of the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// It ran, if only to fail on its arguments.
    Accepted,
    /// The user may run the command on other keys.
    KeyDenied,
    CommandDenied,
    /// The server takes no writes from this connection.
    Refused,
    Unknown,
}

pub(super) struct WriteProbe {
    writer: Access,
    /// Connections that predate the fence, by address. Disabling a user or changing its password does
    /// not stop those.
    connections: BTreeMap<String, Client>,
}

impl WriteProbe {
    /// Call before the fence. With `may_be_fenced`, that of an earlier attempt may be in place.
    pub(super) fn open(
        writer: Access,
        may_be_fenced: bool,
        masters: &[Master],
    ) -> anyhow::Result<WriteProbe> {
        let mut probe = WriteProbe { writer, connections: BTreeMap::new() };
        for (address, key) in targets(masters) {
            let mut client =
                probe.connect(address).context("cannot log in as the writers' user (--writer)")?;
            let verdicts = try_writes(&mut client, &key)
                .context("cannot try a write as the writers' user (--writer)")?;
            let is_impossible =
                |one: &Verdict| matches!(one, Verdict::CommandDenied | Verdict::Unknown);
            ensure!(
                may_be_fenced || !verdicts.iter().all(is_impossible),
                "this user may not write even before the fence, so it cannot verify one: give the applications' login with --writer"
            );
            probe.connections.insert(address.to_owned(), client);
        }
        Ok(probe)
    }

    fn connect(&self, address: &str) -> Result<Client, ClientError> {
        self.writer.connect_with_timeout(address, REPLY_TIMEOUT)
    }

    /// Keeps the old connections from being closed as idle, which would look like the fence's effect.
    pub(super) fn keep_alive(&mut self) {
        for client in self.connections.values_mut() {
            let _judged_later = client.call(&["PING"]);
        }
    }

    /// A master that refuses the login, or all of the writes. One that cannot be reached shows nothing.
    pub(super) fn find_refusing<'m>(&self, masters: &'m [Master]) -> Option<&'m str> {
        let runs = |verdict: &Verdict| matches!(verdict, Verdict::Accepted | Verdict::KeyDenied);
        let refuses = |(address, key): &(&str, String)| {
            let outcome = self.connect(address).and_then(|mut client| try_writes(&mut client, key));
            match outcome {
                Ok(verdicts) => !verdicts[..CORE_WRITES].iter().any(runs),
                Err(error) => error.reply().is_some(),
            }
        };
        targets(masters).find(refuses).map(|(address, _)| address)
    }

    /// Fails unless every master refuses the writes, on a new connection and on an old one.
    pub(super) fn ensure_refused(&mut self, masters: &[Master]) -> anyhow::Result<()> {
        self.keep_alive();
        for (address, key) in targets(masters) {
            let outcome =
                self.connect(address).and_then(|mut client| try_writes(&mut client, &key));
            judge(address, outcome, "")?;
            let Some(client) = self.connections.get_mut(address) else { continue };
            match try_writes(client, &key) {
                // The fence has closed it.
                Err(ClientError::Io(_, error)) if error.kind() != ErrorKind::TimedOut => {
                    self.connections.remove(address);
                }
                outcome => judge(address, outcome, " on connections that are already open")?,
            }
        }
        Ok(())
    }
}

fn judge(
    address: &str,
    outcome: Result<Vec<Verdict>, ClientError>,
    place: &str,
) -> anyhow::Result<()> {
    let verdicts = match outcome {
        Ok(verdicts) => verdicts,
        Err(error) if error.reply().is_some_and(|text| ErrorCode::of(text).is_login_failure()) => {
            return Ok(());
        }
        // A write that `CLIENT PAUSE` delays would run later.
        Err(error) => bail!("this does not show that all writes are refused{place}: {error}"),
    };
    for ((command, _), verdict) in WRITES.iter().zip(verdicts) {
        ensure!(
            verdict != Verdict::Accepted,
            "{address} still accepts writes{place}, such as {command}"
        );
        ensure!(
            verdict != Verdict::KeyDenied,
            "{address} may still accept {command} on other keys: take the commands away, also in selectors"
        );
    }
    Ok(())
}

/// The address of each master that has slots, and a key that it serves.
fn targets(masters: &[Master]) -> impl Iterator<Item = (&str, String)> {
    masters.iter().filter_map(|master| {
        let (first, _) = *master.shard.slots.first()?;
        Some((master.address(), probe_key(Slot::new(first.into()).ok()?)))
    })
}

fn try_writes(client: &mut Client, key: &str) -> Result<Vec<Verdict>, ClientError> {
    let verdict = |(command, arguments): (&str, &[&str])| {
        let Err(error) = client.call(&[&[command, key], arguments].concat()) else {
            return Ok(Verdict::Accepted);
        };
        match error.reply().map(ErrorCode::of) {
            Some(ErrorCode::NoPerm) if error.is(KnownError::KeyDenied) => Ok(Verdict::KeyDenied),
            Some(ErrorCode::NoPerm) => Ok(Verdict::CommandDenied),
            Some(ErrorCode::NoReplicas | ErrorCode::ReadOnly) => Ok(Verdict::Refused),
            Some(_) if error.is(KnownError::Unsupported) => Ok(Verdict::Unknown),
            Some(code) if !code.is_login_failure() => Ok(Verdict::Accepted),
            _ => Err(error),
        }
    };
    WRITES.into_iter().map(verdict).collect()
}
