//! Where a command comes from, and the table of the checks that each origin omits.

use slotward_modules::{CallOptions, ModuleCommand};

use crate::unit::transaction::Transaction;

/// The checks, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    // In `admit`.
    /// The number of arguments.
    Arity,
    /// Whether a transaction, a script or a module may contain the command.
    Nesting,
    /// Authentication and ACLs.
    Permissions,
    /// A connection beyond `maxclients` is only for administration.
    Reserved,
    /// A subscribed RESP2 connection accepts only a few commands.
    Subscriber,
    /// Commands are refused while a script exceeds its time limit.
    Busy,
    /// Whether other regions can merge the write.
    Mergeable,
    /// A command that is likely to be slow waits for a pending barrier action.
    Barrier,
    /// Slot ownership, for a command that is queued or takes no locks beforehand.
    RoutingUnlocked,
    /// A write waits while values are on their way from memory to disk.
    FreeMemory,
    /// Role, lease, loading, the region's role and persistence errors.
    Role,
    /// `maxmemory`. This is where keys are evicted.
    Memory,
    /// `CLIENT PAUSE`, a handover or a switch of regions.
    Pause,

    // In `check_locked`.
    /// The role and the pause are still those of the admission.
    StillAdmitted,
    /// Slot ownership, also of a slot that moves key by key.
    RoutingLocked,
    /// The memory that one transaction or script may use.
    Budget,
    /// A read waits for a replicated batch that is applied out of order.
    Order,
    /// A command on large values waits for a pending barrier action.
    LargeKeys,
    /// A write waits for a large value that a snapshot still refers to.
    Snapshot,
    /// The values of the keys are in memory.
    ValuesInMemory,
}

/// Where a command comes from.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'r> {
    /// A client's data, node or module command.
    Client,
    /// The same command after it has waited for its locks, or for earlier replies to be sent.
    Resumed,
    /// A blocked client's command, run by the writer that has made its key ready.
    Unblocked,
    /// A proxy client's command at the entry node, which may forward it.
    Forwarded,

    /// A client's command that is being queued after `MULTI`.
    Queueing,
    /// A whole transaction before it takes its locks.
    TransactionUnlocked,
    /// A whole transaction under its locks.
    TransactionLocked(&'r Transaction),
    /// A command of a running transaction.
    InTransaction,

    /// A client's `EVAL` or `FCALL`, before its script is looked up.
    Eval,
    /// That script as a whole.
    ScriptStart {
        /// It has waited for its locks, and holds them.
        was_parked: bool,
    },
    /// A whole script in a running transaction.
    QueuedScript,
    /// A command that a script calls, also under the debugger.
    Script(ScriptCaller),

    /// A command that a module calls.
    Module(ModuleCaller, CallOptions),
    /// A module's access to an open key.
    ModuleKey(ModuleCaller),
}

/// The state of the script that calls a command.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptCaller {
    /// It has promised not to write.
    pub(crate) is_read_only: bool,
    /// It has written, and so must not be stopped halfway.
    pub(crate) has_written: bool,
    /// `maxmemory` was exceeded at its start, and it has not declared `allow-oom`.
    pub(crate) is_out_of_memory: bool,
}

/// The state of the module's command that calls a command or accesses a key.
#[derive(Clone, Copy)]
pub(crate) struct ModuleCaller {
    /// Its full name.
    pub(crate) name: &'static str,
    /// It was admitted as a write, here or by the node that logged it.
    pub(crate) is_admitted_write: bool,
    /// A read-only script has called it.
    pub(crate) is_read_only: bool,
}

impl ModuleCaller {
    /// `is_replay` tells whether the command comes from a log.
    pub(crate) fn new(
        command: &'static ModuleCommand,
        is_replay: bool,
        is_read_only: bool,
    ) -> Self {
        let is_admitted_write = command.row.is_write() || is_replay;
        ModuleCaller { name: &command.full_name, is_admitted_write, is_read_only }
    }
}

/// Checks that an origin omits, and why.
type Omission = (&'static [Check], &'static str);

const NOT_NESTED: Omission =
    (&[Check::Nesting, Check::Budget], "It is not part of a transaction, script or module");
const RUNS_LATER: Omission = (
    &[
        Check::StillAdmitted,
        Check::RoutingLocked,
        Check::Order,
        Check::LargeKeys,
        Check::Snapshot,
        Check::ValuesInMemory,
    ],
    "It takes no locks, and is admitted again before it runs",
);
const CLIENT_HAS_PASSED: Omission = (
    &[
        Check::Reserved,
        Check::Subscriber,
        Check::Busy,
        Check::Barrier,
        Check::RoutingUnlocked,
        Check::FreeMemory,
    ],
    "The client's own command has passed these",
);
const CALLER_HOLDS_LOCKS: Omission = (
    &[Check::StillAdmitted, Check::Order, Check::LargeKeys, Check::Snapshot],
    "The caller holds locks, and can neither give them up nor start again",
);
const LOCKS_ON_DEMAND: Omission = (
    &[Check::RoutingLocked, Check::ValuesInMemory],
    "It locks slots on demand, and routes them and reads their values at that time",
);

impl Origin<'_> {
    /// Whether a command from here takes this check. Free if both are known at compile time.
    #[inline(always)]
    pub(crate) const fn runs(self, check: Check) -> bool {
        self.omitted() & (1 << check as u32) == 0
    }

    /// The table. A check that is not listed for an origin runs.
    #[inline(always)]
    #[rustfmt::skip]
    const fn omitted(self) -> u32 {
        use Check::*;

        match self {
            Origin::Client => const { mask(&[NOT_NESTED]) },
            Origin::Resumed => const { mask(&[
                NOT_NESTED,
                CLIENT_HAS_PASSED,
                (&[Arity], "The arguments have not changed"),
                (&[Memory], "Eviction has run before, and cannot reach the slots that it has locked since"),
            ]) },
            Origin::Unblocked => const { mask(&[
                NOT_NESTED,
                CLIENT_HAS_PASSED,
                CALLER_HOLDS_LOCKS,
                (&[Arity, Memory], "It passed these before it blocked, and only moves or removes elements"),
                (&[Pause], "No blocked client is served during a pause: its key stays ready"),
                (&[RoutingLocked], "A change of ownership ends the wait with a redirect"),
                (&[ValuesInMemory],
                 "The ready key was just written, and its other keys are pinned in memory"),
            ]) },
            Origin::Forwarded => const { mask(&[
                NOT_NESTED,
                (&[Arity], "The proxy has checked it to find the keys"),
                (&[Busy, Mergeable, Barrier, RoutingUnlocked, FreeMemory, Role, Memory],
                 "The node that has the keys decides"),
                (&[StillAdmitted, RoutingLocked, Order, LargeKeys, Snapshot, ValuesInMemory],
                 "The entry node accesses none of its own keys"),
            ]) },

            Origin::Queueing => const { mask(&[
                RUNS_LATER,
                (&[FreeMemory, Pause], "Queueing changes no data. `EXEC` waits for these"),
                (&[Budget], "Each command takes it when it runs"),
            ]) },
            Origin::TransactionUnlocked => const { mask(&[
                NOT_NESTED,
                RUNS_LATER,
                CLIENT_HAS_PASSED,
                (&[Arity, Permissions, Mergeable],
                 "Each command takes these when it is queued, and the last two again when it runs"),
                (&[Role], "It follows under the locks, where a changed watched key takes precedence"),
            ]) },
            Origin::TransactionLocked(_) => const { mask(&[
                NOT_NESTED,
                CLIENT_HAS_PASSED,
                (&[Arity, Permissions, Mergeable],
                 "Each command takes these when it is queued, and the last two again when it runs"),
                (&[Memory, Snapshot], "It has made room and waited for snapshots before it took its locks"),
                (&[LargeKeys], "`EXEC` has waited for the barrier if it was slow recently"),
            ]) },
            Origin::InTransaction => const { mask(&[
                CLIENT_HAS_PASSED,
                CALLER_HOLDS_LOCKS,
                (&[Arity, Nesting], "It passed these when it was queued"),
                (&[Role, Memory, Pause, RoutingLocked, ValuesInMemory],
                 "The whole transaction has passed these. One with only `CLUSTER` commands needs none"),
            ]) },

            Origin::Eval => const { mask(&[
                NOT_NESTED,
                RUNS_LATER,
                (&[RoutingUnlocked], "`ScriptStart` routes it under its locks"),
                (&[Role, Memory, Pause], "These depend on the script's flags, so `ScriptStart` takes them"),
            ]) },
            Origin::ScriptStart { .. } => const { mask(&[
                NOT_NESTED,
                CLIENT_HAS_PASSED,
                (&[Arity, Permissions, Mergeable], "`Eval` has passed these, and each call takes them again"),
                (&[LargeKeys], "A script waits for the barrier if it was slow recently"),
            ]) },
            Origin::QueuedScript => const { mask(&[
                CLIENT_HAS_PASSED,
                CALLER_HOLDS_LOCKS,
                (&[Arity, Nesting, Permissions, Mergeable, Budget],
                 "It has passed these as a queued command"),
                (&[Pause, RoutingLocked, ValuesInMemory], "The whole transaction has passed these"),
            ]) },
            Origin::Script(_) => const { mask(&[
                CLIENT_HAS_PASSED,
                CALLER_HOLDS_LOCKS,
                LOCKS_ON_DEMAND,
                (&[Pause],
                 "A script that may write has passed it, and no pause starts while the script runs"),
            ]) },

            Origin::Module(..) => const { mask(&[CLIENT_HAS_PASSED, CALLER_HOLDS_LOCKS, LOCKS_ON_DEMAND]) },
            Origin::ModuleKey(_) => const { mask(&[
                CLIENT_HAS_PASSED,
                CALLER_HOLDS_LOCKS,
                LOCKS_ON_DEMAND,
                (&[Arity, Nesting], "The node has built the command"),
                (&[Permissions], "The user has not sent this command, so only their key patterns apply"),
                (&[Memory, Budget], "The API has no error for these"),
            ]) },
        }
    }
}

/// The bits of the omitted checks. Fails to compile if a reason is empty, or a check is listed twice.
const fn mask(mut omissions: &[Omission]) -> u32 {
    let mut mask = 0;
    while let [(checks, reason), later @ ..] = omissions {
        assert!(!reason.is_empty(), "an omission needs a reason");
        let mut checks = *checks;
        while let [check, rest @ ..] = checks {
            let bit = 1 << *check as u32;
            assert!(mask & bit == 0, "a check is listed twice");
            mask |= bit;
            checks = rest;
        }
        omissions = later;
    }
    mask
}
