//! Decides which commands wait for a pending barrier action: see [`Hold`].

use slotward_commands::{CommandId, Flags};
use slotward_keyspace::{Db, ExpiryPolicy, Key, Locked};
use slotward_runtime::barrier::Hold;
use slotward_runtime::clock::{self, Ticks};

use crate::commands::call::{Exec, Handler};
use crate::pipeline::Request;
use crate::pipeline::context::ExecutionContext;

/// A command that takes this long is slow. The barrier can wait out shorter ones.
pub(crate) const SLOW_COMMAND_MICROS: u64 = 10_000;
/// A slow command is expected to be slow again for this long.
const SLOW_COMMAND_TTL_MICROS: u64 = 10_000_000;
/// Keys and arguments of this total size can make a command slow.
const LARGE_BYTES_MIN: usize = 64 << 10;

/// A connection's last slow command, and when it ended.
pub(crate) type SlowCommand = (CommandId, Ticks);

impl ExecutionContext<'_> {
    /// Whether a command must wait before it locks its slots.
    #[cold]
    pub(crate) fn is_held(&self, request: &Request<'_>) -> bool {
        let Request { id, info, argv, .. } = *request;
        let runs_here = match info.exec {
            _ if self.session.transaction.is_some() => info.flags.contains(Flags::RUNS_QUEUE),
            Exec::Data(_) | Exec::Module(_) => true,
            // Such a command locks one slot at a time, so its duration predicts nothing.
            Exec::Node(Handler::Async(_) | Handler::ImmediateOrAsync(..)) => {
                return info.flags.accesses_data() && self.node.barrier.holds(Hold::NotFast);
            }
            // Scripts have their own history.
            Exec::Node(_) | Exec::Script(_) | Exec::Container => false,
        };
        let was_slow = self.session.slow_command.is_some_and(|(slow_id, ended_at)| {
            slow_id == id
                && clock::ticks_to_micros(Ticks::now().since(ended_at)) < SLOW_COMMAND_TTL_MICROS
        });
        let is_fast = argv.len() <= info.fast_argc_max;
        runs_here && (was_slow || !is_fast && self.node.barrier.holds(Hold::NotFast))
    }

    /// Whether a data command must wait, now that its slots are locked.
    #[cold]
    pub(crate) fn is_held_with_keys(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> bool {
        if self.is_held(request) {
            return true;
        }
        if request.argv.len() <= request.info.fast_argc_max || !self.node.barrier.holds(Hold::Large)
        {
            return false;
        }
        let mut bytes = request.argv.bytes_total();
        self.inspect_keys(request, locked, |db, key| bytes += db.stored_bytes(key));
        if bytes >= LARGE_BYTES_MIN {
            // The next attempt can then wait without queueing for the slots.
            self.session.slow_command = Some((request.id, Ticks::now()));
        }
        bytes >= LARGE_BYTES_MIN
    }

    /// Visits the keys of a command that has not run yet.
    fn inspect_keys(
        &self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
        mut visit: impl FnMut(&mut Db<'_>, &Key<'_>),
    ) {
        let node = self.node;
        let admission = self.admission;
        let mut indexes = Vec::new();
        // The handler reports invalid key arguments.
        if node.commands.registry().key_indexes(request.id, request.argv, &mut indexes).is_err() {
            return;
        }
        let policy = ExpiryPolicy::Ignore;
        let limits = &admission.live.data.limits;
        let mut db = Db::new(node.keyspace, locked, self.caller.db, admission.now, policy, limits);
        for key in indexes.into_iter().map(|index| node.keyspace.key(&request.argv[index])) {
            if db.holds(key.slot) {
                visit(&mut db, &key);
            }
        }
    }
}
