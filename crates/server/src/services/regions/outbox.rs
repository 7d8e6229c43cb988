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
pub(crate) struct Message {
    pub(crate) is_sharded: bool,
    pub(crate) channel: ByteBuf,
    pub(crate) text: ByteBuf,
}

impl Message {
    pub(crate) fn bytes(&self) -> usize {
        self.channel.len() + self.text.len()
    }
}

#[derive(Clone)]
pub(crate) struct Queued {
    pub(crate) message: Arc<Message>,
    /// Of the channel.
    pub(crate) slot: Slot,
    pub(crate) published_at: Instant,
}

#[derive(Default)]
pub(crate) struct Queue {
    messages: Vec<Queued>,
    bytes: usize,
}

impl Queue {
    /// Returns whether there was room.
    pub(crate) fn push(&mut self, queued: &Queued) -> bool {
        let bytes = self.bytes + MESSAGE_BYTES + queued.message.bytes();
        if bytes > QUEUE_BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        self.messages.push(queued.clone());
        true
    }

    /// Removes and returns the messages that match.
    pub(crate) fn take(&mut self, matches: impl Fn(&Queued) -> bool) -> Vec<Queued> {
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
pub(crate) struct Outbox {
    /// Those that follow the deltas of their slots.
    pub(crate) for_links: Mutex<Queue>,
    /// The others, if a task is there to send them.
    pub(crate) unlinked: Mutex<Option<Queue>>,
    /// Wakes that task.
    pub(crate) filled: Notify,
}
