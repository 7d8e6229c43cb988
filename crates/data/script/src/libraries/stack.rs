//! A wrapper around the Lua C API for the libraries. All of their unsafe code is here.
//!
//! A Lua error is a `longjmp`: it exits the running C function and skips Rust destructors. Any
//! function here that allocates may raise one ("not enough memory").
//!
//! **Invariant:** library function frames own no heap memory: no `Vec`, `String` or `Box`. Growable
//! data uses a [`Buffer`], whose memory Lua owns: it counts against the script's limit, and a
//! `longjmp` leaks nothing. A test checks the sources for this.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int};
use std::fmt;
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::ptr::{self, NonNull};

use mlua::{ffi, lua_CFunction, lua_State};

/// Maximum size of a [`Buffer`]: the longest string that a command accepts.
///
/// Without a limit, a few tables with shared subtables could expand to output of any size.
const BUFFER_BYTES_MAX: usize = if cfg!(test) { 4 << 20 } else { 512 << 20 };

/// The Lua registry, which scripts cannot access.
pub(super) const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// The table of global variables.
pub(super) const GLOBALS: c_int = ffi::LUA_GLOBALSINDEX;

/// Returns the pseudo-index of the running function's `count`th upvalue.
pub(super) const fn upvalue_index(count: c_int) -> c_int {
    ffi::lua_upvalueindex(count)
}

/// The type of a Lua value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    None,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Other,
}

/// The Lua stack of a running library function: its arguments, from index 1, then pushed values.
///
/// Negative indexes count from the top. As in C, the caller must reserve stack space before pushing
/// (a function starts with 20 slots) and pass only valid indexes; Lua checks this in builds with
/// assertions.
#[derive(Clone, Copy)]
pub(super) struct Stack<'a> {
    state: NonNull<lua_State>,
    call: PhantomData<&'a lua_State>,
}

/// A library function and its name.
pub(super) type Entry = (&'static CStr, lua_CFunction);

/// Converts a function that takes the stack and returns its result count into a `lua_CFunction`.
pub(super) const fn function<F>(_: F) -> lua_CFunction
where
    F: Fn(Stack<'_>) -> c_int + Copy + 'static,
{
    const { assert!(size_of::<F>() == 0, "the function must not capture variables") };
    unsafe extern "C-unwind" fn trampoline<F>(state: *mut lua_State) -> c_int
    where
        F: Fn(Stack<'_>) -> c_int + Copy + 'static,
    {
        // SAFETY: `F` is zero-sized, and a value of it existed when `function` was called.
        let library_function: F = unsafe { NonNull::<F>::dangling().read() };
        // SAFETY: Lua passes the calling state, which is not null.
        let state = unsafe { NonNull::new_unchecked(state) };
        library_function(Stack { state, call: PhantomData })
    }
    trampoline::<F>
}

/// Runs `work` on the stack of `lua` and returns what it leaves there.
pub(super) fn run<R: mlua::FromLuaMulti>(
    lua: &mlua::Lua,
    work: impl FnOnce(Stack<'_>),
) -> mlua::Result<R> {
    // SAFETY: `work` owns nothing (see the invariant), and the state does not outlive the call.
    unsafe {
        lua.exec_raw((), |state| {
            work(Stack { state: NonNull::new_unchecked(state), call: PhantomData });
        })
    }
}

// The Lua state outlives every `Stack`: only the functions above construct a `Stack`, and only for
// the duration of a call.
impl<'a> Stack<'a> {
    fn raw(self) -> *mut lua_State {
        self.state.as_ptr()
    }

    /// Returns the number of values on the stack.
    pub(super) fn top(self) -> c_int {
        // SAFETY: the state is live.
        unsafe { ffi::lua_gettop(self.raw()) }
    }

    /// Truncates the stack, or pads it with nil, to `count` values.
    pub(super) fn set_top(self, count: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_settop(self.raw(), count) }
    }

    /// Pops `count` values.
    pub(super) fn pop(self, count: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_settop(self.raw(), -count - 1) }
    }

    /// Reserves `count` more stack slots. Returns false if that exceeds Lua's limit.
    pub(super) fn try_reserve(self, count: c_int) -> bool {
        // SAFETY: the state is live.
        unsafe { ffi::lua_checkstack(self.raw(), count) != 0 }
    }

    /// Moves the top value to `index`, shifting the values above it up.
    pub(super) fn insert(self, index: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_insert(self.raw(), index) }
    }

    /// Moves the top value over the one at `index`.
    pub(super) fn replace(self, index: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_replace(self.raw(), index) }
    }

    /// Calls the function below the top `arguments` values, replacing them all with `results`
    /// values.
    pub(super) fn call(self, arguments: c_int, results: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_call(self.raw(), arguments, results) }
    }

    /// Calls the script's hook, as Lua does between instructions. The script may be suspended or
    /// killed here.
    #[cold]
    fn call_hook(self) {
        // SAFETY: a hook needs `LUA_MINSTACK` free slots, and reads only the event kind.
        unsafe {
            let Some(hook) = ffi::lua_gethook(self.raw()) else { return };
            if !self.try_reserve(ffi::LUA_MINSTACK) {
                self.raise(format_args!("stack overflow"));
            }
            let mut event = MaybeUninit::<ffi::lua_Debug>::zeroed().assume_init();
            event.event = ffi::LUA_HOOKCOUNT;
            hook(self.raw(), &mut event);
        }
    }

    /// Returns the type of the value at `index`.
    pub(super) fn kind(self, index: c_int) -> Kind {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        match unsafe { ffi::lua_type(self.raw(), index) } {
            ffi::LUA_TNONE => Kind::None,
            ffi::LUA_TNIL => Kind::Nil,
            ffi::LUA_TBOOLEAN => Kind::Boolean,
            ffi::LUA_TLIGHTUSERDATA => Kind::LightUserdata,
            ffi::LUA_TNUMBER => Kind::Number,
            ffi::LUA_TSTRING => Kind::String,
            ffi::LUA_TTABLE => Kind::Table,
            ffi::LUA_TFUNCTION => Kind::Function,
            _ => Kind::Other,
        }
    }

    /// Returns the Lua type name of the value at `index`.
    pub(super) fn type_name(self, index: c_int) -> &'static str {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        let name = unsafe {
            CStr::from_ptr(ffi::lua_typename(self.raw(), ffi::lua_type(self.raw(), index)))
        };
        name.to_str().unwrap_or("value")
    }

    /// Whether the value is a number, or a string that reads as one.
    pub(super) fn is_number(self, index: c_int) -> bool {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_isnumber(self.raw(), index) != 0 }
    }

    /// The value as a number; 0 if it is not convertible.
    pub(super) fn number(self, index: c_int) -> f64 {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_tonumber(self.raw(), index) }
    }

    /// Whether the value is neither nil nor false.
    pub(super) fn is_truthy(self, index: c_int) -> bool {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_toboolean(self.raw(), index) != 0 }
    }

    /// Whether the value is the null pointer that stands for JSON's null.
    pub(super) fn is_null(self, index: c_int) -> bool {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_touserdata(self.raw(), index).is_null() }
    }

    /// Returns the bytes of a string, which must stay on the stack while they are in use.
    ///
    /// A number is converted to a string in place, so check the [`kind`](Self::kind) of a key first
    /// while iterating over a table.
    pub(super) fn bytes(self, index: c_int) -> &'a [u8] {
        let mut len = 0;
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        let start = unsafe { ffi::lua_tolstring(self.raw(), index, &mut len) };
        if start.is_null() {
            return &[];
        }
        // SAFETY: Lua strings do not move, and this one is not collected while it is on the stack.
        unsafe { std::slice::from_raw_parts(start.cast(), len) }
    }

    /// Replaces the key on top by the next key and its value; false (and no key) after the last.
    pub(super) fn next(self, table: c_int) -> bool {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_next(self.raw(), table) != 0 }
    }

    /// Pushes an element of a table.
    pub(super) fn get_index(self, table: c_int, index: c_int) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_rawgeti_(self.raw(), table, index) }
    }

    /// Pops a value and stores it at `table[index]`.
    pub(super) fn set_index(self, table: c_int, index: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_rawseti_(self.raw(), table, index) }
    }

    /// Replaces the key on top with its value, honouring metamethods.
    pub(super) fn get_with_metatable(self, table: c_int) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_gettable_(self.raw(), table) }
    }

    /// Pops a value and a key and stores them in `table`. Raises if the key is nil or NaN.
    pub(super) fn set(self, table: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_rawset(self.raw(), table) }
    }

    /// Pushes the field `name`, honouring metamethods.
    pub(super) fn get_field(self, table: c_int, name: &CStr) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_getfield_(self.raw(), table, name.as_ptr()) }
    }

    /// Pops a value and stores it in the field `name`.
    pub(super) fn set_field(self, table: c_int, name: &CStr) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_setfield(self.raw(), table, name.as_ptr()) }
    }

    /// Pushes the metatable of a value, if it has one.
    pub(super) fn get_metatable(self, index: c_int) -> bool {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_getmetatable(self.raw(), index) != 0 }
    }

    /// Makes the table on top the metatable of a value.
    pub(super) fn set_metatable(self, index: c_int) {
        // SAFETY: the state is live, and the caller passes valid stack indexes.
        unsafe { ffi::lua_setmetatable(self.raw(), index) };
    }

    /// Pushes nil.
    pub(super) fn push_nil(self) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_pushnil(self.raw()) }
    }

    /// Pushes the sentinel for JSON null.
    pub(super) fn push_null(self) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_pushlightuserdata(self.raw(), ptr::null_mut()) }
    }

    /// Pushes a boolean.
    pub(super) fn push_boolean(self, value: bool) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_pushboolean(self.raw(), value.into()) }
    }

    /// Pushes a number.
    pub(super) fn push_number(self, value: f64) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_pushnumber(self.raw(), value) }
    }

    /// Pushes a string.
    pub(super) fn push_bytes(self, value: &[u8]) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_pushlstring_(self.raw(), value.as_ptr().cast(), value.len()) }
    }

    /// Pushes an empty table.
    pub(super) fn push_table(self) {
        // SAFETY: the state is live, and the caller has reserved a slot.
        unsafe { ffi::lua_createtable(self.raw(), 0, 0) }
    }

    /// Pushes a copy of the value at `index`.
    pub(super) fn push_copy(self, index: c_int) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_pushvalue(self.raw(), index) }
    }

    /// Pushes a closure with the top `count` values as its upvalues.
    pub(super) fn push_function(self, function: lua_CFunction, count: c_int) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_pushcclosure(self.raw(), function, count) }
    }

    /// Pushes a Rust value as opaque userdata.
    pub(super) fn push_userdata<T: Copy>(self, value: T) {
        const { assert!(align_of::<T>() <= 8, "Lua aligns to 8 bytes") };
        // SAFETY: the allocation fits a `T`, and a `Copy` type needs no drop.
        unsafe { ffi::lua_newuserdata(self.raw(), size_of::<T>()).cast::<T>().write(value) }
    }

    /// Pushes the `count`th upvalue of the function at `index`.
    pub(super) fn push_upvalue(self, index: c_int, count: c_int) {
        // SAFETY: the state is live; the caller passes valid stack indexes and has reserved a slot.
        unsafe { ffi::lua_getupvalue(self.raw(), index, count) };
    }

    /// Reads the value at `index`, pushed by [`push_userdata`](Self::push_userdata) with the same
    /// type.
    pub(super) fn userdata<T: Copy>(self, index: c_int) -> T {
        // SAFETY: scripts cannot reach the slots that hold such userdata, so it is a `T`.
        unsafe { ffi::lua_touserdata(self.raw(), index).cast::<T>().read() }
    }

    /// Overwrites the value at `index`, pushed by [`push_userdata`](Self::push_userdata).
    pub(super) fn set_userdata<T: Copy>(self, index: c_int, value: T) {
        // SAFETY: as for `userdata`.
        unsafe { ffi::lua_touserdata(self.raw(), index).cast::<T>().write(value) }
    }

    /// Returns a numeric argument, or raises.
    pub(super) fn check_number(self, argument: c_int) -> f64 {
        // SAFETY: Lua checks the argument; its error skips no destructor (see the invariant).
        unsafe { ffi::luaL_checknumber(self.raw(), argument) }
    }

    /// Returns a numeric argument truncated to an integer, or raises.
    pub(super) fn check_integer(self, argument: c_int) -> i64 {
        // SAFETY: Lua checks the argument; its error skips no destructor (see the invariant).
        unsafe { ffi::luaL_checkinteger(self.raw(), argument) as i64 }
    }

    /// Returns an integer argument, or `default` if it is absent or nil.
    pub(super) fn optional_integer(self, argument: c_int, default: i64) -> i64 {
        let default = default as ffi::lua_Integer;
        // SAFETY: Lua checks the argument; its error skips no destructor (see the invariant).
        unsafe { ffi::luaL_optinteger(self.raw(), argument, default) as i64 }
    }

    /// Returns a string or number argument as bytes, or raises.
    pub(super) fn check_bytes(self, argument: c_int) -> &'a [u8] {
        let mut len = 0;
        // SAFETY: arguments stay on the stack until the function returns.
        unsafe {
            let start = ffi::luaL_checklstring(self.raw(), argument, &mut len);
            std::slice::from_raw_parts(start.cast(), len)
        }
    }

    /// Like [`check_bytes`](Self::check_bytes), but stops at the first NUL byte.
    pub(super) fn check_text(self, argument: c_int) -> &'a [u8] {
        let bytes = self.check_bytes(argument);
        bytes.split(|byte| *byte == 0).next().unwrap_or(bytes)
    }

    /// Raises an error prefixed with the script's source location.
    pub(super) fn raise(self, message: fmt::Arguments<'_>) -> ! {
        let mut text = ErrorMessage::new();
        text.write(message);
        // The other values are no longer needed, and may have filled the stack.
        self.set_top(0);
        // SAFETY: the text is nul-terminated, and the jump skips no destructor (see the invariant).
        unsafe {
            ffi::luaL_where(self.raw(), 1);
            self.push_bytes(text.bytes());
            ffi::lua_concat(self.raw(), 2);
            ffi::lua_error(self.raw())
        }
    }

    /// Raises Lua's "bad argument" error.
    pub(super) fn raise_argument(self, argument: c_int, message: fmt::Arguments<'_>) -> ! {
        let mut text = ErrorMessage::new();
        text.write(message);
        // SAFETY: the text is nul-terminated, and the jump skips no destructor (see the invariant).
        unsafe { ffi::luaL_argerror(self.raw(), argument, text.c_str()) };
        unreachable!("luaL_argerror does not return");
    }

    /// Raises the error for an unknown format option, which may be any byte.
    pub(super) fn raise_bad_option(self, letter: u8) -> ! {
        // SAFETY: the text is nul-terminated, and the jump skips no destructor (see the invariant).
        unsafe {
            let format = c"invalid format option '%c'".as_ptr();
            let message = ffi::lua_pushfstring(self.raw(), format, c_int::from(letter));
            ffi::luaL_argerror(self.raw(), 1, message);
        }
        unreachable!("luaL_argerror does not return");
    }

    /// Raises Lua's error about an argument of the wrong type.
    pub(super) fn raise_type(self, argument: c_int, expected: &CStr) -> ! {
        // SAFETY: the text is nul-terminated, and the jump skips no destructor (see the invariant).
        unsafe { ffi::luaL_typerror(self.raw(), argument, expected.as_ptr()) };
        unreachable!("luaL_typerror does not return");
    }
}

/// Counts the work done by a long-running function, and yields periodically.
#[derive(Default)]
pub(super) struct YieldBudget {
    steps_used: usize,
}

impl YieldBudget {
    /// Steps between hook calls: a few hundred microseconds.
    const STEPS: usize = 1 << 15;

    #[inline]
    pub(super) fn spend(&mut self, stack: Stack<'_>, steps: usize) {
        self.steps_used += steps;
        if self.steps_used >= Self::STEPS {
            self.steps_used = 0;
            stack.call_hook();
        }
    }
}

/// Limits the values that an encoder visits. Tables that are shared at each level would otherwise take
/// exponential time.
pub(super) struct ValueBudget {
    yields: YieldBudget,
    values_left: usize,
}

impl ValueBudget {
    /// The values that any call may visit.
    const BASE: usize = 1 << 22;
    /// A value in a table takes at least 16 bytes, so data without shared tables is never refused.
    const PER_KIB: usize = 1024 / 16;

    pub(super) fn new(stack: Stack<'_>) -> ValueBudget {
        // SAFETY: `LUA_GCCOUNT` only reads the size of the heap.
        let heap_kib = unsafe { ffi::lua_gc(stack.raw(), ffi::LUA_GCCOUNT, 0) };
        let values_left = Self::BASE + heap_kib as usize * Self::PER_KIB;
        ValueBudget { yields: YieldBudget::default(), values_left }
    }

    /// Counts one value.
    #[inline]
    pub(super) fn spend(&mut self, stack: Stack<'_>) {
        if self.values_left == 0 {
            stack.raise(format_args!(
                "Cannot serialise, too many values. Refer to each table fewer times, or encode in parts"
            ));
        }
        self.values_left -= 1;
        self.yields.spend(stack, 1);
    }
}

/// A handle to a value pushed by [`Stack::push_userdata`], for use outside library functions.
pub(super) struct UserdataHandle<T> {
    pointer: NonNull<T>,
    /// Keeps the pointer valid.
    _lua: mlua::Lua,
}

impl<T: Copy> UserdataHandle<T> {
    /// Returns a handle to the userdata that `push` pushes, which must never be collected.
    pub(super) fn find(lua: &mlua::Lua, push: impl FnOnce(Stack<'_>)) -> mlua::Result<Self> {
        let mut pointer = None;
        run::<()>(lua, |stack| {
            push(stack);
            // SAFETY: the value on top was pushed just now.
            pointer = NonNull::new(unsafe { ffi::lua_touserdata(stack.raw(), -1) }.cast());
            stack.pop(1);
        })?;
        Ok(Self { pointer: pointer.expect("the value is userdata"), _lua: lua.clone() })
    }

    pub(super) fn set(&self, value: T) {
        // SAFETY: Lua is alive and does not move userdata. Library functions copy the value, so
        // none holds a reference to it.
        unsafe { self.pointer.write(value) }
    }
}

/// A short, stack-allocated error message. Excess text is truncated.
struct ErrorMessage {
    bytes: [u8; 256],
    len: usize,
}

impl ErrorMessage {
    fn new() -> Self {
        Self { bytes: [0; 256], len: 0 }
    }

    fn write(&mut self, message: fmt::Arguments<'_>) {
        // Fails only when the text is full.
        let _ = fmt::Write::write_fmt(self, message);
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// NUL-terminated: `write_str` never overwrites the last byte.
    fn c_str(&self) -> *const c_char {
        self.bytes.as_ptr().cast()
    }
}

impl fmt::Write for ErrorMessage {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let spare = self.bytes.len() - 1 - self.len;
        let part = &part.as_bytes()[..part.len().min(spare)];
        self.bytes[self.len..][..part.len()].copy_from_slice(part);
        self.len += part.len();
        if part.len() == spare { Err(fmt::Error) } else { Ok(()) }
    }
}

/// A growable array that spills to Lua-owned memory when its inline storage is full.
pub(super) struct Buffer<'a, T> {
    stack: Stack<'a>,
    /// The Lua stack slot that keeps the allocation from being collected.
    anchor: c_int,
    start: NonNull<T>,
    len: usize,
    capacity: usize,
}

/// Inline storage for the first elements of a [`Buffer`], in the caller's frame.
pub(super) struct InlineStorage<T, const COUNT: usize>([MaybeUninit<T>; COUNT]);

impl<T: Copy, const COUNT: usize> InlineStorage<T, COUNT> {
    pub(super) fn new() -> Self {
        Self([const { MaybeUninit::uninit() }; COUNT])
    }
}

impl<'a, T: Copy> Buffer<'a, T> {
    /// Creates an empty buffer. Occupies one Lua stack slot, which must remain until the last use.
    pub(super) fn new<const COUNT: usize>(
        stack: Stack<'a>,
        storage: &'a mut InlineStorage<T, COUNT>,
    ) -> Self {
        const { assert!(align_of::<T>() <= 8, "Lua aligns to 8 bytes") };
        stack.push_nil();
        let start = NonNull::from(&mut storage.0).cast();
        Self { stack, anchor: stack.top(), start, len: 0, capacity: COUNT }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn clear(&mut self) {
        self.len = 0;
    }

    pub(super) fn as_slice(&self) -> &[T] {
        // SAFETY: `len` elements have been written.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        // SAFETY: `len` elements have been written.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }.last_mut()
    }

    #[inline]
    pub(super) fn push(&mut self, element: T) {
        if self.len == self.capacity {
            self.grow(1);
        }
        // SAFETY: there is capacity for one more element.
        unsafe { self.start.add(self.len).write(element) };
        self.len += 1;
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let last = self.as_slice().last().copied()?;
        self.len -= 1;
        Some(last)
    }

    #[inline]
    pub(super) fn extend(&mut self, elements: &[T]) {
        if self.capacity - self.len < elements.len() {
            self.grow(elements.len());
        }
        // SAFETY: there is enough spare capacity, and nothing aliases it.
        unsafe {
            let end = self.start.add(self.len).as_ptr();
            ptr::copy_nonoverlapping(elements.as_ptr(), end, elements.len());
        }
        self.len += elements.len();
    }

    #[cold]
    fn grow(&mut self, additional: usize) {
        let required = self.len.saturating_add(additional);
        let bytes = required.saturating_mul(size_of::<T>());
        if bytes > BUFFER_BYTES_MAX {
            // Same message as Lua's own out-of-memory error.
            self.stack.raise(format_args!("not enough memory"));
        }
        let capacity = required.max(self.capacity * 2);
        if !self.stack.try_reserve(1) {
            self.stack.raise(format_args!("stack overflow"));
        }
        // SAFETY: the new allocation fits the copied elements, and the anchor keeps it alive until
        // it is replaced. The old memory belongs to Lua or the frame and needs no freeing.
        unsafe {
            let memory = ffi::lua_newuserdata(self.stack.raw(), capacity * size_of::<T>());
            let start = NonNull::new_unchecked(memory.cast::<T>());
            ptr::copy_nonoverlapping(self.start.as_ptr(), start.as_ptr(), self.len);
            ffi::lua_replace(self.stack.raw(), self.anchor);
            self.start = start;
        }
        self.capacity = capacity;
    }
}

/// Maximum output length of [`format_number`].
pub(super) const NUMBER_BYTES_MAX: usize = 32;

/// Formats a number like C's `%.*g` and returns the length.
pub(super) fn format_number(
    number: f64,
    precision: c_int,
    text: &mut [u8; NUMBER_BYTES_MAX],
) -> usize {
    // SAFETY: writes at most the length given, the zero byte included.
    let len = unsafe {
        let start = text.as_mut_ptr().cast::<c_char>();
        let capacity = text.len();
        libc::snprintf(start, capacity, c"%.*g".as_ptr(), precision, number)
    };
    usize::try_from(len).unwrap_or(0).min(NUMBER_BYTES_MAX - 1)
}

/// Parses a number with C's `strtod`, including hexadecimal, infinity and NaN. Also returns the
/// bytes consumed: 0 if there is no number.
///
/// `text` must be a suffix of a Lua string, so that a NUL byte follows it.
pub(super) fn parse_number(text: &[u8]) -> (f64, usize) {
    let start = text.as_ptr().cast::<c_char>();
    let mut end = ptr::null_mut();
    // SAFETY: reading ends at the zero byte at the latest.
    let number = unsafe { libc::strtod(start, &mut end) };
    (number, end.addr() - start.addr())
}
