//! Input documents.

use std::borrow::Cow;

/// The caller's handle for a document. Opaque to the index, except that it can filter by partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Locator(pub u64);

impl Locator {
    /// Bit offset of the partition. The bits above it can hold any cluster slot.
    pub const PARTITION_SHIFT: u32 = 50;

    /// The document's partition.
    pub(crate) fn partition(self) -> usize {
        (self.0 >> Self::PARTITION_SHIFT) as usize
    }
}

/// A document's ID in an index. Changing a text field assigns a new ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DocId(pub u32);

/// A hash or a JSON document.
pub trait Document {
    /// The document's key, for error reports.
    fn key(&self) -> &[u8];

    /// Reads a hash field or JSON path.
    fn read(&self, source: &[u8]) -> Content<'_>;

    /// The memory that the document's terms may take in an index, if that is limited.
    fn index_bytes_max(&self) -> Option<usize> {
        None
    }
}

/// The content of a hash field or JSON path.
#[derive(Debug, Clone, PartialEq)]
pub enum Content<'d> {
    /// Absent or null.
    Missing,
    /// A hash's field, or one string, number or boolean of a JSON document.
    One(Item<'d>),
    /// Multiple JSON values.
    List(Vec<Item<'d>>),
}

/// A value of a document.
#[derive(Debug, Clone, PartialEq)]
pub enum Item<'d> {
    /// A JSON string or hash field value.
    Text(Cow<'d, [u8]>),
    /// A number of a JSON document.
    Number(f64),
    /// A boolean of a JSON document.
    Bool(bool),
    /// A numeric array in a multi-value JSON field: one of its vectors.
    Numbers(Cow<'d, [f64]>),
    /// A value that cannot be indexed, such as an object.
    Other,
    /// The evaluation of the JSON path failed.
    Unreadable,
}

impl<'d> Content<'d> {
    /// The values as a slice.
    pub(crate) fn items(&self) -> &[Item<'d>] {
        match self {
            Content::Missing => &[],
            Content::One(item) => std::slice::from_ref(item),
            Content::List(items) => items,
        }
    }
}
