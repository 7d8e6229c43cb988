//! Stream commands: entries ordered by ID, and consumer groups.
//!
//! Time-dependent commands propagate their outcome: `XADD` with an explicit ID and an exact trim,
//! deliveries as `XCLAIM` with time and count, and group progress as `XGROUP SETID`.

mod active;
mod add;
mod claim;
mod delete;
mod group;
mod idempotent;
mod ids;
mod info;
mod nack;
mod pending;
mod range;
mod read;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use active::{LATE_CONSUMER, LATE_OPTIONS, is_late};
pub(crate) use rows::{COMMANDS, GROUP_COMMANDS};

use crate::error::CmdError;

/// Formats a client-supplied name for an error message.
fn display_name(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name)
}

fn no_such_key_or_group(key: &[u8], group: &[u8], suffix: &str) -> CmdError {
    let key = display_name(key);
    let group = display_name(group);
    CmdError::Other(
        format!("NOGROUP No such key '{key}' or consumer group '{group}'{suffix}").into(),
    )
}

fn group_not_found(key: &[u8], group: &[u8]) -> CmdError {
    let key = display_name(key);
    let group = display_name(group);
    CmdError::Other(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}
