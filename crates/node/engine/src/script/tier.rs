//! Suspends a script or a module's command while the offloaded values of its undeclared keys are read.
//!
//! The script keeps its slots, and its worker serves the clients of other slots meanwhile.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering;

use slotward_commands::Flags;
use slotward_keyspace::DbIndex;
use slotward_script::ScriptFlags;
use slotward_tier::{AppendError, Location, Prefetch};

use super::host::{CallError, KILLED, ScriptHost, ScriptWait, Session};
use super::running::check_busy;
use crate::commands::call::Exec;
use crate::connection::batch::Batch;
use crate::hooks::tier;
use crate::pipeline::Request;
use crate::pipeline::admission::OUT_OF_MEMORY;
use crate::state::tier::{CHECK_INTERVAL, DISK_HUNG, TierStatus, total_loaded_bytes};

/// A script's use of offloaded values.
#[derive(Default)]
pub(crate) struct ScriptValues {
    /// The records that the current command waits for, and those that it has.
    wanted: Vec<Location>,
    held: Vec<Prefetch>,
    /// How often it has waited. The keys of a `SORT` pattern can move until their slots are locked.
    rounds: u8,
    /// Why the last wait has ended without them.
    error: Option<&'static str>,
    /// The keys of the writes that have brought values back into memory.
    loaded_keys: VecDeque<(DbIndex, Vec<u8>)>,
}

impl ScriptHost<'_, '_> {
    /// Checks the values of a command whose slots are locked.
    #[inline]
    pub(crate) fn require_values(&mut self, request: &Request<'_>) -> Result<(), CallError> {
        if self.context.node.tier().is_none() {
            return Ok(());
        }
        self.require_offloaded(request)
    }

    fn require_offloaded(&mut self, request: &Request<'_>) -> Result<(), CallError> {
        let Request { id, info, argv, .. } = *request;
        let ScriptHost { context, session } = self;
        // A replayed command must not fail. A module's command that continues has passed before, and
        // needs the values that it has waited for since.
        if context.admission.is_replay() || !session.suspended_modules.is_empty() {
            return Ok(());
        }
        // In a cluster, nothing would keep the module's other commands from running meanwhile.
        let is_in_module = session.module_depth > 0;
        if is_in_module && context.node.is_cluster() {
            return Ok(());
        }
        let is_write = info.flags.contains(Flags::WRITE) || matches!(info.exec, Exec::Module(_));
        let locations = context.locate_values(id, argv, &mut session.locks.locked);
        // A module's command cannot stop halfway, and may keep pointers into its values.
        session.has_run_write |= is_in_module;
        if !locations.is_empty() {
            self.claim(locations, is_write)?;
            if is_write && !is_in_module {
                self.make_room()?;
                let db = self.context.caller.db;
                let keys = self.context.keys_of(id, argv).into_iter().map(|key| (db, key.to_vec()));
                self.session.values.get_or_insert_default().loaded_keys.extend(keys);
            }
        }
        self.session.has_run_write |= is_write;
        Ok(())
    }

    /// Keeps these records for the current command, or asks for them.
    fn claim(&mut self, locations: Vec<Location>, is_write: bool) -> Result<(), CallError> {
        let ScriptHost { context, session } = self;
        let values = session.values.get_or_insert_default();
        let rounds = std::mem::take(&mut values.rounds);
        if let Some(text) = values.error.take() {
            return Err(text.into());
        }
        let allows_oom = session.flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_OOM));
        if is_write && !session.has_run_write && !allows_oom && context.cannot_load() {
            return Err(OUT_OF_MEMORY.into());
        }
        if let Some(reads) = tier::hold(&locations) {
            values.held = reads;
            return Ok(());
        }
        let limit = context.admission.live.atomic_memory_limit;
        if let Err(error) = limit.check(total_loaded_bytes(&locations)) {
            // A script that has written must go on, so its command reads the values one by one.
            return if session.has_run_write { Ok(()) } else { Err(error.into()) };
        }
        if rounds == tier::ROUNDS_MAX {
            return Ok(());
        }
        values.rounds = rounds + 1;
        values.held = locations.iter().filter_map(Location::find_prefetch).collect();
        values.wanted = locations;
        Err(CallError::WouldBlock)
    }

    /// Offloads values that the script has loaded, if memory is short. No other thread can, because
    /// the script has their slots.
    fn make_room(&mut self) -> Result<(), CallError> {
        let ScriptHost { context, session } = self;
        let loaded_keys = &mut session.values.get_or_insert_default().loaded_keys;
        while context.is_far_above_limit()
            && !context.node.is_tier(TierStatus::Stalled)
            && let Some((db, key)) = loaded_keys.front()
        {
            let outcome = context.offload_key(*db, key, usize::MAX, &mut session.locks.locked);
            if outcome == Err(AppendError::Busy) {
                session.waiting_for = Some(ScriptWait::Retry);
                return Err(CallError::WouldBlock);
            }
            loaded_keys.pop_front();
        }
        Ok(())
    }
}

impl Session {
    /// Whether the script is suspended for [`Session::wait_for_values`].
    pub(super) fn lacks_values(&self) -> bool {
        self.values.as_ref().is_some_and(|values| !values.wanted.is_empty())
    }

    /// Reads the values that the script has asked for.
    pub(super) async fn wait_for_values(&mut self, batch: &mut Batch<'_>) {
        let node = &batch.worker.node;
        let tier = node.tier().expect("only a tier makes scripts wait");
        let mut values = self.values.take().expect("the script has asked for values");
        let locations = std::mem::take(&mut values.wanted);
        tier.load_waits.fetch_add(1, Ordering::Relaxed);
        let mut prefetch = pin!(tier.prefetch(&locations));
        while values.error.is_none() {
            if let Ok(reads) = tokio::time::timeout(CHECK_INTERVAL, &mut prefetch).await {
                values.held = reads;
                break;
            }
            let Some(handle) = &self.handle else { continue };
            check_busy(batch, handle);
            // A script that has written must not stop halfway, unless it will be undone.
            if self.must_abort(&batch.context()) {
                values.error = Some(KILLED);
            } else if !self.has_run_write && tier.is_read_hung.load(Ordering::Relaxed) {
                values.error = Some(DISK_HUNG);
            }
        }
        self.values = Some(values);
    }
}
