//! Carries gRPC calls between simulated sentinels, and delays, reorders, drops and rejects them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use slotward_commands::Random;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::{StdError, http};

use super::sentinel::Slot;

pub(super) type Caller = oneshot::Sender<Result<http::Response<Body>, StdError>>;

pub(super) enum Message {
    Request { address: String, request: http::Request<Body>, caller: Caller },
    Response { to: Slot, response: http::Response<Body>, caller: Caller },
}

/// Tells the caller that nothing listens at the address.
pub(super) fn refuse(caller: Caller) {
    let error = tonic::ConnectError(Box::new(io::Error::from(io::ErrorKind::ConnectionRefused)));
    let _abandoned = caller.send(Err(Box::new(error)));
}

/// The network's faults. The default has none.
#[derive(Default)]
pub(super) struct Conditions {
    /// Nothing passes from the first sentinel to the second.
    pub(super) cuts: BTreeSet<(Slot, Slot)>,
    /// Whether a cut rejects calls instead of dropping them.
    pub(super) rejects: bool,
    pub(super) loss_percent: u64,
    pub(super) jitter_ms: u64,
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) conditions: Conditions,
    /// The delay in one direction.
    pub(super) latency_ms: u64,
    /// Messages and their senders, by time of arrival and serial number.
    in_flight: BTreeMap<(u64, u64), (Slot, Message)>,
    sent: u64,
}

impl Network {
    pub(super) fn send(&mut self, now_ms: u64, from: Slot, message: Message, random: &mut Random) {
        self.sent += 1;
        if random.below(100) >= self.conditions.loss_percent {
            let arrival = now_ms + self.latency_ms + random.below(self.conditions.jitter_ms + 1);
            self.in_flight.insert((arrival, self.sent), (from, message));
        }
    }

    /// Takes the next message that has arrived.
    pub(super) fn receive(&mut self, now_ms: u64) -> Option<(Slot, Message)> {
        let first = self.in_flight.first_entry().filter(|first| first.key().0 <= now_ms)?;
        Some(first.remove())
    }

    pub(super) fn is_cut(&self, from: Slot, to: Slot) -> bool {
        self.conditions.cuts.contains(&(from, to))
    }
}
