//! Fields of hashes, and the ends of lists.

use std::ffi::c_int;

use slotward_keyspace::Kind;

use super::Context;
use super::call_reply::{self, CallReply};
use super::ffi::{ERR, OK, VaList, set_errno, status};
use super::keys::KeyHandle;
use super::strings::StringRef;

functions! {
    HashGet => slotward_shim_hash_get,
    HashSet => slotward_shim_hash_set,
    ListPush => push,
    ListPop => pop,
    ListGet => element,
}

// Only their addresses are used.
unsafe extern "C" {
    fn slotward_shim_hash_get(key: KeyHandle, flags: c_int, ...);
    fn slotward_shim_hash_set(key: KeyHandle, flags: c_int, ...);
}

const NX: c_int = 1;
const XX: c_int = 1 << 1;
const C_FIELDS: c_int = 1 << 2;
const EXISTS: c_int = 1 << 3;
const COUNT_ALL: c_int = 1 << 4;
/// The address that stands for a field's deletion.
const DELETE: usize = 1;
const LIST_HEAD: c_int = 0;

/// # Safety
/// The next argument is null or a field: a C string with `C_FIELDS`, otherwise a module string.
unsafe fn next_field(flags: c_int, args: VaList) -> Option<Vec<u8>> {
    if flags & C_FIELDS != 0 {
        // SAFETY: guaranteed by the caller.
        let field = unsafe { args.text() };
        return (!field.is_null()).then(|| field.bytes().to_vec());
    }
    // SAFETY: guaranteed by the caller.
    let field = unsafe { args.string() };
    (!field.0.is_null()).then(|| field.bytes().to_vec())
}

fn to_string(reply: Option<CallReply>) -> StringRef {
    let reply = reply.filter(|reply| reply.kind == call_reply::Kind::String);
    reply.map(|reply| StringRef::new(Context::CURRENT, reply.contents())).unwrap_or_default()
}

fn has_field(key: KeyHandle, field: &[u8]) -> bool {
    key.run("HEXISTS", &[field]).is_some_and(|reply| reply.contents() == b"1")
}

/// # Safety
/// `args` has pairs of a field and a result pointer, then null. A result is an `int` with `EXISTS`,
/// otherwise a module string.
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_hash_get(key: KeyHandle, flags: c_int, args: VaList) -> c_int {
    if flags >= COUNT_ALL << 1 {
        super::unsupported::refuse("HashGet with a flag for field TTLs");
        return ERR;
    }
    if !matches!(key.kind(), None | Some(Kind::Hash)) {
        return ERR;
    }
    // SAFETY: each round reads a whole pair, so a field or null is next.
    while let Some(field) = unsafe { next_field(flags, args) } {
        if flags & EXISTS != 0 {
            // SAFETY: the field is followed by a pointer to an `int`.
            unsafe { args.out() }.set(c_int::from(has_field(key, &field)));
        } else {
            // SAFETY: the field is followed by a pointer for a module string.
            unsafe { args.out() }.set(to_string(key.run("HGET", &[&field])));
        }
    }
    OK
}

/// Returns the number of existing fields that were changed, or with `COUNT_ALL` of all fields.
///
/// # Safety
/// `args` has pairs of a field and a module string or `DELETE`, then null.
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_hash_set(key: KeyHandle, flags: c_int, args: VaList) -> c_int {
    let checks = [
        (flags & !(NX | XX | C_FIELDS | COUNT_ALL) == 0, libc::EINVAL),
        (matches!(key.kind(), None | Some(Kind::Hash)), libc::ENOTSUP),
        (key.is_writable(), libc::EBADF),
    ];
    if let Some((_, errno)) = checks.into_iter().find(|(holds, _)| !holds) {
        set_errno(errno);
        return 0;
    }
    let mut count = 0;
    // SAFETY: each round reads a whole pair, so a field or null is next.
    while let Some(field) = unsafe { next_field(flags, args) } {
        // SAFETY: the field is followed by its value. `DELETE` is only compared, never read.
        let value = unsafe { args.string() };
        let exists = has_field(key, &field);
        if (exists && flags & NX != 0) || (!exists && flags & XX != 0) {
            continue;
        }
        let is_counted = if value.0.addr() == DELETE {
            key.write("HDEL", &[&field]).is_some() && exists
        } else {
            key.write("HSET", &[&field, value.bytes()]).is_some()
                && (exists || flags & COUNT_ALL != 0)
        };
        count += c_int::from(is_counted);
    }
    if count == 0 {
        set_errno(libc::ENOENT);
    }
    count
}

fn write_list(key: KeyHandle, command: &str, args: &[&[u8]]) -> Option<CallReply> {
    let reply = key.write(command, args).filter(|reply| reply.kind != call_reply::Kind::Null);
    if reply.is_none() {
        set_errno(if key.kind() == Some(Kind::List) { libc::EBADF } else { libc::ENOTSUP });
    }
    reply
}

extern "C" fn push(key: KeyHandle, end: c_int, element: StringRef) -> c_int {
    status(
        write_list(key, if end == LIST_HEAD { "LPUSH" } else { "RPUSH" }, &[element.bytes()])
            .is_some(),
    )
}

extern "C" fn pop(key: KeyHandle, end: c_int) -> StringRef {
    to_string(write_list(key, if end == LIST_HEAD { "LPOP" } else { "RPOP" }, &[]))
}

extern "C" fn element(key: KeyHandle, index: i64) -> StringRef {
    let element = to_string(key.run("LINDEX", &[index.to_string().as_bytes()]));
    if element.0.is_null() {
        set_errno(if key.kind() == Some(Kind::List) { libc::EDOM } else { libc::ENOTSUP });
    }
    element
}
