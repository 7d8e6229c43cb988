//! A JSON document, stored in one contiguous buffer.

use slotward_types::{Defrag, Relocate};

use crate::change::ChangeError;
use crate::parse::{ParseError, parse};
use crate::path::Location;
use crate::value::Value;
use crate::write::{Format, text_len, text_len_max, write};

/// A packed JSON document.
#[derive(Clone)]
pub struct Document {
    bytes: Vec<u8>,
}

impl Document {
    /// Parses JSON text.
    pub fn parse(text: &str) -> Result<Document, ParseError> {
        parse(text).map(Document::from_packed)
    }

    /// Wraps packed bytes from [`parse`] or [`Value::packed`].
    pub fn from_packed(mut bytes: Vec<u8>) -> Document {
        bytes.shrink_to_fit();
        Document { bytes }
    }

    /// Returns the document if its serialized size is at most `text_bytes_max`.
    ///
    /// # Errors
    /// If the limit is exceeded.
    pub fn check_size(self, text_bytes_max: usize) -> Result<Document, ChangeError> {
        let fits = text_len_max(self.bytes.len()) <= text_bytes_max
            || text_len(self.root(), &mut Vec::new()) <= text_bytes_max;
        if fits { Ok(self) } else { Err(ChangeError::TooLong(text_bytes_max)) }
    }

    /// The root value.
    pub fn root(&self) -> Value<'_> {
        Value { bytes: &self.bytes, at: 0 }
    }

    /// The value at a location matched by a path.
    pub fn at(&self, location: Location) -> Value<'_> {
        Value { bytes: &self.bytes, at: location.at as usize }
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
        let mut text = Vec::with_capacity(self.bytes.len() * 3 / 2);
        write(self.root(), &Format::default(), 0, &mut text);
        text
    }

    /// Allocated size in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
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
        self.bytes.relocate(defrag);
    }
}
