//! A link's hold on a slot. Much work on one slot is done on another thread or in slices, so that
//! heartbeats and slot moves go on, and the node does not count as stuck.

use slotward_allocator::TransientScope;
use slotward_commands::{ExpiredData, KeyspaceStore};
use slotward_crdt::SlotState;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked, SlotGuard};
use slotward_node::Node;
use slotward_node_base::platform::barrier::{BarrierGuard, LongBarrierGuard};
use slotward_node_base::platform::clock;
use slotward_node_base::platform::working_memory::WorkingMemory;
use slotward_topology::SlotRanges;
use slotward_types::{Slot, UnixMillis};

use super::session::Session;

/// More elements or bytes than this take more than some milliseconds.
const SHORT_ELEMENTS_MAX: usize = 8192;
const SHORT_BYTES_MAX: usize = 512 << 10;

pub(super) struct HeldSlot<'s> {
    session: &'s Session,
    slot: Slot,
    pub(super) locked: Locked<'static>,
    /// One of the two is held. Like a suspended script, a long hold delays barrier actions.
    short: Option<BarrierGuard<'s>>,
    long: Option<LongBarrierGuard>,
}

fn with_store<R>(
    node: &Node,
    locked: &mut Locked<'static>,
    read: impl FnOnce(&mut KeyspaceStore<'_>) -> R,
) -> R {
    let limits = &node.live.load().data.limits;
    let now = clock::unix_now();
    read(&mut KeyspaceStore(Db::new(
        node.keyspace,
        locked,
        DbIndex(0),
        now,
        ExpiryPolicy::Ignore,
        limits,
    )))
}

impl<'s> HeldSlot<'s> {
    pub(super) fn new(
        session: &'s Session,
        barrier: BarrierGuard<'s>,
        guard: SlotGuard<'static>,
    ) -> Self {
        HeldSlot {
            session,
            slot: guard.slot(),
            locked: guard.into(),
            short: Some(barrier),
            long: None,
        }
    }

    /// Makes the hold a long one, unless it is for a delta that is quick to build or to merge.
    pub(super) fn prepare_for(&mut self, is_copy: bool, delta_bytes: usize) {
        let changed = self.session.metadata().read(self.slot, SlotState::changed_elements);
        if delta_bytes > SHORT_BYTES_MAX
            || changed > Some(SHORT_ELEMENTS_MAX)
            || (is_copy && self.is_large())
        {
            self.make_long();
        }
    }

    pub(super) fn make_long(&mut self) {
        self.long = Some(self.session.node.barrier.long_guard());
        self.short = None;
        self.session.busy.borrow_mut().insert(self.slot);
    }

    /// The number of elements that may be visited under this hold.
    pub(super) fn elements_max(&self) -> usize {
        if self.long.is_some() { usize::MAX } else { SHORT_ELEMENTS_MAX }
    }

    fn is_large(&mut self) -> bool {
        let node = &self.session.node;
        with_store(node, &mut self.locked, |KeyspaceStore(view)| {
            let databases = (0..node.keyspace.databases()).map(DbIndex);
            databases.filter(|db| node.keyspace.is_slot_used(*db, self.slot)).any(|db| {
                view.select(db);
                let (bytes, cursor) = view.measure_slot(self.slot, 0, SHORT_ELEMENTS_MAX);
                cursor != 0 || bytes > SHORT_BYTES_MAX
            })
        })
    }

    /// Reads the slot. No keys are evicted for the result while the second value lives.
    pub(super) async fn read<R: Send + 'static>(
        &mut self,
        read: impl FnOnce(&Node, &KeyspaceStore<'_>) -> R + Send + 'static,
    ) -> anyhow::Result<(R, WorkingMemory)> {
        let run = |node: &Node, locked: &mut Locked<'static>| {
            let _transient = TransientScope::enter();
            let mut memory = WorkingMemory::default();
            let result = memory.measure(|| with_store(node, locked, |store| read(node, store)));
            (result, memory)
        };
        if self.long.is_none() {
            return Ok(run(&self.session.node, &mut self.locked));
        }
        let node = self.session.node.clone();
        let mut locked = std::mem::replace(&mut self.locked, Locked::new());
        let (result, locked) =
            slotward_tasks::spawn_blocking(move || (run(&node, &mut locked), locked)).await?;
        self.locked = locked;
        Ok(result)
    }

    /// Removes and reports data that had expired before `now`. The caller logs its deletion.
    pub(super) fn expire(&mut self, expired: &[ExpiredData], now: UnixMillis) {
        let node = &self.session.node;
        let limits = &node.live.load().data.limits;
        let policy = ExpiryPolicy::Delete;
        let mut db = Db::new(node.keyspace, &mut self.locked, DbIndex(0), now, policy, limits);
        expired.iter().for_each(|data| data.expire(&mut db));
        node.take_expired(&mut db);
    }

    /// Ends a slice of a long hold.
    pub(super) async fn pause(&self) {
        if self.long.is_some() {
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for HeldSlot<'_> {
    fn drop(&mut self) {
        if self.long.is_some() {
            self.session.busy.borrow_mut().remove(&SlotRanges::from_iter([self.slot]));
        }
    }
}
