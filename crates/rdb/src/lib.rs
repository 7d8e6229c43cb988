//! The RDB format, in which data sets travel to replicas and rest on disk.
//!
//! Reads every form of the types this server has that any Redis from 2.6 to 8.2 wrote; writes what
//! every Redis from 7.0 on loads. Knows nothing of files, sockets or snapshots: a [`Reader`] takes
//! any source of bytes, a [`Writer`] fills a buffer.
//!
//! **Invariants:** nothing is reserved on the word of a stream; damage is an error, never a panic; a
//! data set with something in it that cannot be kept is refused, not trimmed.

mod array_values;
mod crc64;
mod dump;
mod error;
mod functions;
mod input;
mod large;
mod lzf;
mod module_data;
mod module_values;
mod modules;
mod output;
mod packed;
mod parts;
mod reader;
mod skip;
mod stream_values;
mod values;
mod vector_values;
mod wire;
mod writer;

pub use crc64::crc64;
pub use dump::{dump, dump_detached, dump_for, restore};
pub use error::RdbError;
pub use functions::{dump_functions, restore_functions};
pub use input::ReadLimits;
pub use large::LargeEntry;
pub use module_data::ModuleData;
pub use parts::{Entries, Part};
pub use reader::{Entry, Event, Reader};
pub use writer::{Dialect, Form, Preamble, Section, StreamAux, Writer};
