//! Conversion between RESP replies and Lua values.
//!
//! Field names are upvalues of the functions that need them, which avoids interning them on each
//! use.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use mlua::ffi::{self, lua_State};
use slotward_resp::{Protocol, Reply};

use crate::failure;
use crate::machine::{ScriptOutcome, Shared, has_stack_headroom};

/// The upvalues of `entry`, `redis.call` and `redis.pcall`, from the second on.
pub(crate) const NAMES: [&CStr; 12] = [
    c"KEYS",
    c"ARGV",
    c"err",
    c"ok",
    c"double",
    c"big_number",
    c"verbatim_string",
    c"map",
    c"set",
    c"format",
    c"string",
    c"ignore_error_stats_update",
];

pub(crate) const GLOBALS: c_int = ffi::lua_upvalueindex(1);
pub(crate) const KEYS: c_int = ffi::lua_upvalueindex(2);
pub(crate) const ARGV: c_int = ffi::lua_upvalueindex(3);
const ERR: c_int = ffi::lua_upvalueindex(4);
const OK: c_int = ffi::lua_upvalueindex(5);
const DOUBLE: c_int = ffi::lua_upvalueindex(6);
const BIG_NUMBER: c_int = ffi::lua_upvalueindex(7);
const VERBATIM: c_int = ffi::lua_upvalueindex(8);
const MAP: c_int = ffi::lua_upvalueindex(9);
const SET: c_int = ffi::lua_upvalueindex(10);
const FORMAT: c_int = ffi::lua_upvalueindex(11);
const STRING: c_int = ffi::lua_upvalueindex(12);
const IGNORE_ERROR_STATS: c_int = ffi::lua_upvalueindex(13);

/// Pushes a command reply as a Lua value.
///
/// # Safety
/// Call only from a function called by Lua that has the upvalues above. `reply` must be one
/// complete reply, owned outside the frames that an error skips.
pub(crate) unsafe fn push(state: *mut lua_State, reply: &[u8]) {
    // SAFETY: guaranteed by the caller.
    unsafe { push_at(state, reply, &mut 0) }
}

unsafe fn push_at(state: *mut lua_State, reply: &[u8], at: &mut usize) {
    let kind = reply[*at];
    let line = line(reply, at);
    // SAFETY: guaranteed by the caller of `push`.
    unsafe {
        match kind {
            b'$' => match number(line) {
                len @ 0.. => {
                    let text = &reply[*at..*at + len as usize];
                    *at += text.len() + 2;
                    ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
                }
                _ => ffi::lua_pushboolean(state, 0),
            },
            b':' => ffi::lua_pushnumber(state, number(line) as f64),
            b'+' => push_field(state, OK, line),
            b'-' => {
                failure::push_error_reply(state, line);
                ffi::lua_pushvalue(state, IGNORE_ERROR_STATS);
                ffi::lua_pushboolean(state, 1);
                ffi::lua_rawset(state, -3);
            }
            b'_' => ffi::lua_pushnil(state),
            b'#' => ffi::lua_pushboolean(state, (line == b"t").into()),
            b',' => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushvalue(state, DOUBLE);
                ffi::lua_pushnumber(state, double(line));
                ffi::lua_rawset(state, -3);
            }
            b'(' => push_field(state, BIG_NUMBER, line),
            b'=' => {
                let text = &reply[*at..*at + number(line) as usize];
                *at += text.len() + 2;
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushvalue(state, VERBATIM);
                ffi::lua_createtable(state, 0, 2);
                for (name, text) in [(STRING, &text[4..]), (FORMAT, &text[..3])] {
                    ffi::lua_pushvalue(state, name);
                    ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
                    ffi::lua_rawset(state, -3);
                }
                ffi::lua_rawset(state, -3);
            }
            b'*' | b'>' | b'~' | b'%' | b'|' => {
                push_collection(state, reply, at, kind, number(line))
            }
            _ => unreachable!("our own replies are valid RESP"),
        }
    }
}

unsafe fn push_field(state: *mut lua_State, name: c_int, text: &[u8]) {
    // SAFETY: guaranteed by the caller of `push`.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_pushvalue(state, name);
        ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        ffi::lua_rawset(state, -3);
    }
}

unsafe fn push_collection(state: *mut lua_State, reply: &[u8], at: &mut usize, kind: u8, len: i64) {
    // SAFETY: guaranteed by the caller of `push`.
    unsafe {
        if len < 0 {
            return ffi::lua_pushboolean(state, 0);
        }
        if ffi::lua_checkstack(state, 8) == 0 {
            failure::raise_string(state, b"stack overflow");
        }
        match kind {
            b'*' | b'>' => {
                ffi::lua_createtable(state, len as c_int, 0);
                for index in 1..=len {
                    push_at(state, reply, at);
                    ffi::lua_rawseti_(state, -2, index as c_int);
                }
            }
            b'|' => {
                // Attributes are not shown to scripts.
                for _ in 0..len * 2 {
                    push_at(state, reply, at);
                    ffi::lua_pop(state, 1);
                }
                push_at(state, reply, at);
            }
            _ => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushvalue(state, if kind == b'%' { MAP } else { SET });
                ffi::lua_createtable(state, 0, len as c_int);
                for _ in 0..len {
                    push_at(state, reply, at);
                    if kind == b'%' {
                        push_at(state, reply, at);
                    } else {
                        ffi::lua_pushboolean(state, 1);
                    }
                    ffi::lua_rawset(state, -3);
                }
                ffi::lua_rawset(state, -3);
            }
        }
    }
}

/// Returns the rest of the line after the type byte.
fn line<'r>(reply: &'r [u8], at: &mut usize) -> &'r [u8] {
    let start = *at + 1;
    let end = start + memchr::memchr(b'\r', &reply[start..]).expect("our own replies are complete");
    *at = end + 2;
    &reply[start..end]
}

fn number(line: &[u8]) -> i64 {
    let (sign, digits) = match line.strip_prefix(b"-") {
        Some(digits) => (-1, digits),
        None => (1, line),
    };
    digits.iter().fold(0i64, |number, digit| {
        number.wrapping_mul(10).wrapping_add(sign * i64::from(digit - b'0'))
    })
}

fn double(line: &[u8]) -> f64 {
    std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

/// Pops the top value and writes it as the script's reply.
///
/// # Safety
/// Call only from a function called by Lua that has the upvalues above.
pub(crate) unsafe fn write(state: *mut lua_State, shared: *mut Shared) {
    // SAFETY: guaranteed by the caller. An error raised midway leaves a partial reply, which the
    // host discards.
    unsafe {
        let is_resp3 = (*shared).command_reply.protocol() == Protocol::Resp3;
        if ffi::lua_type(state, -1) == ffi::LUA_TTABLE
            && let Some(text) = string_field(state, ERR)
        {
            ffi::lua_pushvalue(state, IGNORE_ERROR_STATS);
            ffi::lua_rawget(state, -2);
            let counted = ffi::lua_toboolean(state, -1) != 0;
            let text = String::from_utf8_lossy(text).into_owned();
            (*shared).outcome = ScriptOutcome::Failed { text, is_counted: counted };
            return ffi::lua_settop(state, 0);
        }
        let bytes_max = (*shared).memory_bytes_max;
        let reply = Shared::host(shared).reply();
        let options = Options { is_resp3, len_max: reply.len().saturating_add(bytes_max) };
        write_value(state, reply, options);
        if reply.len() > options.len_max {
            let text =
                format!("OOM the script's reply exceeds {bytes_max} bytes ({MEMORY_SETTINGS})");
            (*shared).outcome = ScriptOutcome::Failed { text, is_counted: false };
        }
    }
}

/// The settings that limit an interpreter's memory, for error messages.
pub(crate) const MEMORY_SETTINGS: &str = "limited by 'script-memory-limit' and 'maxmemory'";

/// How to write a script's result.
#[derive(Clone, Copy)]
struct Options {
    is_resp3: bool,
    /// Writing stops at this reply length. A table can contain another many times.
    len_max: usize,
}

/// Returns a string field of the table on top of the stack. It lives as long as the table.
unsafe fn string_field<'a>(state: *mut lua_State, name: c_int) -> Option<&'a [u8]> {
    // SAFETY: guaranteed by the caller of `write`.
    unsafe {
        ffi::lua_pushvalue(state, name);
        ffi::lua_rawget(state, -2);
        let mut len = 0;
        let text = (ffi::lua_type(state, -1) == ffi::LUA_TSTRING)
            .then(|| ffi::lua_tolstring(state, -1, &raw mut len));
        ffi::lua_pop(state, 1);
        text.map(|text| std::slice::from_raw_parts(text.cast(), len))
    }
}

unsafe fn write_value(state: *mut lua_State, reply: &mut Reply, options: Options) {
    // SAFETY: guaranteed by the caller of `write`.
    unsafe {
        if reply.len() > options.len_max {
            return ffi::lua_pop(state, 1);
        }
        let kind = ffi::lua_type(state, -1);
        if ffi::lua_checkstack(state, 5) == 0 || kind == ffi::LUA_TTABLE && !has_stack_headroom() {
            reply.error("ERR reached lua stack limit");
            return ffi::lua_pop(state, 1);
        }
        match kind {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, -1, &raw mut len);
                reply.bulk(std::slice::from_raw_parts(text.cast(), len));
            }
            ffi::LUA_TBOOLEAN => match ffi::lua_toboolean(state, -1) != 0 {
                value if options.is_resp3 => reply.boolean(value),
                true => reply.integer(1),
                false => reply.null(),
            },
            ffi::LUA_TNUMBER => reply.integer(integer(ffi::lua_tonumber(state, -1))),
            ffi::LUA_TTABLE => write_table(state, reply, options),
            _ => reply.null(),
        }
        ffi::lua_pop(state, 1);
    }
}

/// Matches C's cast on x86-64, as in Redis: out-of-range values become `i64::MIN`.
fn integer(number: f64) -> i64 {
    if number >= 9_223_372_036_854_775_808.0 || number.is_nan() { i64::MIN } else { number as i64 }
}

unsafe fn write_table(state: *mut lua_State, reply: &mut Reply, options: Options) {
    // SAFETY: guaranteed by the caller of `write`.
    unsafe {
        if let Some(text) = string_field(state, ERR) {
            return reply.error(&String::from_utf8_lossy(text));
        }
        if let Some(text) = string_field(state, OK) {
            return write_line(reply, b'+', text);
        }
        ffi::lua_pushvalue(state, DOUBLE);
        ffi::lua_rawget(state, -2);
        let kind = ffi::lua_type(state, -1);
        let number = ffi::lua_tonumber(state, -1);
        ffi::lua_pop(state, 1);
        if kind == ffi::LUA_TNUMBER {
            return reply.double(number);
        }
        if let Some(text) = string_field(state, BIG_NUMBER) {
            if reply.protocol() == Protocol::Resp2 {
                reply.buffer_mut().extend_from_slice(format!("${}\r\n", text.len()).as_bytes());
                return write_sanitized_line(reply, text);
            }
            return write_line(reply, b'(', text);
        }
        if write_verbatim(state, reply) || write_collection(state, reply, options) {
            return;
        }
        let mut len = 0;
        loop {
            ffi::lua_rawgeti_(state, -1, len + 1);
            let is_end = ffi::lua_type(state, -1) == ffi::LUA_TNIL;
            ffi::lua_pop(state, 1);
            if is_end {
                break;
            }
            len += 1;
        }
        reply.array(len as usize);
        for index in 1..=len {
            ffi::lua_rawgeti_(state, -1, index);
            write_value(state, reply, options);
        }
    }
}

/// Writes a single-line reply, replacing CR and LF with spaces.
fn write_line(reply: &mut Reply, kind: u8, text: &[u8]) {
    reply.buffer_mut().push(kind);
    write_sanitized_line(reply, text);
}

fn write_sanitized_line(reply: &mut Reply, text: &[u8]) {
    let buffer = reply.buffer_mut();
    buffer.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    buffer.extend_from_slice(b"\r\n");
}

unsafe fn write_verbatim(state: *mut lua_State, reply: &mut Reply) -> bool {
    // SAFETY: guaranteed by the caller of `write`.
    unsafe {
        ffi::lua_pushvalue(state, VERBATIM);
        ffi::lua_rawget(state, -2);
        let mut written = false;
        if ffi::lua_type(state, -1) == ffi::LUA_TTABLE
            && let (Some(format), Some(text)) =
                (string_field(state, FORMAT), string_field(state, STRING))
        {
            // The format is always three characters, whatever the script supplies.
            let mut format_tag = [b' '; 3];
            format_tag.iter_mut().zip(format).for_each(|(letter, byte)| *letter = *byte);
            format_tag
                .iter_mut()
                .filter(|byte| !byte.is_ascii_graphic())
                .for_each(|byte| *byte = b' ');
            reply.verbatim(std::str::from_utf8_unchecked(&format_tag), text);
            written = true;
        }
        ffi::lua_pop(state, 1);
        written
    }
}

unsafe fn write_collection(state: *mut lua_State, reply: &mut Reply, options: Options) -> bool {
    // SAFETY: guaranteed by the caller of `write`.
    unsafe {
        for name in [MAP, SET] {
            ffi::lua_pushvalue(state, name);
            ffi::lua_rawget(state, -2);
            if ffi::lua_type(state, -1) != ffi::LUA_TTABLE {
                ffi::lua_pop(state, 1);
                continue;
            }
            let mut len = 0;
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                ffi::lua_pop(state, 1);
                len += 1;
            }
            if name == MAP {
                reply.map(len)
            } else {
                reply.set(len)
            };
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                // Write a copy of the key; `lua_next` needs the original.
                ffi::lua_pushvalue(state, -2);
                write_value(state, reply, options);
                if name == MAP {
                    write_value(state, reply, options);
                } else {
                    ffi::lua_pop(state, 1);
                }
            }
            ffi::lua_pop(state, 1);
            return true;
        }
        false
    }
}
