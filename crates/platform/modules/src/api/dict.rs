//! `RedisModuleDict`: an ordered map from byte strings to the module's pointers.
//!
//! An iterator remembers a key and not a position, so the map may change while it is in use.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ptr;

use super::ffi::{Array, Out, Text, status};
use super::strings::StringRef;
use super::{Context, memory};

functions! {
    CreateDict => create,
    FreeDict => free,
    DictSize => size,
    DictSet => add_string,
    DictSetC => add_bytes,
    DictReplace => replace_string,
    DictReplaceC => replace_bytes,
    DictGet => get_string,
    DictGetC => get_bytes,
    DictDel => remove_string,
    DictDelC => remove_bytes,
    DictIteratorStart => start_at_string,
    DictIteratorStartC => start_at_bytes,
    DictIteratorReseek => seek_string,
    DictIteratorReseekC => seek_bytes,
    DictIteratorStop => stop,
    DictNext => step_to_string::<true>,
    DictNextC => step_to_bytes::<true>,
    DictPrev => step_to_string::<false>,
    DictPrevC => step_to_bytes::<false>,
    DictCompare => compare_string,
    DictCompareC => compare_bytes,
}

type Data = *mut c_void;

/// An estimate of an entry's memory beside its key, in a tree whose nodes are half full.
const ENTRY_BYTES: usize = 2 * size_of::<(Box<[u8]>, Data)>();

#[derive(Default)]
struct Dict {
    entries: BTreeMap<Box<[u8]>, Data>,
    bytes: usize,
}

impl Dict {
    /// Like Redis, reports an error if the key existed, even if its value was replaced.
    fn insert(&mut self, key: &[u8], data: Data, replaces: bool) -> c_int {
        let existing = self.entries.get_mut(key);
        let is_new = existing.is_none();
        match existing {
            Some(existing) if replaces => *existing = data,
            Some(_) => {}
            None => {
                self.entries.insert(key.into(), data);
                self.set_bytes(self.bytes + ENTRY_BYTES + key.len());
            }
        }
        status(is_new)
    }

    fn get(&self, key: &[u8], is_missing: Out<c_int>) -> Data {
        let found = self.entries.get(key);
        is_missing.set(found.is_none().into());
        found.copied().unwrap_or_default()
    }

    fn remove(&mut self, key: &[u8], old: Out<Data>) -> c_int {
        let removed = self.entries.remove(key);
        if removed.is_some() {
            self.set_bytes(self.bytes - ENTRY_BYTES - key.len());
        }
        old.set_some(removed)
    }

    fn set_bytes(&mut self, bytes: usize) {
        memory::count(std::mem::replace(&mut self.bytes, bytes), bytes);
    }

    /// The first entry from `bound` on, or with `!is_forward` the last one up to it.
    fn nearest(&self, bound: Bound<&[u8]>, is_forward: bool) -> Option<(&[u8], Data)> {
        let found = if is_forward {
            self.entries.range::<[u8], _>((bound, Unbounded)).next()
        } else {
            self.entries.range::<[u8], _>((Unbounded, bound)).next_back()
        };
        found.map(|(key, data)| (&**key, *data))
    }
}

impl Drop for Dict {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

/// `RedisModuleDictIter`. The ABI requires that its map is alive whenever it moves.
struct Cursor {
    dict: *const Dict,
    /// The current key, followed by a null byte.
    terminated_key: Vec<u8>,
    data: Data,
    /// The next step returns the entry that was sought, in either direction.
    is_fresh: bool,
    has_ended: bool,
}

impl Cursor {
    fn dict<'d>(&self) -> &'d Dict {
        // SAFETY: see the type.
        unsafe { &*self.dict }
    }

    fn key(&self) -> &[u8] {
        &self.terminated_key[..self.terminated_key.len() - 1]
    }

    fn move_to(&mut self, entry: Option<(&[u8], Data)>) {
        self.has_ended = entry.is_none();
        if let Some((key, data)) = entry {
            self.terminated_key.clear();
            self.terminated_key.extend_from_slice(key);
            self.terminated_key.push(0);
            self.data = data;
        }
    }

    /// Returns 1 if the operator is valid. Redis documents a status instead, but does the same.
    fn seek(&mut self, operator: Text, key: &[u8]) -> c_int {
        let dict = self.dict();
        let found = match operator.bytes() {
            [b'^', ..] => dict.nearest(Unbounded, true),
            [b'$', ..] => dict.nearest(Unbounded, false),
            [b'>', b'=', ..] => dict.nearest(Included(key), true),
            [b'>', ..] => dict.nearest(Excluded(key), true),
            [b'<', b'=', ..] => dict.nearest(Included(key), false),
            [b'<', ..] => dict.nearest(Excluded(key), false),
            [b'=', ..] => dict.nearest(Included(key), true).filter(|(found, _)| *found == key),
            _ => {
                self.has_ended = true;
                return 0;
            }
        };
        self.is_fresh = true;
        self.move_to(found);
        1
    }

    fn step(&mut self, is_forward: bool, data: Out<Data>) -> Option<&[u8]> {
        if !self.has_ended && !std::mem::take(&mut self.is_fresh) {
            self.move_to(self.dict().nearest(Excluded(self.key()), is_forward));
        }
        if self.has_ended {
            return None;
        }
        data.set(self.data);
        Some(self.key())
    }

    fn compare(&self, operator: Text, key: &[u8]) -> c_int {
        let order = self.key().cmp(key);
        let holds = match operator.bytes() {
            b">" => order.is_gt(),
            b">=" => order.is_ge(),
            b"<" => order.is_lt(),
            b"<=" => order.is_le(),
            b"==" => order.is_eq(),
            _ => false,
        };
        status(holds && !self.has_ended)
    }
}

extern "C" fn create(context: Context) -> *mut Dict {
    memory::boxed(context, Dict::default())
}

/// # Safety
/// `dict` is null or a live map, which is not used again.
unsafe extern "C" fn free(_: Context, dict: *mut Dict) {
    // SAFETY: guaranteed by the caller.
    unsafe { memory::free_boxed(dict) };
}

extern "C" fn size(dict: &Dict) -> u64 {
    dict.entries.len() as u64
}

extern "C" fn add_string(dict: &mut Dict, key: StringRef, data: Data) -> c_int {
    dict.insert(key.bytes(), data, false)
}

extern "C" fn replace_string(dict: &mut Dict, key: StringRef, data: Data) -> c_int {
    dict.insert(key.bytes(), data, true)
}

extern "C" fn get_string(dict: &Dict, key: StringRef, is_missing: Out<c_int>) -> Data {
    dict.get(key.bytes(), is_missing)
}

extern "C" fn remove_string(dict: &mut Dict, key: StringRef, old: Out<Data>) -> c_int {
    dict.remove(key.bytes(), old)
}

/// Takes the map's address, which stays valid while the module changes the map.
fn start(dict: *const Dict, operator: Text, key: &[u8]) -> Box<Cursor> {
    let mut cursor = Box::new(Cursor {
        dict,
        terminated_key: vec![0],
        data: ptr::null_mut(),
        is_fresh: false,
        has_ended: true,
    });
    cursor.seek(operator, key);
    cursor
}

extern "C" fn start_at_string(dict: *const Dict, operator: Text, key: StringRef) -> Box<Cursor> {
    start(dict, operator, key.bytes())
}

extern "C" fn seek_string(cursor: &mut Cursor, operator: Text, key: StringRef) -> c_int {
    cursor.seek(operator, key.bytes())
}

extern "C" fn compare_string(cursor: &Cursor, operator: Text, key: StringRef) -> c_int {
    cursor.compare(operator, key.bytes())
}

extern "C" fn stop(_cursor: Option<Box<Cursor>>) {}

extern "C" fn step_to_string<const IS_FORWARD: bool>(
    context: Context,
    cursor: &mut Cursor,
    data: Out<Data>,
) -> StringRef {
    cursor.step(IS_FORWARD, data).map(|key| StringRef::new(context, key)).unwrap_or_default()
}

extern "C" fn step_to_bytes<const IS_FORWARD: bool>(
    cursor: &mut Cursor,
    len: Out<usize>,
    data: Out<Data>,
) -> *const u8 {
    let Some(key) = cursor.step(IS_FORWARD, data) else { return ptr::null() };
    len.set(key.len());
    key.as_ptr()
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn add_bytes(dict: &mut Dict, key: Array<u8>, len: usize, data: Data) -> c_int {
    // SAFETY: guaranteed by the caller.
    dict.insert(unsafe { key.items(len) }, data, false)
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn replace_bytes(
    dict: &mut Dict,
    key: Array<u8>,
    len: usize,
    data: Data,
) -> c_int {
    // SAFETY: guaranteed by the caller.
    dict.insert(unsafe { key.items(len) }, data, true)
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn get_bytes(
    dict: &Dict,
    key: Array<u8>,
    len: usize,
    is_missing: Out<c_int>,
) -> Data {
    // SAFETY: guaranteed by the caller.
    dict.get(unsafe { key.items(len) }, is_missing)
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn remove_bytes(
    dict: &mut Dict,
    key: Array<u8>,
    len: usize,
    old: Out<Data>,
) -> c_int {
    // SAFETY: guaranteed by the caller.
    dict.remove(unsafe { key.items(len) }, old)
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn start_at_bytes(
    dict: *const Dict,
    operator: Text,
    key: Array<u8>,
    len: usize,
) -> Box<Cursor> {
    // SAFETY: guaranteed by the caller.
    start(dict, operator, unsafe { key.items(len) })
}

/// # Safety
/// `cursor` is a live iterator. `key` is null or has `len` bytes.
unsafe extern "C" fn seek_bytes(
    cursor: *mut Cursor,
    operator: Text,
    key: Array<u8>,
    len: usize,
) -> c_int {
    // The key is often the iterator's own: a module seeks it again after it has deleted it.
    // SAFETY: guaranteed by the caller.
    let key = unsafe { key.items(len) }.to_vec();
    // SAFETY: guaranteed by the caller.
    unsafe { &mut *cursor }.seek(operator, &key)
}

/// # Safety
/// `key` is null or has `len` bytes.
unsafe extern "C" fn compare_bytes(
    cursor: &Cursor,
    operator: Text,
    key: Array<u8>,
    len: usize,
) -> c_int {
    // SAFETY: guaranteed by the caller.
    cursor.compare(operator, unsafe { key.items(len) })
}
