//! Collects the results of merging a slot's keys.

use std::collections::BTreeMap;

use slotward_types::Slot;

use crate::clock::Version;
use crate::delta::KeyState;
use crate::list::{self, View};
use crate::merge::{MergeOptions, Merged};
use crate::name::{KeyName, Kind, Name, decode_expiry};
use crate::note::Note;
use crate::record::Record;
use crate::store::{Access, Edit};
use crate::stream::{self, News};

pub(crate) struct Output<'a> {
    slot: Slot,
    pub(crate) store: &'a View<'a>,
    emit: &'a mut dyn FnMut(Edit),
    pub(crate) records: Vec<Record>,
    /// The changes of the positions of lists.
    pub(crate) notes: Vec<Note>,
    /// Whether the slot keeps its old records, so that those of removed elements must be replaced.
    pub(crate) keeps_records: bool,
    pub(crate) options: MergeOptions,
    pub(crate) needs_more_time: bool,
    /// The version of the writes that the merge itself makes, and whether it has made any.
    pub(crate) version: Version,
    pub(crate) has_written: bool,
    pub(crate) conflicts: u64,
    pub(crate) outlived: Vec<(KeyName, Name)>,
    pub(crate) restored: Vec<(KeyName, Name)>,
    pub(crate) discarded: Vec<(KeyName, Name)>,
    /// Of the current key: see [`KeyState::order`].
    order: BTreeMap<Name, usize>,
    news: News,
    access: Option<Access>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(
        slot: Slot,
        store: &'a View<'a>,
        emit: &'a mut dyn FnMut(Edit),
        options: MergeOptions,
        version: Version,
    ) -> Self {
        Output {
            slot,
            store,
            emit,
            records: Vec::new(),
            notes: Vec::new(),
            keeps_records: true,
            options,
            needs_more_time: false,
            version,
            has_written: false,
            conflicts: 0,
            outlived: Vec::new(),
            restored: Vec::new(),
            discarded: Vec::new(),
            order: BTreeMap::new(),
            news: News::new(),
            access: None,
        }
    }

    /// `notes` precede those for the positions of lists.
    pub(crate) fn finish(self, mut notes: Vec<Note>) -> Merged {
        notes.extend(self.notes);
        let Output { conflicts, outlived, restored, discarded, needs_more_time, .. } = self;
        Merged { notes, conflicts, outlived, restored, discarded, needs_more_time }
    }

    pub(crate) fn new_write(&mut self) -> Version {
        self.has_written = true;
        self.version
    }

    /// Keeps what a delta says about the next key besides its elements.
    pub(crate) fn begin_key(&mut self, news: News, other: &mut KeyState) {
        self.order = std::mem::take(&mut other.order);
        self.news = news;
        self.access = other.access;
    }

    /// Completes and emits the edit of the current key. Call even if no element changes.
    pub(crate) fn end_key(&mut self, mut edit: Edit) {
        if edit.kind() == Some(Kind::Json) {
            // Members that only this region has follow the others.
            edit.set.sort_by_cached_key(|(name, _)| match self.order.get(name) {
                Some(place) => (false, Some(*place)),
                None => (true, self.store.offset(&edit.key, name)),
            });
        }
        stream::complete_edit(self.store, &mut edit, std::mem::take(&mut self.news));
        let splices = self.store.index_list_edit(&mut edit);
        list::push_notes(self.slot, &edit.key, &splices, &mut self.notes);
        if !edit.is_empty() {
            edit.access = self.access.filter(|_| self.store.kind(&edit.key).is_none());
            (self.emit)(edit);
        }
    }

    /// Replaces a key with the whole state of a region that has seen all local changes to it. Nothing
    /// can conflict then, and plain members need no elements.
    pub(crate) fn adopt(&mut self, key: KeyName, state: KeyState) {
        let expires_at = state.expiry().and_then(|at| decode_expiry(&at));
        let mut head = state.empty_head();
        let mut set = state.plain;
        for (name, element) in state.elements {
            if !matches!(name.kind, Kind::Expiry | Kind::Patch) {
                set.extend(element.stored_value(name.kind).map(|value| (name.clone(), value)));
            }
            match name.kind {
                Kind::Expiry => head.expiry = element,
                Kind::String => head.string = element,
                _ => self.records.push(Record::of_member(&key, &name, element)),
            }
        }
        if self.keeps_records || !head.changed().is_empty() {
            self.records.push(Record::of_head(&key, head));
        }

        let stored_expiry = self.store.value(&key, &Name::EXPIRY).and_then(|at| decode_expiry(&at));
        let mut edit = Edit { key, expires_at, ..Edit::default() };
        if expires_at != stored_expiry || !self.is_stored(&edit.key, &set) {
            edit.deletes = self.store.kind(&edit.key).is_some();
            edit.changes_expiry = expires_at.is_some();
            edit.set = set;
        }
        self.end_key(edit);
    }

    /// Whether a key is known to have exactly these elements.
    fn is_stored(&self, key: &KeyName, elements: &[(Name, Vec<u8>)]) -> bool {
        let store = self.store;
        let kind = store.kind(key);
        // The members of a document may have changed their order.
        if kind == Some(Kind::Json)
            || store.count(key, usize::MAX) > elements.len()
            || !elements.iter().all(|(name, value)| store.value(key, name).as_ref() == Some(value))
        {
            return false;
        }
        let mut count = usize::from(kind == Some(Kind::String));
        store.for_each_member(key, &mut |_, _| count += 1);
        count == elements.len()
    }
}
