//! The resources that a command accesses besides its declared keys: channels, databases and keys
//! derived from options. Used for ACL checks.

use slotward_resp::Args;

use crate::keys::Access;

/// Accesses not described by a command's flags and key specifications.
#[derive(Debug, Clone, Copy)]
pub struct AccessScope {
    /// The channels that the command publishes or subscribes to.
    pub channels: Channels,
    /// The databases that the command accesses.
    pub databases: Databases,
    /// Computes key access flags that depend on the arguments ([`Access::VARIABLE`]).
    pub access: Option<fn(Args<'_>) -> Access>,
    /// Returns the option, if present, that makes the command read undeclared keys.
    pub any_key: Option<fn(Args<'_>) -> Option<&'static str>>,
}

/// Positions of a command's channel arguments. Unsubscribing needs no permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channels {
    /// No channels.
    None,
    /// A single channel at this index.
    At(u16),
    /// From this index to the last argument.
    From(u16),
    /// Patterns, from this index to the last argument.
    Patterns(u16),
}

/// The databases that a command accesses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Databases {
    /// The selected database, if the command accesses data.
    Selected,
    /// Only the databases named by these arguments.
    At(&'static [u16]),
    /// The selected database and the one named by this argument.
    SelectedAndAt(u16),
    /// The selected database and the one after this keyword, searched for from an index.
    SelectedAndAfter(&'static str, u16),
    /// All databases.
    All,
}

impl AccessScope {
    /// Only the declared keys, in the selected database.
    pub const KEYS: AccessScope = AccessScope {
        channels: Channels::None,
        databases: Databases::Selected,
        access: None,
        any_key: None,
    };

    /// Creates a scope that also covers `channels`.
    pub const fn channels(channels: Channels) -> AccessScope {
        AccessScope { channels, ..AccessScope::KEYS }
    }

    /// Creates a scope that covers `databases`.
    pub const fn databases(databases: Databases) -> AccessScope {
        AccessScope { databases, ..AccessScope::KEYS }
    }

    /// Key access flags that depend on the arguments.
    pub const fn access(access: fn(Args<'_>) -> Access) -> AccessScope {
        AccessScope { access: Some(access), ..AccessScope::KEYS }
    }

    /// Keys derived from options.
    pub const fn any_key(option: fn(Args<'_>) -> Option<&'static str>) -> AccessScope {
        AccessScope { any_key: Some(option), ..AccessScope::KEYS }
    }
}
