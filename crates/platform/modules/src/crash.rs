//! Handles the signals of a crash: recovers if possible, or else names the running module in the log.

use std::ffi::{CString, c_int};
use std::sync::OnceLock;

use crate::{lock, recovery};

const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGABRT, "SIGABRT"),
];

struct Reporter {
    log_file: CString,
    previous_actions: [libc::sigaction; SIGNALS.len()],
}

static REPORTER: OnceLock<Reporter> = OnceLock::new();

/// Installs the signal handlers, once. They write to `log_file`, or to standard error without one.
pub fn report_crashes(log_file: &str) {
    REPORTER.get_or_init(|| {
        // SAFETY: zeroes are a valid action, and the handler has the signature for `SA_SIGINFO`.
        let previous_actions = SIGNALS.map(|(signal, _)| unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            let mut previous = std::mem::zeroed();
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(signal, &raw const action, &raw mut previous);
            previous
        });
        Reporter { log_file: CString::new(log_file).unwrap_or_default(), previous_actions }
    });
}

/// Neither allocates nor locks: the crash may have happened inside the allocator.
extern "C" fn on_signal(signal: c_int, info: &libc::siginfo_t, context: &mut libc::ucontext_t) {
    if recovery::try_recover(signal, info, context) {
        return;
    }
    let Some(reporter) = REPORTER.get() else { return };
    let Some(index) = SIGNALS.iter().position(|(known, _)| *known == signal) else { return };
    let (_, signal_name) = SIGNALS[index];
    let culprit = match lock::running() {
        Some(module) => [" while running the module '", module.name(), "'\n"],
        None => [". Modules were loaded, but none was called on this thread", "", "\n"],
    };
    // SAFETY: these functions are safe in a signal handler, and all pointers are valid.
    unsafe {
        let file = libc::open(reporter.log_file.as_ptr(), libc::O_WRONLY | libc::O_APPEND);
        let file = if file < 0 { libc::STDERR_FILENO } else { file };
        for text in ["Slotward crashed with ", signal_name].into_iter().chain(culprit) {
            libc::write(file, text.as_ptr().cast(), text.len());
        }
        if info.si_code > 0 {
            // The faulting instruction runs again, and reaches the previous handler.
            libc::sigaction(
                signal,
                &raw const reporter.previous_actions[index],
                std::ptr::null_mut(),
            );
        } else {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }
}
