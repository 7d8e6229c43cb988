//! Slot routing: serve locally, redirect or refuse.

use slotward_commands::{CmdError, CommandId, Flags};
use slotward_keyspace::{Db, Locked};
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_topology::{ClusterDown, Route, SlotMap};
use slotward_types::Slot;

use crate::pipeline::context::ExecutionContext;
use crate::state::open_slots::OpenSlotState;

/// The error for writes while the cluster is down but reads are allowed.
const CLUSTER_DOWN_READ_ONLY: &str =
    "CLUSTERDOWN The cluster is down and only accepts read commands";
/// The error for keys that are split between the source and the target.
const TRY_AGAIN: &str = "TRYAGAIN Multiple keys request during rehashing of slot";

impl ExecutionContext<'_> {
    /// Slow path for a slot outside the served set. Allows the command, or returns a redirect or
    /// error.
    #[cold]
    pub(crate) fn route(&self, slot: Slot, flags: Flags) -> Result<(), CmdError> {
        let settings = &self.admission.live.settings;
        if !settings.cluster_enabled {
            return Ok(());
        }
        let map = self.node.cluster.slot_map.load();
        let is_shard_channel = flags.contains(Flags::PUBSUB);
        let reads = flags.contains(Flags::READ) && !flags.contains(Flags::WRITE);
        let replica_reads =
            is_shard_channel || (self.caller.readonly && reads && !self.may_lack_keys(&map, slot));
        let full_coverage = settings.cluster_require_full_coverage
            && !(is_shard_channel && settings.cluster_allow_pubsubshard_when_down)
            && !(reads && settings.cluster_allow_reads_when_down);
        let route = map.route(slot, replica_reads, full_coverage);
        let is_down = route == Route::Down(ClusterDown::State);
        if is_down && !reads && settings.cluster_allow_reads_when_down {
            return Err(CmdError::text(CLUSTER_DOWN_READ_ONLY));
        }
        match route.error_reply(&self.caller.client.viewpoint(settings)) {
            None => Ok(()),
            Some(refusal) => Err(CmdError::Other(refusal.into())),
        }
    }

    /// Whether this replica lacks the slot's keys, or a slot move may hide some from a client that
    /// has limited the staleness of its reads.
    fn may_lack_keys(&self, map: &SlotMap, slot: Slot) -> bool {
        let slots = &self.node.cluster.moves.replica_slots;
        self.admission.awaits_data
            || self.node.replica_lacks_slot(map, slot)
            || self
                .caller
                .staleness_max
                .is_some_and(|limit| slots.may_lack_keys(clock::boot_now(), limit, map, slot))
    }

    /// Whether the connection belongs to a `MIGRATE` with a stale fencing token.
    #[cold]
    pub(crate) fn is_fenced(&self) -> bool {
        let node = self.node;
        let token = self.session.fence.as_deref();
        token.is_some_and(|token| {
            !node.cluster.moves.fencing.accepts(node.cluster.slot_map.load().topology(), *token)
        })
    }

    /// [`ExecutionContext::route`] for the slots of a command with several keys.
    pub(crate) fn route_all(&self, slots: &[Slot], flags: Flags) -> Result<(), CmdError> {
        match slots {
            [] => Ok(()),
            [slot] if self.node.cluster.served_slots.contains(*slot) => Ok(()),
            [slot] => self.route(*slot, flags),
            _ if self.admission.live.settings.cluster_enabled => {
                Err(CmdError::text(slotward_topology::CROSS_SLOT))
            }
            _ => Ok(()),
        }
    }

    /// Routes a command on a slot outside the fast path. Returns the client's error if it may not
    /// run here.
    #[cold]
    pub(crate) fn route_command(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        flags: Flags,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.session.asking);
        self.route_keys(self.keys_of(id, argv), flags, is_asking, slot, locked)
    }

    /// Routes a node-level command. The one that writes keys (`MIGRATE`) may run on either side of
    /// an open slot: `redis-cli --cluster fix` sends imported keys back.
    pub(crate) fn route_node_command(
        &mut self,
        slots: &[Slot],
        flags: Flags,
    ) -> Result<(), CmdError> {
        match *slots {
            [slot]
                if flags.contains(Flags::WRITE) && self.node.cluster.open_slots.is_open(slot) =>
            {
                Ok(())
            }
            // `WATCH` after an `ASK` redirect.
            [slot]
                if self.session.asking
                    && flags.contains(Flags::NOT_QUEUED)
                    && self.node.cluster.open_slots.is_open(slot) =>
            {
                self.session.asking = false;
                Ok(())
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Routes a command being queued in a transaction. Does not wait for the slot's lock, since
    /// `EXEC` rechecks all keys.
    pub(crate) fn route_queued(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        flags: Flags,
        slots: &[Slot],
    ) -> Result<(), CmdError> {
        match *slots {
            [slot]
                if !self.node.cluster.served_slots.contains(slot)
                    && self.node.cluster.open_slots.is_open(slot) =>
            {
                let Some(guard) = self.node.keyspace.try_lock(slot) else { return Ok(()) };
                let keys = self.keys_of(id, argv);
                let is_asking = self.session.asking;
                self.route_keys(keys, flags, is_asking, slot, &mut Locked::from(guard))
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Routes all commands of a transaction, under the locks of their slots.
    pub(crate) fn route_transaction<'a>(
        &mut self,
        queue: impl Iterator<Item = (CommandId, Args<'a>)>,
        slots: &[Slot],
        flags: Flags,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let is_asking = std::mem::take(&mut self.session.asking);
        match *slots {
            [slot] if !self.node.cluster.served_slots.contains(slot) => {
                let keys = queue.flat_map(|(id, argv)| self.keys_of(id, argv)).collect();
                self.route_keys(keys, flags, is_asking, slot, locked)
            }
            _ => self.route_all(slots, flags),
        }
    }

    /// Checks whether a command or transaction may access these keys in a slot outside the fast
    /// path.
    fn route_keys(
        &mut self,
        mut keys: Vec<&[u8]>,
        flags: Flags,
        is_asking: bool,
        slot: Slot,
        locked: &mut Locked<'static>,
    ) -> Result<(), CmdError> {
        let Some(open) = self.node.cluster.open_slots.get(slot) else {
            return self.route(slot, flags);
        };
        keys.sort_unstable();
        keys.dedup();
        let node = self.node;
        let admission = self.admission;
        let limits = &admission.live.data.limits;
        let mut db = Db::new(
            node.keyspace,
            locked,
            self.caller.db,
            admission.now,
            admission.expiry_policy,
            limits,
        );
        let exists = |key: &&&[u8]| {
            db.expires_at(&node.keyspace.key(key)).is_some()
                || node
                    .cluster
                    .open_slots
                    .in_flight
                    .lock()
                    .contains(&(self.caller.db, key.to_vec()))
        };
        let found = keys.iter().filter(exists).count();
        let is_asking = is_asking || flags.contains(Flags::ASKING);
        if found == 0 && matches!(open, OpenSlotState::Migrating(_)) && self.output.awaits_in_sync {
            // `ASK` implies that the keys have migrated. A successor that still had them would undo
            // the client's next write.
            self.output.pin_role_in_slot(admission.role);
            self.output.depend_on_log(Some(node.replication.slot_offset(slot)));
        }
        match open {
            // Missing keys have either migrated or do not exist. New keys are created on the target
            // too, so that the source only ever runs out of them.
            OpenSlotState::Migrating(to) if found == 0 && !keys.is_empty() => {
                let map = node.cluster.slot_map.load();
                let target = map.topology().nodes.get(&to).ok_or(CmdError::text(TRY_AGAIN))?;
                let client = self.caller.client.viewpoint(&admission.live.settings);
                Err(CmdError::Other(Route::ask(slot, target, &client).into()))
            }
            // Without `ASKING`, the client has not been to the owner, which may still have the
            // keys.
            OpenSlotState::Importing(_) if !is_asking => self.route(slot, flags),
            // The missing keys may be on the other node, so neither can run the command.
            _ if found < keys.len() && keys.len() > 1 => Err(CmdError::text(TRY_AGAIN)),
            _ => Ok(()),
        }
    }

    /// Returns a command's keys. Extraction errors are left for its handler to report.
    pub(crate) fn keys_of<'a>(&self, id: CommandId, argv: Args<'a>) -> Vec<&'a [u8]> {
        let mut indexes = Vec::new();
        let _ = self.node.commands.registry().key_indexes(id, argv, &mut indexes);
        indexes.into_iter().filter_map(|index| argv.get(index)).collect()
    }
}
