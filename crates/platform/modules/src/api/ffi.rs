//! The pointers that modules pass to API functions.
//!
//! Only modules create these values. The ABI requires that each is null, or valid until the
//! function returns, and the safe methods rest on that. A method that also needs a length or a
//! type from its caller is unsafe.

use std::borrow::Cow;
use std::ffi::{CStr, c_char, c_int, c_void};

use super::strings::StringRef;

pub(crate) const OK: c_int = 0;
pub(crate) const ERR: c_int = 1;

pub(super) fn status(is_ok: bool) -> c_int {
    if is_ok { OK } else { ERR }
}

pub(super) fn set_errno(code: c_int) {
    // SAFETY: the location is valid for this thread.
    unsafe { *libc::__errno_location() = code };
}

/// A null-terminated string. Null reads as empty.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub(crate) struct Text(*const c_char);

impl Text {
    pub(super) fn is_null(self) -> bool {
        self.0.is_null()
    }

    pub(super) fn as_c_str(&self) -> &CStr {
        // SAFETY: see the module's documentation.
        if self.is_null() { c"" } else { unsafe { CStr::from_ptr(self.0) } }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.as_c_str().to_bytes()
    }

    pub(super) fn lossy(&self) -> Cow<'_, str> {
        self.as_c_str().to_string_lossy()
    }

    /// A copy for the command table.
    pub(super) fn leak(self) -> &'static str {
        self.lossy().into_owned().leak()
    }
}

/// An array whose length is another argument.
#[repr(transparent)]
pub(crate) struct Array<T>(*const T);

impl<T> Array<T> {
    pub(super) fn is_null(&self) -> bool {
        self.0.is_null()
    }

    /// The items. Null reads as empty.
    ///
    /// # Safety
    /// The array is null or has at least `len` items.
    pub(super) unsafe fn items(&self, len: usize) -> &[T] {
        // SAFETY: guaranteed by the caller.
        if self.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(self.0, len) } }
    }

    /// The items before the terminating one. `stride` is their size in the module's header.
    ///
    /// # Safety
    /// The array is null, or has an item every `stride` bytes for as far as the iterator is
    /// advanced. It stops at the first item that `is_end` accepts.
    pub(super) unsafe fn until(
        &self,
        stride: usize,
        is_end: impl Fn(&T) -> bool,
    ) -> impl Iterator<Item = &T> {
        // SAFETY: guaranteed by the caller. Nothing after the terminator is read.
        let items = (0..)
            .map_while(move |index| unsafe { self.0.wrapping_byte_add(index * stride).as_ref() });
        items.take_while(move |item| !is_end(item))
    }
}

/// An optional result.
#[repr(transparent)]
pub(crate) struct Out<T>(*mut T);

impl<T> Out<T> {
    pub(super) fn set(self, value: T) {
        if !self.0.is_null() {
            // SAFETY: see the module's documentation.
            unsafe { self.0.write(value) };
        }
    }

    pub(super) fn address(&self) -> usize {
        self.0.addr()
    }

    /// Sets the result if there is one, and returns the status.
    pub(super) fn set_some(self, value: Option<T>) -> c_int {
        status(value.map(|value| self.set(value)).is_some())
    }
}

/// The variable arguments of a function in `shim.c`. Their types follow from its fixed arguments.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub(crate) struct VaList(*mut c_void);

unsafe extern "C" {
    fn slotward_next_pointer(args: VaList) -> *mut c_void;
    fn slotward_next_size(args: VaList) -> usize;
    fn slotward_next_integer(args: VaList) -> i64;
}

impl VaList {
    /// # Safety
    /// The next argument is a `long long`.
    pub(super) unsafe fn integer(self) -> i64 {
        // SAFETY: guaranteed by the caller.
        unsafe { slotward_next_integer(self) }
    }

    /// # Safety
    /// The next argument is a `size_t`.
    pub(super) unsafe fn size(self) -> usize {
        // SAFETY: guaranteed by the caller.
        unsafe { slotward_next_size(self) }
    }

    /// # Safety
    /// The next argument is null or a C string.
    pub(super) unsafe fn text(self) -> Text {
        // SAFETY: guaranteed by the caller.
        Text(unsafe { slotward_next_pointer(self) }.cast())
    }

    /// # Safety
    /// The next argument is a pointer to a module string.
    pub(super) unsafe fn string(self) -> StringRef {
        // SAFETY: guaranteed by the caller.
        StringRef(unsafe { slotward_next_pointer(self) }.cast())
    }

    /// # Safety
    /// The next argument is null or an array of `T`.
    pub(super) unsafe fn array<T>(self) -> Array<T> {
        // SAFETY: guaranteed by the caller.
        Array(unsafe { slotward_next_pointer(self) }.cast())
    }

    /// # Safety
    /// The next argument is null or a pointer to a writable `T`.
    pub(super) unsafe fn out<T>(self) -> Out<T> {
        // SAFETY: guaranteed by the caller.
        Out(unsafe { slotward_next_pointer(self) }.cast())
    }
}
