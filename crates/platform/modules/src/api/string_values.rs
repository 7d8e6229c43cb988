//! The strings that keys hold, and direct access to their bytes.
//!
//! Writes go to a copy, because snapshots and replies may share the stored bytes. The differences
//! are stored before anything else can see the key.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::ptr;

use slotward_keyspace::{Kind, Str, ValueRef};

use super::ffi::{ERR, OK, Out, status};
use super::keys::{self, KeyHandle, WRITE, length};
use super::strings::StringRef;
use crate::fiber::{with_host, with_state};

functions! {
    StringSet => set_string,
    StringDMA => map_string,
    StringTruncate => resize_string,
}

/// A longer string is read in place. It has an allocation of its own, which stays there until the
/// value changes.
const COPIED_BYTES_MAX: usize = 32 << 10;
/// Changes are found and logged in blocks of this size.
const BLOCK_BYTES: usize = 64;

/// By key. Modules commonly use a pointer after closing its key, so copies last until the command ends.
pub(crate) type MappedStrings = BTreeMap<Vec<u8>, MappedString>;

#[derive(Default)]
pub(crate) struct MappedString {
    /// Followed by a null byte.
    mapped: Vec<u8>,
    /// The contents when they were last written back.
    stored: Vec<u8>,
    /// Earlier copies of another length, which the module may still point to.
    retired: Vec<Vec<u8>>,
}

impl MappedString {
    /// Takes over the key's current value. Earlier pointers stay valid, and see it if it has their length.
    fn refresh(&mut self, stored: Vec<u8>) {
        if self.mapped.len() == stored.len() + 1 {
            self.mapped[..stored.len()].copy_from_slice(&stored);
        } else {
            let mapped = [&stored, &b"\0"[..]].concat();
            self.retired.push(std::mem::replace(&mut self.mapped, mapped));
        }
        self.stored = stored;
    }

    /// The offsets and bytes of what has changed since the last call.
    fn take_changes(&mut self) -> Vec<(usize, Vec<u8>)> {
        let mut changes: Vec<(usize, Vec<u8>)> = Vec::new();
        for (index, old) in self.stored.chunks_mut(BLOCK_BYTES).enumerate() {
            let offset = index * BLOCK_BYTES;
            let new = &self.mapped[offset..][..old.len()];
            if old == new {
                continue;
            }
            old.copy_from_slice(new);
            match changes.last_mut() {
                Some((start, bytes)) if *start + bytes.len() == offset => {
                    bytes.extend_from_slice(new)
                }
                _ => changes.push((offset, new.to_vec())),
            }
        }
        changes
    }
}

/// Stores what the module has written to this key's string, if it has mapped it.
pub(super) fn write_back(key: &[u8]) {
    let changes =
        with_state(|state| state.mapped_strings.get_mut(key).map(MappedString::take_changes));
    for (offset, bytes) in changes.unwrap_or_default() {
        keys::run("SETRANGE", key, &[offset.to_string().as_bytes(), &bytes]);
    }
}

/// Call when a command ends.
pub(crate) fn write_back_all() {
    let keys: Vec<Vec<u8>> = with_state(|state| state.mapped_strings.keys().cloned().collect());
    keys.iter().for_each(|key| write_back(key));
}

extern "C" fn set_string(key: KeyHandle, value: StringRef) -> c_int {
    status(key.write("SET", &[value.bytes()]).is_some())
}

/// The key's string: empty if the key does not exist, and `None` for another type.
fn copy_string(key: KeyHandle) -> Option<Vec<u8>> {
    let copy =
        key.inspect(
            |value, _| if let ValueRef::String(text) = value { Some(text.to_vec()) } else { None },
        );
    copy.unwrap_or(Some(Vec::new()))
}

/// The stored bytes of a long string, if a null byte can be put after them.
fn map_in_place(key: KeyHandle) -> Option<*const [u8]> {
    let name = key.name()?;
    let is_long = key.inspect(|value, _| {
        matches!(value, ValueRef::String(Str::Bytes(bytes)) if bytes.len() > COPIED_BYTES_MAX)
    })?;
    is_long.then(|| with_host(|host| host.terminated_string(name.bytes())))??
}

extern "C" fn map_string(key: KeyHandle, len: Out<usize>, mode: c_int) -> *const u8 {
    key.write_back();
    if let Some(bytes) = (mode & WRITE == 0).then(|| map_in_place(key)).flatten() {
        len.set(bytes.len());
        return bytes.cast();
    }
    let Some(stored) = copy_string(key) else { return ptr::null() };
    len.set(stored.len());
    let Some(name) = key.name() else { return c"".as_ptr().cast() };
    with_state(|state| {
        let copy = state.mapped_strings.entry(name.bytes().to_vec()).or_default();
        copy.refresh(stored);
        copy.mapped.as_mut_ptr().cast_const()
    })
}

extern "C" fn resize_string(key: KeyHandle, len: usize) -> c_int {
    if !key.is_writable() || !matches!(key.kind(), None | Some(Kind::String)) {
        return ERR;
    }
    key.write_back();
    let reply = match len.cmp(&length(key)) {
        std::cmp::Ordering::Equal => return OK,
        std::cmp::Ordering::Greater => {
            key.write("SETRANGE", &[(len - 1).to_string().as_bytes(), b"\0"])
        }
        std::cmp::Ordering::Less => {
            copy_string(key).and_then(|text| key.write("SET", &[&text[..len], b"KEEPTTL"]))
        }
    };
    status(reply.is_some())
}
