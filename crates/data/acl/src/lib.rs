//! Users and access control lists.
//!
//! A [`User`] has passwords and permission sets. It is built from `ACL SETUSER` rules and
//! serializes back to them. [`User::check`] authorizes a command and its arguments using only the
//! command table. [`Users`] parses and writes user lists, and [`Log`] records denials. Connection
//! state and file I/O belong to the server.
//!
//! **Invariants:** a user's description round-trips, and access is denied by default.

mod channels;
mod databases;
mod error;
mod fast_path;
mod keys;
mod log;
mod password;
mod pattern;
mod permissions;
mod replies;
mod rules;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use error::{RuleError, UsersError};
pub use fast_path::AclFastPath;
pub use log::{Context, Event, Log, LogEntry};
pub use password::PasswordHash;
pub use permissions::Permissions;
pub use replies::{
    DEFAULT_LOG_COUNT, DEFAULT_PASSWORD_BITS, generate_password, write_log_entry, write_user,
};
pub use user::{Defaults, User};
pub use users::{DEFAULT_USER, Users, is_valid_name, merge_selector_args};

use slotward_commands::{CommandId, Registry};
use slotward_resp::Args;

/// A command to authorize.
#[derive(Debug, Clone, Copy)]
pub struct AclRequest<'a> {
    /// The command registry.
    pub registry: &'a Registry,
    /// The command's ID.
    pub id: CommandId,
    /// The arguments, starting with the command name.
    pub argv: Args<'a>,
    /// The connection's selected database.
    pub db: u16,
    /// Number of databases.
    pub databases: u16,
}

/// The reason for a denial. With several selectors, the greatest variant is reported, as that
/// selector came closest to matching.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command itself is not allowed.
    Command,
    /// The key at this argument index is not allowed.
    Key(usize),
    /// The channel at this argument index is not allowed.
    Channel(usize),
    /// This database is not allowed.
    Database(u16),
}

/// Whether a byte separates rules, and so cannot appear in names, patterns or rules.
fn is_space(byte: u8) -> bool {
    matches!(byte, 0 | 9..=13 | b' ')
}
