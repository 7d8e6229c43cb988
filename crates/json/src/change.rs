//! Document changes, collected during traversal and then applied as a batch.
//!
//! A single change shifts the following bytes and updates the lengths of the enclosing containers.
//! Multiple changes copy the document once.

use std::cmp::Reverse;
use std::iter::Peekable;
use std::ops::Range;

use crate::document::Document;
use crate::path::Location;
use crate::value::{self, Members, Number, Value, size_at};
use crate::write::text_len_max;
use crate::{BYTES_MAX, DEPTH_MAX};

/// The change would exceed a limit. The document is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// See [`DEPTH_MAX`].
    #[error("ERR the document would have more than {DEPTH_MAX} nested levels")]
    TooDeep,
    /// See [`BYTES_MAX`].
    #[error("ERR the document would be larger than {BYTES_MAX} bytes")]
    TooLarge,
    /// See [`ChangeLimits::text_bytes`].
    #[error("ERR the text of the document would be longer than {0} bytes")]
    TooLong(usize),
    /// See [`ChangeLimits::inserted_bytes`].
    #[error("ERR the new values are too large")]
    TooMuchInserted,
}

/// Sentinel value for the root's container.
const NO_CONTAINER: u32 = u32::MAX;

/// Size limits of an update.
#[derive(Debug, Clone, Copy)]
pub struct ChangeLimits {
    /// Maximum length of the resulting document as text.
    pub text_bytes: usize,
    /// Maximum total size of the new values, of which there is one per match.
    pub inserted_bytes: usize,
}

impl Default for ChangeLimits {
    fn default() -> ChangeLimits {
        ChangeLimits { text_bytes: usize::MAX, inserted_bytes: usize::MAX }
    }
}

/// Replacement of a byte range within a container.
#[derive(Debug, Clone)]
struct Patch {
    container: u32,
    at: u32,
    remove_len: u32,
    insert: Range<usize>,
    /// Change in the container's member count.
    count_delta: i64,
    /// Nesting depth of the inserted value.
    depth: usize,
}

/// A batch of changes to one document. All locations refer to the unmodified document.
///
/// If one change removes a value that another modifies, the outer change wins.
#[derive(Debug, Default)]
pub struct Changes {
    patches: Vec<Patch>,
    inserted: Vec<u8>,
    limits: ChangeLimits,
    /// The inserted data exceeded the maximum document size.
    error: Option<ChangeError>,
}

impl Changes {
    /// Creates an empty batch whose `apply` enforces these limits.
    pub fn with_limits(limits: ChangeLimits) -> Changes {
        Changes { limits, ..Changes::default() }
    }

    /// Whether this many more bytes may be inserted. If not, the batch has failed.
    pub fn admit(&mut self, bytes: usize) -> bool {
        match self.inserted.len().saturating_add(bytes) {
            total if total > self.limits.inserted_bytes => {
                self.error = Some(ChangeError::TooMuchInserted)
            }
            total if total > BYTES_MAX => self.error = Some(ChangeError::TooLarge),
            _ => {}
        }
        self.error.is_none()
    }

    /// Checks the values added so far.
    ///
    /// # Errors
    /// If they are too large.
    pub fn check(&self) -> Result<(), ChangeError> {
        self.error.map_or(Ok(()), Err)
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.patches.is_empty()
    }

    /// Replaces a value with a packed value.
    pub fn replace(&mut self, document: &Document, location: Location, packed: &[u8]) {
        let begin = self.inserted.len();
        self.extend(packed);
        self.push_replacement(document, location, begin, depth(packed, 0));
    }

    /// Replaces a value with a number.
    pub fn replace_number(&mut self, document: &Document, location: Location, number: Number) {
        let begin = self.inserted.len();
        value::push_number(&mut self.inserted, number);
        self.push_replacement(document, location, begin, 0);
    }

    /// Replaces a value with a boolean.
    pub fn replace_bool(&mut self, document: &Document, location: Location, is_true: bool) {
        let begin = self.inserted.len();
        value::push_bool(&mut self.inserted, is_true);
        self.push_replacement(document, location, begin, 0);
    }

    /// Replaces a value with a string.
    pub fn replace_string(&mut self, document: &Document, location: Location, text: &str) {
        let begin = self.inserted.len();
        if self.admit(text.len()) {
            value::push_string(&mut self.inserted, text.as_bytes());
        }
        self.push_replacement(document, location, begin, 0);
    }

    /// Buffers bytes to insert, up to the size limit: a large value may be inserted at many
    /// locations.
    fn extend(&mut self, packed: &[u8]) {
        if self.admit(packed.len()) {
            self.inserted.extend_from_slice(packed);
        }
    }

    fn push_replacement(
        &mut self,
        document: &Document,
        location: Location,
        begin: usize,
        depth: usize,
    ) {
        self.patches.push(Patch {
            container: if location.is_root() { NO_CONTAINER } else { location.parent },
            at: location.at,
            remove_len: document.at(location).size() as u32,
            insert: begin..self.inserted.len(),
            count_delta: 0,
            depth,
        });
    }

    /// Removes a member from its array or object. The whole document cannot be removed this way.
    pub fn remove(&mut self, document: &Document, location: Location) {
        assert!(!location.is_root(), "cannot remove the root");
        let end = location.at as usize + document.at(location).size();
        self.patches.push(Patch {
            container: location.parent,
            at: location.begin,
            remove_len: end as u32 - location.begin,
            insert: 0..0,
            count_delta: -1,
            depth: 0,
        });
    }

    /// Removes one element of an array.
    pub fn remove_element(&mut self, document: &Document, array: Location, index: usize) {
        let element = members(document, array).nth(index).expect("the index is in bounds");
        self.remove(document, Location::of(&element, array.at));
    }

    /// Adds a member to an object. The name must not exist yet.
    pub fn add_member(
        &mut self,
        document: &Document,
        object: Location,
        name: impl AsRef<[u8]>,
        packed: &[u8],
    ) {
        let begin = self.inserted.len();
        if self.admit(name.as_ref().len()) {
            value::push_string(&mut self.inserted, name.as_ref());
        }
        self.extend(packed);
        let end = members(document, object).end();
        self.insert_at(object, end, begin, 1, depth(packed, 0));
    }

    /// Inserts packed values into an array at `index`, which may equal the array's length.
    pub fn insert(
        &mut self,
        document: &Document,
        array: Location,
        index: usize,
        packed: &[Vec<u8>],
    ) {
        let begin = self.inserted.len();
        packed.iter().for_each(|value| self.extend(value));
        let mut members = members(document, array);
        let at = if index == members.len() {
            members.end()
        } else {
            members.nth(index).expect("the index is in bounds").begin
        };
        let depth = packed.iter().map(|value| depth(value, 0)).max().unwrap_or(0);
        self.insert_at(array, at, begin, packed.len(), depth);
    }

    fn insert_at(&mut self, to: Location, at: usize, begin: usize, count: usize, depth: usize) {
        self.patches.push(Patch {
            container: to.at,
            at: at as u32,
            remove_len: 0,
            insert: begin..self.inserted.len(),
            count_delta: count as i64,
            depth,
        });
    }

    /// Trims an array to the given range.
    pub fn trim(&mut self, document: &Document, array: Location, keep: Range<usize>) {
        let mut rest = members(document, array);
        let (begin, end, count) = (rest.position(), rest.end(), rest.len());
        let mut remove_range = |from: usize, to: usize, count: usize| {
            if count > 0 {
                self.patches.push(Patch {
                    container: array.at,
                    at: from as u32,
                    remove_len: (to - from) as u32,
                    insert: 0..0,
                    count_delta: -(count as i64),
                    depth: 0,
                });
            }
        };
        if keep.is_empty() {
            return remove_range(begin, end, count);
        }
        if keep.start > 0 {
            rest.nth(keep.start - 1);
        }
        remove_range(begin, rest.position(), keep.start);
        rest.nth(keep.len() - 1);
        remove_range(rest.position(), end, count - keep.end);
    }

    /// Applies the changes.
    pub fn apply(mut self, document: &mut Document) -> Result<(), ChangeError> {
        self.check()?;
        if self.patches.len() > 1 {
            self.patches = without_covered(std::mem::take(&mut self.patches));
        }
        let bytes = document.bytes_mut();
        let bytes_max = bytes.len() + self.inserted.len();
        if bytes_max > BYTES_MAX {
            return Err(ChangeError::TooLarge);
        }
        let text_bytes_max = self.limits.text_bytes;
        let copy = match &self.patches[..] {
            [] => return Ok(()),
            [patch, ..] if patch.container == NO_CONTAINER => {
                self.inserted[patch.insert.clone()].to_vec()
            }
            [patch] if text_len_max(bytes_max) <= text_bytes_max => {
                return splice(bytes, patch, &self.inserted[patch.insert.clone()]);
            }
            patches => {
                let mut copy = Vec::with_capacity(bytes_max);
                let mut rebuild = Rebuilder {
                    source: bytes,
                    inserted: &self.inserted,
                    patches: patches.iter().peekable(),
                    out: &mut copy,
                };
                rebuild.container(0, 1)?;
                copy
            }
        };
        *document = Document::from_packed(copy).check_size(text_bytes_max)?;
        Ok(())
    }
}

fn members(document: &Document, container: Location) -> Members<'_> {
    document.at(container).members().expect("the value is a container")
}

/// Nesting depth of the value at `at`, including itself.
pub(crate) fn depth(bytes: &[u8], at: usize) -> usize {
    let members = Value { bytes, at }.members();
    members.map_or(0, |members| {
        1 + members.map(|member| depth(bytes, member.value.at)).max().unwrap_or(0)
    })
}

/// Sorts the patches in document order and drops any inside a range that another removes.
fn without_covered(mut patches: Vec<Patch>) -> Vec<Patch> {
    // An append to a container sorts before changes in the next container.
    patches.sort_by_key(|patch| (patch.at, Reverse(patch.container), patch.remove_len));
    let mut covered = 0..0;
    patches.retain(|patch| {
        if covered.contains(&patch.at) || covered.contains(&patch.container) {
            return false;
        }
        if patch.remove_len > 0 {
            covered = patch.at..patch.at + patch.remove_len;
        }
        true
    });
    patches
}

/// A container that encloses a change: its offset, end and member count.
struct Ancestor {
    at: usize,
    end: usize,
    count: usize,
}

/// Returns the containers from the root down to `container`, inclusive.
fn ancestors_of(bytes: &[u8], container: usize) -> Vec<Ancestor> {
    let mut ancestors = Vec::with_capacity(8);
    let mut at = 0;
    loop {
        let mut members = Value { bytes, at }.members().expect("an ancestor is a container");
        ancestors.push(Ancestor { at, end: members.end(), count: members.len() });
        if at == container {
            return ancestors;
        }
        at = members
            .find_map(|member| {
                let at = member.value.at;
                (container < at + member.value.size()).then_some(at)
            })
            .expect("one member encloses the container");
    }
}

/// Makes one change in place.
fn splice(bytes: &mut Vec<u8>, patch: &Patch, insert: &[u8]) -> Result<(), ChangeError> {
    let (at, remove) = (patch.at as usize, patch.remove_len as usize);
    if insert.len() == remove && patch.depth == 0 && patch.count_delta == 0 {
        bytes[at..at + remove].copy_from_slice(insert);
        return Ok(());
    }
    let ancestors = ancestors_of(bytes, patch.container as usize);
    if ancestors.len() + patch.depth > DEPTH_MAX {
        return Err(ChangeError::TooDeep);
    }
    let old_len = bytes.len();
    let new_len = old_len - remove + insert.len();
    if new_len > old_len {
        // Further growth is likely. An extra eighth is about what the allocator would round up to
        // anyway.
        if new_len > bytes.capacity() {
            bytes.reserve_exact(new_len - old_len + new_len / 8);
        }
        bytes.resize(new_len, 0);
    }
    bytes.copy_within(at + remove..old_len, at + insert.len());
    bytes[at..at + insert.len()].copy_from_slice(insert);
    bytes.truncate(new_len);

    let mut count_delta = patch.count_delta;
    let mut header_growth = 0;
    for container in ancestors.iter().rev() {
        let end = container.end - remove + insert.len() + header_growth;
        let count = container.count.strict_add_signed(count_delta as isize);
        header_growth += value::end_container(bytes, container.at, end, count);
        count_delta = 0;
    }
    if bytes.capacity() > bytes.len() + bytes.len() / 4 + 64 {
        bytes.shrink_to_fit();
    }
    Ok(())
}

/// Copies a document with its changes.
struct Rebuilder<'a, I: Iterator<Item = &'a Patch>> {
    source: &'a [u8],
    inserted: &'a [u8],
    patches: Peekable<I>,
    out: &'a mut Vec<u8>,
}

impl<'a, I: Iterator<Item = &'a Patch>> Rebuilder<'a, I> {
    /// Copies the array or object at `at`, which contains at least one patch.
    fn container(&mut self, at: usize, level: usize) -> Result<(), ChangeError> {
        let source = Value { bytes: self.source, at };
        let members = source.members().expect("only containers are patched");
        let end = members.end();
        let mut count = members.len() as i64;
        let mut copied = members.position();
        let begin = value::begin_container(self.out, source.is_object());
        if value::is_wide(self.source, at) {
            value::widen(self.out, begin);
        }
        while let Some(patch) = self.patches.peek().copied() {
            let container = patch.container as usize;
            if !(at..end).contains(&container) {
                break;
            }
            if container == at {
                self.patches.next();
                if level + patch.depth > DEPTH_MAX {
                    return Err(ChangeError::TooDeep);
                }
                self.out.extend_from_slice(&self.source[copied..patch.at as usize]);
                self.out.extend_from_slice(&self.inserted[patch.insert.clone()]);
                copied = (patch.at + patch.remove_len) as usize;
                count += patch.count_delta;
                continue;
            }
            let (child, next) = self.enclosing_child(copied, container, source.is_object());
            self.out.extend_from_slice(&self.source[copied..child]);
            self.container(child, level + 1)?;
            copied = next;
        }
        self.out.extend_from_slice(&self.source[copied..end]);
        let end = self.out.len();
        value::end_container(self.out, begin, end, count as usize);
        Ok(())
    }
    /// Finds the member enclosing `container`, starting at `next`. Returns the start and end of its
    /// value.
    fn enclosing_child(
        &self,
        mut next: usize,
        container: usize,
        is_object: bool,
    ) -> (usize, usize) {
        loop {
            let at = if is_object { next + size_at(self.source, next) } else { next };
            next = at + size_at(self.source, at);
            if container < next {
                return (at, next);
            }
        }
    }
}
