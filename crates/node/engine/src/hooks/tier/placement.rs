//! A worker's part in placing values: it counts their uses, and moves those that sampling would miss.

use std::sync::atomic::Ordering;

use slotward_commands::{Flags, KeyShape};
use slotward_keyspace::{DbIndex, Key, Locked};
use slotward_tier::{AppendError, HEAT_MAX};
use slotward_types::UnixMillis;

use super::{StreamCommand, lookup};
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::pipeline::Request;
use crate::pipeline::context::ExecutionContext;
use crate::state::tier::{PinnedKey, Tier};

/// A writer offloads a value of at most this multiple of its request. Each small change of a large
/// value would otherwise write all of it.
const VALUE_PER_REQUEST_MAX: usize = 4;

/// Counts the uses of values by a command that has just run. `first_key` saves hashing it again.
#[inline(never)]
pub(crate) fn record_uses(
    node: &Node,
    live: &LiveSettings,
    (id, db, argv): StreamCommand<'_>,
    first_key: Option<&Key<'_>>,
    now: UnixMillis,
    locked: &mut Locked<'static>,
) {
    let Some(heat) = node.tier().and_then(|tier| tier.heat.get()) else { return };
    let registry = node.commands.registry();
    let info = node.commands.info(id);
    if !info.flags.contains(Flags::DENYOOM) && !registry.command(id).needs_values(argv) {
        return;
    }
    let view = lookup::view(node, live, locked, db, now);
    // Small values never move, and would only blur the counts of the others.
    let record = |key: &Key<'_>| {
        if view.holds(key.slot) && view.stored_bytes(key) as u64 >= live.settings.tier_value_min {
            heat.record(key.hash);
        }
    };
    if let (Some(key), KeyShape::One(_)) = (first_key, info.shape) {
        return record(key);
    }
    let mut indexes = Vec::new();
    // The handler has reported invalid key arguments.
    let _ = registry.key_indexes(id, argv, &mut indexes);
    for name in indexes.into_iter().filter_map(|index| argv.get(index)) {
        record(&view.key(name));
    }
}

impl ExecutionContext<'_> {
    /// Keeps the values of these keys in memory for a blocked command. Another client's write will
    /// run it, and cannot wait for the disk halfway.
    pub(crate) fn pin_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        locked: &mut Locked<'static>,
    ) -> Vec<PinnedKey> {
        let Some(tier) = self.node.tier() else { return Vec::new() };
        let admission = self.admission;
        let mut db =
            lookup::view(self.node, &admission.live, locked, self.caller.db, admission.now);
        let pin = |name| {
            // The command has just run, so its values are prefetched.
            db.load(&db.key(name));
            tier.pins.pin(name)
        };
        keys.map(pin).collect()
    }

    /// Offloads the keys of a command that has just run, if that is its job. Sampling takes too long
    /// to find a few new values among many keys that cannot be offloaded.
    #[inline]
    pub(crate) fn place_values(&self, request: &Request<'_>, locked: &mut Locked<'static>) {
        // A command that needs more slots is about to run again.
        if let Some(tier) = self.node.tier()
            && !self.effects.needs_more_slots()
        {
            let command = (request.id, self.caller.db, request.argv);
            let (live, now) = (&self.admission.live, self.admission.now);
            record_uses(self.node, live, command, request.key.as_ref(), now, locked);
            self.offload_after(tier, request, locked);
        }
    }

    #[inline(never)]
    fn offload_after(&self, tier: &Tier, request: &Request<'_>, locked: &mut Locked<'static>) {
        let node = self.node;
        let settings = &self.admission.live.settings;
        let bytes_max = if settings.tier_offload_all {
            usize::MAX
        } else if tier.needs_writers.load(Ordering::Relaxed)
            && request.flags.contains(Flags::DENYOOM)
            && request.argv.bytes_total() as u64
                >= settings.tier_value_min.max(tier.rare_value_bytes.load(Ordering::Relaxed))
        {
            request.argv.bytes_total() * VALUE_PER_REQUEST_MAX
        } else {
            return;
        };
        // A module may hold a pointer into a string until its own command ends.
        if self.unit.is_atomic() && !slotward_modules::loaded().is_empty() {
            return;
        }
        let heat = tier.heat.get().filter(|_| !settings.tier_offload_all);
        for name in self.keys_of(request.id, request.argv) {
            if heat.is_none_or(|heat| heat.of(node.keyspace.key(name).hash) <= HEAT_MAX / 2) {
                // The offloading thread tries again.
                let _result = self.offload_key(self.caller.db, name, bytes_max, locked);
            }
        }
    }

    /// Offloads a key of up to `bytes_max`, if its slot is locked and it is eligible.
    ///
    /// # Errors
    /// If the tier has no room for it.
    pub(crate) fn offload_key(
        &self,
        db: DbIndex,
        name: &[u8],
        bytes_max: usize,
        locked: &mut Locked<'static>,
    ) -> Result<(), AppendError> {
        let node = self.node;
        let mut view = lookup::view(node, &self.admission.live, locked, db, self.admission.now);
        let key = view.key(name);
        if view.holds(key.slot)
            && view.stored_bytes(&key) <= bytes_max
            && view.kind(&key).is_some_and(|kind| !node.must_stay_in_memory(db, name, kind))
        {
            view.offload(&key)?;
        }
        Ok(())
    }
}
