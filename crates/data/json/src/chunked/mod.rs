//! Large arrays and objects, stored in chunks so that accessing one member touches one chunk.
//!
//! Offsets remain those of the packed form, so paths and changes are the same for both forms.
//!
//! **Invariant:** no chunk is empty.

mod edit;
mod names;

use slotward_types::{Defrag, Relocate};

use crate::node::Node;
use crate::value::{self, Storage, Value, WIDE_HEADER};
use names::Names;

/// The target size of a chunk. Unit tests use tiny chunks, so that random documents have many.
const CHUNK_BYTES: usize = if cfg!(test) { 24 } else { 1024 };
/// A larger chunk is split, and a larger member gets its own chunk.
const CHUNK_BYTES_MAX: usize = 2 * CHUNK_BYTES;
/// A chunk with more members is split.
pub(crate) const MEMBERS_MAX: usize = CHUNK_BYTES / 4;
/// A larger document is chunked.
pub(crate) const PACKED_DOCUMENT_MAX: usize = if cfg!(test) { 128 } else { 16 << 10 };

/// An array or object.
#[derive(Debug)]
pub(crate) struct Chunked {
    chunks: Vec<Chunk>,
    /// The cumulative size and member count at the end of each chunk.
    ends: Vec<Extent>,
    /// `None` for an array.
    names: Option<Box<Names>>,
    chunk_heap_bytes: usize,
    /// For a document's root, an upper bound on the length of its text.
    pub(crate) text_len_max: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Extent {
    bytes: u32,
    count: u32,
}

#[derive(Debug, Clone, Default)]
struct Chunk {
    content: Content,
    /// The ID in the index of names.
    id: u32,
}

/// The members in a chunk.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    /// Consecutive members, as a packed container with a wide header.
    Small(Vec<u8>),
    Large(Box<LargeMember>),
}

/// A member with its own allocation.
#[derive(Debug, Clone)]
pub(crate) struct LargeMember {
    /// The packed name. Empty in an array.
    pub(crate) name: Box<[u8]>,
    pub(crate) value: Node,
}

impl Default for Content {
    fn default() -> Content {
        Content::Small(Vec::new())
    }
}

impl Content {
    fn extent(&self) -> Extent {
        let (bytes, count) = match self {
            Content::Small(bytes) => (bytes.len() - WIDE_HEADER, value::read_u32(bytes, 5)),
            Content::Large(large) => (large.name.len() + large.value.at(0).size(), 1),
        };
        Extent { bytes: bytes as u32, count: count as u32 }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Content::Small(bytes) => bytes.capacity(),
            Content::Large(large) => {
                size_of::<LargeMember>() + large.name.len() + large.value.heap_bytes()
            }
        }
    }
}

impl Chunked {
    pub(crate) fn is_object(&self) -> bool {
        self.names.is_some()
    }

    /// The size of the packed form.
    pub(crate) fn size(&self) -> usize {
        self.start_of(self.chunks.len()).0
    }

    /// Number of members.
    pub(crate) fn count(&self) -> usize {
        self.start_of(self.chunks.len()).1
    }

    pub(crate) fn content(&self, chunk: usize) -> Option<&Content> {
        Some(&self.chunks.get(chunk)?.content)
    }

    fn extent_before(&self, chunk: usize) -> Extent {
        chunk.checked_sub(1).map_or(Extent::default(), |previous| self.ends[previous])
    }

    /// The offset and index of a chunk's first member.
    pub(crate) fn start_of(&self, chunk: usize) -> (usize, usize) {
        let before = self.extent_before(chunk);
        (WIDE_HEADER + before.bytes as usize, before.count as usize)
    }

    /// The chunk that contains an offset. The container's end belongs to the last chunk.
    pub(crate) fn chunk_at(&self, offset: usize) -> usize {
        self.ends[..self.ends.len() - 1]
            .partition_point(|end| WIDE_HEADER + end.bytes as usize <= offset)
    }

    /// The chunk that contains the member with this index.
    pub(crate) fn chunk_of(&self, index: usize) -> usize {
        self.ends.partition_point(|end| end.count as usize <= index)
    }

    /// The chunks that may have a member with this name.
    pub(crate) fn chunks_for(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        self.names.as_ref().expect("only objects have names").candidates(name)
    }

    /// The value that starts at an offset.
    pub(crate) fn storage_at(&self, offset: usize) -> Storage<'_> {
        if offset == 0 {
            return Storage::Chunked(self);
        }
        let chunk = self.chunk_at(offset);
        let offset = offset - self.start_of(chunk).0;
        match &self.chunks[chunk].content {
            Content::Small(bytes) => Value::new(bytes, WIDE_HEADER + offset).storage,
            Content::Large(large) => match &large.value {
                Node::Packed(bytes) => Value::new(bytes, offset - large.name.len()).storage,
                Node::Chunked(inner) => inner.storage_at(offset - large.name.len()),
            },
        }
    }

    pub(crate) fn to_packed(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size());
        self.pack_into(&mut out);
        out
    }

    fn pack_into(&self, out: &mut Vec<u8>) {
        let begin = value::begin_container(out, self.is_object());
        value::widen(out, begin);
        for chunk in &self.chunks {
            match &chunk.content {
                Content::Small(bytes) => out.extend_from_slice(&bytes[WIDE_HEADER..]),
                Content::Large(large) => {
                    out.extend_from_slice(&large.name);
                    match &large.value {
                        Node::Packed(bytes) => out.extend_from_slice(bytes),
                        Node::Chunked(inner) => inner.pack_into(out),
                    }
                }
            }
        }
        value::end_container(out, begin, out.len(), self.count());
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Chunked>()
            + self.chunk_heap_bytes
            + self.chunks.capacity() * size_of::<Chunk>()
            + self.ends.capacity() * size_of::<Extent>()
            + self.names.as_ref().map_or(0, |names| size_of::<Names>() + names.heap_bytes())
    }
}

impl Clone for Chunked {
    fn clone(&self) -> Chunked {
        // The copies have no spare capacity.
        let chunks = self.chunks.clone();
        let chunk_heap_bytes = chunks.iter().map(|chunk| chunk.content.heap_bytes()).sum();
        Chunked {
            chunks,
            chunk_heap_bytes,
            ends: self.ends.clone(),
            names: self.names.clone(),
            ..*self
        }
    }
}

impl Relocate for Chunked {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.chunks.relocate(defrag);
        self.ends.relocate(defrag);
        for chunk in &mut self.chunks {
            match &mut chunk.content {
                Content::Small(bytes) => bytes.relocate(defrag),
                Content::Large(large) => {
                    large.relocate(defrag);
                    large.value.relocate(defrag);
                }
            }
        }
    }
}
