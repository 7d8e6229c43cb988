//! An owner's reply to a command that it has not executed.
//!
//! Rejections are RESP3 blob errors, in both protocol versions. No command or script can produce
//! one, so a script that writes and then returns the text `MOVED` is not run twice.

use std::borrow::Cow;

use slotward_types::{Millis, NodeId};

/// The reason that a command was not executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection<'a> {
    /// An earlier command of the segment was rejected, or the segment's replies are large enough.
    Skipped,
    /// The slot belongs to this node.
    Moved(NodeId),
    /// The keys have migrated to this node.
    Ask(NodeId),
    /// The owner lacks the script.
    NoScript,
    /// The command must wait, and would delay the other clients of a shared link.
    WouldBlock,
    /// A temporary error, which the client gets if it persists.
    Unavailable(Cow<'a, str>),
    /// The command was blocked, and must continue on another node.
    Unblocked {
        /// The rest of its timeout.
        remaining: Option<Millis>,
        /// The encoded command, with arguments such as `$` resolved.
        command: &'a [u8],
    },
}

impl<'a> Rejection<'a> {
    /// Appends the encoded rejection.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (head, tail): (String, &[u8]) = match self {
            Rejection::Skipped => ("SKIPPED ".into(), b""),
            Rejection::Moved(node) => (format!("MOVED {node}"), b""),
            Rejection::Ask(node) => (format!("ASK {node}"), b""),
            Rejection::NoScript => ("NOSCRIPT ".into(), b""),
            Rejection::WouldBlock => ("WOULDBLOCK ".into(), b""),
            Rejection::Unavailable(error) => ("UNAVAILABLE ".into(), error.as_bytes()),
            Rejection::Unblocked { remaining: None, command } => ("UNBLOCKED - ".into(), command),
            Rejection::Unblocked { remaining: Some(Millis(ms)), command } => {
                (format!("UNBLOCKED {ms} "), command)
            }
        };
        out.extend_from_slice(format!("!{}\r\n{head}", head.len() + tail.len()).as_bytes());
        out.extend_from_slice(tail);
        out.extend_from_slice(b"\r\n");
    }

    /// Returns `None` for an ordinary reply. An unknown reason counts as a temporary error.
    #[inline]
    pub fn decode(reply: &'a [u8]) -> Option<Rejection<'a>> {
        let body = split_at_byte(reply.strip_prefix(b"!")?, b'\n')?.1.strip_suffix(b"\r\n")?;
        let unknown = || Rejection::Unavailable(String::from_utf8_lossy(body));
        Some(Self::decode_body(body).unwrap_or_else(unknown))
    }

    fn decode_body(body: &'a [u8]) -> Option<Rejection<'a>> {
        let (reason, rest) = split_at_byte(body, b' ')?;
        Some(match reason {
            b"SKIPPED" => Rejection::Skipped,
            b"MOVED" => Rejection::Moved(parse(rest)?),
            b"ASK" => Rejection::Ask(parse(rest)?),
            b"NOSCRIPT" => Rejection::NoScript,
            b"WOULDBLOCK" => Rejection::WouldBlock,
            b"UNAVAILABLE" => Rejection::Unavailable(String::from_utf8_lossy(rest)),
            b"UNBLOCKED" => {
                let (ms, command) = split_at_byte(rest, b' ')?;
                Rejection::Unblocked { remaining: parse(ms).map(Millis), command }
            }
            _ => return None,
        })
    }
}

pub(crate) fn split_at_byte(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

fn parse<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_round_trip_and_differ_from_errors() {
        let node = "a".repeat(40).parse().unwrap();
        for rejection in [
            Rejection::Skipped,
            Rejection::Moved(node),
            Rejection::Ask(node),
            Rejection::WouldBlock,
            Rejection::NoScript,
            Rejection::Unavailable("CLUSTERDOWN The cluster is down".into()),
            Rejection::Unblocked { remaining: None, command: b"*1\r\n$2\r\n \xff\r\n" },
            Rejection::Unblocked { remaining: Some(Millis(7)), command: b"x" },
        ] {
            let mut encoded = Vec::new();
            rejection.encode(&mut encoded);
            assert_eq!(Rejection::decode(&encoded), Some(rejection));
        }
        assert_eq!(Rejection::decode(b"-MOVED 1 a:1\r\n"), None);
    }
}
