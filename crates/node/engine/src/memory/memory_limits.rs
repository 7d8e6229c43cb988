//! Last-resort memory limits for replies, scripts and transactions.
//!
//! Commands that can predict their size check it themselves, before they allocate.

use slotward_commands::{CmdError, Flags, SizeLimit};
use slotward_runtime::memory;

use crate::commands::call::CommandResult;
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::pipeline::context::ExecutionContext;
use crate::unit::pending_effects::PendingEffects;

/// The limit for a client's replies. It allows reading all stored data, even above `maxmemory`.
pub(crate) fn output_limit(node: &Node, live: &LiveSettings) -> SizeLimit {
    live.atomic_memory_limit.at_least(2 * node.keyspace.memory_used() as usize)
}

impl ExecutionContext<'_> {
    /// Like [`output_limit`], but cheap enough for every command.
    #[inline]
    fn reply_limit(&self) -> SizeLimit {
        self.admission.live.data.memory_limit.at_least(2 * memory::allocated() as usize)
    }

    /// Starts or lifts the limit for the next command's reply.
    #[inline]
    pub(crate) fn limit_reply(&mut self, is_limited: bool) {
        if self.admission.live.data.memory_limit.bytes < usize::MAX {
            self.reply.begin_limit(if is_limited { self.reply_limit().bytes } else { usize::MAX });
        }
    }

    /// Fails a command whose reply exceeded its limit.
    #[inline]
    pub(crate) fn check_reply_limit(&mut self, outcome: CommandResult) -> CommandResult {
        if self.reply.end_limit() {
            Err(self.admission.live.data.memory_limit.error())
        } else {
            outcome
        }
    }

    /// Checks a command in a script or transaction, during which nothing is evicted or sent.
    #[inline]
    pub(crate) fn check_atomic_budget(&self, flags: Flags) -> Result<(), CmdError> {
        let live = &self.admission.live;
        let limit = live.atomic_memory_limit;
        if flags.contains(Flags::DENYOOM) && self.admission.limits_memory {
            // A refused write breaks atomicity, so only data that could never be kept count.
            // The values that admitted commands read from the disk may come on top of those.
            let shares = if self.node.can_exceed_memory() { 2 } else { 1 };
            let excess_max = (limit.bytes as u64).saturating_mul(shares);
            let ceiling = || self.node.memory_target(live.maxmemory).saturating_add(excess_max);
            if memory::allocated() > ceiling() && self.node.keyspace.memory_used() > ceiling() {
                return Err(limit.error());
            }
        } else if flags.contains(Flags::READ) && self.reply.len() > limit.bytes {
            output_limit(self.node, live).check(self.reply.len())?;
        }
        Ok(())
    }

    /// Checks a script's command against the effects buffered so far. A loop that overwrites one key
    /// adds no data, but buffers every write. Deletions pass, since the data set bounds them.
    #[inline]
    pub(crate) fn check_script_effects(&self, flags: Flags) -> Result<(), CmdError> {
        let live = &self.admission.live;
        let bytes = self.unit.pending_effects.as_ref().map_or(0, PendingEffects::bytes);
        if bytes > live.atomic_memory_limit.bytes
            && (flags.contains(Flags::DENYOOM) || flags.contains(Flags::MAY_REPLICATE))
            && !self.admission.is_replay()
        {
            output_limit(self.node, live).check(bytes)?;
        }
        Ok(())
    }
}
