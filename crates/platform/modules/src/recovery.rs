//! Continues a thread after a fault that the module would not have met in Redis.
//!
//! These faults must not take the node down. All others are reported as crashes.
//!
//! | Fault | Cause | The thread continues in |
//! |---|---|---|
//! | A jump to address 0 | A call of a missing function | [`on_null_call`] |
//! | A null pointer, after an unsupported call | The use of that call's result | [`end_after_null_pointer`] |
//! | `abort` in a Rust module | Its SDK unwraps the missing function, and panics | [`end_after_panic`] |
//! | A deadlock, reported by [`interrupt`] | A callback has run while another held a lock | [`end_after_deadlock`] |

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;

use crate::api::unsupported::on_null_call;
use crate::fiber::{self, abandon};
use crate::lock::running;

/// Addresses below this are fields of a null pointer.
const NULL_PAGE_BYTES: usize = 4096;
/// Skips what a leaf function may keep below its stack pointer.
const RED_ZONE_BYTES: usize = 256;

/// The registers at a call of a null function.
#[derive(Clone, Copy, Default)]
struct Call {
    return_address: usize,
    registers: [usize; 16],
}

thread_local! {
    static LAST_CALL: Cell<Option<Call>> = const { Cell::new(None) };
}

/// Changes `context` so that the thread can go on. Returns `false` if it cannot. Safe to call from a
/// signal handler.
pub(crate) fn try_recover(
    signal: c_int,
    info: &libc::siginfo_t,
    context: &mut libc::ucontext_t,
) -> bool {
    let machine = &mut context.uc_mcontext;
    let is_fault = signal == libc::SIGSEGV && info.si_code > 0;
    if is_fault && let Some(call) = cpu::call_at_null(machine) {
        LAST_CALL.set(Some(call));
        return cpu::jump(machine, on_null_call as *const () as usize, false);
    }
    // SAFETY: a queued signal has a sender, and `getpid` is safe in a signal handler.
    if info.si_code == libc::SI_QUEUE && unsafe { info.si_pid() == libc::getpid() } {
        // The callback may have ended meanwhile.
        if fiber::state_at_signal().is_some() {
            cpu::jump(machine, end_after_deadlock as *const () as usize, true);
        }
        return true;
    }
    let Some(state) = fiber::state_at_signal() else { return false };
    // SAFETY: a fault's signal has an address.
    let is_null_pointer = is_fault && unsafe { info.si_addr() }.addr() < NULL_PAGE_BYTES;
    // A module has its own copy of the standard library, so `panicking` speaks of our code alone.
    let is_panic = signal == libc::SIGABRT
        && info.si_code == libc::SI_TKILL
        && running().is_some_and(|module| module.traits.unwinds)
        && !std::thread::panicking();
    if is_panic {
        return cpu::jump(machine, end_after_panic as *const () as usize, true);
    }
    is_null_pointer
        && state.has_failed
        && cpu::jump(machine, end_after_null_pointer as *const () as usize, true)
}

/// Ends the callback that is waiting on this thread.
///
/// # Safety
/// The thread has not ended.
pub(crate) unsafe fn interrupt(thread: libc::pthread_t) {
    let value = libc::sigval { sival_ptr: std::ptr::null_mut() };
    // SAFETY: guaranteed by the caller.
    unsafe { libc::pthread_sigqueue(thread, libc::SIGABRT, value) };
}

extern "C" fn end_after_deadlock() -> ! {
    if let Some(module) = running().filter(|module| module.disabled.get().is_some()) {
        module.is_stuck.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    abandon(format_args!("waited for a lock that another of its callbacks holds"));
    unreachable!("a callback was running");
}

/// Runs a module's code so that its panic unwinds its frames, in any build of ours: see `unwind.c`.
pub(crate) fn let_panics_unwind<F: FnOnce()>(work: F) {
    type Work = unsafe extern "C-unwind" fn(*mut c_void);
    unsafe extern "C-unwind" {
        fn slotward_call_below_panics(work: Work, data: *mut c_void);
    }
    unsafe extern "C-unwind" fn call<F: FnOnce()>(work: *mut c_void) {
        // SAFETY: this is the closure below, which is read once and not dropped there.
        unsafe { work.cast::<F>().read()() }
    }
    let mut work = ManuallyDrop::new(work);
    // SAFETY: the C function only passes the pointer on.
    unsafe { slotward_call_below_panics(call::<F>, (&raw mut work).cast()) }
}

/// The panic has unwound the module's frames, and so has released its locks.
extern "C" fn end_after_panic() -> ! {
    fiber::abandon_unlocked(format_args!(
        "panicked, perhaps at a function that is not supported: see the node's standard error"
    ));
    unreachable!("a callback was running");
}

extern "C" fn end_after_null_pointer() -> ! {
    abandon(format_args!("used the result of a call that had failed"));
    unreachable!("a callback was running");
}

/// Addresses among which the variable of the null function that was just called is likely to be, best
/// first. No symbol has that information: it is read from the calling code and its registers.
pub(crate) fn addresses_near_call() -> Vec<usize> {
    let Some(call) = LAST_CALL.take() else { return Vec::new() };
    let mut addresses = Vec::new();
    for operand in cpu::operands_before(call.return_address) {
        addresses.push(operand);
        // Position-independent code loads a global variable's address from a table.
        addresses.extend(read_memory(operand).map(usize::from_ne_bytes));
    }
    addresses.extend(call.registers);
    addresses
}

/// Reads through the kernel, so that an address that is not mapped is no fault.
fn read_memory<const N: usize>(address: usize) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let local = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: N };
    let remote = libc::iovec { iov_base: std::ptr::without_provenance_mut(address), iov_len: N };
    // SAFETY: the kernel writes at most `N` bytes to the local buffer, and checks the other address.
    let count = unsafe {
        libc::process_vm_readv(libc::getpid(), &raw const local, 1, &raw const remote, 1, 0)
    };
    (count == N as isize).then_some(bytes)
}

#[cfg(target_arch = "x86_64")]
mod cpu {
    use libc::{REG_RIP, REG_RSP, mcontext_t};

    use super::{Call, RED_ZONE_BYTES, read_memory};

    const PC: usize = REG_RIP as usize;
    const SP: usize = REG_RSP as usize;
    /// Unoptimized code evaluates a call's arguments after it has loaded the function.
    const CODE_BYTES: usize = 256;

    pub(super) fn call_at_null(machine: &mcontext_t) -> Option<Call> {
        (machine.gregs[PC] == 0).then(|| Call {
            return_address: read_memory(machine.gregs[SP] as usize).map_or(0, usize::from_ne_bytes),
            registers: std::array::from_fn(|index| machine.gregs[index] as usize),
        })
    }

    /// Continues at `target`. With `skips_frame`, that function must not return.
    pub(super) fn jump(machine: &mut mcontext_t, target: usize, skips_frame: bool) -> bool {
        if skips_frame {
            // A function expects the alignment that a pushed return address leaves.
            machine.gregs[SP] = ((machine.gregs[SP] - RED_ZONE_BYTES as i64) & !15) - 8;
        }
        machine.gregs[PC] = target as i64;
        true
    }

    /// The targets of the instructions before `end` that load or call `[rip + offset]`, nearest first.
    pub(super) fn operands_before(end: usize) -> Vec<usize> {
        let start = end.saturating_sub(CODE_BYTES);
        let Some(code) = read_memory::<CODE_BYTES>(start) else { return Vec::new() };
        let operand = |(at, instruction): (usize, &[u8])| {
            let (&[opcode, mode], offset) = instruction.split_first_chunk()?;
            let is_load = opcode == 0x8b && mode & 0b1100_0111 == 0b101;
            let is_call = opcode == 0xff && mode == 0x15;
            let offset = i32::from_le_bytes(offset.try_into().ok()?);
            let next = start + at + instruction.len();
            (is_load || is_call).then(|| next.wrapping_add_signed(offset as isize))
        };
        code.windows(6).enumerate().rev().filter_map(operand).collect()
    }
}

#[cfg(target_arch = "aarch64")]
mod cpu {
    use libc::mcontext_t;

    use super::{Call, RED_ZONE_BYTES};

    const LINK_REGISTER: usize = 30;

    pub(super) fn call_at_null(machine: &mcontext_t) -> Option<Call> {
        (machine.pc == 0).then(|| Call {
            return_address: machine.regs[LINK_REGISTER] as usize,
            registers: std::array::from_fn(|index| machine.regs[index] as usize),
        })
    }

    pub(super) fn jump(machine: &mut mcontext_t, target: usize, skips_frame: bool) -> bool {
        if skips_frame {
            machine.sp = (machine.sp - RED_ZONE_BYTES as u64) & !15;
        }
        machine.pc = target as u64;
        true
    }

    /// An address takes several instructions here, so only the registers are searched.
    pub(super) fn operands_before(_end: usize) -> Vec<usize> {
        Vec::new()
    }
}

/// Elsewhere, each of the faults is a crash.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
mod cpu {
    use libc::mcontext_t;

    pub(super) fn call_at_null(_: &mcontext_t) -> Option<super::Call> {
        None
    }

    pub(super) fn jump(_: &mut mcontext_t, _target: usize, _skips_frame: bool) -> bool {
        false
    }

    pub(super) fn operands_before(_end: usize) -> Vec<usize> {
        Vec::new()
    }
}
