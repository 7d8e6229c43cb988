//! Streams in an active region: IDs that differ by region, and entries that arrive late.

use slotward_crdt::{REGIONS_MAX, RegionId};
use slotward_keyspace::{Key, Stream, StreamGroup, StreamId};
use slotward_types::UnixMillis;

use crate::changes::Changes;
use crate::effects::Effects;

/// Owns the entries behind a group's last ID that it has yet to deliver. Since they are pending, they
/// need no format of their own, and `XREADGROUP` still finds them after the region has left.
pub(crate) const LATE_CONSUMER: &[u8] = b"slotward:late";
/// The options of `XCLAIM` that give it an entry.
pub(crate) const LATE_OPTIONS: [&[u8]; 6] =
    [b"TIME", b"0", b"RETRYCOUNT", b"0", b"FORCE", b"JUSTID"];

/// Whether an entry is pending without having been delivered.
pub(crate) fn is_late(group: &StreamGroup, id: StreamId) -> bool {
    group
        .pending(id)
        .and_then(|pending| group.owner(pending))
        .is_some_and(|owner| owner.name() == LATE_CONSUMER)
}

/// The groups in which an entry may be pending in some region.
pub(super) fn open_groups(stream: &Stream, id: StreamId) -> impl Iterator<Item = &[u8]> {
    stream
        .groups()
        .filter(move |(_, group)| id > group.last_id || group.pending(id).is_some())
        .map(|(name, _)| name)
}

/// Makes `DELREF` apply to the pending entries of other regions too.
pub(super) fn report_references(
    stream: &Stream,
    key: &Key<'_>,
    id: StreamId,
    changes: &mut Changes,
) {
    if changes.are_tracked() {
        open_groups(stream, id).for_each(|group| changes.acknowledged(key, group, id));
    }
}

/// The first ID from `id` on that no other region can use.
pub(super) fn own_id(id: StreamId, region: RegionId) -> Option<StreamId> {
    std::iter::successors(Some(id), |id| id.next())
        .find(|id| id.seq % REGIONS_MAX as u64 == region.index() as u64)
}

/// Queues a new entry for the groups that a region with a faster clock has moved past it.
pub(super) fn queue_if_late(
    stream: &mut Stream,
    key: &[u8],
    id: StreamId,
    now: UnixMillis,
    effects: &mut Effects,
) {
    let passed =
        stream.groups().filter(|(_, group)| id <= group.last_id && stream.log().contains(id));
    for name in Vec::from_iter(passed.map(|(name, _)| name.to_vec())) {
        stream.with_group(&name, |_, group| {
            group.add_consumer(LATE_CONSUMER, now);
            group.assign(id, LATE_CONSUMER, UnixMillis(0), 0);
        });
        let id = id.to_string();
        let head: [&[u8]; 6] = [b"XCLAIM", key, &name, LATE_CONSUMER, b"0", id.as_bytes()];
        effects.propagate(head.into_iter().chain(LATE_OPTIONS));
    }
}
