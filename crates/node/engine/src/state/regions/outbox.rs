//! Published messages on their way to another active region.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_types::Slot;
use tokio::sync::Notify;

/// The size of the messages that may wait in one queue.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// An estimate of what a queued message takes besides its channel and text.
const MESSAGE_BYTES: usize = 128;

/// The arguments of `PUBLISH` or `SPUBLISH`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Message {
    /// Whether it was sent with `SPUBLISH`.
    pub is_sharded: bool,
    /// The channel.
    pub channel: ByteBuf,
    /// The payload.
    pub text: ByteBuf,
}

impl Message {
    /// Its size, for the limit of a queue.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.text.len()
    }
}

/// A message in a queue.
#[derive(Clone)]
pub struct Queued {
    /// The message, shared by the queues of all regions.
    pub message: Arc<Message>,
    /// Of the channel.
    pub slot: Slot,
    /// When it was published.
    pub published_at: Instant,
}

/// The messages that wait for one region.
#[derive(Default)]
pub struct Queue {
    messages: Vec<Queued>,
    bytes: usize,
}

impl Queue {
    /// Returns whether there was room.
    pub fn push(&mut self, queued: &Queued) -> bool {
        let bytes = self.bytes + MESSAGE_BYTES + queued.message.bytes();
        if bytes > QUEUE_BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        self.messages.push(queued.clone());
        true
    }

    /// Removes and returns the messages that match.
    pub fn take(&mut self, matches: impl Fn(&Queued) -> bool) -> Vec<Queued> {
        let taken: Vec<Queued> = self.messages.extract_if(.., |queued| matches(queued)).collect();
        self.bytes -=
            taken.iter().map(|queued| MESSAGE_BYTES + queued.message.bytes()).sum::<usize>();
        if self.messages.is_empty() {
            self.messages = Vec::new();
        }
        taken
    }
}

/// The messages for one region.
#[derive(Default)]
pub struct Outbox {
    /// Those that follow the deltas of their slots.
    pub for_links: Mutex<Queue>,
    /// The others, if a task is there to send them.
    pub unlinked: Mutex<Option<Queue>>,
    /// Wakes that task.
    pub filled: Notify,
}
