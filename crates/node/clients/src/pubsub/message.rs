//! Encoded push messages, shared by all their recipients.
//!
//! RESP2 and RESP3 messages differ only in the first byte, so a message is rendered once, without
//! that byte.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use slotward_resp::{Protocol, Reply};

use crate::client_buffers::SharedBuffer;

/// A body's reference counts and fields, and the rounding of its allocations.
const BODY_OVERHEAD_BYTES: usize = 64;

/// A message without its first byte. Its clones count as one message in the memory of clients.
#[derive(Debug, Clone)]
pub struct Body(Arc<CountedBytes>);

#[derive(Debug)]
struct CountedBytes {
    bytes: Vec<u8>,
    _memory: SharedBuffer,
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Body {
        let memory = SharedBuffer::new(bytes.capacity() + BODY_OVERHEAD_BYTES);
        Body(Arc::new(CountedBytes { bytes, _memory: memory }))
    }
}

impl From<Reply> for Body {
    fn from(reply: Reply) -> Body {
        let mut bytes = reply.into_buffer();
        bytes.remove(0);
        bytes.into()
    }
}

impl Deref for Body {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// The first byte of a message in this protocol.
pub(crate) const fn head(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Resp2 => b'*',
        Protocol::Resp3 => b'>',
    }
}

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A channel.
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A channel that belongs to a slot, and so to a shard.
    Shard,
}

impl Scope {
    /// All variants, in the order of the per-scope arrays.
    pub const ALL: [Scope; 3] = [Scope::Channel, Scope::Pattern, Scope::Shard];

    /// The index into per-scope arrays.
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The message type that confirms a subscribe.
    pub const fn subscribe_kind(self) -> &'static [u8] {
        match self {
            Scope::Channel => b"subscribe",
            Scope::Pattern => b"psubscribe",
            Scope::Shard => b"ssubscribe",
        }
    }

    /// The message type that confirms an unsubscribe.
    pub const fn unsubscribe_kind(self) -> &'static [u8] {
        match self {
            Scope::Channel => b"unsubscribe",
            Scope::Pattern => b"punsubscribe",
            Scope::Shard => b"sunsubscribe",
        }
    }
}

/// Renders a published message. Pattern subscribers also get the pattern.
pub fn message(pattern: Option<&[u8]>, scope: Scope, channel: &[u8], text: &[u8]) -> Body {
    let kind: &[u8] = match scope {
        Scope::Channel => b"message",
        Scope::Pattern => b"pmessage",
        Scope::Shard => b"smessage",
    };
    let len = pattern.map_or(0, <[u8]>::len) + channel.len() + text.len();
    render(len, |reply| {
        reply.push(3 + usize::from(pattern.is_some()));
        reply.bulk(kind);
        pattern.into_iter().for_each(|pattern| reply.bulk(pattern));
        reply.bulk(channel);
        reply.bulk(text);
    })
}

/// Renders the `sunsubscribe` for a shard channel that moved to another node.
pub fn shard_channel_moved(channel: &[u8], remaining: usize) -> Body {
    render(channel.len(), |reply| {
        reply.push(3);
        reply.bulk(Scope::Shard.unsubscribe_kind());
        reply.bulk(channel);
        reply.integer(remaining as i64);
    })
}

/// The channel on which RESP2 clients receive invalidations.
pub(crate) const INVALIDATE_CHANNEL: &[u8] = b"__redis__:invalidate";

/// Invalidated keys, rendered once per protocol for all recipients.
#[derive(Debug)]
pub struct Invalidation {
    /// `None` invalidates all keys.
    keys: Option<Box<[Box<[u8]>]>>,
    resp2: OnceLock<Body>,
    resp3: OnceLock<Body>,
}

impl Invalidation {
    pub(crate) fn new(keys: Option<Box<[Box<[u8]>]>>) -> Arc<Invalidation> {
        Arc::new(Invalidation { keys, resp2: OnceLock::new(), resp3: OnceLock::new() })
    }

    /// The approximate size of the message.
    pub(super) fn bytes(&self) -> usize {
        self.keys.iter().flatten().map(|key| key.len() + 16).sum()
    }

    pub(super) fn body(&self, protocol: Protocol) -> &Body {
        let body = match protocol {
            Protocol::Resp2 => &self.resp2,
            Protocol::Resp3 => &self.resp3,
        };
        body.get_or_init(|| invalidation(protocol, self.keys.as_deref()))
    }
}

/// Renders an invalidation message; `None` invalidates all keys.
fn invalidation(protocol: Protocol, keys: Option<&[Box<[u8]>]>) -> Body {
    let len = keys.map_or(0, |keys| keys.iter().map(|key| key.len() + 16).sum());
    let mut reply = Reply::new(Vec::with_capacity(len + 64), protocol);
    match protocol {
        Protocol::Resp2 => {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(INVALIDATE_CHANNEL);
        }
        Protocol::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
    }
    match keys {
        None => reply.null_array(),
        Some(keys) => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
    }
    reply.into()
}

/// Renders the notice that the tracking redirect target has disconnected.
pub(crate) fn redirect_broken(client: u64) -> Body {
    render(0, |reply| {
        reply.push(2);
        reply.bulk(b"tracking-redir-broken");
        reply.integer(client as i64);
    })
}

fn render(len: usize, write: impl FnOnce(&mut Reply)) -> Body {
    let mut reply = Reply::new(Vec::with_capacity(len + 96), Protocol::Resp2);
    write(&mut reply);
    reply.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(protocol: Protocol, body: &Body) -> String {
        let mut bytes = vec![head(protocol)];
        bytes.extend_from_slice(body);
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn messages_are_written_as_clients_expect() {
        let (two, three) = (Protocol::Resp2, Protocol::Resp3);
        let keys: [Box<[u8]>; 1] = [b"k".as_slice().into()];
        let of = |scope, pattern: Option<&str>| {
            message(pattern.map(str::as_bytes), scope, b"news", b"hi")
        };
        for (why, protocol, body, want) in [
            (
                "a message",
                two,
                of(Scope::Channel, None),
                "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$2\r\nhi\r\n",
            ),
            (
                "by pattern",
                three,
                of(Scope::Pattern, Some("n*")),
                ">4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$2\r\nhi\r\n",
            ),
            (
                "in a shard",
                two,
                of(Scope::Shard, None),
                "*3\r\n$8\r\nsmessage\r\n$4\r\nnews\r\n$2\r\nhi\r\n",
            ),
            (
                "a slot is lost",
                three,
                shard_channel_moved(b"c", 2),
                ">3\r\n$12\r\nsunsubscribe\r\n$1\r\nc\r\n:2\r\n",
            ),
            (
                "a changed key",
                three,
                invalidation(three, Some(&keys)),
                ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n",
            ),
            (
                "all keys, without RESP3",
                two,
                invalidation(two, None),
                "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*-1\r\n",
            ),
            ("all keys", three, invalidation(three, None), ">2\r\n$10\r\ninvalidate\r\n_\r\n"),
            (
                "no redirect target",
                three,
                redirect_broken(7),
                ">2\r\n$21\r\ntracking-redir-broken\r\n:7\r\n",
            ),
        ] {
            assert_eq!(encoded(protocol, &body), want, "{why}");
        }
    }
}
