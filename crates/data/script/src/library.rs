//! Function libraries: shebang parsing and function registration.
#![allow(unsafe_code)]

use std::ffi::c_int;

use mlua::ffi::{self, lua_State};

use crate::machine::{Job, current};
use crate::text::{ScriptFlags, words};
use crate::{api, failure, sandbox};

const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must \
                        be at least one character long";

const NOT_A_TABLE: &str = "calling redis.register_function with a single argument is only applicable to \
                           Lua table (representing named arguments).";
const BAD_FUNCTION_NAME: &str =
    "function_name argument given to redis.register_function must be a string";
const BAD_DESCRIPTION: &str =
    "description argument given to redis.register_function must be a string";
const BAD_CALLBACK: &str = "callback argument given to redis.register_function must be a function";
const BAD_FLAGS: &str =
    "flags argument to redis.register_function must be a table representing function flags";

/// A function that a library has registered, in the interpreter that loaded it.
#[derive(Debug)]
pub struct LoadedFunction {
    /// The function's name.
    pub name: Vec<u8>,
    /// The optional description.
    pub description: Option<Vec<u8>>,
    /// The declared flags.
    pub flags: ScriptFlags,
    /// The function's reference in the Lua registry.
    pub(crate) registry_ref: c_int,
}

/// The functions of a library in an interpreter.
#[derive(Debug)]
pub(crate) struct LoadedLibrary {
    /// Sorted by name.
    functions: Vec<LoadedFunction>,
}

impl LoadedLibrary {
    pub(crate) fn new(mut functions: Vec<LoadedFunction>) -> LoadedLibrary {
        functions.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        LoadedLibrary { functions }
    }

    pub(crate) fn all(&self) -> &[LoadedFunction] {
        &self.functions
    }

    pub(crate) fn function(&self, name: &[u8]) -> Option<c_int> {
        let at = self.functions.binary_search_by(|function| (*function.name).cmp(name)).ok()?;
        Some(self.functions[at].registry_ref)
    }
}

/// Parses the shebang. Returns the library name and the offset where the code starts.
///
/// # Errors
/// Returns the error message for the client if the shebang is invalid.
pub fn library_name(text: &[u8]) -> Result<(String, usize), String> {
    if !text.starts_with(b"#!") {
        return Err("Missing library metadata".into());
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid library metadata")?;
    let words = words(&text[..end]).ok_or("Invalid library metadata")?;
    let (engine, words) = words.split_first().ok_or("Invalid library metadata")?;
    let engine = engine.get(2..).unwrap_or_default();
    let mut name = None;
    for word in words {
        match word.split_at_checked(5) {
            Some((key, value)) if key.eq_ignore_ascii_case(b"name=") => {
                if name.replace(value).is_some() {
                    return Err(
                        "Invalid metadata value, name argument was given multiple times".into()
                    );
                }
            }
            _ => {
                let shown = String::from_utf8_lossy(word);
                return Err(format!("Invalid metadata value given: {shown}"));
            }
        }
    }
    let name = name.ok_or("Library name was not given")?;
    if !is_valid_name(name) {
        return Err(BAD_NAME.into());
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("Engine '{}' not found", String::from_utf8_lossy(engine)));
    }
    Ok((String::from_utf8_lossy(name).into_owned(), end))
}

fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Pushes the globals that are available while a library loads.
///
/// # Safety
/// Must run in a protected call, before any script.
pub(crate) unsafe fn push_globals(state: *mut lua_State) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        ffi::lua_createtable(state, 0, 2);
        ffi::lua_createtable(state, 0, 10);
        sandbox::set_function(state, c"register_function", register);
        api::add_load_time_api(state);
        sandbox::raise_on_missing_key(state);
        sandbox::protect(state);
        ffi::lua_pushvalue(state, -1);
        ffi::lua_setfield(state, -3, c"server".as_ptr());
        ffi::lua_setfield(state, -2, c"redis".as_ptr());
    }
}

/// Runs the code of a library, which registers its functions.
pub(crate) unsafe extern "C-unwind" fn load(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it as the job; nothing is owned here.
    unsafe {
        let shared = current();
        let Job::Load(code) = (*shared).job else { return 0 };
        (*shared).is_compiling = true;
        failure::load(state, &*code, c"@user_function");
        (*shared).is_compiling = false;
        sandbox::begin_load(state, (*shared).refs);
        ffi::lua_call(state, 0, 0);
        0
    }
}

/// The parsed arguments of `redis.register_function`. The strings live on the Lua stack.
#[derive(Clone, Copy)]
struct Registration {
    name: Option<*const [u8]>,
    description: Option<*const [u8]>,
    flags: ScriptFlags,
    has_function: bool,
}

/// `redis.register_function`: takes a name and a function, or a table of named arguments.
unsafe extern "C-unwind" fn register(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it. Errors are raised and references taken before anything is owned here.
    unsafe {
        let shared = current();
        if (*shared).pending_functions.is_none() {
            failure::raise(
                state,
                b"redis.register_function can only be called on FUNCTION LOAD command",
            );
        }
        let registration = match ffi::lua_gettop(state) {
            1 => parse_named(state),
            2 => parse_positional(state),
            _ => Err("wrong number of arguments to redis.register_function"),
        };
        let registration = match registration {
            Ok(registration) => registration,
            Err(text) => failure::raise(state, text.as_bytes()),
        };
        let name = &*registration.name.expect("the name was checked");
        if !is_valid_name(name) {
            failure::raise(state, BAD_NAME.as_bytes());
        }
        let registered = (*shared).pending_functions.as_ref().expect("a library is loading");
        if registered.iter().any(|function| function.name == name) {
            failure::raise(state, b"Function already exists in the library");
        }
        let function = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        let function = LoadedFunction {
            name: name.to_vec(),
            description: registration.description.map(|text| (*text).to_vec()),
            flags: registration.flags,
            registry_ref: function,
        };
        (*shared).pending_functions.as_mut().expect("a library is loading").push(function);
        0
    }
}

unsafe fn text(state: *mut lua_State, index: c_int) -> Option<*const [u8]> {
    // SAFETY: Lua strings do not move, and stay alive while reachable from the stack.
    unsafe {
        let mut len = 0;
        let text = (ffi::lua_isstring(state, index) != 0)
            .then(|| ffi::lua_tolstring(state, index, &raw mut len))?;
        Some(std::ptr::slice_from_raw_parts(text.cast(), len))
    }
}

unsafe fn parse_positional(state: *mut lua_State) -> Result<Registration, &'static str> {
    // SAFETY: as for `register`.
    unsafe {
        let name = text(state, 1);
        if name.is_none() {
            return Err("first argument to redis.register_function must be a string");
        }
        if ffi::lua_type(state, 2) != ffi::LUA_TFUNCTION {
            return Err("second argument to redis.register_function must be a function");
        }
        Ok(Registration { name, description: None, flags: ScriptFlags::NONE, has_function: true })
    }
}

/// The accepted named arguments.
const NAMED_ARGS: [&[u8]; 4] = [b"function_name", b"description", b"callback", b"flags"];

/// Leaves the function on top of the stack.
unsafe fn parse_named(state: *mut lua_State) -> Result<Registration, &'static str> {
    // SAFETY: as for `register`.
    unsafe {
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE {
            return Err(NOT_A_TABLE);
        }
        let mut registration = Registration {
            name: None,
            description: None,
            flags: ScriptFlags::NONE,
            has_function: false,
        };
        // Stack slots for the strings, which may be converted numbers, and for the function.
        ffi::lua_settop(state, 4);
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, 1) != 0 {
            if ffi::lua_type(state, -2) != ffi::LUA_TSTRING {
                return Err("named argument key given to redis.register_function is not a string");
            }
            let key = text(state, -2).expect("the key is a string");
            match NAMED_ARGS.iter().position(|name| (*key).eq_ignore_ascii_case(name)) {
                Some(0) => {
                    registration.name = text(state, -1);
                    ffi::lua_replace(state, 2);
                    if registration.name.is_none() {
                        return Err(BAD_FUNCTION_NAME);
                    }
                }
                Some(1) => {
                    registration.description = text(state, -1);
                    ffi::lua_replace(state, 3);
                    if registration.description.is_none() {
                        return Err(BAD_DESCRIPTION);
                    }
                }
                Some(2) => {
                    if ffi::lua_type(state, -1) != ffi::LUA_TFUNCTION {
                        return Err(BAD_CALLBACK);
                    }
                    ffi::lua_replace(state, 4);
                    registration.has_function = true;
                }
                Some(3) => {
                    if ffi::lua_type(state, -1) != ffi::LUA_TTABLE {
                        return Err(BAD_FLAGS);
                    }
                    registration.flags = flags(state).ok_or("unknown flag given")?;
                    ffi::lua_pop(state, 1);
                }
                _ => return Err("unknown argument given to redis.register_function"),
            }
        }
        if registration.name.is_none() {
            return Err("redis.register_function must get a function name argument");
        }
        if !registration.has_function {
            return Err("redis.register_function must get a callback argument");
        }
        ffi::lua_settop(state, 4);
        Ok(registration)
    }
}

/// The flags that the table on top of the stack lists.
unsafe fn flags(state: *mut lua_State) -> Option<ScriptFlags> {
    // SAFETY: as for `register`.
    unsafe {
        let mut flags = ScriptFlags::NONE;
        for index in 1.. {
            ffi::lua_rawgeti_(state, -1, index);
            if ffi::lua_type(state, -1) == ffi::LUA_TNIL {
                ffi::lua_pop(state, 1);
                break;
            }
            let name = text(state, -1)?;
            let flag = ScriptFlags::by_name(&*name);
            ffi::lua_pop(state, 1);
            flags = flags.union(flag?);
        }
        Some(flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_names_the_library() {
        for (why, text, want) in [
            ("a name", "#!lua name=test\nx", Ok("test")),
            ("in quotes", "#!lua name=\"test\"\nx", Ok("test")),
            ("quotes that do not match", "#!lua name=\"test\nx", Err("Invalid library metadata")),
            ("in capitals", "#!LUA NAME=Test_1 \nx", Ok("Test_1")),
            ("nothing", "return 1", Err("Missing library metadata")),
            ("no line break", "#!lua name=x", Err("Invalid library metadata")),
            ("no name", "#!lua\n", Err("Library name was not given")),
            ("a bad name", "#!lua name=a-b\n", Err(BAD_NAME)),
            ("no engine", "#! name=test\n", Err("Engine '' not found")),
            ("neither", "#!\n", Err("Library name was not given")),
            ("another engine", "#!bad name=test\n", Err("Engine 'bad' not found")),
            (
                "something else",
                "#!lua name=a foo=bar\n",
                Err("Invalid metadata value given: foo=bar"),
            ),
            (
                "two names",
                "#!lua name=a name=b\n",
                Err("Invalid metadata value, name argument was given multiple times"),
            ),
        ] {
            let got = library_name(text.as_bytes()).map(|(name, _)| name);
            assert_eq!(got, want.map(str::to_owned).map_err(str::to_owned), "{why}");
        }
    }
}
