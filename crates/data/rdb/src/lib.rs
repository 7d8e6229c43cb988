//! The RDB format, used for full syncs and on-disk snapshots.
//!
//! Reads every encoding of the supported types written by Redis 2.6 to 8.2, and writes a format
//! that Redis 7.0 and later can load. Independent of files, sockets and snapshots: a [`Reader`]
//! takes any byte source, and a [`Writer`] fills a buffer.
//!
//! **Invariants:** declared lengths are never trusted for allocation; corruption is an error, never
//! a panic; a data set with unsupported content is rejected, not partly loaded.

mod array_values;
mod crc64;
mod dump;
mod error;
mod functions;
mod input;
mod keydb;
mod large;
mod loadable_values;
mod lzf;
mod member_ttls;
mod module_data;
mod module_values;
mod modules;
mod output;
mod packed;
mod parallel;
mod pieces;
mod plain;
mod reader;
mod skip;
mod stream_values;
mod values;
mod vector_values;
mod wire;
mod writer;

pub use crc64::crc64;
pub use dump::{dump, dump_detached, dump_for, has_valid_checksum, restore};
pub use error::RdbError;
pub use functions::{dump_functions, restore_functions};
pub use input::ReadLimits;
pub use module_data::ModuleData;
pub use module_values::is_built_in_type;
pub use parallel::{RawEntries, RdbItem};
pub use pieces::{ACCEPTS_PIECES_FIELD, PIECE_BYTES, add_piece, needs_pieces, split};
pub use plain::{PlainField, PlainValue, is_dump_expired};
pub use reader::{Entry, Event, Reader};
pub use writer::{
    Dialect, Preamble, RdbOptions, ReplicationAux, Section, VECTOR_GRAPH_AUX, Writer,
};
