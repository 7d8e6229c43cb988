//! Active-active replication: each slot is a delta-state CRDT.
//!
//! Values stay in the keyspace, which this crate reads through [`Store`]. It keeps metadata only
//! for recent changes. The server and the simulator both drive it. Rule numbers refer to
//! docs/internals/active-active.md.
//!
//! **Invariant:** two regions whose vectors for a slot are equal have equal data in it.
//!
//! Read the modules in this order:
//!
//! - `name`, `clock` and `element`: how writes are identified, and how one value merges.
//! - `write`, `delta` and `merge`: the way of a write into another region.
//! - `deletion` and `tentative`: expiry and eviction.
//! - `prune`: the bound on tombstones.
//! - `list` and `stream`: what those types need besides elements.
//! - `patch`, `patched` and `prefix`: changes to a part of a string.
//! - `note` and `metadata`: its way to replicas and files.
//! - `link`, `recovery` and `rebase`: subscriptions, and what follows a loss of data.
//! - `shift`: what follows a start with a wrong clock.

mod amount;
mod clock;
mod deletion;
mod delta;
mod draft;
mod element;
mod link;
mod list;
mod merge;
mod metadata;
mod name;
mod note;
mod output;
mod patch;
mod patched;
mod plant;
mod positions;
mod prefix;
mod prune;
mod rebase;
mod record;
mod recovery;
mod shift;
mod short;
mod store;
mod stream;
mod table;
mod tentative;
mod write;

use std::convert::Infallible;

pub use clock::{
    Clock, Identity, Progress, REGIONS_MAX, RegionId, RegionSet, Timestamp, Vector, Version,
};
pub use delta::Delta;
pub use element::Precedence;
pub use link::{Batch, CLOCK_SKEW_MS_MAX, LinkId, Receiver, Sender, Subscription, may_send};
pub use merge::{MergeOptions, Merged};
pub use metadata::{Metadata, SlotState, Snapshot};
pub use name::{
    EntryId, JSON_OBJECT, KeyName, Kind, Name, PATH_SEPARATOR, decode_expiry, decode_score,
    encode_expiry, encode_score,
};
pub use note::{NOTE_PREFIX, Note};
#[cfg(feature = "plants")]
pub use plant::{Plant, plant};
pub use positions::{Span, Splice};
pub use prune::Pruning;
pub use recovery::{Recovery, Report};
pub use store::{Access, Edit, EmptyStore, GroupEdit, ListEdit, Store};
pub use write::{Change, ListChange};

/// Why a note, a delta or a slot cannot be processed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes do not decode, or describe impossible data.
    #[error("the metadata of active-active replication is damaged: {0}")]
    Damaged(String),
    /// The key holds a value that regions cannot merge.
    #[error(
        "the key \"{}\" in database {} has a type that active-active replication does not support: delete it",
        .0.name[..100.min(.0.name.len())].escape_ascii(),
        .0.db
    )]
    Unsupported(KeyName),
    /// Rule 15. The field is the difference in seconds.
    #[error("the other region's clock is {0} s ahead of this node's: synchronize the clocks")]
    ClockAhead(i64),
}

type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Error {
        Error::Damaged(error.to_string())
    }
}

/// Appends the encoding of `value` to `out`.
fn encode(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    /// Appends without the checks of `std::io::Write`, which cost more than most fields.
    struct Appender<'a>(&'a mut Vec<u8>);

    impl postcard::ser_flavors::Flavor for Appender<'_> {
        type Output = ();
        type PushError = Infallible;
        type FinalizeError = Infallible;

        #[inline]
        fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
            self.0.push(byte);
            Ok(())
        }

        #[inline]
        fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
            match bytes {
                [byte] => self.0.push(*byte),
                _ => self.0.extend_from_slice(bytes),
            }
            Ok(())
        }

        fn finalize(self) -> Result<(), Infallible> {
            Ok(())
        }
    }

    postcard::serialize_with_flavor(value, Appender(out)).expect("writing to memory cannot fail");
}
