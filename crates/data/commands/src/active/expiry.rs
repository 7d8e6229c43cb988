//! Finds the expired data that a merge removes.
//!
//! Regions race to delete it. The one that loses must still report an expiry, because its clients may
//! use the event as a timer.

use slotward_crdt::{Edit, KeyName, Store};
use slotward_keyspace::{Db, DbIndex};
use slotward_types::UnixMillis;

use super::KeyspaceStore;

/// Data that an edit removes, and that has already expired in this region.
#[derive(Debug)]
pub enum ExpiredData {
    /// A key, or members of a key that is deleted.
    Key(KeyName),
    /// Members of a key that remains.
    Members(KeyName, Vec<Vec<u8>>),
}

impl KeyspaceStore<'_> {
    /// The part of an edit that had expired before `now`.
    pub fn expired_data(&self, edit: &Edit, now: UnixMillis) -> Option<ExpiredData> {
        let entry = self.entry(&edit.key)?;
        let has_passed = |at: Option<UnixMillis>| at.is_some_and(|at| now > at);
        let has_key_expired = has_passed(entry.expires_at);
        if edit.deletes {
            // A new value may have been written in time, so its key has not expired.
            let is_replaced =
                !edit.set.is_empty() || !edit.list.is_empty() || !edit.patches.is_empty();
            let has_expired = has_key_expired || has_passed(entry.value.next_member_expiry());
            return (has_expired && !is_replaced).then(|| ExpiredData::Key(edit.key.clone()));
        }

        let stored = entry.value.as_expiring()?;
        let members: Vec<Vec<u8>> = edit
            .removed
            .iter()
            .filter(|name| name.kind.is_data() && has_passed(stored.member_expiry(&name.member)))
            .map(|name| name.member.clone())
            .collect();
        // The edit's commands rely on the key, so this must not take it away.
        let keeps_key = !has_key_expired && members.len() < self.count(&edit.key, usize::MAX);
        (keeps_key && !members.is_empty()).then(|| ExpiredData::Members(edit.key.clone(), members))
    }
}

impl ExpiredData {
    /// Expires the data, as a client's access would. The edit's commands then find less to remove,
    /// and have the same result. `db` must delete expired data, at the time that it was found with.
    pub fn expire(&self, db: &mut Db<'_>) {
        let (ExpiredData::Key(name) | ExpiredData::Members(name, _)) = self;
        db.select(DbIndex(name.db));
        let key = db.key(&name.name);
        match self {
            ExpiredData::Key(_) => _ = db.kind(&key),
            ExpiredData::Members(_, members) => {
                db.limit_to_members(&key, members.iter().map(Vec::as_slice));
            }
        }
    }
}
