//! A merged key on its way into the keyspace.

use crate::clock::Version;
use crate::delta::KeyState;
use crate::element::Precedence;
use crate::plant::{Plant, planted};
use crate::record::{Head, Record};
use crate::store::{Edit, KeyName, Kind, Name, Store, decode_expiry};

/// The results of merging a slot's keys.
pub(crate) struct Output<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) emit: &'a mut dyn FnMut(Edit),
    pub(crate) records: Vec<Record>,
    /// Whether the slot keeps its old records, so that those of removed elements must be replaced.
    pub(crate) keeps_records: bool,
    /// The version of the writes that the merge itself makes, and whether it has made any.
    pub(crate) version: Version,
    pub(crate) has_written: bool,
    pub(crate) conflicts: u64,
    pub(crate) outlived: Vec<KeyName>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(
        store: &'a dyn Store,
        emit: &'a mut dyn FnMut(Edit),
        version: Version,
    ) -> Self {
        Output {
            store,
            emit,
            records: Vec::new(),
            keeps_records: true,
            version,
            has_written: false,
            conflicts: 0,
            outlived: Vec::new(),
        }
    }

    /// Replaces a key with the whole state of a region that has seen all local changes to it. Nothing
    /// can conflict then, and plain members need no elements.
    pub(crate) fn adopt(&mut self, key: KeyName, state: KeyState) {
        let store = self.store;
        let expires_at = state.expiry().and_then(|at| decode_expiry(&at));
        let mut head = Head { cleared: state.cleared, fill: state.fill, ..Head::default() };
        let mut set = state.plain;
        for (name, element) in state.elements {
            if name.kind != Kind::Expiry {
                set.extend(element.value(name.kind).map(|value| (name.clone(), value)));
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

        let stored_len = store.shape(&key).map_or(0, |(_, len)| len);
        let is_unchanged = stored_len == set.len()
            && set.iter().all(|(name, value)| store.value(&key, name).as_ref() == Some(value))
            && expires_at == store.value(&key, &Name::EXPIRY).and_then(|at| decode_expiry(&at));
        if !is_unchanged {
            let deletes = stored_len > 0;
            let changes_expiry = expires_at.is_some();
            (self.emit)(Edit {
                key,
                deletes,
                set,
                removed: Vec::new(),
                expires_at,
                changes_expiry,
            });
        }
    }

    pub(crate) fn new_write(&mut self) -> Version {
        self.has_written = true;
        self.version
    }
}

pub(crate) struct Draft {
    pub(crate) key: KeyName,
    /// The merged elements. They include the string and the expiry time, if those have a record.
    pub(crate) state: KeyState,
    /// The key's type, if it keeps stored elements besides those in `state`.
    pub(crate) untouched: Option<Kind>,
    /// Whether `state` has the string's record only to keep it, without its value.
    pub(crate) skips_string: bool,
}

impl Draft {
    fn kind(&self) -> Option<Kind> {
        let existing = self.state.elements.iter().filter(|(_, element)| element.exists());
        let kinds = existing.map(|(name, _)| name.kind).filter(|kind| *kind != Kind::Expiry);
        kinds.chain(self.untouched).max()
    }

    /// Removes the elements of all types but one. Their removal is a new write (rule 4).
    pub(crate) fn resolve_types(&mut self, out: &mut Output<'_>) {
        let winner = self.kind();
        let mut has_conflict = false;
        for (name, element) in &mut self.state.elements {
            if name.kind != Kind::Expiry && Some(name.kind) != winner && element.exists() {
                element.remove(out.new_write());
                has_conflict = true;
            }
        }
        out.conflicts += u64::from(has_conflict);
    }

    /// Whether any of this side's data has survived.
    pub(crate) fn has_data_of(&self, side: &KeyState) -> bool {
        side.elements.iter().any(|(name, element)| {
            let merged = self.state.elements.get(name);
            name.kind != Kind::Expiry && merged.is_some_and(|merged| merged.shares_term(element))
        })
    }

    /// Rule 10: data that has survived a deletion gets back the expiry time that `previous`
    /// returns. An expiry time without data is removed.
    pub(crate) fn resolve_expiry(
        &mut self,
        out: &mut Output<'_>,
        previous: impl FnOnce(&Draft) -> Option<Vec<u8>>,
    ) {
        let has_data = self.kind().is_some();
        let mut expiry = self.state.elements.remove(&Name::EXPIRY).unwrap_or_default();
        if !has_data && expiry.exists() {
            expiry.remove(out.new_write());
        } else if has_data
            && !expiry.exists()
            && !planted(Plant::LosesTtl)
            && let Some(at) = previous(self).filter(|at| decode_expiry(at).is_some())
        {
            expiry.assign(out.new_write(), Precedence::Latest, at);
        }
        self.state.elements.insert(Name::EXPIRY, expiry);
    }

    /// Emits the difference from the stored key, and the new records.
    pub(crate) fn commit(self, out: &mut Output<'_>) {
        let kind = self.kind();
        let Draft { key, state, untouched, skips_string } = self;
        let store = out.store;
        let is_data =
            |name: &Name| name.kind != Kind::Expiry && !(skips_string && name.kind == Kind::String);

        // Stored elements that the draft neither lists nor keeps can only go with their key.
        let deletes = store.shape(&key).is_some_and(|(stored_kind, len)| {
            let is_stored = |name: &&Name| is_data(name) && store.value(&key, name).is_some();
            let has_unlisted = || state.elements.keys().filter(is_stored).count() < len;
            Some(stored_kind) != kind
                || (untouched.is_none() && stored_kind != Kind::String && has_unlisted())
        });
        let stored = |name: &Name| if deletes { None } else { store.value(&key, name) };

        let expires_at = state.expiry().and_then(|at| decode_expiry(&at));
        let changes_expiry = expires_at != stored(&Name::EXPIRY).and_then(|at| decode_expiry(&at));
        let mut set = Vec::new();
        let mut removed = Vec::new();
        let mut head = Head { cleared: state.cleared, fill: state.fill, ..Head::default() };
        for (name, mut element) in state.elements {
            if let Some(fill) = state.fill.filter(|_| name.kind > Kind::String) {
                element.changed.insert(fill.version);
            }
            let value = is_data(&name).then(|| element.value(name.kind));
            match name.kind {
                Kind::Expiry => head.expiry = element,
                Kind::String => head.string = element,
                _ if element.changed.is_empty() && !out.keeps_records => {}
                _ => out.records.push(Record::of_member(&key, &name, element)),
            }
            match value.filter(|value| *value != stored(&name)) {
                Some(Some(value)) => set.push((name, value)),
                Some(None) => removed.push(name),
                None => {}
            }
        }
        if out.keeps_records || !head.changed().is_empty() {
            out.records.push(Record::of_head(&key, head));
        }
        if deletes || changes_expiry || !set.is_empty() || !removed.is_empty() {
            (out.emit)(Edit { key, deletes, set, removed, expires_at, changes_expiry });
        }
    }
}
