//! Encoded requests, and pipelines of them.

use slotward_resp::{Value, encode_command};
use slotward_types::{Slot, slot_of};

/// A command or a transaction on the keys of one slot.
#[derive(Debug)]
pub struct Request {
    slot: Slot,
    /// Without a transaction's `MULTI`, which may have to be sent on its own.
    pub(crate) commands: Vec<u8>,
    pub(crate) command_count: usize,
    is_transaction: bool,
    pub(crate) switches_db: bool,
}

impl Request {
    /// A command that goes to the owner of `key`.
    pub fn new(key: &[u8], words: &[&[u8]]) -> Request {
        Request {
            slot: slot_of(key),
            commands: encode(words),
            command_count: 1,
            is_transaction: false,
            switches_db: false,
        }
    }

    /// Wraps single commands in `MULTI` and `EXEC`.
    pub fn transaction(key: &[u8], commands: impl IntoIterator<Item = Request>) -> Request {
        let mut all = Request {
            slot: slot_of(key),
            commands: Vec::new(),
            command_count: 0,
            is_transaction: true,
            switches_db: false,
        };
        for command in commands.into_iter().chain([Request::new(key, &[b"EXEC"])]) {
            debug_assert!(!command.is_transaction, "transactions do not nest");
            all.commands.extend(command.commands);
            all.command_count += 1;
            all.switches_db |= command.switches_db;
        }
        all
    }

    /// A `SELECT` for use inside a transaction.
    pub fn select(db: u32) -> Request {
        Request { switches_db: true, ..Request::new(b"", &[b"SELECT", db.to_string().as_bytes()]) }
    }

    /// The slot that decides where the request goes.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// The encoded length of the commands, in bytes.
    pub fn size(&self) -> usize {
        self.commands.len()
    }
}

pub(crate) fn encode(words: &[&[u8]]) -> Vec<u8> {
    /// Enough for the array's header, or for the framing of one word.
    const FRAMING_BYTES: usize = 16;
    let len = words.iter().fold(FRAMING_BYTES, |len, word| len + word.len() + FRAMING_BYTES);
    let mut bytes = Vec::with_capacity(len);
    encode_command(&mut bytes, words.iter().copied());
    bytes
}

/// Reduces the replies to a request to its first error, or else its last reply. `EXEC` only says
/// that a transaction was aborted, and the first error says why.
pub(crate) fn outcome(replies: impl IntoIterator<Item = Value>) -> Value {
    let keep_error = |kept, reply| if matches!(kept, Value::Error(_)) { kept } else { reply };
    replies.into_iter().fold(Value::Null, keep_error)
}

/// A request in a pipeline.
pub(crate) struct Queued<'r> {
    pub(crate) request: &'r Request,
    /// Whether `ASKING` must precede it.
    pub(crate) is_asking: bool,
    /// Its position among all requests that are being routed.
    pub(crate) index: usize,
}

impl Queued<'_> {
    /// The commands that precede the request's own.
    pub(crate) fn preamble(&self) -> Vec<&'static [u8]> {
        let asking = self.is_asking.then_some(&b"ASKING"[..]);
        asking.into_iter().chain(self.request.is_transaction.then_some(&b"MULTI"[..])).collect()
    }
}

/// The requests for one node, in their original order.
pub(crate) struct Pipeline<'r> {
    pub(crate) address: String,
    /// Never empty.
    pub(crate) requests: Vec<Queued<'r>>,
}

impl Pipeline<'_> {
    pub(crate) fn has_preamble(&self) -> bool {
        self.requests.iter().any(|queued| !queued.preamble().is_empty())
    }

    pub(crate) fn switches_db(&self) -> bool {
        self.requests.iter().any(|queued| queued.request.switches_db)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for queued in &self.requests {
            for command in queued.preamble() {
                encode_command(&mut bytes, [command]);
            }
            bytes.extend_from_slice(&queued.request.commands);
        }
        bytes
    }

    pub(crate) fn reply_count(&self) -> usize {
        self.requests.iter().map(|it| it.preamble().len() + it.request.command_count).sum()
    }

    /// Reduces the node's replies to one per request.
    pub(crate) fn outcomes(&self, replies: Vec<Value>) -> Vec<Value> {
        let mut replies = replies.into_iter();
        let mut outcomes = Vec::with_capacity(self.requests.len());
        for Queued { request, is_asking, .. } in &self.requests {
            if *is_asking {
                // Even if `ASKING` was rejected, the request may have run. Only its own reply tells.
                replies.next();
            }
            let count = request.command_count + usize::from(request.is_transaction);
            outcomes.push(outcome(replies.by_ref().take(count)));
        }
        outcomes
    }
}
