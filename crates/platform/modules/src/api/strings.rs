//! `RedisModuleString`: reference-counted byte strings.

use std::ffi::c_int;
use std::sync::atomic::{AtomicUsize, Ordering};

use slotward_resp::format_double;
use slotward_types::number::{parse_double, parse_integer};

use super::ffi::{Array, ERR, OK, Out, Text};
use super::{Context, memory};
use crate::command::CommandCallback;

functions! {
    CreateString => slotward_create_string,
    CreateStringFromString => from_string,
    CreateStringFromLongLong => from_signed,
    CreateStringFromULongLong => from_unsigned,
    CreateStringFromDouble => from_double,
    CreateStringFromLongDouble => slotward_shim_string_from_long_double,
    CreateStringPrintf => slotward_shim_create_string_printf,
    FreeString => slotward_free_string,
    RetainString => retain,
    HoldString => hold,
    TrimStringAllocation => trim,
    MallocSizeString => memory_of,
    StringPtrLen => slotward_string_bytes,
    StringToLongLong => to_signed,
    StringToULongLong => to_unsigned,
    StringToDouble => to_double,
    StringToLongDouble => slotward_shim_string_to_long_double,
    StringCompare => compare,
    StringAppendBuffer => append,
}

// Only their addresses are used.
unsafe extern "C" {
    fn slotward_shim_create_string_printf(context: Context, format: Text, ...);
    fn slotward_shim_string_from_long_double();
    fn slotward_shim_string_to_long_double();
}

pub(super) struct ModuleString {
    references: AtomicUsize,
    /// Followed by a null byte, since modules pass the contents to C's string functions.
    terminated: Vec<u8>,
}

/// A pointer to a string. The ABI requires that it is null or alive. Null reads as empty.
#[repr(transparent)]
#[derive(Clone, Copy, Default)]
pub(crate) struct StringRef(pub(super) *mut ModuleString);

impl StringRef {
    /// Creates a string with one reference.
    pub(super) fn new(context: Context, bytes: &[u8]) -> StringRef {
        let string =
            ModuleString { references: AtomicUsize::new(1), terminated: [bytes, b"\0"].concat() };
        let string = StringRef(Box::into_raw(Box::new(string)));
        memory::count(0, memory_of(string));
        // SAFETY: the new string has one reference.
        unsafe { string.tracked(context) }
    }

    fn get(&self) -> Option<&ModuleString> {
        // SAFETY: see the type.
        unsafe { self.0.as_ref() }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        let terminated = self.get().map_or(&b"\0"[..], |string| &string.terminated);
        &terminated[..terminated.len() - 1]
    }

    /// # Safety
    /// The caller owns a reference, and passes it on with the result.
    unsafe fn tracked(self, context: Context) -> StringRef {
        // SAFETY: guaranteed by the caller. `slotward_free_string` untracks what it releases.
        unsafe {
            memory::track(context, self.0.cast(), |string| StringRef(string.cast()).release())
        };
        self
    }

    fn add_reference(self) {
        if let Some(string) = self.get() {
            string.references.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// # Safety
    /// The string is null, or the caller owns a reference and gives it up.
    unsafe fn release(self) {
        if self.get().is_some_and(|string| string.references.fetch_sub(1, Ordering::AcqRel) == 1) {
            memory::count(memory_of(self), 0);
            // SAFETY: the pointer is from a box, and this was its last reference.
            drop(unsafe { Box::from_raw(self.0) });
        }
    }

    /// Changes the buffer, unless the string is shared.
    fn edit(self, change: impl FnOnce(&mut Vec<u8>)) -> c_int {
        if self.get().is_none_or(|string| string.references.load(Ordering::Acquire) != 1) {
            return ERR;
        }
        let old_bytes = memory_of(self);
        // SAFETY: the caller has the only reference.
        change(unsafe { &mut (*self.0).terminated });
        memory::count(old_bytes, memory_of(self));
        OK
    }
}

/// The server's reference to a string.
pub(crate) struct OwnedString(StringRef);

impl OwnedString {
    pub(crate) fn new(bytes: &[u8]) -> OwnedString {
        OwnedString(StringRef::new(Context::DETACHED, bytes))
    }

    pub(crate) fn get(&self) -> StringRef {
        self.0
    }
}

impl Drop for OwnedString {
    fn drop(&mut self) {
        // SAFETY: this value owns a reference.
        unsafe { self.0.release() };
    }
}

/// The arguments of a command, or of `OnLoad`.
#[derive(Default)]
pub(crate) struct Arguments(Vec<OwnedString>);

impl Arguments {
    pub(crate) fn new<'a>(args: impl Iterator<Item = &'a [u8]>) -> Arguments {
        Arguments(args.map(OwnedString::new).collect())
    }

    /// A copy of the array, which some modules rearrange.
    pub(crate) fn pointers(&self) -> Vec<StringRef> {
        self.0.iter().map(OwnedString::get).collect()
    }

    pub(crate) fn pass_to(&self, callback: CommandCallback) -> c_int {
        callback(Context::CURRENT, self.pointers().as_mut_ptr(), self.0.len() as c_int)
    }
}

/// # Safety
/// `bytes` is null or has `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_create_string(
    context: Context,
    bytes: Array<u8>,
    len: usize,
) -> StringRef {
    if bytes.is_null() {
        return StringRef::new(context, &vec![0; len]);
    }
    // SAFETY: guaranteed by the caller.
    StringRef::new(context, unsafe { bytes.items(len) })
}

extern "C" fn from_string(context: Context, string: StringRef) -> StringRef {
    StringRef::new(context, string.bytes())
}

extern "C" fn from_signed(context: Context, number: i64) -> StringRef {
    StringRef::new(context, number.to_string().as_bytes())
}

extern "C" fn from_unsigned(context: Context, number: u64) -> StringRef {
    StringRef::new(context, number.to_string().as_bytes())
}

extern "C" fn from_double(context: Context, number: f64) -> StringRef {
    StringRef::new(context, format_double(number).as_bytes())
}

/// # Safety
/// The string is null, or the caller owns a reference and gives it up.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn slotward_free_string(context: Context, string: StringRef) {
    if context == Context::CURRENT {
        memory::untrack(string.0.cast());
    }
    // SAFETY: guaranteed by the caller.
    unsafe { string.release() };
}

/// Takes over the automatic reference, if there is one.
extern "C" fn retain(context: Context, string: StringRef) {
    if context != Context::CURRENT || !memory::untrack(string.0.cast()) {
        string.add_reference();
    }
}

extern "C" fn hold(context: Context, string: StringRef) -> StringRef {
    string.add_reference();
    // SAFETY: the reference was added above.
    unsafe { string.tracked(context) }
}

extern "C" fn trim(string: StringRef) {
    string.edit(Vec::shrink_to_fit);
}

extern "C" fn memory_of(string: StringRef) -> usize {
    string.get().map_or(0, |string| size_of::<ModuleString>() + string.terminated.capacity())
}

#[unsafe(no_mangle)]
extern "C" fn slotward_string_bytes(string: StringRef, len: Out<usize>) -> *const u8 {
    len.set(string.bytes().len());
    string.bytes().as_ptr()
}

extern "C" fn to_signed(string: StringRef, out: Out<i64>) -> c_int {
    out.set_some(parse_integer(string.bytes()))
}

extern "C" fn to_unsigned(string: StringRef, out: Out<u64>) -> c_int {
    out.set_some(str::from_utf8(string.bytes()).ok().and_then(|text| text.parse().ok()))
}

extern "C" fn to_double(string: StringRef, out: Out<f64>) -> c_int {
    out.set_some(parse_double(string.bytes()))
}

extern "C" fn compare(left: StringRef, right: StringRef) -> c_int {
    left.bytes().cmp(right.bytes()) as c_int
}

/// # Safety
/// `bytes` is null or has `len` bytes.
unsafe extern "C" fn append(_: Context, string: StringRef, bytes: Array<u8>, len: usize) -> c_int {
    // The bytes may be part of the string itself.
    // SAFETY: guaranteed by the caller.
    let tail = [unsafe { bytes.items(len) }, b"\0"].concat();
    string.edit(|terminated| {
        terminated.pop();
        terminated.extend_from_slice(&tail);
    })
}
