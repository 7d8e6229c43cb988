//! Connects the keyspace to active-active replication: values as elements, and edits as commands.

mod edit;
mod expiry;
mod list;
mod store;
mod stream;
mod string;

use slotward_keyspace::ValueRef;

pub use self::expiry::ExpiredData;
pub use self::store::KeyspaceStore;
use crate::CmdError;

/// Whether active-active replication can merge a write or a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// An active region refuses it.
    Never,
    /// An active region accepts it.
    Always,
}

impl Merge {
    /// For a whole value.
    pub fn of(value: ValueRef<'_>) -> Merge {
        match value {
            ValueRef::String(_)
            | ValueRef::Hash(_)
            | ValueRef::Set(_)
            | ValueRef::ZSet(_)
            | ValueRef::List(_)
            | ValueRef::Stream(_)
            | ValueRef::Json(_) => Merge::Always,
            _ => Merge::Never,
        }
    }

    /// Checks whether an active region may accept what `what` names.
    ///
    /// # Errors
    ///
    /// If it cannot be merged.
    pub fn check(self, what: impl FnOnce() -> String) -> Result<(), CmdError> {
        match self {
            Merge::Never => Err(unmergeable_error(&what())),
            Merge::Always => Ok(()),
        }
    }
}

/// The error for something that regions cannot merge.
pub fn unmergeable_error(what: &str) -> CmdError {
    CmdError::Other(format!("ERR {what} is not supported with active-active replication").into())
}
