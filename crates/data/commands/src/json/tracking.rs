//! Works out which elements of a document a write changes, in an active region.

use std::collections::{BTreeMap, BTreeSet};

use slotward_crdt::Kind;
use slotward_json::elements::Element;
use slotward_json::{Document, Location, Value, ValueRef};
use slotward_keyspace::Key;

use super::document::SetPlan;
use crate::changes::Changes;

/// The targets of a write, as they were before it. It stays empty outside an active region.
#[derive(Default)]
pub(super) struct Targets {
    is_tracked: bool,
    replaces_document: bool,
    /// The paths that are set or removed, with all elements inside them.
    replaced: BTreeSet<Vec<u8>>,
    old: BTreeSet<Vec<u8>>,
    /// The paths that are incremented, and their values.
    incremented: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Targets {
    pub(super) fn new(changes: &Changes) -> Targets {
        Targets { is_tracked: changes.are_tracked(), ..Targets::default() }
    }

    fn add_element(&mut self, element: Element<'_>) {
        if !self.old.contains(&element.path) {
            self.replaced.insert(element.path.clone());
            self.old.extend(element.walk().map(|inner| inner.path));
        }
    }

    /// Adds a value that is changed or removed.
    pub(super) fn add(&mut self, document: &Document, location: Location) {
        if self.is_tracked {
            self.add_element(Element::enclosing(document, location));
        }
    }

    /// Turns a number that was added into one that is incremented.
    pub(super) fn mark_incremented(&mut self, document: &Document, location: Location) {
        let element = self.is_tracked.then(|| Element::enclosing(document, location));
        if let Some(element) =
            element.filter(|it| it.is_at(location) && self.replaced.remove(&it.path))
        {
            self.old.remove(&element.path);
            self.incremented.insert(element.path.clone(), element.text());
        }
    }

    /// Adds the targets of `JSON.SET`.
    pub(super) fn add_plan(&mut self, document: &Document, plan: &SetPlan<'_>) {
        match plan {
            _ if !self.is_tracked => {}
            SetPlan::Replace => self.replaces_document = true,
            SetPlan::ReplaceAt(locations) => {
                locations.iter().for_each(|it| self.add(document, *it))
            }
            SetPlan::Add(object, name) => match Element::enclosing(document, *object) {
                object if object.has_elements() => {
                    _ = self.replaced.insert(object.path_of(name.as_bytes()))
                }
                outer => self.add_element(outer),
            },
            SetPlan::NoParent => {}
        }
    }

    /// Adds the targets of `JSON.MERGE`, which are only the members that its patch names.
    pub(super) fn add_merge(&mut self, document: &Document, plan: &SetPlan<'_>, patch: Value<'_>) {
        match plan {
            _ if !self.is_tracked => {}
            SetPlan::Replace => self.add_patch(Element::root(document), patch),
            SetPlan::ReplaceAt(locations) => {
                locations
                    .iter()
                    .for_each(|it| self.add_patch(Element::enclosing(document, *it), patch));
            }
            SetPlan::Add(..) | SetPlan::NoParent => self.add_plan(document, plan),
        }
    }

    fn add_patch(&mut self, target: Element<'_>, patch: Value<'_>) {
        let (ValueRef::Object(members), true) = (patch.get(), target.has_elements()) else {
            return self.add_element(target);
        };
        for member in members {
            let name = member.name.expect("members of objects have names");
            match target.member(name) {
                Some(inner) => self.add_patch(inner, member.value),
                None => _ = self.replaced.insert(target.path_of(name)),
            }
        }
    }

    /// Reports the changes, given the document after the write.
    pub(super) fn report(mut self, document: &Document, key: &Key<'_>, changes: &mut Changes) {
        if !self.is_tracked {
            return;
        }
        if self.replaces_document {
            return changes.replaced(key);
        }
        let mut new = BTreeSet::new();
        for path in &self.replaced {
            if let Some(element) = Element::find(document, path).filter(|_| !new.contains(path)) {
                new.extend(element.walk().map(|inner| inner.path));
            }
        }
        self.old.retain(|path| !new.contains(path));
        self.old.iter().for_each(|path| changes.removed(key, Kind::Json, path));
        changes.assigned(key, Kind::Json, new.iter().map(Vec::as_slice));
        for (path, old) in self.incremented {
            changes.incremented(key, Kind::Json, &path, || Some(old));
        }
    }
}
