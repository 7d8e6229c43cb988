//! The replica's side of the replication handshake.
//!
//! Every reply is one line. All commands before `PSYNC` are pipelined; `PSYNC` is sent once their
//! replies are accepted.

use slotward_resp::{ErrorCode, encode_command};
use slotward_types::{Epoch, Incarnation, NodeId, ReplId, ReplOffset};

use crate::history::Resume;
use crate::payload::Framing;
use crate::peer::{CAPA_COPY, CAPA_PIECES, CAPA_RETURNING, CAPA_SLOTWARD, CAPA_UNENCRYPTED};

/// The identity of a managed shard's member on the replication link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// Stays the same across restarts.
    pub node: NodeId,
    /// Tells this run of the node from earlier ones, which may have had other data.
    pub incarnation: Incarnation,
    /// The node's current shard epoch.
    pub epoch: Epoch,
}

impl Member {
    /// The master's reply to a member of its managed shard.
    pub(crate) fn greeting(&self) -> String {
        format!("+SLOTWARD {} {} {}", self.node, self.incarnation.0, self.epoch)
    }
}

/// The two ends of a link in a managed shard, as the replica's topology names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identities {
    /// What the replica announces.
    pub replica: Member,
    /// What the peer must answer with.
    pub master: Member,
}

/// The parameters a replica sends during the handshake.
#[derive(Debug, Clone, Default)]
pub struct HandshakeParams {
    /// The user to authenticate as (`masteruser`).
    pub user: Option<Vec<u8>>,
    /// The password (`masterauth`).
    pub password: Option<Vec<u8>>,
    /// The port that clients of this replica use.
    pub listening_port: u16,
    /// The address to announce instead of the connection's.
    pub announced_ip: Option<String>,
    /// In a managed shard, this node's identity and the expected master's.
    pub identities: Option<Identities>,
    /// The position for a partial resync, if any.
    pub resume: Option<Resume>,
    /// This node was the master and requests a failover to the peer.
    pub requests_failover: bool,
    /// A copy-only replica, which the master never counts or waits for.
    pub is_copy_only: bool,
    /// Announces the port -1. Redis Sentinel ignores that, but lists a replica with port 0 forever.
    pub hides_from_sentinels: bool,
    /// A node that does not encrypt its files.
    pub is_unencrypted: bool,
    /// A replica that holds keys from an earlier link to this address.
    pub is_returning: bool,
}

/// The Valkey version we announce. Valkey aborts the sync if the data has hash field TTLs and the
/// replica's version lacks them. This is the oldest version with them, so that no newer format is
/// sent.
const VALKEY_VERSION: &[u8] = b"9.0.0";

/// The arguments of a `PSYNC` without a position. No log has this ID, so the sync is full.
const UNKNOWN_ID: &str = "?";
const UNKNOWN_OFFSET: &str = "-1";

/// The type of sync the master granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncGrant {
    /// A full sync: the data set as of `offset`, followed by the stream.
    Full {
        /// The master's replication ID.
        id: ReplId,
        /// The stream offset after the data set.
        offset: ReplOffset,
        /// The framing of the RDB payload.
        framing: Framing,
    },
    /// A partial resync from the replica's offset.
    Continue {
        /// The master's replication ID, if sent. It may have changed.
        id: Option<ReplId>,
    },
}

/// The reason a handshake failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum HandshakeError {
    #[error("Unable to AUTH to MASTER: {0}")]
    Authentication(String),
    #[error("the master is at a different epoch: {0}")]
    StaleEpoch(String),
    #[error("the master is not a member of a managed shard: {0}")]
    Unmanaged(String),
    #[error("found a different node at the master's address: {0}")]
    WrongMaster(String),
    #[error("the master cannot serve yet: {0}")]
    NotReady(String),
    #[error("the master refused: {0}")]
    Refused(String),
    #[error("unexpected reply from the master: {0}")]
    UnexpectedReply(String),
}

/// The next expected reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedReply {
    Pong,
    Authenticated,
    /// A reply that is ignored, since an older master may not know the option.
    Any,
    Membership,
    Sync,
    Payload,
}

/// A handshake in progress.
pub struct Handshake {
    params: HandshakeParams,
    /// Replies expected before `PSYNC`, in reverse order.
    pending_replies: Vec<ExpectedReply>,
    full_sync: Option<(ReplId, ReplOffset)>,
}

impl Handshake {
    /// Starts the handshake, appending the initial commands to `out`.
    pub fn begin(params: HandshakeParams, out: &mut Vec<u8>) -> Handshake {
        let mut pending_replies = Vec::new();
        let mut send = |expected: ExpectedReply, argv: &[&[u8]]| {
            encode_command(out, argv.iter().copied());
            pending_replies.push(expected);
        };
        send(ExpectedReply::Pong, &[b"PING"]);
        match (&params.user, &params.password) {
            (Some(user), Some(password)) => {
                send(ExpectedReply::Authenticated, &[b"AUTH", user, password]);
            }
            (None, Some(password)) => send(ExpectedReply::Authenticated, &[b"AUTH", password]),
            (_, None) => {}
        }
        let port = if params.hides_from_sentinels {
            "-1".to_owned()
        } else {
            params.listening_port.to_string()
        };
        send(ExpectedReply::Any, &[b"REPLCONF", b"listening-port", port.as_bytes()]);
        if let Some(ip) = &params.announced_ip {
            send(ExpectedReply::Any, &[b"REPLCONF", b"ip-address", ip.as_bytes()]);
        }
        let mut capabilities: Vec<&[u8]> =
            vec![b"REPLCONF", b"capa", b"eof", b"capa", b"psync2", b"capa", CAPA_SLOTWARD];
        capabilities.extend([b"capa".as_slice(), CAPA_PIECES]);
        if params.is_copy_only {
            capabilities.extend([b"capa".as_slice(), CAPA_COPY]);
        }
        if params.is_unencrypted {
            capabilities.extend([b"capa".as_slice(), CAPA_UNENCRYPTED]);
        }
        if params.is_returning {
            capabilities.extend([b"capa".as_slice(), CAPA_RETURNING]);
        }
        send(ExpectedReply::Any, &capabilities);
        send(ExpectedReply::Any, &[b"REPLCONF", b"version", VALKEY_VERSION]);
        if let Some(Identities { replica: member, .. }) = &params.identities {
            let node = member.node.to_string();
            let incarnation = member.incarnation.0.to_string();
            let epoch = member.epoch.to_string();
            let argv = ["REPLCONF", "slotward-node", &node, "slotward-incarnation", &incarnation];
            let argv = argv.into_iter().chain(["slotward-epoch", &epoch]).map(str::as_bytes);
            send(ExpectedReply::Membership, &argv.collect::<Vec<_>>());
        }
        pending_replies.reverse();
        Handshake { params, pending_replies, full_sync: None }
    }

    /// Handles one reply line, without its terminator. Appends any follow-up command to `out`.
    ///
    /// # Errors
    /// When the master does not grant a synchronisation.
    pub fn on_line(
        &mut self,
        line: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<SyncGrant>, HandshakeError> {
        // A master that prepares a snapshot keeps the link alive with empty lines.
        if line.is_empty() {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(line).into_owned();
        match self.pending_replies.pop().unwrap_or(ExpectedReply::Sync) {
            ExpectedReply::Pong => check_pong(text)?,
            ExpectedReply::Authenticated if line[0] == b'-' => {
                return Err(HandshakeError::Authentication(text));
            }
            ExpectedReply::Authenticated | ExpectedReply::Any => {}
            ExpectedReply::Membership => self.check_master(text)?,
            ExpectedReply::Sync => return self.on_sync(text),
            ExpectedReply::Payload => return self.on_payload(line, text).map(Some),
        }
        // `PSYNC` is not pipelined with the rest: it makes the peer start a snapshot, or with
        // `FAILOVER` become master, so the peer must have been checked first.
        if self.pending_replies.is_empty() {
            self.send_psync(out);
            self.pending_replies.push(ExpectedReply::Sync);
        }
        Ok(None)
    }

    /// Verifies the master's identity: its address may now belong to another node or incarnation.
    ///
    /// Rule 9: a full sync replaces the local data. Taken from a master that has restarted empty,
    /// it would wipe a copy that the shard needs.
    fn check_master(&self, text: String) -> Result<(), HandshakeError> {
        let Some(Identities { master, .. }) = &self.params.identities else {
            return Err(HandshakeError::UnexpectedReply(text));
        };
        if ErrorCode::of(&text) == ErrorCode::StaleEpoch {
            Err(HandshakeError::StaleEpoch(text))
        } else if text.starts_with('-') {
            Err(HandshakeError::Unmanaged(text))
        } else if text == master.greeting() {
            Ok(())
        } else {
            Err(HandshakeError::WrongMaster(text))
        }
    }

    fn send_psync(&self, out: &mut Vec<u8>) {
        let (id, offset) = match self.params.resume {
            // `PSYNC` takes the 1-based offset of the first byte needed.
            Some(resume) => (resume.id.to_string(), (resume.next.0 + 1).to_string()),
            None => (UNKNOWN_ID.to_owned(), UNKNOWN_OFFSET.to_owned()),
        };
        let mut argv = vec![b"PSYNC".as_slice(), id.as_bytes(), offset.as_bytes()];
        if self.params.requests_failover {
            argv.push(b"FAILOVER");
        }
        encode_command(out, argv);
    }

    fn on_sync(&mut self, text: String) -> Result<Option<SyncGrant>, HandshakeError> {
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        match fields[..] {
            ["+FULLRESYNC", id, offset] => {
                let (Ok(id), Ok(offset)) = (id.parse(), offset.parse()) else {
                    return Err(HandshakeError::UnexpectedReply(text));
                };
                self.full_sync = Some((id, ReplOffset(offset)));
                self.pending_replies.push(ExpectedReply::Payload);
                Ok(None)
            }
            // A replica that named no position has nothing that the stream could continue.
            ["+CONTINUE", ref id @ ..] if self.params.resume.is_some() => {
                let id = match id.first().map(|id| id.parse()) {
                    None => None,
                    Some(Ok(id)) => Some(id),
                    Some(Err(_)) => return Err(HandshakeError::UnexpectedReply(text)),
                };
                Ok(Some(SyncGrant::Continue { id }))
            }
            ["-NOMASTERLINK" | "-LOADING" | "-MASTERDOWN", ..] => {
                Err(HandshakeError::NotReady(text))
            }
            [first, ..] if first.starts_with('-') => Err(HandshakeError::Refused(text)),
            _ => Err(HandshakeError::UnexpectedReply(text)),
        }
    }

    fn on_payload(&mut self, line: &[u8], text: String) -> Result<SyncGrant, HandshakeError> {
        if line[0] == b'-' {
            return Err(HandshakeError::Refused(text));
        }
        let framing = Framing::parse(line).ok_or(HandshakeError::UnexpectedReply(text))?;
        let (id, offset) = self.full_sync.expect("a payload is awaited only after FULLRESYNC");
        Ok(SyncGrant::Full { id, offset, framing })
    }
}

fn check_pong(text: String) -> Result<(), HandshakeError> {
    let auth_errors = ["-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
    if text.starts_with('+') || auth_errors.iter().any(|prefix| text.starts_with(prefix)) {
        Ok(())
    } else if ErrorCode::of(&text) == ErrorCode::Loading
        || ErrorCode::of(&text) == ErrorCode::MasterDown
    {
        Err(HandshakeError::NotReady(text))
    } else {
        Err(HandshakeError::Refused(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0101010101010101010101010101010101010101";

    fn resume() -> Resume {
        Resume { id: ID.parse().unwrap(), next: ReplOffset(99) }
    }

    fn run_handshake(
        params: HandshakeParams,
        lines: &[&str],
    ) -> (String, Result<Option<SyncGrant>, HandshakeError>) {
        let mut out = Vec::new();
        let mut handshake = Handshake::begin(params, &mut out);
        let mut last = Ok(None);
        for line in lines {
            last = handshake.on_line(line.as_bytes(), &mut out);
            if last.is_err() {
                break;
            }
        }
        (String::from_utf8(out).unwrap(), last)
    }

    #[test]
    fn initial_full_sync() {
        let fullresync = format!("+FULLRESYNC {ID} 70");
        // Servers other than Valkey reject `REPLCONF version`.
        let lines = ["+PONG", "+OK", "+OK", "-ERR unknown", &fullresync, "", "$120"];
        let (requests, got) =
            run_handshake(HandshakeParams { listening_port: 7001, ..Default::default() }, &lines);
        assert!(requests.contains("listening-port\r\n$4\r\n7001"), "{requests}");
        assert!(requests.contains("version\r\n$5\r\n9.0.0"), "{requests}");
        assert!(requests.ends_with("*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n"), "{requests}");
        let (id, offset, framing) = (resume().id, ReplOffset(70), Framing::Length(120));
        assert_eq!(got, Ok(Some(SyncGrant::Full { id, offset, framing })));
    }

    #[test]
    fn partial_resync_in_a_managed_shard() {
        let member = Member {
            node: NodeId::from_bytes([7; 20]),
            incarnation: Incarnation(3),
            epoch: Epoch(5),
        };
        let master =
            Member { node: NodeId::from_bytes([8; 20]), incarnation: Incarnation(1), ..member };
        let greeting = master.greeting();
        let params = HandshakeParams {
            password: Some(b"secret".to_vec()),
            identities: Some(Identities { replica: member, master }),
            resume: Some(resume()),
            ..Default::default()
        };
        let granted = format!("+CONTINUE {ID}");
        let lines = ["-NOAUTH Authentication required.", "+OK", "+OK", "+OK", "+OK"];
        let lines = [&lines[..], &[greeting.as_str(), &granted]].concat();
        let (requests, got) = run_handshake(params.clone(), &lines);
        assert!(requests.contains("AUTH\r\n$6\r\nsecret"), "{requests}");
        assert!(requests.contains("slotward-epoch\r\n$1\r\n5\r\n"), "{requests}");
        assert!(
            requests.ends_with(&format!("{ID}\r\n$3\r\n100\r\n")),
            "PSYNC offset must be 1-based"
        );
        assert_eq!(got, Ok(Some(SyncGrant::Continue { id: Some(resume().id) })));

        let restarted = Member { incarnation: Incarnation(2), ..master }.greeting();
        for (answer, want) in [
            ("-STALEEPOCH 6", HandshakeError::StaleEpoch("-STALEEPOCH 6".to_owned())),
            ("-ERR what", HandshakeError::Unmanaged("-ERR what".to_owned())),
            (&restarted, HandshakeError::WrongMaster(restarted.clone())),
        ] {
            let lines = ["+PONG", "+OK", "+OK", "+OK", "+OK", answer];
            let (requests, got) = run_handshake(params.clone(), &lines);
            assert!(!requests.contains("PSYNC"), "no sync is requested after {answer}");
            assert_eq!(got, Err(want));
        }
    }

    #[test]
    fn errors_are_classified() {
        let text = |text: &str| text.to_owned();
        for (lines, want) in [
            (vec!["-LOADING x"], HandshakeError::NotReady(text("-LOADING x"))),
            (vec!["-ERR x"], HandshakeError::Refused(text("-ERR x"))),
            (
                vec!["+PONG", "+OK", "+OK", "+OK", "-NOMASTERLINK x"],
                HandshakeError::NotReady(text("-NOMASTERLINK x")),
            ),
            (
                vec!["+PONG", "+OK", "+OK", "+OK", "+FULLRESYNC 1 2"],
                HandshakeError::UnexpectedReply(text("+FULLRESYNC 1 2")),
            ),
            (
                vec!["+PONG", "+OK", "+OK", "+OK", "+CONTINUE"],
                HandshakeError::UnexpectedReply(text("+CONTINUE")),
            ),
            (
                vec!["+PONG", "-ERR unknown option is harmless", "+OK", "+OK", "-ERR no"],
                HandshakeError::Refused(text("-ERR no")),
            ),
        ] {
            assert_eq!(run_handshake(HandshakeParams::default(), &lines).1, Err(want), "{lines:?}");
        }
        let params = HandshakeParams { password: Some(b"x".to_vec()), ..Default::default() };
        let got = run_handshake(params, &["-NOAUTH x", "-WRONGPASS y"]).1;
        assert_eq!(got, Err(HandshakeError::Authentication(text("-WRONGPASS y"))));
    }
}
