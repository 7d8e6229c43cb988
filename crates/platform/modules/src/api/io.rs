//! `RedisModuleIO`: saves and loads the parts of a value.

use std::ffi::{c_int, c_void};

use slotward_types::{Part, Parts};

use super::context::slotward_shim_log;
use super::ffi::{Array, Out};
use super::strings::StringRef;
use super::{Context, memory};
use crate::fiber::abandon;
use crate::lock::running;

functions! {
    SaveUnsigned => save_number,
    SaveSigned => save_number,
    SaveFloat => save_float,
    SaveDouble => save_double,
    SaveLongDouble => slotward_shim_save_long_double,
    SaveString => save_string,
    SaveStringBuffer => slotward_save_buffer,
    LoadUnsigned => load_number,
    LoadSigned => load_number,
    LoadFloat => load_float,
    LoadDouble => load_double,
    LoadLongDouble => slotward_shim_load_long_double,
    LoadString => slotward_load_string,
    LoadStringBuffer => load_buffer,
    IsIOError => has_failed,
    LogIOError => slotward_shim_log,
    GetContextFromIO => context_of,
}

// Only their addresses are used.
unsafe extern "C" {
    fn slotward_shim_save_long_double();
    fn slotward_shim_load_long_double();
}

pub(crate) struct Io {
    parts: Parts,
    read_offset: usize,
    has_failed: bool,
}

impl Io {
    pub(crate) fn new(parts: Parts) -> Io {
        Io { parts, read_offset: 0, has_failed: false }
    }

    pub(crate) fn into_parts(self) -> Parts {
        self.parts
    }

    pub(crate) fn is_fully_read(&self) -> bool {
        !self.has_failed && self.read_offset == self.parts.bytes()
    }

    /// Reads the next part, which `convert` rejects if it has another type.
    fn read<T: Default>(&mut self, convert: impl FnOnce(Part<'_>) -> Option<T>) -> T {
        let part = self.parts.read(&mut self.read_offset).filter(|_| !self.has_failed);
        let value = part.and_then(convert);
        if value.is_none() {
            self.has_failed = true;
            // Other modules rely on the server to exit, and would go on with a null pointer.
            if !running().is_some_and(|module| module.registered.lock().handles_io_errors) {
                abandon(format_args!("expected other data"));
            }
        }
        value.unwrap_or_default()
    }
}

extern "C" fn save_number(io: &mut Io, number: u64) {
    io.parts.push(Part::Number(number));
}

extern "C" fn save_float(io: &mut Io, number: f32) {
    io.parts.push(Part::Float(number));
}

extern "C" fn save_double(io: &mut Io, number: f64) {
    io.parts.push(Part::Double(number));
}

extern "C" fn save_string(io: &mut Io, string: StringRef) {
    io.parts.push(Part::String(string.bytes()));
}

/// # Safety
/// `bytes` is null or has `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_save_buffer(io: &mut Io, bytes: Array<u8>, len: usize) {
    // SAFETY: guaranteed by the caller.
    io.parts.push(Part::String(unsafe { bytes.items(len) }));
}

extern "C" fn load_number(io: &mut Io) -> u64 {
    io.read(|part| if let Part::Number(number) = part { Some(number) } else { None })
}

extern "C" fn load_float(io: &mut Io) -> f32 {
    io.read(|part| if let Part::Float(number) = part { Some(number) } else { None })
}

extern "C" fn load_double(io: &mut Io) -> f64 {
    io.read(|part| if let Part::Double(number) = part { Some(number) } else { None })
}

#[unsafe(no_mangle)]
extern "C" fn slotward_load_string(io: &mut Io) -> StringRef {
    io.read(|part| {
        let Part::String(bytes) = part else { return None };
        Some(StringRef::new(Context::DETACHED, bytes))
    })
}

extern "C" fn load_buffer(io: &mut Io, len: Out<usize>) -> *mut c_void {
    io.read(|part| {
        let Part::String(bytes) = part else { return None };
        len.set(bytes.len());
        Some(memory::duplicate(bytes))
    })
}

extern "C" fn has_failed(io: &Io) -> c_int {
    io.has_failed.into()
}

extern "C" fn context_of(_: &Io) -> Context {
    Context::CURRENT
}
