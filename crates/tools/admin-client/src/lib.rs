//! What all administration tools share: connection options and profiles, output, shutdown on
//! signals, and waiting until nodes have saved their data.
//!
//! **Invariant:** nothing here depends on a particular tool.

pub mod access;
pub mod client;
pub mod copies;
pub mod on_disk;
pub mod output;
pub mod profile;
pub mod progress;
pub mod stop;
pub mod terminal;
