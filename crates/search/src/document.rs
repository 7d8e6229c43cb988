//! Documents as they come in.

use std::borrow::Cow;

/// Where the caller finds a document again. The index only keeps it, and can choose documents by its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Locator(pub u64);

impl Locator {
    /// The bits from this one up name the partition. There is room for the slots of a cluster.
    pub const PARTITION_SHIFT: u32 = 50;

    /// The part of all documents that it is in.
    pub(crate) fn partition(self) -> usize {
        (self.0 >> Self::PARTITION_SHIFT) as usize
    }
}

/// A document's number in an index. A changed text gives it a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DocNumber(pub u32);

/// A hash or a JSON document.
pub trait Document {
    /// Its key, for people who look for what is wrong with it.
    fn key(&self) -> &[u8];

    /// What it has at a hash's field or a JSON path.
    fn read(&self, source: &[u8]) -> Content<'_>;
}

/// What a document has at a place.
#[derive(Debug, Clone, PartialEq)]
pub enum Content<'d> {
    /// Nothing, or null.
    Missing,
    /// A hash's field, or one string, number or boolean of a JSON document.
    One(Item<'d>),
    /// Several, in JSON documents.
    List(Vec<Item<'d>>),
}

/// A value of a document.
#[derive(Debug, Clone, PartialEq)]
pub enum Item<'d> {
    /// A string, or what a hash's field holds.
    Text(Cow<'d, [u8]>),
    /// A number of a JSON document.
    Number(f64),
    /// A boolean of a JSON document.
    Bool(bool),
    /// An array of numbers among several values of a JSON document: one of its vectors.
    Numbers(Cow<'d, [f64]>),
    /// What no field can take, such as an object.
    Other,
}

impl<'d> Content<'d> {
    /// Its values, one after the other.
    pub(crate) fn items(&self) -> &[Item<'d>] {
        match self {
            Content::Missing => &[],
            Content::One(item) => std::slice::from_ref(item),
            Content::List(items) => items,
        }
    }
}
