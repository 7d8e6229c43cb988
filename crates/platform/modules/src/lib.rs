//! Loads Redis and Valkey modules, and implements a subset of their C ABI.
//!
//! A module's commands become rows of the command table. They reach data through a [`Host`], which
//! the server implements: locking, permissions and replication are decided there. Shared libraries
//! belong to the process, so the list of loaded modules is global.
//!
//! A module is trusted. The unsafe code here assumes that it keeps the ABI's rules for pointers.
//!
//! An unsupported function must be null for a feature test, yet not crash the node when called.
//! Only a signal handler can do both. Built-in writes, expiry and eviction do not wait for a
//! module.
//!
//! **Invariants:** a module's code runs on one thread at a time, and always on the same one if it
//! could tell. A thread never waits for a slot or for another module while it holds a module's lock.

#![allow(unsafe_code)]

mod api;
mod command;
mod crash;
mod fiber;
mod host;
mod library;
mod lock;
mod module;
mod recovery;
mod setting;
mod thread;
mod timer;
mod traits;
mod value;

pub use api::supported_functions;
pub use command::{Invocation, ModuleCommand, Outcome};
pub use crash::report_crashes;
pub use host::{CallOptions, Host, Refusal, Situation, ValueAccess};
pub use library::{LoadError, LoadRequest, find_type, has_data_types, load, loaded, unload};
pub use module::Module;
pub use setting::{Setting, find_setting};
pub use timer::{Timer, next_timer, watch_timers};
