//! Applies changes to a packed container.
//!
//! A single change shifts the following bytes and updates the lengths of the enclosing containers.
//! Multiple changes copy the container once.

use std::iter::Peekable;
use std::ops::Range;

use crate::value::{self, Value, size_at};

/// Replacement of a byte range within a container.
#[derive(Debug, Clone)]
pub(crate) struct Patch {
    pub(crate) container: u32,
    pub(crate) at: u32,
    pub(crate) remove_len: u32,
    pub(crate) insert: Range<usize>,
    /// Change in the container's member count.
    pub(crate) count_delta: i64,
    /// Nesting depth of the inserted value.
    pub(crate) depth: usize,
}

impl Patch {
    /// This patch within the nested container at `offset`.
    pub(crate) fn relative_to(&self, offset: u32) -> Patch {
        Patch { container: self.container - offset, at: self.at - offset, ..self.clone() }
    }

    /// The offsets of the removed bytes.
    pub(crate) fn removed(&self) -> Range<usize> {
        self.at as usize..(self.at + self.remove_len) as usize
    }
}

/// Applies sorted patches that do not overlap.
pub(crate) fn apply(bytes: &mut Vec<u8>, patches: &[Patch], inserted: &[u8]) {
    match patches {
        [] => {}
        [patch] => splice(bytes, patch, &inserted[patch.insert.clone()]),
        _ => {
            let growth: usize = patches.iter().map(|patch| patch.insert.len()).sum();
            let mut copy = Vec::with_capacity(bytes.len() + growth);
            Rebuilder {
                source: bytes,
                inserted,
                patches: patches.iter().peekable(),
                out: &mut copy,
            }
            .container(0);
            copy.shrink_to_fit();
            *bytes = copy;
        }
    }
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
        let mut members = Value::new(bytes, at).members().expect("an ancestor is a container");
        ancestors.push(Ancestor { at, end: members.end(), count: members.len() });
        if at == container {
            return ancestors;
        }
        at = members.enclosing(container).value.at;
    }
}

/// Makes one change in place.
fn splice(bytes: &mut Vec<u8>, patch: &Patch, insert: &[u8]) {
    let at = patch.at as usize;
    let remove = patch.remove_len as usize;
    if insert.len() == remove && patch.count_delta == 0 {
        bytes[at..at + remove].copy_from_slice(insert);
        return;
    }
    let ancestors = ancestors_of(bytes, patch.container as usize);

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
    fn container(&mut self, at: usize) {
        let source = Value::new(self.source, at);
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

                self.out.extend_from_slice(&self.source[copied..patch.at as usize]);
                self.out.extend_from_slice(&self.inserted[patch.insert.clone()]);
                copied = (patch.at + patch.remove_len) as usize;
                count += patch.count_delta;
                continue;
            }
            let (child, next) = self.enclosing_child(copied, container, source.is_object());
            self.out.extend_from_slice(&self.source[copied..child]);
            self.container(child);
            copied = next;
        }
        self.out.extend_from_slice(&self.source[copied..end]);
        let end = self.out.len();
        value::end_container(self.out, begin, end, count as usize);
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
