//! Builds a command's reply.

use std::ffi::{c_int, c_long};

use slotward_resp::{Protocol, Reply, ReplyScanner};

use super::Context;
use super::call_reply::CallReply;
use super::ffi::{Array, ERR, OK, Text};
use super::strings::StringRef;
use crate::fiber::with_state;

functions! {
    WrongArity => wrong_arity,
    ReplyWithError => slotward_reply_error,
    ReplyWithErrorFormat => slotward_shim_reply_error_format,
    ReplyWithSimpleString => simple_string,
    ReplyWithLongLong => integer,
    ReplyWithDouble => double,
    ReplyWithLongDouble => slotward_shim_reply_long_double,
    ReplyWithBigNumber => big_number,
    ReplyWithBool => boolean,
    ReplyWithNull => null,
    ReplyWithString => string,
    ReplyWithStringBuffer => buffer,
    ReplyWithCString => c_string,
    ReplyWithEmptyString => empty_string,
    ReplyWithVerbatimString => verbatim_text,
    ReplyWithVerbatimStringType => verbatim,
    ReplyWithArray => begin::<ARRAY>,
    ReplyWithMap => begin::<MAP>,
    ReplyWithSet => begin::<SET>,
    ReplyWithAttribute => begin::<ATTRIBUTE>,
    ReplySetArrayLength => set_length::<ARRAY>,
    ReplySetMapLength => set_length::<MAP>,
    ReplySetSetLength => set_length::<SET>,
    ReplySetAttributeLength => set_length::<ATTRIBUTE>,
    ReplyWithEmptyArray => empty_array,
    ReplyWithNullArray => null_array,
    ReplyWithCallReply => call_reply,
}

// Only their addresses are used.
unsafe extern "C" {
    fn slotward_shim_reply_error_format(context: Context, format: Text, ...);
    fn slotward_shim_reply_long_double();
}

const ARRAY: u8 = b'*';
const MAP: u8 = b'%';
const SET: u8 = b'~';
const ATTRIBUTE: u8 = b'|';

#[derive(Default)]
pub(crate) struct ReplyBuilder {
    out: Reply,
    /// Where the headers belong whose lengths are not known yet, innermost last.
    postponed: Vec<usize>,
}

impl ReplyBuilder {
    pub(crate) fn new(protocol: Protocol) -> ReplyBuilder {
        ReplyBuilder { out: Reply::new(Vec::new(), protocol), postponed: Vec::new() }
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.out.protocol()
    }

    /// Returns exactly one reply. With more or fewer, later replies would be taken for those of
    /// other commands, or on a proxy link for those of other clients.
    pub(crate) fn finish(mut self, module: &str) -> Vec<u8> {
        match ReplyScanner::default().scan(self.out.as_bytes()) {
            Ok(Some(len)) if self.postponed.is_empty() => self.out.truncate(len),
            _ => {
                self.out.truncate(0);
                self.out.error(&format!("ERR the module '{module}' gave no complete reply"));
            }
        }
        self.out.into_buffer()
    }
}

fn write(work: impl FnOnce(&mut Reply)) -> c_int {
    with_state(|state| work(&mut state.reply.out));
    OK
}

fn is_resp2() -> bool {
    with_state(|state| state.reply.protocol()) == Protocol::Resp2
}

/// Line breaks become spaces.
fn write_line(kind: u8, text: &[u8]) -> c_int {
    write(|out| {
        out.raw(&[kind]);
        out.buffer_mut()
            .extend(text.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }));
        out.raw(b"\r\n");
    })
}

fn write_header(out: &mut Reply, kind: u8, len: c_long) {
    // A larger length cannot be correct, and must not overflow when a map's is doubled.
    let len = len.clamp(0, u32::MAX.into()) as usize;
    match kind {
        ARRAY => out.array(len),
        MAP => out.map(len),
        SET => out.set(len),
        _ => out.raw(format!("|{len}\r\n").as_bytes()),
    }
}

extern "C" fn begin<const KIND: u8>(_: Context, len: c_long) -> c_int {
    if KIND == ATTRIBUTE && is_resp2() {
        return ERR;
    }
    if len < 0 {
        with_state(|state| state.reply.postponed.push(state.reply.out.len()));
        return OK;
    }
    write(|out| write_header(out, KIND, len))
}

extern "C" fn set_length<const KIND: u8>(_: Context, len: c_long) {
    if KIND == ATTRIBUTE && is_resp2() {
        return;
    }
    with_state(|state| {
        let ReplyBuilder { out, postponed } = &mut state.reply;
        let Some(start) = postponed.pop() else { return };
        let end = out.len();
        write_header(out, KIND, len);
        out.buffer_mut()[start..].rotate_left(end - start);
    });
}

extern "C" fn wrong_arity(_: Context) -> c_int {
    let name = with_state(|state| state.command).map_or("", |command| &command.full_name);
    write(|out| out.error(&format!("ERR wrong number of arguments for '{name}' command")))
}

#[unsafe(no_mangle)]
extern "C" fn slotward_reply_error(_: Context, text: Text) -> c_int {
    write_line(b'-', text.bytes())
}

extern "C" fn simple_string(_: Context, text: Text) -> c_int {
    write_line(b'+', text.bytes())
}

extern "C" fn integer(_: Context, number: i64) -> c_int {
    write(|out| out.integer(number))
}

extern "C" fn double(_: Context, number: f64) -> c_int {
    write(|out| out.double(number))
}

/// # Safety
/// `digits` is null or has `len` bytes.
unsafe extern "C" fn big_number(context: Context, digits: Array<u8>, len: usize) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe {
        if is_resp2() { buffer(context, digits, len) } else { write_line(b'(', digits.items(len)) }
    }
}

/// # Safety
/// `digits` is null or has `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_reply_decimal(
    context: Context,
    digits: Array<u8>,
    len: usize,
) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe {
        if is_resp2() { buffer(context, digits, len) } else { write_line(b',', digits.items(len)) }
    }
}

extern "C" fn boolean(_: Context, value: c_int) -> c_int {
    write(|out| out.boolean(value != 0))
}

extern "C" fn null(_: Context) -> c_int {
    write(Reply::null)
}

extern "C" fn null_array(_: Context) -> c_int {
    write(Reply::null_array)
}

extern "C" fn empty_array(_: Context) -> c_int {
    write(|out| out.array(0))
}

extern "C" fn string(_: Context, string: StringRef) -> c_int {
    write(|out| out.bulk(string.bytes()))
}

/// # Safety
/// `bytes` is null or has `len` bytes.
unsafe extern "C" fn buffer(_: Context, bytes: Array<u8>, len: usize) -> c_int {
    // SAFETY: guaranteed by the caller.
    write(|out| out.bulk(unsafe { bytes.items(len) }))
}

extern "C" fn c_string(_: Context, text: Text) -> c_int {
    write(|out| out.bulk_or_null((!text.is_null()).then(|| text.bytes())))
}

extern "C" fn empty_string(_: Context) -> c_int {
    write(|out| out.bulk(b""))
}

/// # Safety
/// `text` is null or has `len` bytes.
unsafe extern "C" fn verbatim_text(_: Context, text: Array<u8>, len: usize) -> c_int {
    // SAFETY: guaranteed by the caller.
    write(|out| out.verbatim("txt", unsafe { text.items(len) }))
}

/// The format has up to three letters. With three, it need not be terminated.
///
/// # Safety
/// `text` is null or has `len` bytes. `format` is null, terminated, or has three letters.
unsafe extern "C" fn verbatim(_: Context, text: Array<u8>, len: usize, format: Array<u8>) -> c_int {
    // SAFETY: reading stops at the terminator or after three letters.
    let letters = unsafe { format.until(1, |byte| !byte.is_ascii_graphic()) }.take(3);
    let format = String::from_iter(letters.map(|byte| char::from(*byte)));
    // SAFETY: guaranteed by the caller.
    write(|out| out.verbatim(&format!("{format:3}"), unsafe { text.items(len) }))
}

extern "C" fn call_reply(_: Context, reply: Option<&CallReply>) -> c_int {
    match reply {
        Some(reply) if !(is_resp2() && reply.needs_resp3()) => {
            write(|out| out.raw(reply.encoded()))
        }
        _ => ERR,
    }
}
