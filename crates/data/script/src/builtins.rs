//! Replacements for Lua builtins that bypass metatables or would let a Lua 5.1 script crash the
//! process.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use mlua::ffi::{self, lua_CFunction, lua_State};

use crate::failure::{load as load_text, raise_string};
use crate::machine::{current, has_stack_headroom};
use crate::sandbox::{is_protected, push_proxy_target, set_function};

const READ_ONLY_ERROR: &[u8] = b"Attempt to modify a readonly table";
/// Maximum source size: the Lua 5.1 compiler uses 31-bit counters.
const CODE_BYTES_MAX: usize = 64 << 20;

/// Library functions that are wrapped with a check.
const CHECKED_FUNCTIONS: &[(&CStr, &CStr, lua_CFunction)] = &[
    (c"table", c"insert", checked_table_write),
    (c"table", c"remove", checked_table_write),
    (c"table", c"sort", checked_table_write),
    (c"table", c"setn", checked_table_write),
    (c"string", c"rep", checked_rep),
    (c"coroutine", c"resume", checked_resume),
    (c"coroutine", c"wrap", wrap),
];

/// Replaces functions in Lua's standard library tables.
///
/// # Safety
/// Must run in a protected call, before any script.
pub(crate) unsafe fn replace(state: *mut lua_State) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        for (table, name, check) in CHECKED_FUNCTIONS {
            ffi::lua_getfield(state, ffi::LUA_GLOBALSINDEX, table.as_ptr());
            ffi::lua_getfield(state, -1, name.as_ptr());
            ffi::lua_pushcclosure(state, *check, 1);
            ffi::lua_setfield(state, -2, name.as_ptr());
            ffi::lua_pop(state, 1);
        }
        ffi::lua_getfield(state, ffi::LUA_GLOBALSINDEX, c"math".as_ptr());
        set_function(state, c"random", random);
        set_function(state, c"randomseed", random_seed);
        ffi::lua_pop(state, 1);
        ffi::lua_createtable(state, 0, 1);
        set_function(state, c"clock", clock);
        ffi::lua_setfield(state, ffi::LUA_GLOBALSINDEX, c"os".as_ptr());
    }
}

/// Adds the replacement globals to the table at `index`.
///
/// # Safety
/// Must run in a protected call, before any script.
pub(crate) unsafe fn add_globals(state: *mut lua_State, index: c_int) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_pushvalue(state, index);
        for (name, function) in [
            (c"pcall", pcall as lua_CFunction),
            (c"xpcall", xpcall),
            (c"next", next),
            (c"pairs", pairs),
            (c"rawget", raw_get),
            (c"rawset", raw_set),
            (c"setmetatable", set_metatable),
            (c"loadstring", load_string),
            (c"load", load),
            (c"collectgarbage", collect_garbage),
        ] {
            set_function(state, name, function);
        }
        for (name, check) in
            [(c"unpack", checked_unpack as lua_CFunction), (c"setfenv", checked_setfenv)]
        {
            ffi::lua_getfield(state, ffi::LUA_GLOBALSINDEX, name.as_ptr());
            ffi::lua_pushcclosure(state, check, 1);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        ffi::lua_pop(state, 1);
    }
}

/// Delegates to the original function, as if it had been called directly.
unsafe fn call_original(state: *mut lua_State) -> c_int {
    // SAFETY: Lua called us with the original's arguments; the upvalue is a C function without
    // upvalues.
    unsafe {
        let original = ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1));
        original.expect("the upvalue is a C function")(state)
    }
}

// The functions below are called by Lua. Their frames hold nothing that needs dropping.

pub(crate) unsafe extern "C-unwind" fn reject_write(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe { raise_string(state, READ_ONLY_ERROR) }
}

pub(crate) unsafe extern "C-unwind" fn unknown_global(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_where(state, 1);
        ffi::lua_pushliteral(state, c"Script attempted to access nonexistent global variable '");
        match ffi::lua_type(state, 2) {
            ffi::LUA_TSTRING | ffi::LUA_TNUMBER => ffi::lua_pushvalue(state, 2),
            other => ffi::lua_pushstring_(state, ffi::lua_typename(state, other)),
        }
        ffi::lua_pushliteral(state, c"'");
        ffi::lua_concat(state, 4);
        ffi::lua_error(state)
    }
}

/// Like `pcall`, but returns a command error as a string, as Redis did before version 7.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checkany(state, 1);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET, 0);
        if status != ffi::LUA_OK && ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
            ffi::lua_pushliteral(state, c"err");
            ffi::lua_rawget(state, -2);
            if ffi::lua_isstring(state, -1) != 0 {
                ffi::lua_replace(state, -2);
            } else {
                ffi::lua_pop(state, 1);
            }
        }
        if ffi::lua_checkstack(state, 1) == 0 {
            ffi::lua_settop(state, 0);
            ffi::lua_pushboolean(state, 0);
            ffi::lua_pushliteral(state, c"stack overflow");
            return 2;
        }
        ffi::lua_pushboolean(state, (status == ffi::LUA_OK).into());
        ffi::lua_insert(state, 1);
        ffi::lua_gettop(state)
    }
}

/// Like `xpcall`, but calls the handler after unwinding. Lua calls it at the error site, where it
/// could not be killed if the error came from our hook.
unsafe extern "C-unwind" fn xpcall(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checkany(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, 1);
        if ffi::lua_pcall(state, 0, ffi::LUA_MULTRET, 0) == ffi::LUA_OK {
            ffi::lua_pushboolean(state, 1);
            ffi::lua_replace(state, 2);
            return ffi::lua_gettop(state) - 1;
        }
        ffi::lua_pushvalue(state, 2);
        ffi::lua_insert(state, -2);
        ffi::lua_pcall(state, 1, 1, 0);
        ffi::lua_pushboolean(state, 0);
        ffi::lua_insert(state, -2);
        2
    }
}

unsafe extern "C-unwind" fn next(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_settop(state, 2);
        if is_protected(state, 1) {
            push_proxy_target(state, 1);
            ffi::lua_replace(state, 1);
        }
        if ffi::lua_next(state, 1) != 0 {
            return 2;
        }
        ffi::lua_pushnil(state);
        1
    }
}

unsafe extern "C-unwind" fn pairs(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_pushcclosure(state, next, 0);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_pushnil(state);
        3
    }
}

unsafe extern "C-unwind" fn raw_get(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::luaL_checkany(state, 2);
        ffi::lua_settop(state, 2);
        if is_protected(state, 1) {
            push_proxy_target(state, 1);
            ffi::lua_replace(state, 1);
        }
        ffi::lua_rawget(state, 1);
        1
    }
}

unsafe extern "C-unwind" fn raw_set(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::luaL_checkany(state, 2);
        ffi::luaL_checkany(state, 3);
        ffi::lua_settop(state, 3);
        if is_protected(state, 1) {
            raise_string(state, READ_ONLY_ERROR);
        }
        ffi::lua_rawset(state, 1);
        1
    }
}

unsafe extern "C-unwind" fn set_metatable(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        if !matches!(ffi::lua_type(state, 2), ffi::LUA_TNIL | ffi::LUA_TTABLE) {
            ffi::luaL_argerror(state, 2, c"nil or table expected".as_ptr());
        }
        if is_protected(state, 1) {
            raise_string(state, READ_ONLY_ERROR);
        }
        if ffi::luaL_getmetafield_(state, 1, c"__metatable".as_ptr()) != 0 {
            raise_string(state, b"cannot change a protected metatable");
        }
        ffi::lua_settop(state, 2);
        ffi::lua_setmetatable(state, 1);
        1
    }
}

unsafe extern "C-unwind" fn checked_table_write(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if ffi::lua_type(state, 1) == ffi::LUA_TTABLE && is_protected(state, 1) {
            raise_string(state, READ_ONLY_ERROR);
        }
        call_original(state)
    }
}

/// Short-circuits `string.rep` for the empty string; Lua would loop for the full count.
unsafe extern "C-unwind" fn checked_rep(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if ffi::lua_type(state, 1) == ffi::LUA_TSTRING && ffi::lua_objlen(state, 1) == 0 {
            ffi::luaL_checknumber(state, 2);
            ffi::lua_pushvalue(state, 1);
            return 1;
        }
        call_original(state)
    }
}

/// Checks the native stack, because Lua 5.1 tracks call depth per coroutine.
unsafe extern "C-unwind" fn checked_resume(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        if !has_stack_headroom() {
            raise_string(state, b"C stack overflow");
        }
        call_original(state)
    }
}

unsafe extern "C-unwind" fn wrap(state: *mut lua_State) -> c_int {
    // SAFETY: see above. The closure returned by the original has the coroutine as its only
    // upvalue.
    unsafe {
        call_original(state);
        ffi::lua_getupvalue(state, -1, 1);
        let resume = ffi::lua_tocfunction(state, -2).expect("coroutine.wrap returns a C function");
        ffi::lua_pushlightuserdata(state, resume as *mut _);
        ffi::lua_pushcclosure(state, resume_wrapped, 2);
        1
    }
}

unsafe extern "C-unwind" fn resume_wrapped(state: *mut lua_State) -> c_int {
    // SAFETY: see above, and `wrap`: the second upvalue is the function that expects the first.
    unsafe {
        if !has_stack_headroom() {
            raise_string(state, b"C stack overflow");
        }
        let resume = ffi::lua_touserdata(state, ffi::lua_upvalueindex(2));
        std::mem::transmute::<*mut std::ffi::c_void, lua_CFunction>(resume)(state)
    }
}

/// Guards `unpack`, whose 32-bit result count can overflow.
unsafe extern "C-unwind" fn checked_unpack(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let first = ffi::luaL_optnumber(state, 2, 1.0);
        let last = match ffi::lua_type(state, 3) {
            ffi::LUA_TNIL | ffi::LUA_TNONE => ffi::lua_objlen(state, 1) as f64,
            _ => ffi::luaL_checknumber(state, 3),
        };
        let fits_i32 = |number: f64| (f64::from(i32::MIN)..f64::from(i32::MAX)).contains(&number);
        if !fits_i32(first) || !fits_i32(last) || last - first >= 8000.0 {
            raise_string(state, b"too many results to unpack");
        }
        call_original(state)
    }
}

unsafe extern "C-unwind" fn checked_setfenv(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        // Level 0 is the global environment shared by all scripts.
        if ffi::lua_type(state, 1) == ffi::LUA_TNUMBER && ffi::lua_tonumber(state, 1) < 1.0 {
            raise_string(state, READ_ONLY_ERROR);
        }
        (*current()).has_called_setfenv = true;
        call_original(state)
    }
}

unsafe extern "C-unwind" fn collect_garbage(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let option = ffi::luaL_optlstring(state, 1, c"collect".as_ptr(), std::ptr::null_mut());
        let number = match CStr::from_ptr(option).to_bytes() {
            b"collect" => ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0).into(),
            b"count" => {
                let rest = f64::from(ffi::lua_gc(state, ffi::LUA_GCCOUNTB, 0)) / 1024.0;
                f64::from(ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0)) + rest
            }
            // Scripts may not tune the shared garbage collector.
            _ => 0.0,
        };
        ffi::lua_pushnumber(state, number);
        1
    }
}

/// Compiles the source on top of the stack as `name`. On failure, returns `nil` and the error
/// message.
unsafe fn compile(state: *mut lua_State, name: &CStr) -> c_int {
    // SAFETY: see above. The text stays on the stack.
    unsafe {
        let mut len = 0;
        let code = ffi::lua_tolstring(state, -1, &raw mut len);
        ffi::lua_pushcclosure(state, compile_protected, 0);
        if len > CODE_BYTES_MAX || !has_stack_headroom() {
            ffi::lua_pushnil(state);
            ffi::lua_pushliteral(state, c"code too large");
            return 2;
        }
        let code = std::slice::from_raw_parts(code.cast::<u8>(), len);
        ffi::lua_pushlightuserdata(state, (&raw const code).cast_mut().cast());
        ffi::lua_pushlightuserdata(state, name.as_ptr().cast_mut().cast());
        if ffi::lua_pcall(state, 2, 1, 0) == ffi::LUA_OK {
            return 1;
        }
        ffi::lua_pushnil(state);
        ffi::lua_insert(state, -2);
        2
    }
}

unsafe extern "C-unwind" fn compile_protected(state: *mut lua_State) -> c_int {
    // SAFETY: the caller, `compile`, keeps both pointers valid.
    unsafe {
        let code = *ffi::lua_touserdata(state, 1).cast::<&[u8]>();
        load_text(state, code, CStr::from_ptr(ffi::lua_touserdata(state, 2).cast()));
        1
    }
}

unsafe extern "C-unwind" fn load_string(state: *mut lua_State) -> c_int {
    // SAFETY: see above. The name is an argument, and stays on the stack.
    unsafe {
        ffi::luaL_checklstring(state, 1, std::ptr::null_mut());
        let code = ffi::lua_tolstring(state, 1, std::ptr::null_mut());
        let name = ffi::luaL_optlstring(state, 2, code, std::ptr::null_mut());
        ffi::lua_pushvalue(state, 1);
        compile(state, CStr::from_ptr(name))
    }
}

/// Concatenates all chunks first: running Lua code during compilation is unsafe in Lua 5.1.
unsafe extern "C-unwind" fn load(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TFUNCTION);
        let name = ffi::luaL_optlstring(state, 2, c"=(load)".as_ptr(), std::ptr::null_mut());
        ffi::lua_settop(state, 2);
        ffi::lua_pushliteral(state, c"");
        loop {
            ffi::lua_pushvalue(state, 1);
            ffi::lua_call(state, 0, 1);
            match ffi::lua_type(state, -1) {
                ffi::LUA_TNIL => break,
                ffi::LUA_TSTRING if ffi::lua_objlen(state, -1) == 0 => break,
                ffi::LUA_TSTRING => ffi::lua_concat(state, 2),
                _ => raise_string(state, b"reader function must return a string"),
            }
            if ffi::lua_objlen(state, -1) > CODE_BYTES_MAX {
                raise_string(state, b"code too large");
            }
        }
        ffi::lua_pop(state, 1);
        compile(state, CStr::from_ptr(name))
    }
}

unsafe extern "C-unwind" fn clock(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let seconds = crate::machine::Shared::host(current()).cpu_seconds();
        ffi::lua_pushnumber(state, seconds);
        1
    }
}

/// The `lrand48` generator: a given seed yields the same sequence as in Redis, on every platform.
unsafe fn next_random() -> f64 {
    const MAX: u64 = i32::MAX as u64;
    // SAFETY: a script is running.
    let random = unsafe { &mut (*current()).rng_state };
    *random = random.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & 0xffff_ffff_ffff;
    ((*random >> 17) % MAX) as f64 / MAX as f64
}

unsafe extern "C-unwind" fn random(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let random = next_random();
        let bound = |index| ffi::luaL_checknumber(state, index) as i32;
        let (low, high) = match ffi::lua_gettop(state) {
            0 => {
                ffi::lua_pushnumber(state, random);
                return 1;
            }
            1 => (1, bound(1)),
            2 => (bound(1), bound(2)),
            _ => raise_string(state, b"wrong number of arguments"),
        };
        if low > high {
            let arg = ffi::lua_gettop(state);
            ffi::luaL_argerror(state, arg, c"interval is empty".as_ptr());
        }
        let count = f64::from(high) - f64::from(low) + 1.0;
        ffi::lua_pushnumber(state, (random * count).floor() + f64::from(low));
        1
    }
}

unsafe extern "C-unwind" fn random_seed(state: *mut lua_State) -> c_int {
    // SAFETY: see above.
    unsafe {
        let seed = ffi::luaL_checknumber(state, 1) as i64 as u32;
        (*current()).rng_state = u64::from(seed) << 16 | 0x330e;
        0
    }
}
