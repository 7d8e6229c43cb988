//! Replaces three functions of the C library in the test binary. Outside a simulation they make the
//! usual system call.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint, c_void};
use std::sync::Mutex;

use slotward_commands::Random;

use super::seams;

static RANDOM: Mutex<Option<Random>> = Mutex::new(None);

/// Makes this process's random numbers follow from `seed`.
pub(super) fn seed_randomness(seed: u64) {
    *RANDOM.lock().unwrap() = Some(Random::new(!seed));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    if let Some(random) = RANDOM.lock().unwrap().as_mut() {
        for offset in 0..len {
            // SAFETY: the caller provides `len` writable bytes.
            unsafe { buffer.cast::<u8>().add(offset).write(random.next_u64() as u8) };
        }
        return len as isize;
    }
    // SAFETY: the arguments are the caller's.
    unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as isize }
}

#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fsync, descriptor)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fdatasync, descriptor)
}

fn sync(call: libc::c_long, descriptor: c_int) -> c_int {
    let Some(hardware) = seams::current() else {
        // SAFETY: neither call accesses memory.
        return unsafe { libc::syscall(call, descriptor) as c_int };
    };
    let path = std::fs::read_link(format!("/proc/self/fd/{descriptor}")).unwrap();
    if hardware.disk.lock().unwrap().sync(path) {
        return 0;
    }
    // SAFETY: the address of this thread's `errno` is always valid.
    unsafe { libc::__errno_location().write(libc::EIO) };
    -1
}
