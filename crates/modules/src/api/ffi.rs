//! The pointers that modules pass to API functions.
//!
//! Only modules create these values. The ABI requires that each is null, or valid until the
//! function returns, and the safety of the methods rests on that.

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

    /// `len` is the length that the module has passed with the array.
    pub(super) fn items(&self, len: usize) -> &[T] {
        // SAFETY: see the module's documentation.
        if self.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(self.0, len) } }
    }

    /// The items before the terminating one. `stride` is their size in the module's header.
    pub(super) fn until(
        &self,
        stride: usize,
        is_end: impl Fn(&T) -> bool,
    ) -> impl Iterator<Item = &T> {
        // SAFETY: see the module's documentation. Nothing after the terminator is read.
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
    safe fn slotward_next_pointer(args: VaList) -> *mut c_void;
    safe fn slotward_next_size(args: VaList) -> usize;
    safe fn slotward_next_integer(args: VaList) -> i64;
}

impl VaList {
    pub(super) fn integer(self) -> i64 {
        slotward_next_integer(self)
    }

    pub(super) fn size(self) -> usize {
        slotward_next_size(self)
    }

    pub(super) fn text(self) -> Text {
        Text(slotward_next_pointer(self).cast())
    }

    pub(super) fn string(self) -> StringRef {
        StringRef(slotward_next_pointer(self).cast())
    }

    pub(super) fn array<T>(self) -> Array<T> {
        Array(slotward_next_pointer(self).cast())
    }

    pub(super) fn out<T>(self) -> Out<T> {
        Out(slotward_next_pointer(self).cast())
    }
}
