//! The part of a command's row that says how a cluster's proxy port handles it.

/// How the entry node handles a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyPolicy {
    /// Runs at the owner of its keys, or at any master if it has none.
    Owner,
    /// Is split by slot.
    Split(ReplyMerge),
    /// Runs at every master.
    AllMasters(ReplyMerge),
    /// Runs at every master, and at the replicas that are reachable.
    AllNodes,
    /// Counts or lists the keys or subscribers of all nodes, which the entry node asks.
    FanOut,
    /// Describes the entry node. Outside a transaction or script, it asks the others for totals.
    EntryWithTotals,
    /// Concerns the connection or the entry node itself.
    Entry,
    /// Runs at the entry node, or wherever its transaction runs.
    Anywhere,
    /// `WAIT` and `WAITAOF`.
    Wait,
    /// `FT.CURSOR`, which runs at the node that has the cursor.
    Cursor,
    /// `WATCH`.
    Watch,
    /// `EXEC`.
    Exec,
    /// Fails as it does outside cluster mode.
    ClusterOnly,
    /// Would silently cover only one shard.
    Unsupported,
    /// Is unsupported, unless its argument turns the feature off.
    UnsupportedMode,
    /// Starts a segment on a link. Not available to clients.
    Resume,
}

impl ProxyPolicy {
    /// Whether running the command on one node would give a partial result.
    pub fn involves_all_shards(self) -> bool {
        matches!(self, ProxyPolicy::AllMasters(_) | ProxyPolicy::AllNodes | ProxyPolicy::FanOut)
    }

    /// Whether the command may be part of a transaction that is forwarded.
    pub fn runs_at_owner(self) -> bool {
        matches!(self, ProxyPolicy::Owner | ProxyPolicy::Split(_) | ProxyPolicy::Anywhere)
    }
}

/// How several replies become one. Except with `OneSucceeded`, any error is the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMerge {
    /// The first reply.
    AllSucceeded,
    /// The first reply that is not an error.
    OneSucceeded,
    /// The sum of integers.
    Sum,
    /// The minimum of integers, or of each position in arrays of integers.
    Min,
    /// An array with one element per key, in the order of the arguments.
    ByKey,
}
