//! Translates between the indexes that commands use and the positions that regions exchange.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use slotward_types::Slot;

use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name};
use crate::note::Note;
use crate::positions::{Position, Positions, Span, Splice};
use crate::shift::Shift;
use crate::store::{Edit, ListEdit, Store};

/// The number of elements that are read at once.
const WINDOW_MAX: usize = 4096;
const SPLICES_PER_NOTE: usize = 16 << 10;

/// The positions of a slot's lists. Unlike records, they last as long as the elements. A list
/// without an entry has not changed since before the membership.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lists(Option<Arc<BTreeMap<KeyName, Positions>>>);

impl Lists {
    pub(crate) fn get(&self, key: &KeyName) -> Option<&Positions> {
        self.0.as_ref()?.get(key)
    }

    pub(crate) fn apply(&mut self, key: &KeyName, splices: &[Splice]) {
        let lists = Arc::make_mut(self.0.get_or_insert_default());
        let positions = lists.entry(key.clone()).or_default();
        splices.iter().for_each(|splice| positions.apply(splice));
        if positions.len() == 0 {
            lists.remove(key);
        }
        self.0.take_if(|lists| lists.is_empty());
    }

    pub(crate) fn shifted(&self, shift: Shift) -> Lists {
        let mut lists = Lists::default();
        for (key, positions) in self.0.iter().flat_map(|lists| lists.iter()) {
            let spans = positions.spans().map(|span| Splice::Insert(span.shifted(shift)));
            lists.apply(key, &Vec::from_iter(spans));
        }
        lists
    }

    /// The notes that restore all positions.
    pub(crate) fn notes(&self, slot: Slot) -> Vec<Note> {
        let mut notes = Vec::new();
        for (key, positions) in self.0.iter().flat_map(|lists| lists.iter()) {
            push_notes(
                slot,
                key,
                &Vec::from_iter(positions.spans().map(Splice::Insert)),
                &mut notes,
            );
        }
        notes
    }
}

pub(crate) fn push_notes(slot: Slot, key: &KeyName, splices: &[Splice], out: &mut Vec<Note>) {
    out.extend(
        splices.chunks(SPLICES_PER_NOTE).map(|part| Note::List(slot, key.clone(), part.to_vec())),
    );
}

/// Consecutive elements of a list.
#[derive(Default)]
struct Window {
    key: KeyName,
    start: usize,
    values: Vec<Vec<u8>>,
}

/// A store in which the elements of lists have names too.
pub(crate) struct View<'a> {
    store: &'a dyn Store,
    state: &'a SlotState,
    /// Finding an index takes long in a long list, and elements are mostly read in order.
    window: RefCell<Window>,
}

impl<'a> Deref for View<'a> {
    type Target = dyn Store + 'a;

    fn deref(&self) -> &Self::Target {
        self.store
    }
}

impl<'a> View<'a> {
    pub(crate) fn new(store: &'a dyn Store, state: &'a SlotState) -> View<'a> {
        View { store, state, window: RefCell::default() }
    }

    fn positions(&self, key: &KeyName) -> Cow<'a, Positions> {
        if let Some(positions) = self.state.lists.get(key) {
            return Cow::Borrowed(positions);
        }
        let mut positions = Positions::default();
        if self.kind(key) == Some(Kind::List) {
            let span = Span::initial(self.state.clock.identity.region, self.count(key, usize::MAX));
            positions.apply(&Splice::Insert(span));
        }
        Cow::Owned(positions)
    }

    /// Like [`Store::value`], for any type.
    pub(crate) fn value(&self, key: &KeyName, name: &Name) -> Option<Vec<u8>> {
        if name.kind != Kind::List {
            return self.store.value(key, name);
        }
        self.element(key, self.positions(key).index_of(Position::of(name)?).ok()?)
    }

    fn element(&self, key: &KeyName, index: usize) -> Option<Vec<u8>> {
        let mut window = self.window.borrow_mut();
        let held = if window.key == *key { window.values.len() } else { 0 };
        if !(window.start..window.start + held).contains(&index) {
            let is_sequential = (window.start..=window.start + 2 * held).contains(&index);
            let len = if is_sequential { (2 * held).clamp(1, WINDOW_MAX) } else { 1 };
            let values = self.list_range(key, index..index + len);
            *window = Window { key: key.clone(), start: index, values };
        }
        window.values.get(index - window.start).cloned()
    }

    /// Like [`Store::for_each_member`], for any type.
    pub(crate) fn for_each_member(&self, key: &KeyName, visit: &mut dyn FnMut(Name, Vec<u8>)) {
        self.store.for_each_member(key, visit);
        for (index, position) in self.positions(key).spans().flat_map(Span::positions).enumerate() {
            visit(position.name(), self.element(key, index).unwrap_or_default());
        }
    }

    /// Moves the elements of a list into [`Edit::list`]. Returns how the key's positions change.
    pub(crate) fn index_list_edit(&self, edit: &mut Edit) -> Vec<Splice> {
        let is_listed = self.state.lists.get(&edit.key).is_some();
        let mut splices = Vec::from_iter((edit.deletes && is_listed).then_some(Splice::Clear));
        if edit.kind() != Some(Kind::List) {
            return splices;
        }
        let old = if edit.deletes { Cow::default() } else { self.positions(&edit.key) };
        if !is_listed {
            splices.extend(old.spans().map(Splice::Insert));
        }
        let set = edit.set.drain(..).map(|(name, value)| (name, Some(value)));
        let changes = set.chain(edit.removed.drain(..).map(|name| (name, None)));
        let mut changes: Vec<_> =
            changes.filter_map(|(name, value)| Some((Position::of(&name)?, value))).collect();
        changes.sort_by_key(|(position, _)| *position);

        let mut inserted = Vec::<Span>::new();
        let mut removed = Vec::<std::ops::Range<usize>>::new();
        for (position, value) in changes {
            match (old.index_of(position), value) {
                (Ok(index), Some(value)) => edit.list.push((index, ListEdit::Set(value))),
                (Ok(index), None) => {
                    match removed.last_mut() {
                        Some(range) if range.end == index => range.end += 1,
                        _ => removed.push(index..index + 1),
                    }
                    edit.list.push((index, ListEdit::Remove));
                }
                (Err(index), Some(value)) => {
                    if !inserted.last_mut().is_some_and(|span| span.try_extend(position)) {
                        inserted.push(Span::single(position));
                    }
                    edit.list.push((index, ListEdit::Insert(value)));
                }
                (Err(_), None) => {}
            }
        }
        splices.extend(removed.into_iter().rev().map(Splice::Remove));
        splices.extend(inserted.into_iter().map(Splice::Insert));
        splices
    }
}
