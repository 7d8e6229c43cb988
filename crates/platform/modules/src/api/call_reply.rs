//! `RedisModuleCallReply`: the decoded result of `Call`.

use std::ffi::c_int;
use std::ops::Range;
use std::ptr;
use std::rc::Rc;

use super::ffi::{ERR, OK, Out};
use super::strings::StringRef;
use super::{Context, memory};

functions! {
    FreeCallReply => free,
    CallReplyType => type_code,
    CallReplyLength => length,
    CallReplyInteger => integer,
    CallReplyDouble => double,
    CallReplyBool => boolean,
    CallReplyStringPtr => string_bytes,
    CallReplyBigNumber => big_number,
    CallReplyVerbatim => verbatim,
    CallReplyProto => protocol_bytes,
    CallReplyArrayElement => element,
    CallReplySetElement => element,
    CallReplyMapElement => pair,
    CreateStringFromCallReply => to_string,
}

/// The values of `REDISMODULE_REPLY_…`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    String = 0,
    Error = 1,
    Integer = 2,
    Array = 3,
    Null = 4,
    Map = 5,
    Set = 6,
    Bool = 7,
    Double = 8,
    BigNumber = 9,
    Verbatim = 10,
}

pub(super) struct CallReply {
    pub(super) kind: Kind,
    /// The outermost reply, followed by a null byte.
    buffer: Rc<[u8]>,
    encoded: Range<usize>,
    contents: Range<usize>,
    elements: Vec<CallReply>,
    is_outermost: bool,
}

impl CallReply {
    pub(super) fn decode(mut bytes: Vec<u8>) -> Option<CallReply> {
        bytes.push(0);
        Some(CallReply { is_outermost: true, ..CallReply::decode_at(&bytes.into(), 0)? })
    }

    fn decode_at(buffer: &Rc<[u8]>, start: usize) -> Option<CallReply> {
        let line_end = start + buffer.get(start..)?.iter().position(|byte| *byte == b'\r')?;
        let mut contents = start + 1..line_end;
        let mut end = line_end + 2;
        let marker = buffer[start];
        let len: Option<usize> =
            str::from_utf8(buffer.get(contents.clone())?).ok().and_then(|it| it.parse().ok());
        let kind = match marker {
            b'$' | b'*' if len.is_none() => Kind::Null,
            b'_' => Kind::Null,
            b'$' | b'+' => Kind::String,
            b'-' => Kind::Error,
            b':' => Kind::Integer,
            b'*' => Kind::Array,
            b'%' | b'|' => Kind::Map,
            b'~' => Kind::Set,
            b'#' => Kind::Bool,
            b',' => Kind::Double,
            b'(' => Kind::BigNumber,
            b'=' => Kind::Verbatim,
            _ => return None,
        };
        if let (b'$' | b'=', Some(len)) = (marker, len) {
            contents = end..end + len;
            end += len + 2;
        }
        let count = match kind {
            Kind::Array | Kind::Set => len?,
            Kind::Map => 2 * len?,
            _ => 0,
        };
        let mut elements = Vec::new();
        for _ in 0..count {
            let element = CallReply::decode_at(buffer, end)?;
            end = element.encoded.end;
            elements.push(element);
        }
        if marker == b'|' {
            // The reply itself follows its attributes.
            return CallReply::decode_at(buffer, end);
        }
        Some(CallReply {
            kind,
            buffer: buffer.clone(),
            encoded: start..end,
            contents,
            elements,
            is_outermost: false,
        })
    }

    pub(super) fn encoded(&self) -> &[u8] {
        &self.buffer[self.encoded.clone()]
    }

    pub(super) fn contents(&self) -> &[u8] {
        &self.buffer[self.contents.clone()]
    }

    pub(super) fn first_element(&self) -> Option<&CallReply> {
        self.elements.first()
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        str::from_utf8(self.contents()).ok()?.parse().ok()
    }

    pub(super) fn needs_resp3(&self) -> bool {
        !b"+-:$*".contains(&self.encoded()[0]) || self.elements.iter().any(CallReply::needs_resp3)
    }
}

fn of_kind<'r>(reply: Option<&'r CallReply>, kinds: &[Kind]) -> Option<&'r CallReply> {
    reply.filter(|reply| kinds.contains(&reply.kind))
}

fn expose(bytes: Option<&[u8]>, len: Out<usize>) -> *const u8 {
    len.set(bytes.map_or(0, <[u8]>::len));
    bytes.map_or(ptr::null(), <[u8]>::as_ptr)
}

/// Elements are freed with the outermost reply.
///
/// # Safety
/// `reply` is null or a live reply, which is not used again if it is an outermost one.
unsafe extern "C" fn free(reply: *mut CallReply) {
    // SAFETY: guaranteed by the caller.
    if unsafe { reply.as_ref() }.is_some_and(|reply| reply.is_outermost) {
        // SAFETY: a module gets an outermost reply only from `boxed`, and it is still live.
        unsafe { memory::free_boxed(reply) };
    }
}

extern "C" fn type_code(reply: Option<&CallReply>) -> c_int {
    reply.map_or(-1, |reply| reply.kind as c_int)
}

extern "C" fn length(reply: Option<&CallReply>) -> usize {
    reply.map_or(0, |reply| match reply.kind {
        Kind::String | Kind::Error => reply.contents.len(),
        Kind::Map => reply.elements.len() / 2,
        _ => reply.elements.len(),
    })
}

extern "C" fn integer(reply: Option<&CallReply>) -> i64 {
    of_kind(reply, &[Kind::Integer]).and_then(CallReply::number).unwrap_or(i64::MIN)
}

extern "C" fn double(reply: Option<&CallReply>) -> f64 {
    of_kind(reply, &[Kind::Double]).and_then(CallReply::number).unwrap_or(i64::MIN as f64)
}

extern "C" fn boolean(reply: Option<&CallReply>) -> c_int {
    of_kind(reply, &[Kind::Bool]).map_or(c_int::MIN, |reply| (reply.contents() == b"t").into())
}

extern "C" fn string_bytes(reply: Option<&CallReply>, len: Out<usize>) -> *const u8 {
    expose(of_kind(reply, &[Kind::String, Kind::Error]).map(CallReply::contents), len)
}

extern "C" fn big_number(reply: Option<&CallReply>, len: Out<usize>) -> *const u8 {
    expose(of_kind(reply, &[Kind::BigNumber]).map(CallReply::contents), len)
}

extern "C" fn verbatim(
    reply: Option<&CallReply>,
    len: Out<usize>,
    format: Out<*const u8>,
) -> *const u8 {
    let contents = of_kind(reply, &[Kind::Verbatim]).map(CallReply::contents);
    format.set_some(contents.map(<[u8]>::as_ptr));
    expose(contents.and_then(|contents| contents.get(b"txt:".len()..)), len)
}

extern "C" fn protocol_bytes(reply: Option<&CallReply>, len: Out<usize>) -> *const u8 {
    expose(reply.map(CallReply::encoded), len)
}

extern "C" fn element(reply: Option<&CallReply>, index: usize) -> Option<&CallReply> {
    of_kind(reply, &[Kind::Array, Kind::Set])?.elements.get(index)
}

extern "C" fn pair<'r>(
    reply: Option<&'r CallReply>,
    index: usize,
    key_out: Out<&'r CallReply>,
    value_out: Out<&'r CallReply>,
) -> c_int {
    let found = of_kind(reply, &[Kind::Map]).and_then(|map| map.elements.chunks(2).nth(index));
    let Some([key, value]) = found else { return ERR };
    key_out.set(key);
    value_out.set(value);
    OK
}

extern "C" fn to_string(reply: Option<&CallReply>) -> StringRef {
    of_kind(reply, &[Kind::String, Kind::Error, Kind::Integer])
        .map(|reply| StringRef::new(Context::CURRENT, reply.contents()))
        .unwrap_or_default()
}
