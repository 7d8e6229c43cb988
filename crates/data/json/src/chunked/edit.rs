//! Builds chunks, applies patches to them, and splits and merges them.

use std::ops::Range;

use super::names::Names;
use super::{
    CHUNK_BYTES, CHUNK_BYTES_MAX, Chunk, Chunked, Content, Extent, LargeMember, MEMBERS_MAX,
};
use crate::node::Node;
use crate::patch::{self, Patch};
use crate::value::{self, Value, WIDE_HEADER, size_at, string_at};

/// With more patches, one pass over all chunks between them is cheaper than separate updates.
const SEPARATE_PATCHES_MAX: usize = 64;

impl Chunked {
    /// Splits a packed container. Returns `None` for a scalar.
    pub(crate) fn new(bytes: &[u8]) -> Option<Chunked> {
        let container = Value::new(bytes, 0);
        let members = container.members()?;
        let mut names = container.is_object().then(Box::default);
        let mut writer = Writer { chunks: Vec::new(), names: names.as_deref_mut() };
        writer.add_members(&bytes[members.position()..members.end()]);
        let chunks = writer.chunks;
        let mut chunked = Chunked {
            chunks: Vec::new(),
            ends: Vec::new(),
            names,
            chunk_heap_bytes: 0,
            text_len_max: usize::MAX,
        };
        chunked.replace(0..0, chunks);
        Some(chunked)
    }

    /// Applies sorted patches, whose offsets are relative to this container.
    pub(crate) fn apply(&mut self, patches: &[Patch], inserted: &[u8]) {
        let assigned = self.assign(patches);
        let is_bulk = patches.len() > SEPARATE_PATCHES_MAX;
        let mut local = Vec::new();
        // From the end, so that the positions of the remaining chunks stay valid.
        for mut run in assigned.chunk_by(|a, b| is_bulk || b.0 - a.0 <= 1).rev() {
            // Include the preceding chunk, which may absorb a chunk that has shrunk.
            let range = run[0].0.saturating_sub(1)..run[run.len() - 1].0 + 1;
            let mut writer = Writer { chunks: Vec::new(), names: self.names.as_deref_mut() };
            for position in range.clone() {
                let chunk = std::mem::take(&mut self.chunks[position]);
                self.chunk_heap_bytes -= chunk.content.heap_bytes();
                local.clear();
                local.extend(
                    run.iter()
                        .take_while(|(at, _)| *at == position)
                        .map(|(_, patch)| patch.clone()),
                );
                run = &run[local.len()..];
                match chunk.content {
                    Content::Small(bytes) => writer.patch_small(bytes, chunk.id, &local, inserted),
                    Content::Large(large) => writer.patch_large(large, chunk.id, &local, inserted),
                }
            }
            let chunks = writer.chunks;
            self.replace(range, chunks);
        }
    }

    /// Assigns patches to chunks, with offsets as if each chunk were the whole container.
    fn assign(&self, patches: &[Patch]) -> Vec<(usize, Patch)> {
        let mut assigned = Vec::with_capacity(patches.len());
        for patch in patches {
            if patch.container != 0 {
                let chunk = self.chunk_at(patch.container as usize);
                assigned.push((chunk, patch.relative_to(self.extent_before(chunk).bytes)));
                continue;
            }
            let end = patch.at + patch.remove_len;
            for chunk in self.chunk_at(patch.at as usize).. {
                let [start, stop] = [chunk, chunk + 1].map(|chunk| self.start_of(chunk).0 as u32);
                let at = patch.at.max(start);
                let mut part = Patch {
                    at: at - self.extent_before(chunk).bytes,
                    remove_len: end.min(stop) - at,
                    ..patch.clone()
                };
                if part.remove_len < patch.remove_len
                    && let Content::Small(bytes) = &self.chunks[chunk].content
                {
                    part.count_delta =
                        -(split(&bytes[part.removed()], self.is_object()).count() as i64);
                }
                assigned.push((chunk, part));
                if end <= stop {
                    break;
                }
            }
        }
        assigned
    }

    /// Replaces chunks whose contents have been taken.
    fn replace(&mut self, range: Range<usize>, chunks: Vec<Chunk>) {
        let mut end = self.extent_before(range.start);
        let old_end = self.extent_before(range.end);
        let new = range.start..range.start + chunks.len();
        let ends = chunks.iter().map(|chunk| {
            let extent = chunk.content.extent();
            self.chunk_heap_bytes += chunk.content.heap_bytes();
            end = Extent { bytes: end.bytes + extent.bytes, count: end.count + extent.count };
            end
        });
        self.ends.splice(range.clone(), ends);
        self.chunks.splice(range.clone(), chunks);
        if end != old_end {
            let bytes = end.bytes.wrapping_sub(old_end.bytes);
            let count = end.count.wrapping_sub(old_end.count);
            for end in &mut self.ends[new.end..] {
                *end = Extent {
                    bytes: end.bytes.wrapping_add(bytes),
                    count: end.count.wrapping_add(count),
                };
            }
        }
        if let Some(names) = &mut self.names {
            let moved = if new == range { new } else { new.start..self.chunks.len() };
            moved.for_each(|position| names.set_position(self.chunks[position].id, position));
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
            self.ends.shrink_to_fit();
        }
    }
}

/// Splits consecutive packed members.
fn split(mut bytes: &[u8], is_object: bool) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        bytes.first()?;
        let name_size = if is_object { size_at(bytes, 0) } else { 0 };
        bytes.split_off(..name_size + size_at(bytes, name_size))
    })
}

/// Collects a sequence of chunks, and keeps the index of names in step.
struct Writer<'n> {
    chunks: Vec<Chunk>,
    names: Option<&'n mut Names>,
}

impl Writer<'_> {
    fn index(&mut self, members: &[u8], id: u32) {
        if let Some(names) = &mut self.names {
            split(members, true).for_each(|member| names.insert(string_at(member, 0), id));
        }
    }

    fn unindex(&mut self, members: &[u8], id: u32) {
        if let Some(names) = &mut self.names {
            split(members, true).for_each(|member| names.remove(string_at(member, 0), id));
        }
    }

    /// Appends packed members that are not indexed yet.
    fn add_members(&mut self, bytes: &[u8]) {
        let mut start = 0;
        let mut end = 0;
        let mut count = 0;
        for member in split(bytes, self.names.is_some()) {
            if end - start + member.len() > CHUNK_BYTES || count == MEMBERS_MAX / 2 {
                self.add_chunk(&bytes[start..end], count);
                start = end;
                count = 0;
            }
            end += member.len();
            count += 1;
        }
        self.add_chunk(&bytes[start..], count);
    }

    fn add_chunk(&mut self, members: &[u8], count: usize) {
        if count == 0 {
            return;
        }
        let is_object = self.names.is_some();
        if self.can_absorb(members.len(), count)
            && let Some(Chunk { content: Content::Small(bytes), id }) = self.chunks.last_mut()
        {
            let id = *id;
            let count = count + value::read_u32(bytes, 5);
            bytes.reserve_exact(members.len());
            bytes.extend_from_slice(members);
            value::end_container(bytes, 0, bytes.len(), count);
            return self.index(members, id);
        }
        let content = if members.len() > CHUNK_BYTES_MAX {
            let (name, bytes) = members.split_at(if is_object { size_at(members, 0) } else { 0 });
            let chunked = (bytes.len() > CHUNK_BYTES_MAX).then(|| Chunked::new(bytes)).flatten();
            let value = chunked.map_or_else(
                || Node::Packed(bytes.to_vec()),
                |chunked| Node::Chunked(chunked.into()),
            );
            Content::Large(LargeMember { name: name.into(), value }.into())
        } else {
            let size = WIDE_HEADER + members.len();
            let mut bytes = Vec::with_capacity(size);
            value::begin_container(&mut bytes, is_object);
            value::widen(&mut bytes, 0);
            bytes.extend_from_slice(members);
            value::end_container(&mut bytes, 0, size, count);
            Content::Small(bytes)
        };
        let id = self.names.as_mut().map_or(0, |names| names.allocate_id());
        self.index(members, id);
        self.chunks.push(Chunk { content, id });
    }

    /// Whether the last chunk has room for these members.
    fn can_absorb(&self, size: usize, count: usize) -> bool {
        let Some(Chunk { content: Content::Small(last), .. }) = self.chunks.last() else {
            return false;
        };
        last.len() - WIDE_HEADER + size <= CHUNK_BYTES
            && value::read_u32(last, 5) + count <= MEMBERS_MAX / 2
    }

    fn patch_small(&mut self, mut bytes: Vec<u8>, id: u32, patches: &[Patch], inserted: &[u8]) {
        for patch in patches.iter().filter(|patch| patch.container == 0 && patch.count_delta != 0) {
            self.unindex(&bytes[patch.removed()], id);
            self.index(&inserted[patch.insert.clone()], id);
        }
        patch::apply(&mut bytes, patches, inserted);
        let members = &bytes[WIDE_HEADER..];
        let count = value::read_u32(&bytes, 5);
        if members.len() <= CHUNK_BYTES_MAX
            && (1..=MEMBERS_MAX).contains(&count)
            && !self.can_absorb(members.len(), count)
        {
            return self.chunks.push(Chunk { content: Content::Small(bytes), id });
        }
        self.unindex(members, id);
        self.names.iter_mut().for_each(|names| names.release_id(id));
        self.add_members(members);
    }

    fn patch_large(
        &mut self,
        mut large: Box<LargeMember>,
        id: u32,
        patches: &[Patch],
        inserted: &[u8],
    ) {
        let is_insertion = |patch: &&Patch| patch.container == 0 && patch.remove_len == 0;
        let is_before = |patch: &&Patch| is_insertion(patch) && patch.at as usize == WIDE_HEADER;
        let (before, rest) = patches.split_at(patches.iter().take_while(is_before).count());
        let (own, after) =
            rest.split_at(rest.iter().take_while(|patch| !is_insertion(patch)).count());
        before.iter().for_each(|patch| self.add_members(&inserted[patch.insert.clone()]));
        if let [patch @ Patch { container: 0, .. }] = own {
            if let Some(names) = &mut self.names {
                names.remove(string_at(&large.name, 0), id);
                names.release_id(id);
            }
            if patch.count_delta == 0 {
                self.add_chunk(&[&large.name, &inserted[patch.insert.clone()]].concat(), 1);
            }
        } else {
            if !own.is_empty() {
                let offset = (WIDE_HEADER + large.name.len()) as u32;
                let nested: Vec<Patch> =
                    own.iter().map(|patch| patch.relative_to(offset)).collect();
                large.value.apply(&nested, inserted, CHUNK_BYTES_MAX);
            }
            self.chunks.push(Chunk { content: Content::Large(large), id });
        }
        after.iter().for_each(|patch| self.add_members(&inserted[patch.insert.clone()]));
    }
}
