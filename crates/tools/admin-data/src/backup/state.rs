//! A cluster's non-key state: functions, indexes, users and settings.
//!
//! [`Kind::of`] matches on every kind of the sentinels' log, so a new one does not compile until it is handled here.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use slotward_admin_client::client::{Client, ClientError};
use slotward_replication::StreamParser;
use slotward_resp::{ErrorCode, KnownError, Value, encode_command};
use slotward_topology::SharedStateKind;
use slotward_types::ReplOffset;

use super::archive::{Archive, FileDigest};

/// A command with its arguments.
pub(crate) type Argv = Vec<Vec<u8>>;
/// The content of each kind's file: the reply of `FUNCTION DUMP`, or commands in RESP.
pub(super) type State = BTreeMap<Kind, Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Functions,
    Indexes,
    Users,
    Settings,
}

impl Kind {
    fn of(kind: SharedStateKind) -> Option<Kind> {
        match kind {
            SharedStateKind::Functions => Some(Kind::Functions),
            SharedStateKind::Indexes => Some(Kind::Indexes),
            SharedStateKind::Users => Some(Kind::Users),
            SharedStateKind::Settings => Some(Kind::Settings),
            // Auth keys grant cluster membership, so the restore target keeps its own.
            SharedStateKind::AuthKeys | SharedStateKind::Regions => None,
        }
    }

    pub(super) fn all() -> impl Iterator<Item = Kind> {
        SharedStateKind::ALL.into_iter().filter_map(Kind::of)
    }

    pub(super) fn name(self) -> &'static str {
        self.file().split('.').next().unwrap_or_default()
    }

    pub(super) fn file(self) -> &'static str {
        match self {
            Kind::Functions => "functions.dump",
            Kind::Indexes => "indexes.resp",
            Kind::Users => "users.resp",
            Kind::Settings => "settings.resp",
        }
    }

    pub(super) fn store(
        self,
        archive: Archive<'_>,
        prefix: &str,
        content: &[u8],
    ) -> anyhow::Result<FileDigest> {
        archive.put(&format!("{prefix}{}", self.file()), content, self == Kind::Users)
    }

    /// Fetches this kind's file contents from a node.
    pub(crate) fn fetch(self, client: &mut Client) -> Result<Vec<u8>, ClientError> {
        let commands: Vec<Argv> = match self {
            Kind::Functions => {
                return Ok(client
                    .call(&["FUNCTION", "DUMP"])?
                    .as_bytes()
                    .unwrap_or_default()
                    .to_vec());
            }
            Kind::Users => {
                strings(&client.call(&["ACL", "LIST"])?).iter().map(|line| set_user(line)).collect()
            }
            Kind::Indexes | Kind::Settings => {
                let reply = client.call(&["SLOTWARD", "EXPORT", self.name()])?;
                reply.as_array().unwrap_or_default().iter().map(strings).collect()
            }
        };
        let mut content = Vec::new();
        for words in commands {
            encode_command(&mut content, words.iter().map(Vec::as_slice));
        }
        Ok(content)
    }

    /// Parses this kind's file. Only allowlisted commands are accepted, so a file cannot make a
    /// restore send arbitrary ones.
    pub(crate) fn commands(self, content: &[u8]) -> anyhow::Result<Vec<Argv>> {
        let mut parser = StreamParser::new(ReplOffset(0), 0, super::STREAM_LIMITS);
        parser.feed(content);
        let mut commands = Vec::new();
        while let Some(unit) =
            parser.next_unit().with_context(|| format!("{} is damaged", self.file()))?
        {
            for (_, args) in unit.commands() {
                let words: Vec<&[u8]> = args.iter().collect();
                // An emptied dictionary.
                if matches!(words[..], [b"FT.DICTADD", _]) {
                    continue;
                }
                let is_expected = matches!(
                    (self, &words[..]),
                    (
                        Kind::Indexes,
                        [b"FT.CREATE" | b"FT.ALIASADD" | b"FT.SYNUPDATE" | b"FT.DICTADD", _, _, ..]
                    ) | (Kind::Users, [b"ACL", b"SETUSER", _, ..])
                        | (Kind::Settings, [b"CONFIG", b"SET", _, _])
                );
                ensure!(is_expected, "{} contains an unexpected command", self.file());
                commands.push(args.iter().map(<[u8]>::to_vec).collect());
            }
        }
        Ok(commands)
    }
}

/// The strings of an array reply.
pub(crate) fn strings(reply: &Value) -> Argv {
    reply
        .as_array()
        .unwrap_or_default()
        .iter()
        .filter_map(Value::as_bytes)
        .map(<[u8]>::to_vec)
        .collect()
}

/// The command for a line of `ACL LIST`.
fn set_user(line: &[u8]) -> Argv {
    let mut words = line.split(|byte| *byte == b' ').skip(1);
    let head: [&[u8]; 4] = [b"ACL", b"SETUSER", words.next().unwrap_or_default(), b"reset"];
    head.into_iter().chain(words).map(<[u8]>::to_vec).collect()
}

/// Reads every kind that the node has, except the skipped ones.
pub(super) fn fetch_all(
    client: &mut Client,
    is_cluster: bool,
    is_slotward: bool,
    skipped: &[Kind],
) -> anyhow::Result<State> {
    let mut state = State::new();
    for kind in Kind::all() {
        // Outside a Slotward cluster, indexes are part of the snapshot and the log.
        if kind == Kind::Indexes && !(is_cluster && is_slotward)
            || kind == Kind::Settings && !is_slotward
            || skipped.contains(&kind)
        {
            continue;
        }
        match kind.fetch(client) {
            Err(ClientError::ErrorReply(_, why))
                if kind != Kind::Functions
                    && (ErrorCode::of(&why) == ErrorCode::NoPerm
                        || KnownError::Unsupported.matches(&why)) =>
            {
                let name = kind.name();
                bail!(
                    "cannot read the {name}: {why}. Allow that command, or leave them out with \
                     --skip-{name}"
                );
            }
            content => _ = state.insert(kind, content?),
        }
    }
    Ok(state)
}
