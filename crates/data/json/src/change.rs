//! Document changes, collected during traversal and then applied as a batch.

use std::cmp::Reverse;
use std::ops::Range;

use crate::chunked::PACKED_DOCUMENT_MAX;
use crate::document::Document;
use crate::members::Members;
use crate::patch::Patch;
use crate::path::Location;
use crate::value::{self, Number, Value};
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

impl ChangeLimits {
    /// Whether inserting this many packed bytes into a document of this size is within the limits,
    /// whatever the values are.
    pub fn always_allow(self, document_bytes: usize, inserted_bytes: usize) -> bool {
        let total = document_bytes + inserted_bytes;
        inserted_bytes <= self.inserted_bytes
            && total <= BYTES_MAX
            && text_len_max(total) <= self.text_bytes
    }
}

impl Default for ChangeLimits {
    fn default() -> ChangeLimits {
        ChangeLimits { text_bytes: usize::MAX, inserted_bytes: usize::MAX }
    }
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
        self.push_replacement(document, location, begin, Value::new(packed, 0).depth());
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
        self.insert_at(object, end, begin, 1, Value::new(packed, 0).depth());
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
        let depth = packed.iter().map(|value| Value::new(value, 0).depth()).max().unwrap_or(0);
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
        let begin = rest.position();
        let end = rest.end();
        let count = rest.len();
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
    pub fn apply(self, document: &mut Document) -> Result<(), ChangeError> {
        let text_growth = text_len_max(self.inserted.len());
        self.apply_with_growth(document, text_growth)
    }

    /// Like [`Changes::apply`], if the text grows by `text_growth` bytes at most.
    pub(crate) fn apply_with_growth(
        mut self,
        document: &mut Document,
        text_growth: usize,
    ) -> Result<(), ChangeError> {
        self.check()?;
        if self.patches.len() > 1 {
            self.patches = without_covered(std::mem::take(&mut self.patches));
        }
        if document.root().size() + self.inserted.len() > BYTES_MAX {
            return Err(ChangeError::TooLarge);
        }
        let text_bytes_max = self.limits.text_bytes;
        let Some(first) = self.patches.first() else { return Ok(()) };
        if first.container == NO_CONTAINER {
            let bytes = self.inserted[first.insert.clone()].to_vec();
            *document = Document::from_packed(bytes).check_size(text_bytes_max)?;
            return Ok(());
        }
        let level = |patch: &Patch| document.root().descendant(patch.container as usize).1 + 1;
        if self
            .patches
            .iter()
            .any(|patch| patch.depth > 0 && level(patch) + patch.depth > DEPTH_MAX)
        {
            return Err(ChangeError::TooDeep);
        }
        if document.reserve_text(text_growth, text_bytes_max) {
            document.root.apply(&self.patches, &self.inserted, PACKED_DOCUMENT_MAX);
        } else {
            let mut copy = document.clone();
            copy.root.apply(&self.patches, &self.inserted, PACKED_DOCUMENT_MAX);
            *document = copy.check_size(text_bytes_max)?;
        }
        Ok(())
    }
}

fn members(document: &Document, container: Location) -> Members<'_> {
    document.at(container).members().expect("the value is a container")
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
