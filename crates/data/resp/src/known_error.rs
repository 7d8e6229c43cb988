//! The error replies that have no code of their own, and are told apart by their text.
//!
//! No other module matches the text of a reply. These texts come from Redis or from released
//! versions of Slotward, so they cannot be reworded: a cluster in a rolling upgrade and the tools
//! of other versions depend on them. Servers send the constants of this module. A new condition
//! that a client must recognize gets an [`ErrorCode`] instead.

use crate::ErrorCode;

/// The reply to a command that needs sentinels, on a node without any.
pub const NO_SENTINELS: &str = "ERR this node has no sentinels";
/// The reply to a change that the sentinels may or may not commit.
pub const UNKNOWN_OUTCOME: &str =
    "ERR the sentinels did not answer in time; the change may still come";
/// The reply of a node that has not registered with its sentinels yet.
pub const NO_ID_YET: &str = "ERR this node has no id yet";
/// The reply to `CLUSTER MEET` while the embedded sentinels have no leader.
pub const FORMING_TIMED_OUT: &str = "ERR timed out forming the sentinel group";
/// The reply of a node that is busy with another `CLUSTER MEET`.
pub const JOINING: &str = "TRYAGAIN this node is joining others";
/// The start of the error for a `CLUSTER` command on a cluster's proxy port.
pub const PROXY_PORT: &str = "ERR This is a proxy port";
/// The reply to a query on an index that is incomplete.
pub const INDEX_NOT_READY: &str = "LOADING The index is being built";
/// The reply to a query that needs a newer index than the node has.
pub const STALE_DEFINITIONS: &str = "TRYAGAIN This node does not have the latest index definitions";
/// A replica's reply to a write. A follower region sends the same code with other texts.
pub const READ_ONLY_REPLICA: &str = "READONLY You can't write against a read only replica.";

/// A condition that only the text of an error reply shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownError {
    /// The server lacks the command.
    UnknownCommand,
    /// The server has the command, but lacks the subcommand.
    UnknownSubcommand,
    /// The server lacks the command, the subcommand or an option.
    Unsupported,
    /// The server does not understand the arguments.
    Syntax,
    /// `AUTH` was sent to a server that needs no password.
    NoPasswordSet,
    /// The user may not run the command.
    CommandDenied,
    /// The user may not access a key.
    KeyDenied,
    /// The server is not in cluster mode.
    ClusterDisabled,
    /// See [`PROXY_PORT`].
    ProxyPort,
    /// See [`NO_SENTINELS`].
    NoSentinels,
    /// See [`UNKNOWN_OUTCOME`].
    UnknownOutcome,
    /// The node or its sentinels are still starting.
    Starting,
    /// See [`JOINING`].
    Joining,
    /// The topology lacks a node.
    UnknownNode,
    /// A slot already has an owner.
    SlotAssigned,
    /// A slot is being moved.
    SlotMoving,
    /// A save, a rewrite or another background job of the same kind is running.
    InProgress,
    /// `WAIT` was sent to a replica.
    WaitOnReplica,
    /// A module's command was applied to another type.
    WrongModuleType,
    /// `RESTORE` cannot read the payload.
    BadPayload,
    /// The time series is already the destination of a rule.
    RuleExists,
    /// The time series does not exist.
    NoSuchSeries,
    /// The index, alias or dictionary to remove does not exist.
    NoSuchDefinition,
    /// A node cannot query an index: it is missing, incomplete or outdated.
    IndexUnavailable,
}

impl KnownError {
    /// Whether an error reply, with or without its leading `-`, reports this condition.
    pub fn matches(self, reply: &str) -> bool {
        let text = reply.strip_prefix('-').unwrap_or(reply);
        let is_denied = ErrorCode::of(text) == ErrorCode::NoPerm;
        match self {
            KnownError::UnknownCommand => text.starts_with("ERR unknown command"),
            // Before version 7, Redis capitalizes this.
            KnownError::UnknownSubcommand => text.to_lowercase().contains("unknown subcommand"),
            KnownError::Unsupported => {
                text.starts_with("ERR unknown") || KnownError::UnknownSubcommand.matches(text)
            }
            KnownError::Syntax => text.contains("syntax"),
            KnownError::NoPasswordSet => text.contains("without any password"),
            KnownError::CommandDenied => is_denied && text.contains("to run"),
            KnownError::KeyDenied => is_denied && text.contains("to access"),
            KnownError::ClusterDisabled => text.contains("cluster support disabled"),
            KnownError::ProxyPort => text.starts_with(PROXY_PORT),
            KnownError::NoSentinels => {
                text.to_lowercase().starts_with(&NO_SENTINELS.to_lowercase())
            }
            KnownError::UnknownOutcome => text.ends_with("the change may still come"),
            KnownError::Starting => text == NO_ID_YET || text == FORMING_TIMED_OUT,
            KnownError::Joining => text == JOINING,
            KnownError::UnknownNode => text.starts_with("ERR Unknown node "),
            KnownError::SlotAssigned => text.ends_with("is already busy"),
            KnownError::SlotMoving => text.contains("being moved"),
            KnownError::InProgress => {
                text.contains("in progress") || text.contains("child process is active")
            }
            KnownError::WaitOnReplica => text.starts_with("ERR WAIT cannot be used with replica"),
            KnownError::WrongModuleType => text.contains("wrong Redis type"),
            KnownError::BadPayload => text.contains("Bad data format"),
            KnownError::RuleExists => text.contains("already has a src rule"),
            KnownError::NoSuchSeries => text.contains("not exist"),
            // The wording differs between commands, and between versions of Redis's module.
            KnownError::NoSuchDefinition => {
                let text = text.to_lowercase();
                let parts = ["unknown", "no such", "not exist", "not found"];
                parts.iter().any(|part| text.contains(part))
            }
            KnownError::IndexUnavailable => {
                let missing = ["SEARCH_INDEX_NOT_FOUND", "Unknown index name"];
                let unusable = [INDEX_NOT_READY, STALE_DEFINITIONS];
                missing.iter().chain(&unusable).any(|start| text.starts_with(start))
            }
        }
    }
}

/// The error that made `EXEC` or `MIGRATE` fail, or the reply itself if it quotes no other error.
pub fn root_cause(reply: &str) -> &str {
    let prefixes = [
        "EXECABORT Transaction discarded because of: ",
        "ERR Target instance replied with error: ",
    ];
    prefixes.iter().find_map(|prefix| reply.strip_prefix(prefix)).unwrap_or(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts are spelled out, so that rewording a constant fails this test.
    #[test]
    fn replies_of_released_versions_are_recognized() {
        for (reply, known) in [
            ("ERR this node has no sentinels, which keep the history", KnownError::NoSentinels),
            ("ERR This node has no sentinels: CONFIG SET changes", KnownError::NoSentinels),
            ("ERR this node has no id yet", KnownError::Starting),
            ("ERR timed out forming the sentinel group", KnownError::Starting),
            ("TRYAGAIN this node is joining others", KnownError::Joining),
            ("LOADING The index is being built", KnownError::IndexUnavailable),
            (UNKNOWN_OUTCOME, KnownError::UnknownOutcome),
            ("ERR Unknown subcommand or wrong number of arguments", KnownError::Unsupported),
            ("-ERR unknown command 'PSYNC'", KnownError::Unsupported),
        ] {
            assert!(known.matches(reply), "{reply}");
        }
        assert!(!KnownError::Unsupported.matches("ERR Unknown node bedc9bbd"));
        assert_eq!(root_cause("ERR Target instance replied with error: NOPERM no"), "NOPERM no");
    }
}
