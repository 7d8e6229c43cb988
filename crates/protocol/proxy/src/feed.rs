//! The messages of a *feed*: the connection over which a node sends keyspace notifications and
//! invalidations to an entry. Each message is a RESP array of strings.

use slotward_resp::{Value, encode_command};

const REMOTE_BIT: u64 = 1 << 63;
const READS_REPLICAS_BIT: u64 = 1 << 62;
const CLIENT_BITS: u32 = 40;
const CLIENT_MASK: u64 = (1 << CLIENT_BITS) - 1;
const FEED_MASK: u64 = (1 << 22) - 1;

/// A feed's number at the node that sends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedId(u64);

impl FeedId {
    /// Keeps the low bits of a counter.
    pub fn new(counter: u64) -> FeedId {
        FeedId(counter & FEED_MASK)
    }

    /// The number.
    pub fn get(self) -> u64 {
        self.0
    }
}

/// An entry's tracking client. It fits in the place of a client ID in the owner's tracking table,
/// and differs from all of those.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemoteReader(u64);

impl RemoteReader {
    /// The client with this ID at the entry. It has no feed yet.
    pub fn new(client: u64, reads_replicas: bool) -> RemoteReader {
        let endpoint = if reads_replicas { READS_REPLICAS_BIT } else { 0 };
        RemoteReader(REMOTE_BIT | endpoint | client & CLIENT_MASK)
    }

    /// Returns `None` for the ID of a local client.
    pub fn from_id(id: u64) -> Option<RemoteReader> {
        (id & REMOTE_BIT != 0).then_some(RemoteReader(id))
    }

    /// The same client, as the sender of this feed knows it.
    #[must_use]
    pub fn on_feed(self, feed: FeedId) -> RemoteReader {
        RemoteReader(self.0 & !(FEED_MASK << CLIENT_BITS) | feed.0 << CLIENT_BITS)
    }

    /// The ID in the owner's tracking table.
    pub fn id(self) -> u64 {
        self.0
    }

    /// The feed that carries its invalidations.
    pub fn feed(self) -> FeedId {
        FeedId::new(self.0 >> CLIENT_BITS)
    }

    /// The client's ID at the entry.
    pub fn client(self) -> u64 {
        self.0 & CLIENT_MASK
    }

    /// Whether it is a client of `proxy-read-port`.
    pub fn reads_replicas(self) -> bool {
        self.0 & READS_REPLICAS_BIT != 0
    }
}

/// Something that an entry's clients have asked for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// The notifications on a channel.
    Channel(Vec<u8>),
    /// The notifications on all channels that match a pattern.
    Pattern(Vec<u8>),
    /// Invalidations of the keys that a client reads.
    Reader(RemoteReader),
    /// Invalidations of all keys with a prefix.
    Prefix(RemoteReader, Vec<u8>),
}

/// A message from the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedRequest {
    /// Starts sending.
    Add(Interest),
    /// Stops sending.
    Remove(Interest),
    /// Asks for a [`FeedMessage::Pong`].
    Ping,
}

/// A keyspace notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// The sender's topology version.
    pub version: u64,
    /// Whether the key's slot is migrating to the sender key by key.
    pub is_importing: bool,
    /// The channel.
    pub channel: Vec<u8>,
    /// The message.
    pub text: Vec<u8>,
}

/// A message to the entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedMessage {
    /// An event has happened.
    Notification(Notification),
    /// Keys that a client caches have changed.
    Invalidate(RemoteReader, Vec<Vec<u8>>),
    /// All keys have changed.
    InvalidateAll,
    /// Follows everything that happened before the ping arrived.
    Pong,
    /// Whether the sender is the master of any slot. Sent first, and after each change.
    HasSlots(bool),
    /// The sender was deposed, and has discarded changes that it may have reported.
    Discarded,
}

fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

fn reader(word: &[u8]) -> Option<RemoteReader> {
    RemoteReader::from_id(number(word)?)
}

fn flag(is_set: bool) -> &'static [u8] {
    if is_set { b"1" } else { b"0" }
}

fn words(value: &Value) -> Option<Vec<&[u8]>> {
    value.as_array()?.iter().map(Value::as_bytes).collect()
}

impl Interest {
    fn encode(&self, verb: &[u8], out: &mut Vec<u8>) {
        match self {
            Interest::Channel(name) => encode_command(out, [verb, b"channel", name]),
            Interest::Pattern(name) => encode_command(out, [verb, b"pattern", name]),
            Interest::Reader(reader) => {
                encode_command(out, [verb, b"reader", reader.0.to_string().as_bytes()]);
            }
            Interest::Prefix(reader, prefix) => {
                encode_command(out, [verb, b"prefix", reader.0.to_string().as_bytes(), prefix]);
            }
        }
    }

    fn decode(words: &[&[u8]]) -> Option<Interest> {
        Some(match *words {
            [b"channel", name] => Interest::Channel(name.to_vec()),
            [b"pattern", name] => Interest::Pattern(name.to_vec()),
            [b"reader", id] => Interest::Reader(reader(id)?),
            [b"prefix", id, prefix] => Interest::Prefix(reader(id)?, prefix.to_vec()),
            _ => return None,
        })
    }
}

impl FeedRequest {
    /// Appends the message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            FeedRequest::Add(interest) => interest.encode(b"add", out),
            FeedRequest::Remove(interest) => interest.encode(b"remove", out),
            FeedRequest::Ping => encode_command(out, [&b"ping"[..]]),
        }
    }

    /// Returns `None` for an invalid message.
    pub fn decode(value: &Value) -> Option<FeedRequest> {
        match &words(value)?[..] {
            [b"add", interest @ ..] => Interest::decode(interest).map(FeedRequest::Add),
            [b"remove", interest @ ..] => Interest::decode(interest).map(FeedRequest::Remove),
            [b"ping"] => Some(FeedRequest::Ping),
            _ => None,
        }
    }
}

impl FeedMessage {
    /// Appends the message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            FeedMessage::Notification(Notification { version, is_importing, channel, text }) => {
                let version = version.to_string();
                let name: &[u8] = b"notification";
                encode_command(out, [name, version.as_bytes(), flag(*is_importing), channel, text]);
            }
            FeedMessage::Invalidate(reader, keys) => {
                let id = reader.0.to_string();
                let mut words: Vec<&[u8]> = vec![b"invalidate", id.as_bytes()];
                words.extend(keys.iter().map(Vec::as_slice));
                encode_command(out, words);
            }
            FeedMessage::InvalidateAll => encode_command(out, [&b"invalidate-all"[..]]),
            FeedMessage::Pong => encode_command(out, [&b"pong"[..]]),
            FeedMessage::HasSlots(has_slots) => encode_command(out, [b"slots", flag(*has_slots)]),
            FeedMessage::Discarded => encode_command(out, [&b"discarded"[..]]),
        }
    }

    /// Returns `None` for an invalid message.
    pub fn decode(value: &Value) -> Option<FeedMessage> {
        Some(match &words(value)?[..] {
            [b"notification", version, is_importing, channel, text] => {
                FeedMessage::Notification(Notification {
                    version: number(version)?,
                    is_importing: *is_importing == flag(true),
                    channel: channel.to_vec(),
                    text: text.to_vec(),
                })
            }
            [b"invalidate", id, keys @ ..] => {
                FeedMessage::Invalidate(reader(id)?, keys.iter().map(|key| key.to_vec()).collect())
            }
            [b"invalidate-all"] => FeedMessage::InvalidateAll,
            [b"pong"] => FeedMessage::Pong,
            [b"discarded"] => FeedMessage::Discarded,
            [b"slots", has_slots] => FeedMessage::HasSlots(*has_slots == flag(true)),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use slotward_resp::decode_value;

    use super::*;

    fn value_of(encode: impl FnOnce(&mut Vec<u8>)) -> Value {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        decode_value(&bytes).unwrap().unwrap().0
    }

    #[test]
    fn a_reader_keeps_its_parts_apart() {
        let feed = FeedId::new(u64::MAX);
        let reader = RemoteReader::new(7, false).on_feed(FeedId::new(5)).on_feed(feed);
        assert_eq!((reader.client(), reader.feed(), reader.reads_replicas()), (7, feed, false));
        assert_eq!(RemoteReader::from_id(reader.id()), Some(reader));
        assert_eq!(RemoteReader::from_id(7), None);
    }

    #[test]
    fn messages_survive_encoding() {
        let reader = RemoteReader::new(7, true);
        let name = b"a\r\n\xff".to_vec();
        for request in [
            FeedRequest::Add(Interest::Channel(name.clone())),
            FeedRequest::Add(Interest::Pattern(name.clone())),
            FeedRequest::Remove(Interest::Reader(reader)),
            FeedRequest::Remove(Interest::Prefix(reader, Vec::new())),
            FeedRequest::Ping,
        ] {
            assert_eq!(FeedRequest::decode(&value_of(|out| request.encode(out))), Some(request));
        }
        let notification =
            Notification { version: 3, is_importing: true, channel: name.clone(), text: vec![] };
        for message in [
            FeedMessage::Notification(notification),
            FeedMessage::Invalidate(reader, vec![name, Vec::new()]),
            FeedMessage::InvalidateAll,
            FeedMessage::Pong,
            FeedMessage::HasSlots(true),
            FeedMessage::Discarded,
        ] {
            assert_eq!(FeedMessage::decode(&value_of(|out| message.encode(out))), Some(message));
        }
    }
}
