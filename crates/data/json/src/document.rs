//! A JSON document: one buffer if it is small, chunks if it is large.

use slotward_types::{Defrag, Relocate};

use crate::change::ChangeError;
use crate::chunked::PACKED_DOCUMENT_MAX;
use crate::node::Node;
use crate::parse::{ParseError, parse};
use crate::path::Location;
use crate::value::Value;
use crate::write::{Format, text_len, text_len_max, write};

/// A packed JSON document.
#[derive(Clone)]
pub struct Document {
    pub(crate) root: Node,
}

impl Document {
    /// Parses JSON text.
    pub fn parse(text: &str) -> Result<Document, ParseError> {
        parse(text).map(Document::from_packed)
    }

    /// Wraps packed bytes from [`parse`] or [`Value::packed`].
    pub fn from_packed(bytes: Vec<u8>) -> Document {
        Document { root: Node::new(bytes, PACKED_DOCUMENT_MAX) }
    }

    /// Returns the document if its serialized size is at most `text_bytes_max`.
    ///
    /// # Errors
    /// If the limit is exceeded.
    pub fn check_size(mut self, text_bytes_max: usize) -> Result<Document, ChangeError> {
        if self.reserve_text(0, text_bytes_max) {
            Ok(self)
        } else {
            Err(ChangeError::TooLong(text_bytes_max))
        }
    }

    /// Records that the text may grow by `growth` bytes, and returns whether it then stays within
    /// the limit. Measures the text only if the cheap upper bounds exceed the limit.
    #[inline]
    pub(crate) fn reserve_text(&mut self, growth: usize, limit: usize) -> bool {
        let mut len = text_len_max(self.root().size());
        if let Node::Chunked(chunked) = &self.root {
            len = len.min(chunked.text_len_max);
        }
        if len + growth > limit {
            len = text_len(self.root(), &mut Vec::new());
        }
        if let Node::Chunked(chunked) = &mut self.root {
            chunked.text_len_max = len + growth;
        }
        len + growth <= limit
    }

    /// The root value.
    #[inline]
    pub fn root(&self) -> Value<'_> {
        self.root.at(0)
    }

    /// The value at a location matched by a path.
    #[inline]
    pub fn at(&self, location: Location) -> Value<'_> {
        let at = location.at as usize;
        match &self.root {
            Node::Packed(bytes) => Value::new(bytes, at),
            Node::Chunked(chunked) => Value { storage: chunked.storage_at(at), at },
        }
    }

    /// Sorts the locations, dropping duplicates and any nested inside another.
    pub fn outermost(&self, mut locations: Vec<Location>) -> Vec<Location> {
        locations.sort_unstable();
        let mut end = 0;
        locations.retain(|location| {
            let is_outside = location.at as usize >= end;
            if is_outside {
                end = location.at as usize + self.at(*location).size();
            }
            is_outside
        });
        locations
    }

    /// Serializes to compact JSON.
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.root().size() * 3 / 2);
        write(self.root(), &Format::default(), 0, &mut text);
        text
    }

    /// Allocated size in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.root.heap_bytes()
    }
}

impl Default for Document {
    /// The document `null`.
    fn default() -> Document {
        Document::from_packed(vec![crate::value::NULL])
    }
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        self.root() == other.root()
    }
}

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_text()))
    }
}

impl Relocate for Document {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.root.relocate(defrag);
    }
}
