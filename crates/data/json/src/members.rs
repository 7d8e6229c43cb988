//! Iteration over the members of arrays and objects, and lookup by index or name.

use crate::chunked::{Chunked, Content, MEMBERS_MAX};
use crate::value::{
    NARROW_HEADER, SHORT_STRING, SHORT_STRING_MAX, Storage, Value, WIDE_HEADER, is_wide, read_u32,
    size_at, string_at,
};

/// The members of an array or object, in order.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    /// The remaining members of the packed container, or of the current chunk.
    rest: &'a [u8],
    chunked: Option<&'a Chunked>,
    next_chunk: u32,
    next: u32,
    end: u32,
    /// Number of remaining members. Valid only if `has_count`.
    count: u32,
    has_count: bool,
    is_object: bool,
}

/// A member of an array or object.
#[derive(Debug, Clone, Copy)]
pub struct Member<'a> {
    /// Start offset, including the name if any.
    pub(crate) begin: usize,
    /// The name, for an object member.
    pub name: Option<&'a [u8]>,
    /// The member's value.
    pub value: Value<'a>,
}

impl<'a> Members<'a> {
    #[inline]
    pub(crate) fn of(container: Value<'a>) -> Members<'a> {
        let (header, len, count) = match container.storage {
            Storage::Packed(bytes) if is_wide(bytes, 0) => {
                (WIDE_HEADER, read_u32(bytes, 1), read_u32(bytes, 5))
            }
            Storage::Packed(bytes) => (NARROW_HEADER, usize::from(bytes[1]), 0),
            Storage::Chunked(chunked) => {
                (WIDE_HEADER, chunked.size() - WIDE_HEADER, chunked.count())
            }
        };
        let (rest, chunked) = match container.storage {
            Storage::Packed(bytes) => (&bytes[header..header + len], None),
            Storage::Chunked(chunked) => (&[][..], Some(chunked)),
        };
        let next = (container.at + header) as u32;
        Members {
            rest,
            chunked,
            next_chunk: 0,
            next,
            end: next + len as u32,
            count: count as u32,
            has_count: header == WIDE_HEADER,
            is_object: container.is_object(),
        }
    }

    /// Number of remaining members.
    #[allow(clippy::len_without_is_empty)] // No caller needs it.
    pub fn len(&self) -> usize {
        if self.has_count { self.count as usize } else { self.count() }
    }

    /// End offset of the container.
    pub(crate) fn end(&self) -> usize {
        self.end as usize
    }

    /// Offset of the next member, or of the container's end.
    pub(crate) fn position(&self) -> usize {
        self.next as usize
    }

    /// Whether lookups use an index.
    pub(crate) fn is_indexed(&self) -> bool {
        self.chunked.is_some()
    }

    /// About the number of members that a lookup may visit. Containers below 256 bytes count as 0.
    pub(crate) fn scan_len(&self) -> usize {
        if self.is_indexed() { MEMBERS_MAX.min(self.count as usize) } else { self.count as usize }
    }

    /// Moves to the first member of a chunk.
    fn seek(&mut self, chunked: &Chunked, chunk: usize) {
        let (offset, index) = chunked.start_of(chunk);
        self.rest = &[];
        self.next_chunk = chunk as u32;
        self.next = self.end - (chunked.size() - offset) as u32;
        self.count = (chunked.count() - index) as u32;
    }

    /// Advances past the member that contains this offset, and returns it.
    pub(crate) fn enclosing(&mut self, at: usize) -> Member<'a> {
        if let Some(chunked) = self.chunked {
            self.seek(chunked, chunked.chunk_at(chunked.size() - (self.end() - at)));
        }
        loop {
            let member = self.next().expect("the offset is in the container");
            if at < self.next as usize {
                return member;
            }
        }
    }

    /// The member with this name.
    #[inline]
    pub fn by_name(self, name: &[u8]) -> Option<Member<'a>> {
        match self.chunked {
            _ if !self.is_object => None,
            None => self.scan_for(name),
            Some(chunked) => self.look_up(chunked, name),
        }
    }

    fn look_up(mut self, chunked: &Chunked, name: &[u8]) -> Option<Member<'a>> {
        chunked.chunks_for(name).find_map(|chunk| {
            self.seek(chunked, chunk);
            self.next().filter(|first| first.name == Some(name)).or_else(|| self.scan_for(name))
        })
    }

    /// Searches the members in `rest`.
    #[inline]
    fn scan_for(mut self, name: &[u8]) -> Option<Member<'a>> {
        // Compare tags first: they encode the length, which differs for most names.
        let tag = SHORT_STRING | name.len() as u8;
        let is_long = name.len() > SHORT_STRING_MAX;
        // Names of one length tend to be numbered, and so differ in their last byte.
        let is_name = |other: &[u8]| other.last() == name.last() && other == name;
        let bytes = self.rest;
        let mut begin = 0;
        while begin < bytes.len() {
            if (bytes[begin] == tag || is_long) && is_name(string_at(bytes, begin)) {
                (self.rest, self.next) = (&bytes[begin..], self.next + begin as u32);
                return Some(self.next_packed());
            }
            begin += size_at(bytes, begin);
            begin += size_at(bytes, begin);
        }
        None
    }

    #[inline(always)]
    fn next_packed(&mut self) -> Member<'a> {
        let name = self.is_object.then(|| string_at(self.rest, 0));
        let name_size = if self.is_object { size_at(self.rest, 0) } else { 0 };
        let bytes = &self.rest[name_size..];
        let size = size_at(bytes, 0);
        self.rest = &bytes[size..];
        self.advance(name, name_size, Storage::Packed(bytes), size)
    }

    #[inline(always)]
    fn advance(
        &mut self,
        name: Option<&'a [u8]>,
        name_size: usize,
        storage: Storage<'a>,
        size: usize,
    ) -> Member<'a> {
        let begin = self.next as usize;
        self.next += (name_size + size) as u32;
        self.count = self.count.wrapping_sub(1);
        Member { begin, name, value: Value { storage, at: begin + name_size } }
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Member<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Member<'a>> {
        if self.rest.is_empty() {
            let content = self.chunked?.content(self.next_chunk as usize)?;
            self.next_chunk += 1;
            match content {
                Content::Small(bytes) => self.rest = &bytes[WIDE_HEADER..],
                Content::Large(large) => {
                    let name = self.is_object.then(|| string_at(&large.name, 0));
                    let value = large.value.at(0);
                    return Some(self.advance(name, large.name.len(), value.storage, value.size()));
                }
            }
        }
        Some(self.next_packed())
    }

    fn nth(&mut self, mut skip: usize) -> Option<Member<'a>> {
        if let Some(chunked) = self.chunked
            && skip > 16
        {
            let index = (chunked.count() - self.len()).saturating_add(skip);
            let chunk = chunked.chunk_of(index);
            self.seek(chunked, chunk);
            skip = index - chunked.start_of(chunk).1;
        }
        for _ in 0..skip {
            self.next()?;
        }
        self.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (if self.has_count { self.count as usize } else { 0 }, None)
    }
}

/// Minimum member count for using binary search instead of a linear scan.
const SORTED_MIN: usize = 16;

/// A lookup index over an object's members.
pub(crate) struct MemberIndex<'a> {
    members: Members<'a>,
    /// Sorted by name; empty for a small or indexed object.
    sorted: Vec<Member<'a>>,
}

impl<'a> MemberIndex<'a> {
    pub(crate) fn new(members: Members<'a>) -> MemberIndex<'a> {
        let mut sorted = Vec::new();
        if members.len() >= SORTED_MIN && !members.is_indexed() {
            sorted.extend(members);
            sorted.sort_unstable_by_key(|member| member.name);
        }
        MemberIndex { members, sorted }
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<Member<'a>> {
        if self.sorted.is_empty() {
            return self.members.by_name(name);
        }
        let at = self.sorted.binary_search_by_key(&Some(name), |member| member.name).ok()?;
        Some(self.sorted[at])
    }
}
