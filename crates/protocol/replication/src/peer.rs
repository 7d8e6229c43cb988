//! The master's side of the handshake: `REPLCONF` options and their replies.

use slotward_resp::Args;
use slotward_types::{Epoch, Incarnation, ReplOffset};

use crate::handshake::Member;
use crate::history::Resume;

/// The options a replica announced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// The replica's client port; 0 if not announced.
    pub listening_port: u16,
    /// The announced address, shown instead of the connection's.
    pub ip: Option<String>,
    /// Supports an RDB delimited by an EOF marker.
    pub supports_eof: bool,
    /// Supports a new replication ID in `CONTINUE`.
    pub supports_psync2: bool,
    /// The replica's identity in a managed shard. If set, the link is framed.
    pub member: Option<Member>,
    /// Announced a version that reads Valkey's RDB format.
    pub supports_valkey_rdb: bool,
    /// A Slotward replica, which announces a Valkey version only for the sake of Valkey masters.
    pub is_slotward: bool,
    /// Knows `RESTORE-PIECE`.
    pub supports_pieces: bool,
    /// A copy-only replica, never waited for.
    pub is_copy_only: bool,
    /// Announced that it does not encrypt its files.
    pub is_unencrypted: bool,
    /// Announced that it holds keys from an earlier link to this address.
    pub is_returning: bool,
    /// Requested only the RDB, without the stream.
    pub rdb_only: bool,
    /// The requested RDB contents.
    pub rdb_filter: RdbFilter,
}

/// The RDB contents a replica requested (`rdb-filter-only`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RdbFilter {
    /// The whole data set.
    #[default]
    Everything,
    /// Functions, and no keys.
    Functions,
    /// Only the RDB metadata.
    Nothing,
}

impl RdbFilter {
    /// Parses the include list of `rdb-filter-only`.
    fn parse(words: &str) -> Result<RdbFilter, String> {
        let mut rdb_filter = RdbFilter::Nothing;
        for word in words.split_ascii_whitespace() {
            if !word.eq_ignore_ascii_case("functions") {
                let word = printable(word);
                return Err(format!("-ERR Unsupported rdb-filter-only option: {word}"));
            }
            rdb_filter = RdbFilter::Functions;
        }
        Ok(rdb_filter)
    }
}

/// The first Valkey major version with its own RDB format.
const VALKEY_MAJOR: u32 = 9;

fn major_version(text: &str) -> u32 {
    text.split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0)
}

/// The capability that marks a copy-only replica.
pub(crate) const CAPA_COPY: &[u8] = b"slotward-copy";
/// The capability that tells a Slotward replica from the Valkey version that it announces.
pub(crate) const CAPA_SLOTWARD: &[u8] = b"slotward";
/// The capability of a replica that knows `RESTORE-PIECE`.
pub(crate) const CAPA_PIECES: &[u8] = b"slotward-pieces";
/// The capability that marks a node that does not encrypt its files.
pub(crate) const CAPA_UNENCRYPTED: &[u8] = b"slotward-unencrypted";
/// The capability that marks a replica with keys from an earlier link to the same address.
pub(crate) const CAPA_RETURNING: &[u8] = b"slotward-returning";

/// The outcome of a `REPLCONF` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replconf {
    /// Reply with this line.
    Reply(String),
    /// An acknowledgement from the replica; no reply.
    Ack {
        /// The applied offset.
        offset: ReplOffset,
        /// The echoed master timestamp, in a managed shard.
        stamp: Option<u64>,
        /// The fsynced offset, if the replica has an AOF.
        durable: Option<ReplOffset>,
    },
    /// A stray acknowledgement request; no reply.
    GetAck,
}

const OK: &str = "+OK";

impl Peer {
    /// Handles the arguments of one `REPLCONF`. `local` is this node's identity, if sentinels
    /// manage its shard.
    pub fn on_replconf(&mut self, options: Args<'_>, local: Option<&Member>) -> Replconf {
        if options.is_empty() || !options.len().is_multiple_of(2) {
            return Replconf::Reply("-ERR syntax error".to_owned());
        }
        match self.options(options, local) {
            Ok(reply) => reply,
            Err(error) => Replconf::Reply(error),
        }
    }

    fn options(&mut self, options: Args<'_>, local: Option<&Member>) -> Result<Replconf, String> {
        let mut claimed = PartialMember::default();
        let mut acked = None;
        let mut stamp = None;
        let mut durable = None;
        for index in (0..options.len()).step_by(2) {
            let name = String::from_utf8_lossy(&options[index]).to_ascii_lowercase();
            let value = String::from_utf8_lossy(&options[index + 1]);
            match name.as_str() {
                "listening-port" => self.listening_port = number(&value)?,
                "ip-address" => self.ip = Some(address(&value)?),
                "capa" if value == "eof" => self.supports_eof = true,
                "capa" if value == "psync2" => self.supports_psync2 = true,
                "capa" if value.as_bytes() == CAPA_COPY => self.is_copy_only = true,
                "capa" if value.as_bytes() == CAPA_SLOTWARD => self.is_slotward = true,
                "capa" if value.as_bytes() == CAPA_UNENCRYPTED => self.is_unencrypted = true,
                "capa" if value.as_bytes() == CAPA_RETURNING => self.is_returning = true,
                "capa" if value.as_bytes() == CAPA_PIECES => self.supports_pieces = true,
                // Ignore unknown capabilities.
                "capa" => {}
                "version" => self.supports_valkey_rdb = major_version(&value) >= VALKEY_MAJOR,
                "rdb-only" => {
                    self.rdb_only = match number(&value)? {
                        0 => false,
                        1 => true,
                        _ => return Err("-ERR value is out of range".to_owned()),
                    };
                }
                "rdb-filter-only" => self.rdb_filter = RdbFilter::parse(&value)?,
                "ack" => acked = Some(ReplOffset(number(&value)?)),
                "fack" => durable = Some(ReplOffset(number(&value)?)),
                "stamp" => stamp = Some(number(&value)?),
                "getack" => return Ok(Replconf::GetAck),
                "slotward-node" => {
                    claimed.node = Some(value.parse().map_err(|_| "-ERR not a node id")?);
                }
                "slotward-incarnation" => claimed.incarnation = Some(Incarnation(number(&value)?)),
                "slotward-epoch" => claimed.epoch = Some(Epoch(number(&value)?)),
                _ => {
                    return Err(format!("-ERR Unrecognized REPLCONF option: {}", printable(&name)));
                }
            }
        }
        if let Some(offset) = acked {
            return Ok(Replconf::Ack { offset, stamp, durable });
        }
        if claimed != PartialMember::default() {
            return self.admit(claimed, local).map(Replconf::Reply);
        }
        Ok(Replconf::Reply(OK.to_owned()))
    }

    /// Admits a shard member only if its epoch equals ours.
    ///
    /// Rule 9: a replica in a newer epoch must not take the stream of a deposed master, nor renew
    /// its lease. One in an older epoch has yet to learn of this master, and its acknowledgements
    /// would not count (rule 8).
    fn admit(&mut self, claimed: PartialMember, local: Option<&Member>) -> Result<String, String> {
        let PartialMember { node: Some(node), incarnation: Some(incarnation), epoch: Some(epoch) } =
            claimed
        else {
            return Err(
                "-ERR a member must send its node, incarnation and epoch together".to_owned()
            );
        };
        let Some(local) = local else {
            return Err("-ERR this node is in no managed shard".to_owned());
        };
        if epoch != local.epoch {
            return Err(format!("-STALEEPOCH this node is at epoch {}, not {epoch}", local.epoch));
        }
        self.member = Some(Member { node, incarnation, epoch });
        Ok(local.greeting())
    }
}

/// The identity fields seen so far in one `REPLCONF`.
#[derive(Default, PartialEq)]
struct PartialMember {
    node: Option<slotward_types::NodeId>,
    incarnation: Option<Incarnation>,
    epoch: Option<Epoch>,
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "-ERR value is not an integer or out of range".to_owned())
}

fn address(text: &str) -> Result<String, String> {
    let is_printable = text.len() <= 255 && text.bytes().all(|byte| byte.is_ascii_graphic());
    // `INFO` uses commas as separators.
    if is_printable && !text.contains(',') {
        Ok(text.to_owned())
    } else {
        Err("-ERR REPLCONF ip-address is not an address or a host name".to_owned())
    }
}

fn printable(text: &str) -> String {
    text.chars().take(64).map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// Parses `PSYNC id offset` into a resume position, or `None` for a full sync.
///
/// # Errors
/// The error reply, if the offset is not an integer.
pub fn parse_psync(id: &[u8], offset: &[u8]) -> Result<Option<Resume>, String> {
    let offset: i64 = number(&String::from_utf8_lossy(offset))?;
    // An unparsable ID is not an error: it forces a full sync.
    let id = std::str::from_utf8(id).ok().and_then(|id| id.parse().ok());
    // `PSYNC` takes the 1-based offset of the first byte needed.
    let next = u64::try_from(offset).ok().and_then(|offset| offset.checked_sub(1));
    Ok(id.zip(next).map(|(id, next)| Resume { id, next: ReplOffset(next) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_resp::OwnedArgs;

    fn replconf(peer: &mut Peer, text: &str, local: Option<&Member>) -> Replconf {
        let args: OwnedArgs = text.split(' ').map(str::as_bytes).collect();
        peer.on_replconf(args.as_args(), local)
    }

    fn reply(text: &str) -> Replconf {
        Replconf::Reply(text.to_owned())
    }

    fn ack(offset: u64, stamp: Option<u64>, durable: Option<u64>) -> Replconf {
        Replconf::Ack { offset: ReplOffset(offset), stamp, durable: durable.map(ReplOffset) }
    }

    #[test]
    fn replconf_options_are_recorded() {
        let mut peer = Peer::default();
        for (text, want) in [
            ("listening-port 7001", reply("+OK")),
            ("LISTENING-PORT x", reply("-ERR value is not an integer or out of range")),
            ("ip-address 10.0.0.1", reply("+OK")),
            ("ip-address a,b", reply("-ERR REPLCONF ip-address is not an address or a host name")),
            ("capa eof capa psync2 capa newer", reply("+OK")),
            ("ack 17 fack 3", ack(17, None, Some(3))),
            ("ACK 17 STAMP 99", ack(17, Some(99), None)),
            ("getack *", Replconf::GetAck),
            ("version 8.1.0", reply("+OK")),
            ("rdb-only 2", reply("-ERR value is out of range")),
            ("rdb-only 1", reply("+OK")),
            ("rdb-filter-only keys", reply("-ERR Unsupported rdb-filter-only option: keys")),
            ("rdb-filter-only functions", reply("+OK")),
            ("what else", reply("-ERR Unrecognized REPLCONF option: what")),
            ("ack", reply("-ERR syntax error")),
        ] {
            assert_eq!(replconf(&mut peer, text, None), want, "{text}");
        }
        let announced =
            (peer.listening_port, peer.ip.as_deref(), peer.supports_eof, peer.supports_psync2);
        assert_eq!(announced, (7001, Some("10.0.0.1"), true, true));
        assert_eq!((peer.rdb_only, peer.rdb_filter), (true, RdbFilter::Functions));
        assert_eq!(RdbFilter::parse(""), Ok(RdbFilter::Nothing));
        assert!(!peer.supports_valkey_rdb);
        assert_eq!(replconf(&mut peer, "version 9.1.0", None), reply("+OK"));
        assert!(peer.supports_valkey_rdb);
    }

    #[test]
    fn only_a_member_of_the_same_epoch_is_admitted() {
        let node = slotward_types::NodeId::from_bytes([1; 20]);
        let local = Member { node, incarnation: Incarnation(3), epoch: Epoch(5) };
        let greeting = local.greeting();
        let introduce = |epoch: u64| {
            format!(
                "slotward-node {} slotward-incarnation 2 slotward-epoch {epoch}",
                "ab".repeat(20)
            )
        };
        for (why, epoch, want) in [
            ("the replica is behind", 4, "-STALEEPOCH this node is at epoch 5, not 4"),
            ("this node is behind", 6, "-STALEEPOCH this node is at epoch 5, not 6"),
            ("both at the same", 5, greeting.as_str()),
        ] {
            let mut peer = Peer::default();
            assert_eq!(replconf(&mut peer, &introduce(epoch), Some(&local)), reply(want), "{why}");
            assert_eq!(peer.member.is_some(), want.starts_with('+'), "{why}");
        }
        let got = replconf(&mut Peer::default(), &introduce(5), None);
        assert_eq!(got, reply("-ERR this node is in no managed shard"));
        let got = replconf(&mut Peer::default(), "slotward-epoch 5", Some(&local));
        assert_eq!(got, reply("-ERR a member must send its node, incarnation and epoch together"));
    }

    #[test]
    fn psync_counts_from_one() {
        let id = "ab".repeat(20);
        let resume = |next| Resume { id: id.parse().unwrap(), next: ReplOffset(next) };
        for (why, id, offset, want) in [
            ("no history to resume", "?", "-1", Ok(None)),
            ("the first byte", id.as_str(), "1", Ok(Some(resume(0)))),
            ("byte 100 is wanted, 99 are there", id.as_str(), "100", Ok(Some(resume(99)))),
            ("no such byte", id.as_str(), "0", Ok(None)),
            ("an ID in a foreign format", "xyz", "100", Ok(None)),
            ("not a number", id.as_str(), "x", Err(())),
        ] {
            assert_eq!(
                parse_psync(id.as_bytes(), offset.as_bytes()).map_err(|_| ()),
                want,
                "{why}"
            );
        }
    }
}
