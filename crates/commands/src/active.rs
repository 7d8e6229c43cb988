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

/// The versions of active-active replication that can merge a write or a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// None.
    Never,
    /// All of them.
    Always,
    /// Version 2, once every region has it.
    SinceV2,
}

impl Merge {
    /// For a whole value.
    pub fn of(value: ValueRef<'_>) -> Merge {
        match value {
            _ if value.next_member_expiry().is_some() => Merge::SinceV2,
            ValueRef::String(_) | ValueRef::Hash(_) | ValueRef::Set(_) | ValueRef::ZSet(_) => {
                Merge::Always
            }
            ValueRef::List(_) | ValueRef::Stream(_) | ValueRef::Json(_) => Merge::SinceV2,
            _ => Merge::Never,
        }
    }

    /// Checks whether an active region may accept what `what` names.
    ///
    /// # Errors
    ///
    /// If not all regions can merge it.
    pub fn check(self, has_v2: bool, what: impl FnOnce() -> String) -> Result<(), CmdError> {
        match self {
            Merge::Never => Err(unmergeable_error(&what())),
            Merge::SinceV2 if !has_v2 => Err(CmdError::Other(
                format!("{} until all regions are upgraded", unmergeable_error(&what())).into(),
            )),
            Merge::Always | Merge::SinceV2 => Ok(()),
        }
    }
}

/// The error for something that regions cannot merge.
pub fn unmergeable_error(what: &str) -> CmdError {
    CmdError::Other(format!("ERR {what} is not supported with active-active replication").into())
}
