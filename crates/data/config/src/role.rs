//! The two kinds of server process.

use crate::Config;

/// The two long-running roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A data node.
    Server,
    /// A sentinel.
    Sentinel,
}

impl Role {
    /// The role's name on the command line and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Sentinel => "sentinel",
        }
    }

    /// The role's default settings.
    pub fn defaults(self) -> Config {
        match self {
            Role::Server => Config::new(),
            Role::Sentinel => Config::for_sentinel(),
        }
    }
}
