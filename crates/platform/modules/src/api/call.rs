//! Runs other commands, and records what the module wants to be replicated.

use std::ffi::c_int;
use std::ptr;

use slotward_resp::{OwnedArgs, Protocol, Reply};

use super::call_reply::CallReply;
use super::ffi::{OK, Text, VaList, set_errno, status};
use super::strings::StringRef;
use super::{Context, memory, string_values};
use crate::fiber::{request, require_command, with_host, with_state};
use crate::host::{CallOptions, Refusal};

functions! {
    Call => slotward_shim_call,
    Replicate => slotward_shim_replicate,
    ReplicateVerbatim => replicate_verbatim,
}

// Only their addresses are used.
unsafe extern "C" {
    fn slotward_shim_call(context: Context, name: Text, format: Text, ...);
    fn slotward_shim_replicate(context: Context, name: Text, format: Text, ...);
}

/// Builds a command from a format and its arguments. Returns `None` for an unknown letter.
///
/// # Safety
/// `args` has the arguments that `format` describes.
unsafe fn build_command(name: Text, format: Text, args: VaList) -> Option<OwnedArgs> {
    const MODIFIERS: &[u8] = b"!AR03CSWMEDK";
    let mut argv = OwnedArgs::default();
    argv.push(name.bytes());
    for letter in format.bytes().iter().filter(|letter| !MODIFIERS.contains(letter)) {
        // SAFETY: guaranteed by the caller. An array is followed by its length.
        unsafe {
            match letter {
                b'c' => argv.push(args.text().bytes()),
                b's' => argv.push(args.string().bytes()),
                b'b' => argv.push(args.array().items(args.size())),
                b'l' => argv.push(args.integer().to_string().as_bytes()),
                b'v' => args
                    .array::<StringRef>()
                    .items(args.size())
                    .iter()
                    .for_each(|arg| argv.push(arg.bytes())),
                _ => return None,
            }
        }
    }
    Some(argv)
}

/// # Safety
/// See [`build_command`].
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_call(
    context: Context,
    name: Text,
    format: Text,
    args: VaList,
) -> *mut CallReply {
    if !require_command("Call") {
        set_errno(libc::ENOTSUP);
        return ptr::null_mut();
    }
    // SAFETY: guaranteed by the caller.
    let Some(argv) = (unsafe { build_command(name, format, args) }) else {
        set_errno(libc::EBADF);
        return ptr::null_mut();
    };
    let has = |letter| format.bytes().contains(&letter);
    let options = CallOptions {
        replicates: has(b'!'),
        checks_acl: has(b'C'),
        is_script: has(b'S'),
        is_read_only: has(b'W'),
        checks_memory: has(b'M'),
        is_dry_run: has(b'D'),
    };
    let mut reply = Reply::default();
    if has(b'3') {
        reply.set_protocol(Protocol::Resp3);
    } else if has(b'0') {
        reply.set_protocol(with_state(|state| state.reply.protocol()));
    }
    argv.as_args().iter().for_each(string_values::write_back);
    let errno = match request(|host| host.call(argv.as_args(), options, &mut reply)) {
        Ok(()) | Err(Refusal::WouldBlock) => 0,
        Err(Refusal::Rejected(errno, text)) => {
            if has(b'E') || options.is_dry_run {
                reply.error(&text);
            }
            errno
        }
        // Redis would have run the command, so the module may not be prepared for a null result.
        Err(Refusal::Fatal(text)) => {
            reply.error(&text);
            libc::EPERM
        }
    };
    let reply = CallReply::decode(reply.into_buffer())
        .map_or(ptr::null_mut(), |reply| memory::boxed(context, reply));
    set_errno(errno);
    reply
}

/// # Safety
/// See [`build_command`].
#[unsafe(no_mangle)]
unsafe extern "C" fn slotward_replicate(name: Text, format: Text, args: VaList) -> c_int {
    // SAFETY: guaranteed by the caller.
    let argv = unsafe { build_command(name, format, args) };
    let is_valid = argv.and_then(|argv| with_host(|host| host.replicate(argv)));
    status(is_valid == Some(true))
}

extern "C" fn replicate_verbatim(_: Context) -> c_int {
    if with_state(|state| state.command.is_some_and(|command| !command.is_timer)) {
        with_host(|host| host.replicate_verbatim());
    }
    OK
}
