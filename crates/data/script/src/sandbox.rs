//! The sandbox: the read-only environment of scripts.
//!
//! Lua 5.1 has no read-only tables, so each of ours is hidden behind an empty proxy whose metatable
//! forwards reads and rejects writes. Functions that bypass metatables are replaced with
//! proxy-aware versions (`builtins`). The real tables live in upvalues and metatables, out of reach
//! of scripts.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_void};

use mlua::Lua;
use mlua::ffi::{self, lua_CFunction, lua_State};

use crate::{api, builtins, failure, library, machine, result};

/// The static's address tags the metatables of protected tables; scripts cannot obtain it.
static PROXY_TAG: u8 = 0;

/// Lua registry references to the sandbox's functions and tables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RegistryRefs {
    pub(crate) entry: c_int,
    pub(crate) handler: c_int,
    pub(crate) describe: c_int,
    pub(crate) compile: c_int,
    pub(crate) load: c_int,
    /// The globals of library functions.
    pub(crate) function_globals: c_int,
    /// The metatable of those globals, and its `__index` tables for loading and running.
    functions_meta: c_int,
    load_time_globals: c_int,
    run_time_globals: c_int,
}

/// Lua globals exposed unchanged.
const UNCHANGED_GLOBALS: &[&CStr] = &[
    c"tostring",
    c"assert",
    c"tonumber",
    c"rawequal",
    c"getmetatable",
    c"type",
    c"select",
    c"ipairs",
    c"error",
    c"gcinfo",
    c"getfenv",
    c"_VERSION",
];
/// The exposed library tables, including Redis's.
const LIBRARIES: &[&CStr] = &[
    c"string",
    c"table",
    c"math",
    c"coroutine",
    c"cjson",
    c"cmsgpack",
    c"struct",
    c"bit",
    c"os",
    c"redis",
];

fn proxy_tag() -> *mut c_void {
    (&raw const PROXY_TAG).cast_mut().cast()
}

/// Whether the table at `index` is a read-only proxy.
///
/// # Safety
/// The state must be alive and have two free stack slots.
#[inline]
pub(crate) unsafe fn is_protected(state: *mut lua_State, index: c_int) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe {
        if ffi::lua_getmetatable(state, index) == 0 {
            return false;
        }
        ffi::lua_rawgeti_(state, -1, 1);
        let found = ffi::lua_touserdata(state, -1) == proxy_tag();
        ffi::lua_pop(state, 2);
        found
    }
}

/// Pushes the real table behind the proxy at `index`.
///
/// # Safety
/// As for [`is_protected`], which must have returned true.
pub(crate) unsafe fn push_proxy_target(state: *mut lua_State, index: c_int) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_getmetatable(state, index);
        ffi::lua_rawgeti_(state, -1, 2);
        ffi::lua_remove(state, -2);
    }
}

/// Replaces the table on top of the stack with a read-only proxy.
pub(crate) unsafe fn protect(state: *mut lua_State) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_createtable(state, 0, 0);
        ffi::lua_createtable(state, 2, 3);
        ffi::lua_pushlightuserdata(state, proxy_tag());
        ffi::lua_rawseti_(state, -2, 1);
        ffi::lua_pushvalue(state, -3);
        ffi::lua_rawseti_(state, -2, 2);
        ffi::lua_pushvalue(state, -3);
        ffi::lua_setfield(state, -2, c"__index".as_ptr());
        set_function(state, c"__newindex", builtins::reject_write);
        ffi::lua_pushboolean(state, 0);
        ffi::lua_setfield(state, -2, c"__metatable".as_ptr());
        ffi::lua_setmetatable(state, -2);
        ffi::lua_remove(state, -2);
    }
}

/// Sets a function in the table on top of the stack.
pub(crate) unsafe fn set_function(state: *mut lua_State, name: &CStr, function: lua_CFunction) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_pushcclosure(state, function, 0);
        ffi::lua_setfield(state, -2, name.as_ptr());
    }
}

unsafe fn create_ref(state: *mut lua_State) -> c_int {
    // SAFETY: the caller's state is in a protected call.
    unsafe { ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX) }
}

unsafe fn create_function_ref(state: *mut lua_State, function: lua_CFunction) -> c_int {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_pushcclosure(state, function, 0);
        create_ref(state)
    }
}

/// Creates the globals of a new state, and the Lua thread in which scripts run.
pub(crate) fn build(lua: &Lua) -> mlua::Result<(*mut lua_State, RegistryRefs)> {
    let globals = lua.globals();
    for (name, table) in crate::libraries::tables(lua)? {
        globals.raw_set(name, table)?;
    }
    let mut built = None;
    // SAFETY: mlua restores the stack; nothing in the closure needs dropping.
    unsafe { lua.exec_raw::<()>((), |state| built = Some(init_globals(state)))? };
    Ok(built.expect("the sandbox was built"))
}

unsafe fn init_globals(state: *mut lua_State) -> (*mut lua_State, RegistryRefs) {
    // SAFETY: mlua has protected the call.
    unsafe {
        builtins::replace(state);
        api::register(state);
        ffi::lua_createtable(state, 0, 40);
        let real = ffi::lua_gettop(state);
        for name in UNCHANGED_GLOBALS {
            ffi::lua_getfield(state, ffi::LUA_GLOBALSINDEX, name.as_ptr());
            ffi::lua_setfield(state, real, name.as_ptr());
        }
        for name in LIBRARIES {
            ffi::lua_getfield(state, ffi::LUA_GLOBALSINDEX, name.as_ptr());
            protect(state);
            if *name == c"redis" {
                ffi::lua_pushvalue(state, -1);
                ffi::lua_setfield(state, real, c"server".as_ptr());
            }
            ffi::lua_setfield(state, real, name.as_ptr());
        }
        builtins::add_globals(state, real);
        protect_string_metatable(state);
        // Library functions get the same globals, without `KEYS` and `ARGV`.
        ffi::lua_createtable(state, 0, 40);
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, real) != 0 {
            ffi::lua_pushvalue(state, -2);
            ffi::lua_insert(state, -2);
            ffi::lua_rawset(state, -4);
        }
        let (functions, functions_meta, running) = make_globals(state);
        library::push_globals(state);
        raise_on_missing_key(state);
        let loading = create_ref(state);

        ffi::lua_pushvalue(state, real);
        let (globals, _, _) = make_globals(state);
        let entry = {
            ffi::lua_pushvalue(state, real);
            push_names(state);
            ffi::lua_pushcclosure(state, machine::entry, result::NAMES.len() as c_int + 1);
            create_ref(state)
        };
        // The new thread inherits these globals, as does code compiled in it.
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, globals);
        ffi::lua_replace(state, ffi::LUA_GLOBALSINDEX);
        let thread = ffi::lua_newthread(state);
        create_ref(state);
        let refs = RegistryRefs {
            entry,
            handler: create_function_ref(state, failure::handler),
            describe: create_function_ref(state, failure::describe),
            compile: create_function_ref(state, failure::compile),
            load: create_function_ref(state, library::load),
            function_globals: functions,
            functions_meta,
            load_time_globals: loading,
            run_time_globals: running,
        };
        ffi::lua_settop(state, 0);
        (thread, refs)
    }
}

/// Pushes the strings in [`result::NAMES`].
pub(crate) unsafe fn push_names(state: *mut lua_State) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_checkstack(state, result::NAMES.len() as c_int + 2);
        for name in result::NAMES {
            ffi::lua_pushliteral(state, name);
        }
    }
}

/// Pops a table and turns it into read-only globals. Returns references to the proxy, its metatable
/// and the real table.
unsafe fn make_globals(state: *mut lua_State) -> (c_int, c_int, c_int) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        raise_on_missing_key(state);
        ffi::lua_pushvalue(state, -1);
        let real = create_ref(state);
        protect(state);
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, real);
        ffi::lua_pushvalue(state, -2);
        ffi::lua_setfield(state, -2, c"_G".as_ptr());
        ffi::lua_pop(state, 1);
        ffi::lua_getmetatable(state, -1);
        // `getmetatable` returns a table that is also read-only.
        ffi::lua_createtable(state, 0, 0);
        protect(state);
        ffi::lua_setfield(state, -2, c"__metatable".as_ptr());
        let meta = create_ref(state);
        (create_ref(state), meta, real)
    }
}

/// Makes reading a missing key of the table on top of the stack an error.
pub(crate) unsafe fn raise_on_missing_key(state: *mut lua_State) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        set_function(state, c"__index", builtins::unknown_global);
        ffi::lua_setmetatable(state, -2);
    }
}

/// Hides the metatable that all strings share.
unsafe fn protect_string_metatable(state: *mut lua_State) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_pushliteral(state, c"");
        ffi::lua_getmetatable(state, -1);
        ffi::lua_createtable(state, 0, 0);
        protect(state);
        ffi::lua_setfield(state, -2, c"__metatable".as_ptr());
        ffi::lua_pop(state, 2);
    }
}

/// Gives the function on top of the stack the library globals, switched to their load-time
/// contents.
pub(crate) unsafe fn begin_load(state: *mut lua_State, refs: RegistryRefs) {
    // SAFETY: the caller's state is in a protected call.
    unsafe {
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.function_globals);
        ffi::lua_setfenv(state, -2);
        set_index_table(state, refs, refs.load_time_globals);
    }
}

/// Restores the run-time globals after a library load, successful or not.
pub(crate) unsafe fn end_load(state: *mut lua_State, refs: RegistryRefs) {
    // SAFETY: setting an existing field does not allocate, so it cannot raise an error.
    unsafe { set_index_table(state, refs, refs.run_time_globals) };
}

unsafe fn set_index_table(state: *mut lua_State, refs: RegistryRefs, table: c_int) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.functions_meta);
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, table);
        ffi::lua_setfield(state, -2, c"__index".as_ptr());
        ffi::lua_pop(state, 1);
    }
}
