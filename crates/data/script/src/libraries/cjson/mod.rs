//! `cjson`: JSON, with the settings of lua-cjson 2.1.

mod decode;
mod encode;

use std::ffi::{CStr, c_int};

use super::stack::{self, Entry, Kind, Stack, UserdataHandle, function};

const FUNCTIONS: &[Entry] = &[
    (c"encode", function(encode::encode)),
    (c"decode", function(decode::decode)),
    (c"new", function(new)),
    (c"encode_sparse_array", function(encode_sparse_array)),
    (
        c"encode_max_depth",
        function(|stack| depth_setting(stack, |settings| &mut settings.encode_depth_max)),
    ),
    (
        c"decode_max_depth",
        function(|stack| depth_setting(stack, |settings| &mut settings.decode_depth_max)),
    ),
    (c"encode_number_precision", function(encode_number_precision)),
    (
        c"encode_keep_buffer",
        function(|stack| bool_setting(stack, |settings| &mut settings.keep_buffer)),
    ),
    (c"encode_invalid_numbers", function(encode_invalid_numbers)),
    (
        c"decode_invalid_numbers",
        function(|stack| bool_setting(stack, |settings| &mut settings.decode_invalid_numbers)),
    ),
    (
        c"decode_array_with_array_mt",
        function(|stack| bool_setting(stack, |settings| &mut settings.mark_arrays)),
    ),
];

/// Settings that a script can change. Each `cjson.new` instance has its own.
#[derive(Clone, Copy)]
struct Settings {
    /// Encode an excessively sparse array as an object instead of raising an error.
    sparse_convert: bool,
    /// An array is excessively sparse if its highest index exceeds this multiple of its element
    /// count. 0 disables the check.
    sparse_ratio: c_int,
    /// Arrays up to this length are never excessively sparse.
    sparse_safe: c_int,
    encode_depth_max: c_int,
    decode_depth_max: c_int,
    encode_invalid_numbers: InvalidNumbers,
    /// Whether NaN, infinity, hexadecimal numbers and leading zeros are read.
    decode_invalid_numbers: bool,
    /// Significant digits of a number.
    precision: c_int,
    /// Whether decoded arrays are marked, so that empty ones are re-encoded as arrays.
    mark_arrays: bool,
    /// Has no effect here: there is no buffer to keep.
    keep_buffer: bool,
}

/// The encoding of NaN and infinity.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InvalidNumbers {
    Refuse,
    Write,
    Null,
}

/// Default and maximum number of significant digits.
const PRECISION: c_int = 14;

const DEFAULTS: Settings = Settings {
    sparse_convert: false,
    sparse_ratio: 2,
    sparse_safe: 10,
    encode_depth_max: 1000,
    decode_depth_max: 1000,
    encode_invalid_numbers: InvalidNumbers::Refuse,
    decode_invalid_numbers: true,
    precision: PRECISION,
    mark_arrays: false,
    keep_buffer: true,
};

/// Upvalue index of the settings.
const SETTINGS: c_int = stack::upvalue_index(1);

/// Upvalue index of the guard: the metatable of the array metatable.
const GUARD: c_int = stack::upvalue_index(2);

/// The metatable field that marks a table as an array.
const IS_LIST: &CStr = c"__is_cjson_array";

/// Registry key of the shared `cjson` instance's settings.
const SHARED_SETTINGS: &CStr = c"cjson settings";

/// The settings of the `cjson` instance shared by an interpreter's scripts.
pub struct SharedSettings(UserdataHandle<Settings>);

impl SharedSettings {
    /// Looks up the settings in an interpreter that has the libraries loaded.
    ///
    /// # Errors
    /// If Lua is out of memory.
    pub fn of(lua: &mlua::Lua) -> mlua::Result<Self> {
        UserdataHandle::find(lua, |stack| stack.get_field(stack::REGISTRY, SHARED_SETTINGS))
            .map(Self)
    }

    /// Restores the defaults, so that settings do not leak between scripts. Cheap; call it between
    /// any two scripts.
    pub fn reset(&self) {
        self.0.set(DEFAULTS);
    }
}

/// Pushes the library that every script sees.
pub(super) fn push_shared_library(stack: Stack<'_>) {
    push_library(stack);
    stack.get_field(-1, c"encode");
    stack.push_upvalue(-1, 1);
    stack.set_field(stack::REGISTRY, SHARED_SETTINGS);
    stack.pop(1);
}

fn new(stack: Stack<'_>) -> c_int {
    push_library(stack);
    1
}

fn push_library(stack: Stack<'_>) {
    stack.push_table();
    stack.push_userdata(DEFAULTS);
    push_guard(stack);
    for (name, function) in FUNCTIONS {
        stack.push_copy(-2);
        stack.push_copy(-2);
        stack.push_function(*function, 2);
        stack.set_field(-4, name);
    }
    stack.pop(2);
    stack.push_null();
    stack.set_field(-2, c"null");
    stack.push_bytes(b"cjson");
    stack.set_field(-2, c"_NAME");
    stack.push_bytes(b"2.1.0");
    stack.set_field(-2, c"_VERSION");
}

/// Pushes the guard, which turns an empty metatable into a read-only array marker.
fn push_guard(stack: Stack<'_>) {
    stack.push_table();
    stack.push_table();
    stack.push_boolean(true);
    stack.set_field(-2, IS_LIST);
    stack.set_field(-2, c"__index");
    let refuse = function(|stack| stack.raise(format_args!("Attempt to modify a readonly table")));
    stack.push_function(refuse, 0);
    stack.set_field(-2, c"__newindex");
    stack.push_boolean(false);
    stack.set_field(-2, c"__metatable");
}

/// Returns the settings for a setter that takes up to `count` arguments.
fn settings_for(stack: Stack<'_>, count: c_int) -> Settings {
    if stack.top() > count {
        stack.raise_argument(count + 1, format_args!("found too many arguments"));
    }
    stack.set_top(count);
    stack.userdata(SETTINGS)
}

fn encode_sparse_array(stack: Stack<'_>) -> c_int {
    let mut settings = settings_for(stack, 3);
    // Apply one at a time: arguments before an invalid one still take effect.
    set_bool(stack, 1, &mut settings.sparse_convert);
    stack.set_userdata(SETTINGS, settings);
    set_integer(stack, 2, &mut settings.sparse_ratio, 0, c_int::MAX);
    stack.set_userdata(SETTINGS, settings);
    set_integer(stack, 3, &mut settings.sparse_safe, 0, c_int::MAX);
    stack.set_userdata(SETTINGS, settings);
    3
}

fn depth_setting(stack: Stack<'_>, field: fn(&mut Settings) -> &mut c_int) -> c_int {
    let mut settings = settings_for(stack, 1);
    set_integer(stack, 1, field(&mut settings), 1, c_int::MAX);
    stack.set_userdata(SETTINGS, settings);
    1
}

fn encode_number_precision(stack: Stack<'_>) -> c_int {
    let mut settings = settings_for(stack, 1);
    set_integer(stack, 1, &mut settings.precision, 1, PRECISION);
    stack.set_userdata(SETTINGS, settings);
    1
}

fn bool_setting(stack: Stack<'_>, field: fn(&mut Settings) -> &mut bool) -> c_int {
    let mut settings = settings_for(stack, 1);
    set_bool(stack, 1, field(&mut settings));
    stack.set_userdata(SETTINGS, settings);
    1
}

fn encode_invalid_numbers(stack: Stack<'_>) -> c_int {
    let mut settings = settings_for(stack, 1);
    match stack.kind(1) {
        Kind::Nil => {}
        Kind::Boolean if stack.is_truthy(1) => {
            settings.encode_invalid_numbers = InvalidNumbers::Write
        }
        Kind::Boolean => settings.encode_invalid_numbers = InvalidNumbers::Refuse,
        _ => {
            settings.encode_invalid_numbers = match stack.check_text(1) {
                b"off" => InvalidNumbers::Refuse,
                b"on" => InvalidNumbers::Write,
                b"null" => InvalidNumbers::Null,
                _ => raise_invalid_option(stack, 1),
            };
        }
    }
    match settings.encode_invalid_numbers {
        InvalidNumbers::Null => stack.push_bytes(b"null"),
        other => stack.push_boolean(other == InvalidNumbers::Write),
    }
    stack.set_userdata(SETTINGS, settings);
    1
}

/// Sets an integer from an argument unless it is nil, and pushes the resulting value.
fn set_integer(stack: Stack<'_>, argument: c_int, setting: &mut c_int, min: c_int, max: c_int) {
    if stack.kind(argument) != Kind::Nil {
        let value = stack.check_integer(argument) as c_int;
        if !(min..=max).contains(&value) {
            // Always reports argument 1, as lua-cjson does.
            stack.raise_argument(1, format_args!("expected integer between {min} and {max}"));
        }
        *setting = value;
    }
    stack.push_number((*setting).into());
}

/// Like [`set_integer`] for a boolean, which may also be "on" or "off".
fn set_bool(stack: Stack<'_>, argument: c_int, setting: &mut bool) {
    match stack.kind(argument) {
        Kind::Nil => {}
        Kind::Boolean => *setting = stack.is_truthy(argument),
        _ => {
            *setting = match stack.check_text(argument) {
                b"off" => false,
                b"on" => true,
                _ => raise_invalid_option(stack, argument),
            };
        }
    }
    stack.push_boolean(*setting);
}

fn raise_invalid_option(stack: Stack<'_>, argument: c_int) -> ! {
    let text = stack.check_text(argument);
    stack.raise_argument(argument, format_args!("invalid option '{}'", text.escape_ascii()))
}
