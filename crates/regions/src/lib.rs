//! Replication between regions: slot positions, both ends of a link, and the primary role.
//!
//! The server and the simulator both drive these state machines. Rule numbers refer to
//! docs/internals/cross-region.md.
//!
//! **Invariant:** a slot, an era and a count identify the same write on every node of both regions.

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
pub use positions::{Checkpoint, Scope, SlotPositions, encode_empty, is_empty_command};
pub use receiver::{CopyJob, Divergence, LinkId, Receiver, Tenure, UNSAVED, UnexpectedUnit};
pub use record::Record;
pub use region::{Region, Regions, Resync, Role};
pub use removal::{is_automatic, mark_automatic};
pub use sender::{Backfill, Sender, is_replicated};
pub use write_id::{SeenWrites, WriteId};
