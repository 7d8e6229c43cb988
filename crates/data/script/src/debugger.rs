//! The Lua debugger behind `redis-cli --ldb`.
//!
//! A script is suspended at a line until its client resumes it. Output is lines of text in the
//! format that tools expect from Redis's debugger.
//!
//! **Invariant:** inspecting values and stack frames uses only infallible Lua calls.
//! Client-supplied code runs in a separate Lua thread, protected and hooked like the script.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};
use std::io::Write;

use mlua::ffi::{self, lua_State};
use slotward_resp::{Args, OwnedArgs, Protocol, Span, Value, decode_value, format_double};

use crate::api::write_number;
use crate::failure;
use crate::machine::{Shared, Step};

/// Default and minimum length at which values are truncated.
const MAXLEN_DEFAULT: usize = 256;
const MAXLEN_MIN: usize = 60;
/// Hard limit on a printed value when truncation is disabled.
const VALUE_BYTES_MAX: usize = 1 << 20;
const BREAKPOINTS_MAX: usize = 64;
const ARGS_SHOWN: usize = 10;
/// Maximum table nesting depth that fits in the stack space Lua guarantees to a hook.
const DEPTH_MAX: u32 = 7;
/// The chunk name of scripts.
const CHUNK_NAME: &CStr = c"user_script";

const HELP: &[&str] = &[
    "Commands (the first letter is enough):",
    "step, next          run this line and stop at the next one",
    "continue            run up to the next breakpoint",
    "list [line [more]]  show the source around a line; 'more' sets the context size",
    "whole               show the whole source",
    "print [name]        show a variable, KEYS or ARGV; without a name, all locals",
    "break [line|-line]  set or remove a breakpoint; 0 removes all; no argument lists them",
    "trace               show the call stack",
    "eval <code>         run code, which sees globals only",
    "redis <command>     run a command",
    "maxlen [bytes]      truncate values at this length; 0 for no limit",
    "abort               stop the script; in SYNC mode its changes are kept",
    "",
    "In a script redis.breakpoint() stops at the next line and redis.debug(...) shows values.",
];

/// The state of a debugging session.
pub(crate) struct Debugger {
    lines: Vec<Vec<u8>>,
    breakpoints: Vec<usize>,
    line: usize,
    /// Stop at the next line, and log the commands run until then.
    is_stepping: bool,
    /// `redis.breakpoint()` was called.
    is_break_requested: bool,
    /// The script has run too long without stopping.
    has_timed_out: bool,
    /// Truncation length; 0 means unlimited.
    maxlen: usize,
    has_shown_maxlen_hint: bool,
    log: Vec<Vec<u8>>,
    pending_command: Option<OwnedArgs>,
    /// The Lua thread for client-supplied code.
    thread: *mut lua_State,
}

/// The outcome of a debugger command.
enum DebugAction {
    Stay,
    Resume,
    /// The client has disconnected.
    Disconnected,
    Abort,
}

impl Debugger {
    pub(crate) fn new(code: &[u8], thread: *mut lua_State) -> Debugger {
        let end = code.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
        let code = &code[..end.map_or(0, |last| last + 1)];
        Debugger {
            lines: code.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect(),
            breakpoints: Vec::new(),
            line: 0,
            is_stepping: true,
            is_break_requested: false,
            has_timed_out: false,
            maxlen: MAXLEN_DEFAULT,
            has_shown_maxlen_hint: false,
            log: Vec::new(),
            pending_command: None,
            thread,
        }
    }

    /// Takes the output accumulated since the last call.
    pub(crate) fn take_log(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.log)
    }

    /// Sets the next debugger command for a suspended script; `None` if the client has
    /// disconnected.
    pub(crate) fn set_command(&mut self, pending_command: Option<OwnedArgs>) {
        self.pending_command = pending_command;
    }

    /// Stops the script because it timed out.
    pub(crate) fn interrupt(&mut self) {
        self.has_timed_out = true;
    }

    /// Requests a stop at the next line.
    pub(crate) fn request_break(&mut self) {
        self.is_break_requested = true;
    }

    fn log(&mut self, text: impl Into<Vec<u8>>) {
        self.log.push(text.into());
    }

    /// Logs `text`, truncated to `maxlen`.
    fn log_truncated(&mut self, mut text: Vec<u8>) {
        let is_long = self.maxlen > 0 && text.len() > self.maxlen;
        if is_long {
            text.truncate(self.maxlen);
            text.extend_from_slice(b" ...");
        }
        self.log(text);
        if is_long && !std::mem::replace(&mut self.has_shown_maxlen_hint, true) {
            self.log("<hint> The above reply was trimmed. Use 'maxlen 0' to disable trimming.");
        }
    }

    fn log_source_line(&mut self, number: usize) {
        let mark = match (number == self.line, self.breakpoints.contains(&number)) {
            (true, true) => "->#",
            (true, false) => "-> ",
            (false, true) => "  #",
            (false, false) => "   ",
        };
        let mut text = format!("{mark}{number:<3} ").into_bytes();
        match self.lines.get(number.wrapping_sub(1)) {
            Some(line) => text.extend_from_slice(line),
            None => text.extend_from_slice(b"<out of range source code line>"),
        }
        self.log(text);
    }

    fn log_source_lines(&mut self, center_line: usize, context: usize) {
        let last = center_line.saturating_add(context).min(self.lines.len());
        (center_line.saturating_sub(context).max(1)..=last)
            .for_each(|line| self.log_source_line(line));
    }

    /// Returns the reason to stop here, if any.
    fn stop_reason(&mut self, is_new_line: bool) -> Option<&'static str> {
        if is_new_line && self.is_break_requested {
            Some("redis.breakpoint() called")
        } else if is_new_line && self.breakpoints.contains(&self.line) {
            Some("break point")
        } else if self.has_timed_out {
            Some("timeout reached, infinite loop?")
        } else if is_new_line && self.is_stepping {
            Some("step over")
        } else {
            None
        }
    }

    /// Logs an executed command and its reply.
    pub(crate) fn log_command(&mut self, argv: Args<'_>, reply: &[u8], protocol: Protocol) {
        if !self.is_stepping {
            return;
        }
        let mut text = b"<redis>".to_vec();
        for arg in argv.iter().take(ARGS_SHOWN) {
            text.push(b' ');
            text.extend_from_slice(arg);
        }
        if argv.len() > ARGS_SHOWN {
            text.extend_from_slice(
                format!(" ... ({} more)", argv.len() - ARGS_SHOWN - 1).as_bytes(),
            );
        }
        self.log(text);
        let mut text = b"<reply> ".to_vec();
        if let Ok(Some((value, _))) = decode_value(reply) {
            write_reply(&value, protocol, &mut text);
        }
        self.log_truncated(text);
    }

    fn edit_breakpoints(&mut self, argv: Args<'_>) {
        if argv.len() == 1 {
            if self.breakpoints.is_empty() {
                return self.log("No breakpoints set. Use 'b <line>' to add one.");
            }
            self.log(format!("{} breakpoints set:", self.breakpoints.len()));
            self.breakpoints.clone().into_iter().for_each(|line| self.log_source_line(line));
        }
        for arg in argv.from(1).iter() {
            match number(arg) {
                None => {
                    let mut text = b"Invalid argument:'".to_vec();
                    text.extend_from_slice(arg);
                    text.push(b'\'');
                    self.log(text);
                }
                Some(0) => {
                    self.breakpoints.clear();
                    self.log("All breakpoints removed.");
                }
                Some(line @ 1..) => self.add_breakpoint(line as usize),
                Some(line) => {
                    let line = line.unsigned_abs() as usize;
                    let before = self.breakpoints.len();
                    self.breakpoints.retain(|other| *other != line);
                    self.log(if self.breakpoints.len() < before {
                        "Breakpoint removed."
                    } else {
                        "No breakpoint in the specified line."
                    });
                }
            }
        }
    }

    fn add_breakpoint(&mut self, line: usize) {
        if self.breakpoints.len() == BREAKPOINTS_MAX {
            self.log("Too many breakpoints set.");
        } else if line > self.lines.len() {
            self.log("Wrong line number.");
        } else {
            if !self.breakpoints.contains(&line) {
                self.breakpoints.push(line);
            }
            self.log_source_lines(line, 1);
        }
    }

    fn set_maxlen(&mut self, arg: Option<&[u8]>) {
        if let Some(arg) = arg {
            self.has_shown_maxlen_hint = true;
            self.maxlen = match number(arg) {
                Some(bytes @ 1..) => (bytes as usize).max(MAXLEN_MIN),
                _ => 0,
            };
        }
        self.log(match self.maxlen {
            0 => "<value> replies are unlimited.".to_owned(),
            bytes => format!("<value> replies are truncated at {bytes} bytes."),
        });
    }

    /// Maximum number of bytes worth formatting for a value.
    fn format_limit(&self) -> usize {
        if self.maxlen > 0 { self.maxlen } else { VALUE_BYTES_MAX }
    }
}

fn number(arg: &[u8]) -> Option<i64> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// Handles a line or count hook: if there is a reason to stop, suspends the script until the client
/// resumes it.
///
/// # Safety
/// Call only from the hook of a script being debugged, with nothing in the frame that needs
/// dropping.
pub(crate) unsafe fn on_hook(state: *mut lua_State, shared: *mut Shared, is_new_line: bool) {
    // SAFETY: guaranteed by the caller. Anything an error would leak is owned by `shared`.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let has_timed_out;
        {
            let Some(debugger) = (*shared).debugger.as_deref_mut() else { return };
            if state == debugger.thread && std::mem::take(&mut debugger.has_timed_out) {
                failure::raise(state, b"evaluation timed out");
            }
            if !find_frame(state, 0, &mut frame) {
                return;
            }
            debugger.line = frame.currentline as usize;
            let Some(stop_reason) = debugger.stop_reason(is_new_line) else { return };
            has_timed_out = std::mem::take(&mut debugger.has_timed_out);
            debugger.is_stepping = false;
            debugger.is_break_requested = false;
            debugger.log(format!("* Stopped at {}, stop reason = {stop_reason}", debugger.line));
            debugger.log_source_line(debugger.line);
        }
        loop {
            Shared::suspend(shared, Step::Stopped);
            match execute_pending(state, shared) {
                DebugAction::Stay => {}
                DebugAction::Resume => return,
                DebugAction::Disconnected if !has_timed_out => return,
                DebugAction::Disconnected => {
                    failure::raise(state, b"script timed out after its client disconnected")
                }
                DebugAction::Abort => failure::raise(state, b"script aborted for user request"),
            }
        }
    }
}

/// Looks up the stack frame at `level`. Returns false if there is none or it is outside the script.
unsafe fn find_frame(state: *mut lua_State, level: c_int, frame: &mut ffi::lua_Debug) -> bool {
    // SAFETY: the caller's state is running.
    unsafe {
        ffi::lua_getstack(state, level, frame) != 0 && {
            ffi::lua_getinfo(state, c"Snl".as_ptr(), frame);
            CStr::from_ptr(frame.short_src.as_ptr()) == CHUNK_NAME
        }
    }
}

/// Executes the pending debugger command. Never raises.
unsafe fn execute_pending(state: *mut lua_State, shared: *mut Shared) -> DebugAction {
    // SAFETY: the debugger is not referenced elsewhere, except while a command or evaluated code
    // runs.
    unsafe {
        let debugger = (*shared).debugger.as_deref_mut().expect("a debugger is attached");
        let Some(pending_command) = debugger.pending_command.take() else {
            debugger.breakpoints.clear();
            return DebugAction::Disconnected;
        };
        let argv = pending_command.as_args();
        let Some(word) = argv.get(0).map(<[u8]>::to_ascii_lowercase) else {
            return DebugAction::Stay;
        };
        match &word[..] {
            b"s" | b"step" | b"n" | b"next" => {
                debugger.is_stepping = true;
                return DebugAction::Resume;
            }
            b"c" | b"continue" => return DebugAction::Resume,
            b"a" | b"abort" => return DebugAction::Abort,
            b"h" | b"help" => HELP.iter().for_each(|line| debugger.log(*line)),
            b"l" | b"list" => {
                let number_at = |index| argv.get(index).and_then(number);
                let center_line = number_at(1).filter(|line| *line > 0).map(|line| line as usize);
                let context =
                    number_at(2).map_or(5, |context| usize::try_from(context).unwrap_or(0));
                debugger.log_source_lines(center_line.unwrap_or(debugger.line), context);
            }
            b"w" | b"whole" => debugger.log_source_lines(1, usize::MAX),
            b"b" | b"break" => debugger.edit_breakpoints(argv),
            b"m" | b"maxlen" => debugger.set_maxlen(argv.get(1)),
            b"t" | b"trace" => trace(state, debugger),
            b"p" | b"print" if argv.len() == 2 => print(state, shared, &argv[1]),
            b"p" | b"print" => print_all(state, debugger),
            b"e" | b"eval" => eval(shared, argv.from(1)),
            b"r" | b"redis" if argv.len() > 1 => run_command(shared, argv.from(1)),
            _ => debugger
                .log("<error> Unknown Redis Lua debugger command or wrong number of arguments."),
        }
        DebugAction::Stay
    }
}

unsafe fn trace(state: *mut lua_State, debugger: &mut Debugger) {
    // SAFETY: the caller's state is running.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let mut level = 0;
        while ffi::lua_getstack(state, level, &raw mut frame) != 0 {
            if find_frame(state, level, &mut frame) {
                let name = if frame.name.is_null() {
                    "top level".into()
                } else {
                    CStr::from_ptr(frame.name).to_string_lossy()
                };
                debugger.log(format!("{} {name}:", if level == 0 { "In" } else { "From" }));
                debugger.log_source_line(frame.currentline as usize);
            }
            level += 1;
        }
    }
}

/// Pushes each local of a frame in turn, and leaves the first that matches `predicate` on the
/// stack.
unsafe fn find_local(
    state: *mut lua_State,
    frame: &ffi::lua_Debug,
    predicate: &mut dyn FnMut(&[u8]) -> bool,
) -> bool {
    // SAFETY: the caller's state is running and has one free stack slot.
    unsafe {
        for index in 1.. {
            let name = ffi::lua_getlocal(state, frame, index);
            if name.is_null() {
                break;
            }
            if predicate(CStr::from_ptr(name).to_bytes()) {
                return true;
            }
            ffi::lua_pop(state, 1);
        }
        false
    }
}

unsafe fn print(state: *mut lua_State, shared: *mut Shared, variable: &[u8]) {
    // SAFETY: the caller's state is running; a hook has free stack slots.
    unsafe {
        let top = ffi::lua_gettop(state);
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let mut level = 0;
        let mut is_found = false;
        while !is_found && ffi::lua_getstack(state, level, &raw mut frame) != 0 {
            is_found = find_local(state, &frame, &mut |name| name == variable);
            level += 1;
        }
        if !is_found && matches!(variable, b"KEYS" | b"ARGV") {
            // The globals table and the strings `KEYS` and `ARGV` are upvalues of `entry`.
            let name = if variable == b"KEYS" { 2 } else { 3 };
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, (*shared).refs.entry);
            ffi::lua_getupvalue(state, top + 1, 1);
            ffi::lua_getupvalue(state, top + 1, name);
            ffi::lua_rawget(state, -2);
            is_found = true;
        }
        let debugger = (*shared).debugger.as_deref_mut().expect("a debugger is attached");
        if is_found {
            let mut text = b"<value> ".to_vec();
            write_value(state, 0, &mut text, debugger.format_limit());
            debugger.log_truncated(text);
        } else {
            debugger.log("No such variable.");
        }
        ffi::lua_settop(state, top);
    }
}

unsafe fn print_all(state: *mut lua_State, debugger: &mut Debugger) {
    // SAFETY: the caller's state is running; a hook has free stack slots.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        let before = debugger.log.len();
        if ffi::lua_getstack(state, 0, &raw mut frame) != 0 {
            find_local(state, &frame, &mut |name| {
                if !name.starts_with(b"(*temporary") {
                    let mut text = b"<value> ".to_vec();
                    text.extend_from_slice(name);
                    text.extend_from_slice(b" = ");
                    write_value(state, 0, &mut text, debugger.format_limit());
                    debugger.log_truncated(text);
                }
                false
            });
        }
        if debugger.log.len() == before {
            debugger.log("No local variables in the current context.");
        }
    }
}

/// Evaluates client-supplied code.
unsafe fn eval(shared: *mut Shared, argv: Args<'_>) {
    // SAFETY: the thread belongs to the debugger, and every fallible call on it is protected.
    unsafe {
        let thread = (*shared).debugger.as_deref().expect("a debugger is attached").thread;
        let code = argv.iter().collect::<Vec<_>>().join(&b' ');
        let compile = |code: &[u8]| {
            ffi::lua_settop(thread, 0);
            let name = c"@ldb_eval".as_ptr();
            ffi::luaL_loadbuffer(thread, code.as_ptr().cast(), code.len(), name) == ffi::LUA_OK
        };
        // Reject bytecode, which could escape the sandbox. No source starts with its signature.
        let is_text = code.first() != Some(&0x1b);
        let succeeded = (compile(&[b"return ", &code[..]].concat()) || (is_text && compile(&code)))
            && ffi::lua_pcall(thread, 0, 1, 0) == ffi::LUA_OK;
        let debugger = (*shared).debugger.as_deref_mut().expect("a debugger is attached");
        let mut text = if succeeded { b"<retval> ".to_vec() } else { b"<error> ".to_vec() };
        match failure::bytes_at(thread, -1) {
            Some(error) if !succeeded => text.extend_from_slice(error),
            _ => write_value(thread, 0, &mut text, debugger.format_limit()),
        }
        debugger.log_truncated(text);
        ffi::lua_settop(thread, 0);
    }
}

/// Runs a command as if the script had called it.
unsafe fn run_command(shared: *mut Shared, argv: Args<'_>) {
    // SAFETY: a suspended script has no command in progress.
    unsafe {
        {
            let Shared { text, spans, .. } = &mut *shared;
            text.clear();
            spans.clear();
            for arg in argv.iter() {
                spans.push(Span { start: text.len() as u32, len: arg.len() as u32 });
                text.extend_from_slice(arg);
            }
        }
        Shared::call(shared);
        let Shared { debugger, command_reply: reply, .. } = &mut *shared;
        let debugger = debugger.as_deref_mut().expect("a debugger is attached");
        debugger.is_stepping = true;
        debugger.log_command(argv, reply.as_bytes(), reply.protocol());
        debugger.is_stepping = false;
    }
}

/// Logs the arguments of `redis.debug`, which are all values on the stack.
///
/// # Safety
/// Call only from a function called by Lua.
pub(crate) unsafe fn log_values(state: *mut lua_State, debugger: &mut Debugger) {
    let mut text = format!("<debug> line {}: ", debugger.line).into_bytes();
    // SAFETY: guaranteed by the caller.
    unsafe {
        for index in 1..=ffi::lua_gettop(state) {
            if index > 1 {
                text.extend_from_slice(b", ");
            }
            ffi::lua_pushvalue(state, index);
            write_value(state, 0, &mut text, VALUE_BYTES_MAX);
            ffi::lua_pop(state, 1);
        }
    }
    debugger.log(text);
}

/// Formats the value on top of the stack, stopping once `text` exceeds `bytes_max`.
unsafe fn write_value(state: *mut lua_State, depth: u32, text: &mut Vec<u8>, bytes_max: usize) {
    // SAFETY: the caller's state has two free stack slots per nesting level.
    unsafe {
        let index = ffi::lua_gettop(state);
        match ffi::lua_type(state, index) {
            ffi::LUA_TNIL => text.extend_from_slice(b"nil"),
            ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, index) != 0 => {
                text.extend_from_slice(b"true");
            }
            ffi::LUA_TBOOLEAN => text.extend_from_slice(b"false"),
            ffi::LUA_TNUMBER => write_number(text, ffi::lua_tonumber(state, index)),
            ffi::LUA_TSTRING => {
                let string = failure::bytes_at(state, index).unwrap_or_default();
                write_quoted(&string[..string.len().min(bytes_max)], text);
            }
            ffi::LUA_TTABLE if depth == DEPTH_MAX => {
                text.extend_from_slice(b"<max recursion level reached! Nested table?>");
            }
            ffi::LUA_TTABLE => {
                let shows_keys = !is_list(state, index);
                text.push(b'{');
                let start = text.len();
                ffi::lua_pushnil(state);
                while ffi::lua_next(state, index) != 0 {
                    if text.len() > start {
                        text.extend_from_slice(b"; ");
                    }
                    if shows_keys {
                        text.push(b'[');
                        ffi::lua_insert(state, -2);
                        write_value(state, depth + 1, text, bytes_max);
                        ffi::lua_insert(state, -2);
                        text.extend_from_slice(b"]=");
                    }
                    write_value(state, depth + 1, text, bytes_max);
                    ffi::lua_pop(state, 1);
                    if text.len() > bytes_max {
                        ffi::lua_pop(state, 1);
                        break;
                    }
                }
                text.push(b'}');
            }
            other => {
                let kind = match other {
                    ffi::LUA_TFUNCTION => "function",
                    ffi::LUA_TTHREAD => "thread",
                    ffi::LUA_TLIGHTUSERDATA => "light-userdata",
                    _ => "userdata",
                };
                let address = ffi::lua_topointer(state, index);
                // Writing into memory cannot fail.
                drop(write!(text, "\"{kind}@{address:p}\""));
            }
        }
    }
}

/// Whether a table's keys are 1, 2, 3 and so on, in this order.
unsafe fn is_list(state: *mut lua_State, index: c_int) -> bool {
    // SAFETY: the caller's state has two free stack slots.
    unsafe {
        let mut expected = 0.0;
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, index) != 0 {
            ffi::lua_pop(state, 1);
            expected += 1.0;
            if ffi::lua_type(state, -1) != ffi::LUA_TNUMBER
                || ffi::lua_tonumber(state, -1) != expected
            {
                ffi::lua_pop(state, 1);
                return false;
            }
        }
        true
    }
}

/// Writes bytes as Redis's tools quote them.
fn write_quoted(bytes: &[u8], text: &mut Vec<u8>) {
    text.push(b'"');
    for byte in bytes {
        match byte {
            b'\\' | b'"' => text.extend_from_slice(&[b'\\', *byte]),
            b'\n' => text.extend_from_slice(b"\\n"),
            b'\r' => text.extend_from_slice(b"\\r"),
            b'\t' => text.extend_from_slice(b"\\t"),
            0x07 => text.extend_from_slice(b"\\a"),
            0x08 => text.extend_from_slice(b"\\b"),
            b' '..=b'~' => text.push(*byte),
            // Writing into memory cannot fail.
            _ => drop(write!(text, "\\x{byte:02x}")),
        }
    }
    text.push(b'"');
}

fn write_reply(reply: &Value, protocol: Protocol, text: &mut Vec<u8>) {
    let write_all = |items: &[Value], text: &mut Vec<u8>| {
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            write_reply(item, protocol, text);
        }
    };
    match reply {
        Value::Simple(line) => write_quoted(format!("+{line}").as_bytes(), text),
        Value::Error(line) => write_quoted(format!("-{line}").as_bytes(), text),
        Value::Integer(number) => text.extend_from_slice(number.to_string().as_bytes()),
        Value::Bulk(bytes) => write_quoted(bytes, text),
        Value::Null if protocol == Protocol::Resp3 => text.extend_from_slice(b"(null)"),
        Value::Null => text.extend_from_slice(b"NULL"),
        Value::Boolean(yes) => text.extend_from_slice(if *yes { b"#true" } else { b"#false" }),
        Value::Double(number) => {
            text.extend_from_slice(b"(double) ");
            text.extend_from_slice(format_double(*number).as_bytes());
        }
        Value::Array(items) | Value::Push(items) => {
            text.push(b'[');
            write_all(items, text);
            text.push(b']');
        }
        Value::Set(items) => {
            text.extend_from_slice(b"~(");
            write_all(items, text);
            text.push(b')');
        }
        Value::Map(pairs) => {
            text.push(b'{');
            for (index, (key, value)) in pairs.iter().enumerate() {
                if index > 0 {
                    text.push(b',');
                }
                write_reply(key, protocol, text);
                text.extend_from_slice(b" => ");
                write_reply(value, protocol, text);
            }
            text.push(b'}');
        }
    }
}
