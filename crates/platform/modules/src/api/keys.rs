//! Open keys: their types and TTLs.
//!
//! A handle holds only the key's name, so it stays valid whatever happens to the key. Changes run
//! as built-in commands, which replicas then receive.

use std::collections::BTreeMap;
use std::ffi::c_int;

use slotward_keyspace::{Kind, ValueRef};
use slotward_resp::{OwnedArgs, Reply};
use slotward_types::UnixMillis;

use super::call_reply::{self, CallReply};
use super::context::{mark_nondeterministic, situation};
use super::ffi::status;
use super::sorted_sets::RangeCursor;
use super::strings::{OwnedString, StringRef};
use super::{Context, string_values};
use crate::fiber::{request, require_command, with_host, with_state};
use crate::host::ValueAccess;

functions! {
    OpenKey => open,
    CloseKey => close,
    KeyExists => exists,
    KeyType => type_code,
    ValueLength => length,
    GetKeyNameFromModuleKey => name_of,
    DeleteKey => delete,
    UnlinkKey => delete,
    SignalModifiedKey => signal_modified,
    SignalKeyAsReady => signal_ready,
    GetExpire => ttl,
    SetExpire => set_ttl,
    GetAbsExpire => expiry_time,
    SetAbsExpire => set_expiry_time,
}

pub(super) const WRITE: c_int = 1 << 1;
/// `NOTOUCH`, `NOEXPIRE` and `NOEFFECTS`.
const UNOBSERVED: c_int = 1 << 16 | 1 << 19 | 1 << 20;
const NO_EXPIRE: i64 = -1;

#[derive(Default)]
pub(crate) struct OpenKeys {
    keys: BTreeMap<KeyHandle, OpenKey>,
    last_handle: usize,
}

struct OpenKey {
    name: OwnedString,
    is_writable: bool,
    cursor: Option<RangeCursor>,
}

/// `RedisModuleKey`. 0 is a key that was opened for reading and does not exist.
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHandle(usize);

impl KeyHandle {
    pub(super) fn name(self) -> Option<StringRef> {
        with_state(|state| Some(state.keys.keys.get(&self)?.name.get()))
    }

    pub(super) fn is_writable(self) -> bool {
        with_state(|state| state.keys.keys.get(&self).is_some_and(|key| key.is_writable))
    }

    pub(super) fn cursor(self) -> Option<RangeCursor> {
        with_state(|state| state.keys.keys.get(&self)?.cursor.clone())
    }

    pub(super) fn set_cursor(self, cursor: Option<RangeCursor>) {
        with_state(|state| state.keys.keys.get_mut(&self).map(|key| key.cursor = cursor));
    }

    /// Returns `None` if the key does not exist, or could not be opened.
    pub(super) fn inspect<R>(
        self,
        visit: impl Fn(ValueRef<'_>, Option<UnixMillis>) -> R,
    ) -> Option<R> {
        let name = self.name()?;
        let mut result = None;
        with_host(|host| {
            host.inspect(name.bytes(), &mut |value, expires_at| {
                result = Some(visit(value, expires_at))
            })
        });
        result
    }

    pub(super) fn kind(self) -> Option<Kind> {
        self.inspect(|value, _| value.kind())
    }

    /// Runs `command key args…`. Returns `None` if it fails.
    pub(super) fn run(self, command: &str, args: &[&[u8]]) -> Option<CallReply> {
        run(command, self.name()?.bytes(), args)
    }

    /// Like `run`, if the key is open for writing.
    pub(super) fn write(self, command: &str, args: &[&[u8]]) -> Option<CallReply> {
        self.write_back();
        self.is_writable().then(|| self.run(command, args))?
    }

    /// Stores what the module has written to the key's mapped string.
    pub(super) fn write_back(self) {
        if let Some(name) = self.name() {
            string_values::write_back(name.bytes());
        }
    }
}

/// Like [`KeyHandle::run`], for a key that the command has opened at some point.
pub(super) fn run(command: &str, key: &[u8], args: &[&[u8]]) -> Option<CallReply> {
    let argv: OwnedArgs =
        [command.as_bytes(), key].into_iter().chain(args.iter().copied()).collect();
    let mut reply = Reply::default();
    request(|host| host.apply(argv.as_args(), &mut reply)).ok()?;
    CallReply::decode(reply.into_buffer()).filter(|reply| reply.kind != call_reply::Kind::Error)
}

extern "C" fn open(_: Context, name: StringRef, mode: c_int) -> KeyHandle {
    if !require_command("OpenKey") {
        return KeyHandle::default();
    }
    let is_writable = mode & WRITE != 0;
    // After a refusal, the key looks empty and the command fails.
    let _opened = request(|host| host.open(name.bytes(), is_writable || mode & UNOBSERVED == 0));
    let key = OpenKey { name: OwnedString::new(name.bytes()), is_writable, cursor: None };
    let handle = with_state(|state| {
        state.keys.last_handle += 1;
        let handle = KeyHandle(state.keys.last_handle);
        state.keys.keys.insert(handle, key);
        handle
    });
    if !is_writable && handle.kind().is_none() {
        close(handle);
        return KeyHandle::default();
    }
    handle
}

extern "C" fn close(key: KeyHandle) {
    key.write_back();
    with_state(|state| state.keys.keys.remove(&key));
}

extern "C" fn exists(context: Context, name: StringRef) -> c_int {
    let key = open(context, name, UNOBSERVED);
    close(key);
    (key != KeyHandle::default()).into()
}

/// The values of `REDISMODULE_KEYTYPE_…`.
extern "C" fn type_code(key: KeyHandle) -> c_int {
    match key.kind() {
        None => 0,
        Some(Kind::String) => 1,
        Some(Kind::List) => 2,
        Some(Kind::Hash) => 3,
        Some(Kind::Set) => 4,
        Some(Kind::ZSet) => 5,
        Some(Kind::Stream) => 7,
        Some(Kind::Array) => 8,
        Some(_) => 6,
    }
}

pub(super) extern "C" fn length(key: KeyHandle) -> usize {
    let command = match key.kind() {
        Some(Kind::String) => "STRLEN",
        Some(Kind::List) => "LLEN",
        Some(Kind::Hash) => "HLEN",
        Some(Kind::Set) => "SCARD",
        Some(Kind::ZSet) => "ZCARD",
        Some(Kind::Stream) => "XLEN",
        Some(Kind::Array) => "ARCOUNT",
        _ => return 0,
    };
    key.run(command, &[]).and_then(|reply| reply.number()).unwrap_or(0)
}

extern "C" fn name_of(key: KeyHandle) -> StringRef {
    key.name().unwrap_or_default()
}

extern "C" fn delete(key: KeyHandle) -> c_int {
    status(key.write("DEL", &[]).is_some())
}

/// Changes of built-in types are always signaled.
extern "C" fn signal_modified(_: Context, name: StringRef) -> c_int {
    let signaled = request(|host| {
        host.open(name.bytes(), false)?;
        host.value(name.bytes(), ValueAccess::Write)
    });
    status(signaled.is_ok())
}

/// Only a module's own commands could wait for this, and those never block. Clients that wait for a
/// built-in type are always served.
extern "C" fn signal_ready(_: Context, _key: StringRef) {}

extern "C" fn expiry_time(key: KeyHandle) -> i64 {
    key.inspect(|_, expires_at| expires_at).flatten().map_or(NO_EXPIRE, |at| at.0)
}

extern "C" fn ttl(key: KeyHandle) -> i64 {
    let at = expiry_time(key);
    if at == NO_EXPIRE {
        return NO_EXPIRE;
    }
    mark_nondeterministic();
    (at - situation().now_ms).max(0)
}

extern "C" fn set_expiry_time(key: KeyHandle, at: i64) -> c_int {
    let reply = match at {
        _ if key.kind().is_none() => None,
        NO_EXPIRE => key.write("PERSIST", &[]),
        // A time in the past would delete the key at once, while the module still uses it.
        0.. => key.write("PEXPIREAT", &[at.max(situation().now_ms + 1).to_string().as_bytes()]),
        _ => None,
    };
    status(reply.is_some())
}

extern "C" fn set_ttl(key: KeyHandle, ttl: i64) -> c_int {
    set_expiry_time(key, if ttl < 0 { ttl } else { situation().now_ms.saturating_add(ttl) })
}
