//! Basic types shared by all crates: slots, epochs, offsets, IDs and times.
//!
//! Contains little beyond the logic that makes these types valid by construction. Wire formats are
//! defined elsewhere (`proto`, `rdb`, `resp`).
//!
//! **Invariant:** every value is in range, and numbers that could be confused have distinct types.

mod backoff;
mod defrag;
pub mod geo;
mod glob;
pub mod host_port;
mod id;
mod levenshtein;
mod module_io;
mod module_value;
pub mod number;
mod prefetch;
mod retained;
mod simd;
mod slot;
mod time;

pub use backoff::Backoff;
pub use defrag::{Defrag, Relocate};
pub use glob::{GlobTooComplex, check_glob, glob_match, glob_match_nocase};
pub use id::{Epoch, Incarnation, InvalidHexId, NodeId, ReplId, ReplOffset};
pub use levenshtein::Levenshtein;
pub use module_io::{InvalidParts, Pieces, ReadParts, WriteParts, join_pieces};
pub use module_value::{
    ModuleObject, ModuleType, ModuleTypes, ModuleValue, Part, Parts, SavedValue,
};
pub use prefetch::prefetch;
pub use retained::{has_retained, note_retained, take_retained};
#[cfg(target_arch = "x86_64")]
pub use simd::has_simd_features;
pub use slot::{InvalidSlot, Slot, hash_tag, slot_of, tag_of};
pub use time::{Millis, UnixMillis};

/// The Redis version advertised to clients, which use it to choose commands and reply formats.
pub const REDIS_VERSION: &str = "8.2.3";

/// Default offset from a sentinel's RESP port to its gRPC port. With port 26379, the gRPC port
/// stays below Linux's ephemeral range (32768 and up). Within that range, an outgoing connection
/// (including a TCP self-connect) could take the port before the sentinel binds it.
pub const GRPC_PORT_OFFSET: u16 = 1_000;
