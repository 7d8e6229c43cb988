//! Replication between regions: slot positions, both ends of a link, and the primary role.
//!
//! The server and the simulator both drive these state machines. Rule numbers refer to
//! docs/internals/cross-region.md.
//!
//! **Invariant:** a slot, an era and a count identify the same write on every node of both regions.
//!
//! Read the modules in this order:
//! - `lineage` and `positions`: how writes are identified, and how two regions compare their data.
//! - `region`: which region may write, and why a planned or forced switch is safe.
//! - `sender` and `receiver`: how each write crosses once and in order.

pub mod active;
mod block;
pub mod frame;
mod lineage;
mod message;
mod plant;
mod positions;
mod receiver;
mod record;
mod region;
mod removal;
mod sender;
pub mod status;
mod write_id;

pub use block::{Block, Entry};
pub use lineage::{Era, Lineage, Position};
pub use message::{Lineages, Subscription, ToFollower, ToSource};
#[cfg(feature = "plants")]
pub use plant::{Plant, plant, planted};
pub use positions::{
    Checkpoint, EMPTY_DB_ARG, Scope, SlotPositions, encode_empty, is_empty_command,
};
pub use receiver::{
    CopyJob, Divergence, LinkId, Receiver, SubscriptionReply, Tenure, UNSAVED, UnexpectedUnit,
};
pub use record::Record;
pub use region::{Pair, Region, Regions, Resync, Role};
pub use removal::{is_automatic, mark_automatic};
pub use sender::{Backfill, Sender, is_replicated};
pub use write_id::{SeenWrites, WriteId};
