//! What the consumer groups of a merged stream have yet to deliver.
//!
//! Groups and entries merge like any element, but each region delivers by itself. An entry is
//! *open* for a group if it is pending, or follows the last delivered ID. That ID passes an entry
//! only by making it pending, so a *late* entry is one that is pending without having been delivered.
//!
//! **Invariant (rule 22):** an entry stays open until some region acknowledges it, or an `XGROUP`
//! command that has seen it skips it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::delta::KeyState;
use crate::element::{Element, Sides};
use crate::list::View;
use crate::metadata::SlotState;
use crate::name::{EntryId, KeyName, Kind, Name, decode_expiry};
use crate::plant::{Plant, planted};
use crate::record::Fill;
use crate::store::{Edit, GroupEdit};

/// A group's open entries in one region. It accompanies the group's element in a delta.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) last: EntryId,
    pub(crate) pending: BTreeSet<EntryId>,
}

impl Cursor {
    fn is_open(&self, id: EntryId) -> bool {
        id > self.last || self.pending.contains(&id)
    }
}

/// What a delta says about one group.
#[derive(Default)]
pub(crate) struct GroupNews {
    cursor: Option<Cursor>,
    /// Whether the other region has created or moved the group since it last changed here. Otherwise,
    /// an entry stays open only if it is open on both sides.
    is_reset: bool,
    /// Whether the acknowledgements behind the cursor may be missing, because it comes with a copy or a
    /// replaced key, or because they were pruned.
    lacks_history: bool,
    acknowledged: BTreeSet<EntryId>,
}

/// By group.
pub(crate) type News = BTreeMap<Vec<u8>, GroupNews>;

impl SlotState {
    /// Takes the cursors and the new acknowledgements from the other region's state of a key.
    pub(crate) fn stream_news(
        &self,
        store: &View<'_>,
        key: &KeyName,
        other: &mut KeyState,
        sides: &Sides,
    ) -> News {
        let mut news = News::new();
        if !other.cursors.is_empty() {
            self.take_cursors(store, key, other, sides, &mut news);
        }
        for (name, element) in &other.elements {
            if let Some((group, id)) = name.as_acknowledgement()
                && !sides.own.includes(&element.changed)
            {
                let news = news.entry(group.to_vec()).or_default();
                // The group may have been moved back since.
                if news.cursor.as_ref().is_none_or(|cursor| !cursor.is_open(id)) {
                    news.acknowledged.insert(id);
                }
            }
        }
        news
    }

    fn take_cursors(
        &self,
        store: &View<'_>,
        key: &KeyName,
        other: &mut KeyState,
        sides: &Sides,
        news: &mut News,
    ) {
        let head = self.head(key);
        let is_unseen = |name: &Name| self.load(store, key, &head, name).is_new_to(&sides.other);
        let has_unseen_fill = head.fill.is_some_and(|fill| !sides.other.covers(fill.version));
        let recent = self.recent_names(store, key, has_unseen_fill);
        let unseen: Vec<_> =
            recent.iter().filter(|name| is_unseen(name)).filter_map(Name::as_entry).collect();

        for (group, mut cursor) in std::mem::take(&mut other.cursors) {
            let name = Name::group(&group);
            let element = other.elements.get(&name).cloned().or(other.fill.map(Fill::element));
            let has_moved_there = element.is_some_and(|it| it.is_new_to(&sides.own));
            let has_moved_here = is_unseen(&name);
            // The cursor predates the local move. After a loss of data, it is all that is known.
            if has_moved_here && !has_moved_there && self.clock.is_confirmed() {
                continue;
            }
            if !planted(Plant::SkipsUnseenEntries) {
                cursor.pending.extend(&unseen);
            }
            let is_reset = has_moved_there && !has_moved_here;
            let lacks_history = !self.clock.is_confirmed()
                || !sides.own.includes(&other.pruned)
                || (has_moved_there && !sides.own.includes(&other.cleared));
            news.insert(
                group,
                GroupNews { cursor: Some(cursor), is_reset, lacks_history, ..GroupNews::default() },
            );
        }

        // A reset must not take back acknowledgements that it has not seen.
        let (_, records) = self.table().key(key);
        for (name, Element { changed, .. }) in records {
            if let Some((group, id)) = name.as_acknowledgement()
                && !sides.other.includes(&changed)
                && let Some(news) = news.get_mut(group).filter(|news| news.is_reset)
            {
                news.acknowledged.insert(id);
            }
        }
    }
}

/// Fills in [`Edit::groups`], if the key is a stream afterwards.
pub(crate) fn complete_edit(store: &View<'_>, edit: &mut Edit, mut news: News) {
    let is_stream = edit.kind() == Some(Kind::Stream);
    if !is_stream && (news.is_empty() || edit.deletes) {
        return;
    }
    if edit.deletes && store.kind(&edit.key) == Some(Kind::Stream) {
        avoid_deletion(store, edit);
    }
    edit.set.sort_unstable_by(|a, b| a.0.cmp(&b.0));

    let added: Vec<EntryId> = edit.set.iter().filter_map(|(name, _)| name.as_entry()).collect();
    let destroyed: BTreeSet<&[u8]> = edit.removed.iter().filter_map(Name::as_group).collect();
    let created = edit.set.iter().filter_map(|(name, _)| Some((name.as_group()?.to_vec(), 0)));
    let kept =
        store.groups(&edit.key).into_iter().filter(|(name, _)| !destroyed.contains(&name[..]));
    for (name, last) in kept.chain(created) {
        let news = news.remove(&name).unwrap_or_default();
        let group = edit_group(store, &edit.key, name, last, &added, news);
        if group.last != last
            || [&group.late, &group.acknowledged, &group.skipped].iter().any(|ids| !ids.is_empty())
        {
            edit.groups.push(group);
        }
    }
}

/// Turns the replacement of a stream into its difference, so that consumers keep their entries.
fn avoid_deletion(store: &View<'_>, edit: &mut Edit) {
    let mut new = BTreeMap::from_iter(std::mem::take(&mut edit.set));
    store.for_each_member(&edit.key, &mut |name, value| match new.get(&name) {
        None => edit.removed.push(name),
        Some(same) if *same == value => _ = new.remove(&name),
        Some(_) => {}
    });
    edit.set = new.into_iter().collect();
    edit.deletes = false;
    let stored = store.value(&edit.key, &Name::EXPIRY).and_then(|at| decode_expiry(&at));
    edit.changes_expiry = edit.expires_at != stored;
}

fn edit_group(
    store: &View<'_>,
    key: &KeyName,
    name: Vec<u8>,
    own_last: EntryId,
    added: &[EntryId],
    news: GroupNews,
) -> GroupEdit {
    let GroupNews { cursor, is_reset, lacks_history, mut acknowledged } = news;
    let mut last = own_last;
    let mut late: BTreeSet<EntryId> = added.iter().copied().filter(|id| *id <= own_last).collect();
    if planted(Plant::SkipsLateEntries) {
        late.clear();
    }
    let mut skipped = Vec::new();
    let mut own_pending = Vec::new();
    if let Some(cursor) = &cursor {
        own_pending = store.pending(key, &name);
        last = if is_reset { cursor.last } else { cursor.last.max(own_last) };
        late.retain(|id| *id <= last && cursor.is_open(*id));
        late.extend(cursor.pending.range(..=last).filter(|id| is_reset || **id > own_last));
        skipped.extend(own_pending.iter().filter(|id| !cursor.is_open(**id)));
    }
    // The only way to skip an entry is to pass it, and with it all that precede it.
    let exists = |id: &&EntryId| {
        added.binary_search(id).is_ok() || store.value(key, &Name::entry(**id)).is_some()
    };
    if let Some(&newest) = acknowledged.iter().rev().take_while(|id| **id > last).find(exists) {
        if !planted(Plant::AcknowledgesPrefix) {
            late.extend(store.entries(key, last, newest));
            late.extend(added.iter().filter(|id| (last + 1..=newest).contains(id)));
        }
        last = newest;
    }
    for id in own_pending {
        late.remove(&id);
        // The group was moved back, and will come to this entry again.
        skipped.extend((is_reset && id > last).then_some(id));
    }
    if lacks_history {
        acknowledged.extend(skipped.drain(..));
    }
    let late = late.difference(&acknowledged).copied().collect();
    GroupEdit { name, last, late, skipped, acknowledged: acknowledged.into_iter().collect() }
}
