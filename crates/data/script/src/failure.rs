//! Errors as Redis scripts see them: tables with an `err` field and the source location.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use mlua::ffi::{self, lua_State};

use crate::machine::{Job, ScriptOutcome, Shared, current};
use crate::result::MEMORY_SETTINGS;
use crate::sandbox;

/// Raises an error table.
///
/// # Safety
/// Call only from a function called by Lua, with nothing in the frame that needs dropping.
pub(crate) unsafe fn raise(state: *mut lua_State, text: &[u8]) -> ! {
    // SAFETY: guaranteed by the caller.
    unsafe {
        push_error(state, text);
        ffi::lua_error(state)
    }
}

/// Raises an error as Lua's builtins do: a string prefixed with the source location.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn raise_string(state: *mut lua_State, text: &[u8]) -> ! {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::luaL_where(state, 1);
        ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}

/// Pushes `{err = 'ERR …'}`.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn push_error(state: *mut lua_State, text: &[u8]) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_createtable(state, 0, 4);
        ffi::lua_pushlstring_(state, b"ERR ".as_ptr().cast(), 4);
        ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        ffi::lua_concat(state, 2);
        ffi::lua_setfield(state, -2, c"err".as_ptr());
    }
}

/// Pushes an error table for the error reply `CODE text`. The code defaults to `ERR`.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn push_error_reply(state: *mut lua_State, text: &[u8]) {
    let (code, rest) = match text.iter().position(|byte| *byte == b' ') {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (b"ERR".as_slice(), text),
    };
    let is_newline = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = rest.iter().position(|byte| !is_newline(byte)).unwrap_or(rest.len());
    let end = rest.iter().rposition(|byte| !is_newline(byte)).map_or(start, |last| last + 1);
    let rest = &rest[start..end];
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_createtable(state, 0, 4);
        ffi::lua_pushlstring_(state, code.as_ptr().cast(), code.len());
        ffi::lua_pushlstring_(state, b" ".as_ptr().cast(), 1);
        ffi::lua_pushlstring_(state, rest.as_ptr().cast(), rest.len());
        ffi::lua_concat(state, 3);
        ffi::lua_setfield(state, -2, c"err".as_ptr());
    }
}

/// Error handler: converts the raised value to a table and records the location. Lua calls it at
/// the error site.
pub(crate) unsafe extern "C-unwind" fn handler(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it with the error; nothing is owned here.
    unsafe {
        ffi::lua_settop(state, 1);
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE {
            ffi::lua_createtable(state, 0, 4);
            ffi::lua_pushlstring_(state, b"ERR ".as_ptr().cast(), 4);
            match ffi::lua_type(state, 1) {
                ffi::LUA_TSTRING | ffi::LUA_TNUMBER => ffi::lua_pushvalue(state, 1),
                ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, 1) != 0 => {
                    ffi::lua_pushliteral(state, c"true");
                }
                ffi::LUA_TBOOLEAN => ffi::lua_pushliteral(state, c"false"),
                other => {
                    ffi::lua_pushstring_(state, ffi::lua_typename(state, other));
                }
            }
            ffi::lua_concat(state, 2);
            ffi::lua_setfield(state, 2, c"err".as_ptr());
            ffi::lua_replace(state, 1);
        } else if sandbox::is_protected(state, 1) {
            return 1;
        }
        let mut location: ffi::lua_Debug = std::mem::zeroed();
        for level in 1..3 {
            if ffi::lua_getstack(state, level, &raw mut location) == 0 {
                return 1;
            }
            ffi::lua_getinfo(state, c"Sl".as_ptr(), &raw mut location);
            // For a C function, report its caller's location instead.
            if *location.what != b'C' as _ {
                break;
            }
        }
        ffi::lua_pushliteral(state, c"source");
        ffi::lua_pushstring_(state, location.source);
        ffi::lua_rawset(state, 1);
        ffi::lua_pushliteral(state, c"line");
        ffi::lua_pushnumber(state, location.currentline.into());
        ffi::lua_rawset(state, 1);
        1
    }
}

/// Returns the string at `index`, or a generic message if there is none.
///
/// # Safety
/// The state is alive.
pub(crate) unsafe fn text_at(state: *mut lua_State, index: c_int) -> String {
    // SAFETY: the string is copied before it can be collected.
    unsafe {
        String::from_utf8_lossy(bytes_at(state, index).unwrap_or(b"execution failure")).into()
    }
}

/// The bytes of the string at an index, if there is one.
///
/// # Safety
/// The state must be alive and keep the string reachable while the bytes are in use.
pub(crate) unsafe fn bytes_at<'a>(state: *mut lua_State, index: c_int) -> Option<&'a [u8]> {
    // SAFETY: strings do not move, and no number is coerced to a string here.
    unsafe {
        if ffi::lua_type(state, index) != ffi::LUA_TSTRING {
            return None;
        }
        let mut len = 0;
        let text = ffi::lua_tolstring(state, index, &raw mut len);
        Some(std::slice::from_raw_parts(text.cast(), len))
    }
}

/// Records the failure of a job. The error is on top of the stack.
///
/// # Safety
/// Call only from the code that ran the job.
pub(crate) unsafe fn record(shared: *mut Shared, status: c_int) {
    // SAFETY: `describe` is protected.
    unsafe {
        let state = (*shared).state;
        let described = status != ffi::LUA_ERRMEM && {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, (*shared).refs.describe);
            ffi::lua_insert(state, -2);
            ffi::lua_pcall(state, 1, 0, 0) == ffi::LUA_OK
        };
        if !described {
            ffi::lua_settop(state, 0);
            // Collect garbage now, or nothing else could run.
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            let text =
                (*shared).error_message(&format!("not enough memory ({MEMORY_SETTINGS})"), "");
            (*shared).outcome = ScriptOutcome::Failed { text, is_counted: false };
            (*shared).is_out_of_memory = matches!((*shared).job, Job::Call { .. });
        }
    }
}

impl Shared {
    /// Builds the client's error message from the raised message and its location.
    fn error_message(&self, message: &str, location: &str) -> String {
        if matches!(self.job, Job::Load(_)) {
            return match message.strip_prefix("ERR ") {
                Some(text) if self.is_compiling => format!("ERR Error compiling function: {text}"),
                _ => format!("ERR Error registering functions: {message}"),
            };
        }
        let name = String::from_utf8_lossy(&self.name);
        if location.is_empty() {
            format!("ERR Error running script {name}, {message}")
        } else {
            format!("{message} script: {name}, on {location}.")
        }
    }
}

/// Records an error as the job's outcome.
pub(crate) unsafe extern "C-unwind" fn describe(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it with the error. The pushes, which may fail, come before anything is owned.
    unsafe {
        let shared = current();
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE {
            let text = (*shared).error_message(&text_at(state, 1), "");
            (*shared).outcome = ScriptOutcome::Failed { text, is_counted: false };
            return 0;
        }
        for field in [c"err", c"source", c"line", c"ignore_error_stats_update"] {
            ffi::lua_pushliteral(state, field);
            ffi::lua_rawget(state, 1);
        }
        let counted = ffi::lua_toboolean(state, 5) != 0;
        let line = ffi::lua_tonumber(state, 4);
        let message =
            bytes_at(state, 2).map_or("ERR unknown error".into(), String::from_utf8_lossy);
        let text = match bytes_at(state, 3) {
            Some(source) => {
                let location = format!("{}:{line}", String::from_utf8_lossy(source));
                (*shared).error_message(&message, &location)
            }
            None if matches!((*shared).job, Job::Load(_)) => (*shared).error_message(&message, ""),
            None => message.into_owned(),
        };
        (*shared).outcome = ScriptOutcome::Failed { text, is_counted: counted };
        0
    }
}

/// Compiles the source (argument 1) under a chunk name (argument 2) and stores the function in the
/// registry.
pub(crate) unsafe extern "C-unwind" fn compile(state: *mut lua_State) -> c_int {
    // SAFETY: the caller keeps both pointers valid; nothing is owned here.
    unsafe {
        let code = *ffi::lua_touserdata(state, 1).cast::<&[u8]>();
        let name = CStr::from_ptr(ffi::lua_touserdata(state, 2).cast());
        load(state, code, name);
        ffi::lua_pushnumber(state, ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX).into());
        1
    }
}

/// Compiles `code` and pushes the function, or raises the compile error.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn load(state: *mut lua_State, code: &[u8], name: &CStr) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        // Lua 5.1 does not keep the name alive while it begins to compile.
        ffi::lua_pushstring_(state, name.as_ptr());
        if code.first() == Some(&0x1b) {
            raise_string(state, b"attempt to load a binary chunk");
        }
        let status = ffi::luaL_loadbuffer(state, code.as_ptr().cast(), code.len(), name.as_ptr());
        if status != ffi::LUA_OK {
            ffi::lua_error(state);
        }
        ffi::lua_remove(state, -2);
    }
}
