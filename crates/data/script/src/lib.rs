//! Lua scripts: the interpreter, its sandbox and its libraries.
//!
//! A [`Machine`] runs one script at a time, which can be suspended and resumed. This crate uses no
//! sockets, files or clock: a script's requests to the server go through its [`Host`].
//!
//! **Invariants:** scripts share no state except through their hosts (and among the functions of
//! one library); no script can crash the process.

mod api;
mod builtins;
mod debugger;
mod failure;
mod host;
mod keys;
mod libraries;
mod library;
mod machine;
mod result;
mod sandbox;
#[cfg(test)]
mod tests;
mod text;

pub use host::{CallOutcome, Host, PropagationTargets, Tick};
pub use keys::{KeyPositions, KeyPositionsFn, library_uses_only_declared_keys};
#[doc(hidden)]
pub use libraries::{SharedSettings, tables as library_tables};
pub use library::{LoadedFunction, library_name};
pub use machine::{Machine, ScriptOutcome, Step};
pub use text::{Script, ScriptFlags, Sha};
