//! The `redis` table.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};
use std::io::Write;

use mlua::ffi::{self, lua_CFunction, lua_State};
use slotward_resp::{Args, DoubleText, Protocol, Span};

use crate::debugger::{self, Debugger};
use crate::host::PropagationTargets;
use crate::machine::{Shared, current, has_stack_headroom};
use crate::sandbox::{push_names, set_function};
use crate::text::Sha;
use crate::{failure, result};

/// The version reported to scripts; matches `INFO`.
const VERSION: &CStr = c"8.2.3";
const VERSION_NUMBER: f64 = 0x0008_0203 as f64;

const FUNCTIONS: &[(&CStr, lua_CFunction)] = &[
    (c"setresp", set_resp),
    (c"sha1hex", sha1_hex),
    (c"error_reply", error_reply),
    (c"status_reply", status_reply),
    (c"set_repl", set_repl),
    (c"acl_check_cmd", acl_check_command),
    (c"replicate_commands", replicate_commands),
    (c"breakpoint", breakpoint),
    (c"debug", debug),
];
const REPL_FLAGS: &[(&CStr, f64)] = &[
    (c"REPL_NONE", 0.0),
    (c"REPL_AOF", 1.0),
    (c"REPL_SLAVE", 2.0),
    (c"REPL_REPLICA", 2.0),
    (c"REPL_ALL", 3.0),
];
const LOG_LEVELS: &[(&CStr, f64)] =
    &[(c"LOG_DEBUG", 0.0), (c"LOG_VERBOSE", 1.0), (c"LOG_NOTICE", 2.0), (c"LOG_WARNING", 3.0)];

/// Registers the table as a global.
///
/// # Safety
/// Must run in a protected call, before any script.
pub(crate) unsafe fn register(state: *mut lua_State) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_createtable(state, 0, 32);
        for (name, function) in [(c"call", call as lua_CFunction), (c"pcall", pcall)] {
            // Placeholder for the globals upvalue, which only `entry` has.
            ffi::lua_pushnil(state);
            push_names(state);
            ffi::lua_pushcclosure(state, function, result::NAMES.len() as c_int + 1);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        for (name, function) in FUNCTIONS {
            set_function(state, name, *function);
        }
        set_numbers(state, REPL_FLAGS);
        add_load_time_api(state);
        ffi::lua_setfield(state, ffi::LUA_GLOBALSINDEX, c"redis".as_ptr());
    }
}

unsafe fn set_numbers(state: *mut lua_State, numbers: &[(&CStr, f64)]) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        for (name, number) in numbers {
            ffi::lua_pushnumber(state, *number);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
    }
}

/// Adds the part of the API that is available while a library loads to the table on top of the
/// stack.
///
/// # Safety
/// Same requirements as [`register`].
pub(crate) unsafe fn add_load_time_api(state: *mut lua_State) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        set_function(state, c"log", log);
        set_numbers(state, LOG_LEVELS);
        set_numbers(state, &[(c"REDIS_VERSION_NUM", VERSION_NUMBER)]);
        ffi::lua_pushliteral(state, VERSION);
        ffi::lua_setfield(state, -2, c"REDIS_VERSION".as_ptr());
    }
}

// The functions below are called by Lua. Their frames hold nothing that needs dropping when an
// error is raised.

/// `redis.call`: raises a command's error.
unsafe extern "C-unwind" fn call(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if run_command(state) {
            ffi::lua_error(state);
        }
        1
    }
}

/// `redis.pcall`: returns a command's error as a value.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        run_command(state);
        1
    }
}

/// Runs a command and pushes its reply. Returns whether the reply is an error.
unsafe fn run_command(state: *mut lua_State) -> bool {
    // SAFETY: see above.
    unsafe {
        let shared = current();
        if let Err(text) = collect_args(state, shared) {
            failure::push_error(state, text);
            return true;
        }
        if !has_stack_headroom() {
            failure::push_error(state, b"C stack overflow");
            return true;
        }
        // Free stack space for the reply.
        ffi::lua_settop(state, 0);
        Shared::call(shared);
        if (*shared).debugger.is_some() {
            log_command(shared);
        }
        let reply = std::ptr::from_ref((*shared).command_reply.as_bytes());
        result::push(state, &*reply);
        (*reply).first() == Some(&b'-')
    }
}

#[cold]
unsafe fn log_command(shared: *mut Shared) {
    // SAFETY: see above.
    unsafe {
        let Shared { debugger, text, spans, command_reply: reply, .. } = &mut *shared;
        if let Some(debugger) = debugger.as_deref_mut() {
            debugger.log_command(Args::new(text, spans), reply.as_bytes(), reply.protocol());
        }
    }
}

/// Collects the arguments of a command.
unsafe fn collect_args(state: *mut lua_State, shared: *mut Shared) -> Result<(), &'static [u8]> {
    // SAFETY: see above. Strings do not move, and numbers are not changed.
    unsafe {
        let Shared { text, spans, memory_bytes_max, .. } = &mut *shared;
        text.clear();
        spans.clear();
        let count = ffi::lua_gettop(state);
        if count == 0 {
            return Err(b"Please specify at least one argument for this redis lib call");
        }
        for index in 1..=count {
            let start = text.len();
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let bytes = ffi::lua_tolstring(state, index, &raw mut len);
                    text.extend_from_slice(std::slice::from_raw_parts(bytes.cast(), len));
                }
                ffi::LUA_TNUMBER => write_number(text, ffi::lua_tonumber(state, index)),
                _ => return Err(b"Lua redis lib command arguments must be strings or integers"),
            }
            if text.len() > (*memory_bytes_max).min(u32::MAX as usize) {
                return Err(b"Lua redis lib command arguments are too long for 'script-memory-limit' or 'maxmemory'");
            }
            spans.push(Span { start: start as u32, len: (text.len() - start) as u32 });
        }
        Ok(())
    }
}

/// Formats a number as Redis does for command arguments.
pub(crate) fn write_number(text: &mut Vec<u8>, number: f64) {
    text.extend_from_slice(DoubleText::new(number).as_bytes());
}

unsafe extern "C-unwind" fn set_resp(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            failure::raise(state, b"redis.setresp() requires one argument.");
        }
        let protocol = match ffi::lua_tonumber(state, 1) as i64 {
            2 => Protocol::Resp2,
            3 => Protocol::Resp3,
            _ => failure::raise(state, b"RESP version must be 2 or 3."),
        };
        (*current()).command_reply.set_protocol(protocol);
        0
    }
}

unsafe extern "C-unwind" fn sha1_hex(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            failure::raise(state, b"wrong number of arguments");
        }
        let mut len = 0;
        let text = ffi::lua_tolstring(state, 1, &raw mut len);
        let text =
            if text.is_null() { &[] } else { std::slice::from_raw_parts(text.cast::<u8>(), len) };
        let sha = Sha::of(text);
        ffi::lua_pushlstring_(state, sha.as_bytes().as_ptr().cast(), sha.as_bytes().len());
        1
    }
}

unsafe fn has_single_string_arg(state: *mut lua_State) -> bool {
    // SAFETY: see above.
    unsafe { ffi::lua_gettop(state) == 1 && ffi::lua_type(state, 1) == ffi::LUA_TSTRING }
}

const WRONG_ARGS_ERROR: &[u8] = b"wrong number or type of arguments";

unsafe extern "C-unwind" fn error_reply(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if !has_single_string_arg(state) {
            failure::push_error(state, WRONG_ARGS_ERROR);
            return 1;
        }
        let mut len = 0;
        let text = ffi::lua_tolstring(state, 1, &raw mut len);
        let text = std::slice::from_raw_parts(text.cast::<u8>(), len);
        failure::push_error_reply(state, text.strip_prefix(b"-").unwrap_or(text));
        1
    }
}

unsafe extern "C-unwind" fn status_reply(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if !has_single_string_arg(state) {
            failure::push_error(state, WRONG_ARGS_ERROR);
            return 1;
        }
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_setfield(state, -2, c"ok".as_ptr());
        1
    }
}

unsafe extern "C-unwind" fn set_repl(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            failure::raise(state, b"redis.set_repl() requires one argument.");
        }
        let number = ffi::lua_tonumber(state, 1) as i64;
        if !(0..=3).contains(&number) {
            failure::raise(
                state,
                b"Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
            );
        }
        Shared::host(current()).set_propagation(PropagationTargets {
            aof: number & 1 != 0,
            replicas: number & 2 != 0,
        });
        0
    }
}

unsafe extern "C-unwind" fn acl_check_command(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let shared = current();
        if let Err(text) = collect_args(state, shared) {
            failure::raise(state, text);
        }
        let argv = Args::new(&(*shared).text, &(*shared).spans);
        match Shared::host(shared).allows(argv) {
            Some(allowed) => ffi::lua_pushboolean(state, allowed.into()),
            None => failure::raise(state, b"Invalid command passed to redis.acl_check_cmd()"),
        }
        1
    }
}

unsafe extern "C-unwind" fn replicate_commands(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe { ffi::lua_pushboolean(state, 1) };
    1
}

/// `redis.breakpoint`: stops at the next line. Returns whether a debugger is attached.
unsafe extern "C-unwind" fn breakpoint(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let debugger = (*current()).debugger.as_deref_mut();
        ffi::lua_pushboolean(state, debugger.map(Debugger::request_break).is_some().into());
    }
    1
}

unsafe extern "C-unwind" fn debug(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if let Some(debugger) = (*current()).debugger.as_deref_mut() {
            debugger::log_values(state, debugger);
        }
    }
    0
}

unsafe extern "C-unwind" fn log(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let count = ffi::lua_gettop(state);
        if count < 2 {
            failure::raise(state, b"redis.log() requires two arguments or more.");
        }
        if ffi::lua_isnumber(state, 1) == 0 {
            failure::raise(state, b"First argument must be a number (log level).");
        }
        let level = ffi::lua_tonumber(state, 1) as i64;
        if !(0..=3).contains(&level) {
            failure::raise(state, b"Invalid debug level.");
        }
        let shared = current();
        (*shared).text.clear();
        for index in 2..=count {
            let text = &mut (*shared).text;
            if text.len() > (*shared).memory_bytes_max {
                break;
            }
            if index > 2 {
                text.push(b' ');
            }
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let bytes = ffi::lua_tolstring(state, index, &raw mut len);
                    text.extend_from_slice(std::slice::from_raw_parts(bytes.cast(), len));
                }
                // Writing into memory cannot fail.
                ffi::LUA_TNUMBER => drop(write!(text, "{}", ffi::lua_tonumber(state, index))),
                _ => {}
            }
        }
        Shared::host(shared).log(level as u8, &(*shared).text);
        0
    }
}
