//! Appends members to a container, so that a large document can be copied in pieces.

use std::collections::BTreeSet;

use slotward_types::InvalidParts;

use crate::change::{ChangeLimits, Changes};
use crate::document::Document;
use crate::parse::parse;
use crate::path::Location;
use crate::value::Value;
use crate::write::{text_len, write_quoted};

const INVALID: InvalidParts = InvalidParts("members that do not continue a JSON document");

/// An untrusted member to append.
#[derive(Debug)]
pub struct NewMember {
    /// The name, for a member of an object.
    pub name: Option<String>,
    /// The value as JSON text.
    pub text: String,
}

impl Document {
    /// Appends to the container that has `len` members so far. `path` leads to it by the index of a
    /// member at each level.
    ///
    /// # Errors
    /// If there is no such container, a member is invalid or exists, or a limit would be exceeded.
    /// The document is left unchanged.
    pub fn append_members(
        &mut self,
        path: &[usize],
        len: usize,
        members: &[NewMember],
        text_bytes_max: usize,
    ) -> Result<(), InvalidParts> {
        let mut location = Location::ROOT;
        for &index in path {
            let outer = self.at(location).members().filter(|outer| index < outer.len());
            let member = outer.and_then(|mut outer| outer.nth(index)).ok_or(INVALID)?;
            location = Location::of(&member, location.at);
        }
        let container = self.at(location);
        let existing = || container.members().ok_or(INVALID);
        let has_names = container.is_object();
        if existing()?.len() != len || members.iter().any(|new| new.name.is_some() != has_names) {
            return Err(INVALID);
        }
        let values = members.iter().map(|new| parse(&new.text).map_err(|_| INVALID));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let limits = ChangeLimits { text_bytes: text_bytes_max, ..ChangeLimits::default() };
        let mut changes = Changes::with_limits(limits);
        if has_names {
            let mut names = BTreeSet::new();
            for (name, value) in members.iter().filter_map(|new| new.name.as_ref()).zip(&values) {
                if !names.insert(name) || existing()?.by_name(name.as_bytes()).is_some() {
                    return Err(INVALID);
                }
                changes.add_member(self, location, name, value);
            }
        } else {
            changes.insert(self, location, len, &values);
        }
        // With the usual loose bound, a large document would be measured whole again and again.
        let scratch = &mut Vec::new();
        let mut growth = 0;
        for (new, value) in members.iter().zip(&values) {
            scratch.clear();
            write_quoted(new.name.as_deref().unwrap_or_default().as_bytes(), scratch);
            growth += scratch.len() + ":,".len();
            growth += text_len(Value::new(value, 0), scratch);
        }
        changes.apply_with_growth(self, growth).map_err(|_| INVALID)
    }
}
