//! The code of an error reply: its first word.

/// The error codes on which clients base decisions. Unlike the text that follows it, a code never
/// changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    /// The key has already moved to the node that imports its slot.
    Ask,
    /// A script is running.
    Busy,
    /// The target of `RESTORE` exists.
    BusyKey,
    /// The slot or the cluster is not served.
    ClusterDown,
    /// The keys are in different slots.
    CrossSlot,
    /// Protected mode refuses the connection.
    Denied,
    /// The generic code, `ERR`. See [`KnownError`](crate::KnownError).
    Generic,
    /// The server is loading its data.
    Loading,
    /// The replica has no link to its master, or the master has no lease.
    MasterDown,
    /// The server cannot persist writes.
    MisConf,
    /// Another node owns the slot.
    Moved,
    /// The connection has not logged in.
    NoAuth,
    /// The user lacks a permission.
    NoPerm,
    /// A majority of sentinels is unreachable.
    NoQuorum,
    /// The master has too few replicas to accept writes.
    NoReplicas,
    /// The server is at `maxmemory`.
    Oom,
    /// A replica or a follower region received a write.
    ReadOnly,
    /// A replication link belongs to another epoch.
    StaleEpoch,
    /// The command cannot run at the moment.
    TryAgain,
    /// A blocked command was interrupted, for example by a change of role.
    Unblocked,
    /// The write has run, but the in-sync replicas have not acknowledged it.
    Unconfirmed,
    /// The user name or the password is wrong.
    WrongPass,
    /// The key holds another type.
    WrongType,
    /// Any other code.
    Other,
}

impl ErrorCode {
    /// The code of an error reply, with or without its leading `-`.
    pub fn of(reply: &str) -> ErrorCode {
        match ErrorCode::word(reply) {
            "ASK" => ErrorCode::Ask,
            "BUSY" => ErrorCode::Busy,
            "BUSYKEY" => ErrorCode::BusyKey,
            "CLUSTERDOWN" => ErrorCode::ClusterDown,
            "CROSSSLOT" => ErrorCode::CrossSlot,
            "DENIED" => ErrorCode::Denied,
            "ERR" => ErrorCode::Generic,
            "LOADING" => ErrorCode::Loading,
            "MASTERDOWN" => ErrorCode::MasterDown,
            "MISCONF" => ErrorCode::MisConf,
            "MOVED" => ErrorCode::Moved,
            "NOAUTH" => ErrorCode::NoAuth,
            "NOPERM" => ErrorCode::NoPerm,
            "NOQUORUM" => ErrorCode::NoQuorum,
            "NOREPLICAS" => ErrorCode::NoReplicas,
            "OOM" => ErrorCode::Oom,
            "READONLY" => ErrorCode::ReadOnly,
            "STALEEPOCH" => ErrorCode::StaleEpoch,
            "TRYAGAIN" => ErrorCode::TryAgain,
            "UNBLOCKED" => ErrorCode::Unblocked,
            "UNCONFIRMED" => ErrorCode::Unconfirmed,
            "WRONGPASS" => ErrorCode::WrongPass,
            "WRONGTYPE" => ErrorCode::WrongType,
            _ => ErrorCode::Other,
        }
    }

    /// The code as the server sent it, for display.
    pub fn word(reply: &str) -> &str {
        let text = reply.strip_prefix('-').unwrap_or(reply);
        text.split(' ').next().unwrap_or_default()
    }

    /// Whether another node serves the key.
    pub fn is_redirect(self) -> bool {
        matches!(self, ErrorCode::Moved | ErrorCode::Ask)
    }

    /// Whether the command did not run, and may succeed later or on another node. Even a write can
    /// then be sent again.
    pub fn is_retryable(self) -> bool {
        use ErrorCode::{Busy, ClusterDown, Loading, MasterDown, ReadOnly, TryAgain};
        self.is_redirect()
            || matches!(self, Busy | ClusterDown | Loading | MasterDown | ReadOnly | TryAgain)
    }

    /// Whether the cause may pass without an operator's help. The command may have run.
    pub fn is_transient(self) -> bool {
        use ErrorCode::{NoQuorum, NoReplicas, Unblocked, Unconfirmed};
        self.is_retryable() || matches!(self, NoQuorum | NoReplicas | Unblocked | Unconfirmed)
    }

    /// Whether the credentials are missing or wrong.
    pub fn is_login_failure(self) -> bool {
        matches!(self, ErrorCode::NoAuth | ErrorCode::WrongPass)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_first_word_is_the_code() {
        for (reply, want) in [
            ("BUSY Redis is busy running a script", ErrorCode::Busy),
            ("BUSYKEY Target key name already exists.", ErrorCode::BusyKey),
            ("BUSYGROUP Consumer Group name already exists", ErrorCode::Other),
            ("-LOADING", ErrorCode::Loading),
            ("ERR no such key: OOM", ErrorCode::Generic),
            ("", ErrorCode::Other),
        ] {
            assert_eq!(ErrorCode::of(reply), want, "{reply}");
        }
    }

    #[test]
    fn write_that_may_have_run_is_not_retryable() {
        assert!(ErrorCode::Unconfirmed.is_transient());
        assert!(!ErrorCode::Unconfirmed.is_retryable());
    }
}
