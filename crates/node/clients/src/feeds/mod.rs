//! The feeds that carry keyspace notifications and invalidations between the nodes of a cluster. See
//! docs/internals/proxy.md.
//!
//! Every node can be at both ends: it sends its own changes, and receives for its own clients.

mod receiving;
mod sending;
mod wire;

pub use receiving::{HubRequest, IncomingFeeds};
pub use sending::{Feed, OutgoingFeeds};
pub use wire::{MessageReader, Outbox};
