//! An owned value, which switches between the packed and the chunked form as its size changes.

use slotward_types::{Defrag, Relocate};

use crate::chunked::Chunked;
use crate::patch::{self, Patch};
use crate::value::{Storage, Value};

/// A document's root, or a large member of a chunked container.
#[derive(Debug, Clone)]
pub(crate) enum Node {
    Packed(Vec<u8>),
    Chunked(Box<Chunked>),
}

const _: () = assert!(size_of::<Node>() == size_of::<Vec<u8>>());

impl Node {
    /// Stores a packed value, in chunks if it is a container of more than `packed_max` bytes.
    #[inline]
    pub(crate) fn new(mut bytes: Vec<u8>, packed_max: usize) -> Node {
        if bytes.len() > packed_max
            && let Some(chunked) = Chunked::new(&bytes)
        {
            return Node::Chunked(chunked.into());
        }
        bytes.shrink_to_fit();
        Node::Packed(bytes)
    }

    /// The value, given its offset in the document.
    #[inline]
    pub(crate) fn at(&self, at: usize) -> Value<'_> {
        let storage = match self {
            Node::Packed(bytes) => Storage::Packed(bytes),
            Node::Chunked(chunked) => Storage::Chunked(chunked),
        };
        Value { storage, at }
    }

    /// Applies sorted patches, whose offsets are relative to this container.
    pub(crate) fn apply(&mut self, patches: &[Patch], inserted: &[u8], packed_max: usize) {
        match self {
            Node::Packed(bytes) => {
                patch::apply(bytes, patches, inserted);
                if bytes.len() > packed_max {
                    *self = Node::new(std::mem::take(bytes), packed_max);
                }
            }
            Node::Chunked(chunked) => {
                chunked.apply(patches, inserted);
                if chunked.size() < packed_max / 2 {
                    *self = Node::Packed(chunked.to_packed());
                }
            }
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Node::Packed(bytes) => bytes.capacity(),
            Node::Chunked(chunked) => chunked.heap_bytes(),
        }
    }
}

impl Relocate for Node {
    fn relocate(&mut self, defrag: &mut Defrag) {
        match self {
            Node::Packed(bytes) => bytes.relocate(defrag),
            Node::Chunked(chunked) => {
                chunked.relocate(defrag);
                Chunked::relocate(chunked, defrag);
            }
        }
    }
}
