//! Encoded requests, and pipelines of them.

use slotward_resp::{Value, encode_command};
use slotward_types::{Slot, slot_of};

/// A command or a transaction on the keys of one slot.
#[derive(Debug)]
pub struct Request {
    slot: Slot,
    bytes: Vec<u8>,
    reply_count: usize,
}

impl Request {
    /// A command that goes to the owner of `key`.
    pub fn new(key: &[u8], words: &[&[u8]]) -> Request {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().copied());
        Request { slot: slot_of(key), bytes, reply_count: 1 }
    }

    /// Wraps commands in `MULTI` and `EXEC`.
    pub fn transaction(key: &[u8], commands: impl IntoIterator<Item = Request>) -> Request {
        let mut all = Request::new(key, &[b"MULTI"]);
        for command in commands.into_iter().chain([Request::new(key, &[b"EXEC"])]) {
            all.bytes.extend(command.bytes);
            all.reply_count += 1;
        }
        all
    }

    /// The slot that decides where the request goes.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// The encoded length, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// A request in a pipeline.
#[derive(Debug)]
pub struct Queued<'r, R> {
    /// What to send.
    pub request: &'r R,
    /// Whether `ASKING` must precede it.
    pub is_asking: bool,
    /// Its position among all requests that are being routed.
    pub(super) index: usize,
}

/// The requests for one node, in their original order.
#[derive(Debug)]
pub struct Pipeline<'r, R> {
    /// The node, as `HOST:PORT`.
    pub address: String,
    /// Never empty.
    pub requests: Vec<Queued<'r, R>>,
}

impl Queued<'_, Request> {
    fn reply_count(&self) -> usize {
        self.request.reply_count + usize::from(self.is_asking)
    }
}

impl Pipeline<'_, Request> {
    /// The bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for queued in &self.requests {
            if queued.is_asking {
                encode_command(&mut bytes, [&b"ASKING"[..]]);
            }
            bytes.extend_from_slice(&queued.request.bytes);
        }
        bytes
    }

    /// The number of replies to read.
    pub fn reply_count(&self) -> usize {
        self.requests.iter().map(Queued::reply_count).sum()
    }

    /// Reduces the node's replies to one per request: its first error, or else its last reply.
    /// `EXEC` only says that a transaction was aborted, and the first error says why.
    pub fn outcomes(&self, replies: Vec<Value>) -> Vec<Value> {
        let mut replies = replies.into_iter();
        let mut outcomes = Vec::with_capacity(self.requests.len());
        for queued in &self.requests {
            if queued.is_asking {
                // Even if `ASKING` was rejected, the request may have run. Only its own reply tells.
                replies.next();
            }
            let mut outcome = Value::Null;
            for reply in replies.by_ref().take(queued.request.reply_count) {
                if !matches!(outcome, Value::Error(_)) {
                    outcome = reply;
                }
            }
            outcomes.push(outcome);
        }
        outcomes
    }
}
