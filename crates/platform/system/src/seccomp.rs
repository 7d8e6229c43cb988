//! Detects optional system calls that a seccomp filter answers by killing the process.
//!
//! Debian's `redis-server.service` has such a filter. A filter cannot be queried, so each call is
//! tried in a child process.

use std::sync::LazyLock;

use libc::c_long;

static MAY_SCHEDULE: LazyLock<bool> = LazyLock::new(|| {
    survives(&[
        libc::SYS_setpriority,
        libc::SYS_sched_getattr,
        libc::SYS_sched_setattr,
        libc::SYS_sched_setaffinity,
    ])
});
static MAY_CHOWN: LazyLock<bool> = LazyLock::new(|| survives(&[libc::SYS_fchownat]));

/// Runs the probes. Call at startup, while forking is cheap.
pub fn probe_syscall_filter() {
    if !may_schedule() {
        tracing::info!(
            "a system call filter is in effect: thread priorities and CPU lists are not applied"
        );
    }
    may_chown();
}

/// Whether thread priorities, time slices and CPU affinity may be set.
pub fn may_schedule() -> bool {
    *MAY_SCHEDULE
}

pub(crate) fn may_chown() -> bool {
    *MAY_CHOWN
}

/// Sets the calling thread's nice value, if permitted.
pub fn set_nice(value: i32) {
    if may_schedule() {
        let _best_effort = rustix::process::setpriority_process(None, value);
    }
}

/// Whether a process survives these calls. Their arguments are invalid, so they have no effect.
#[allow(unsafe_code)]
fn survives(calls: &[c_long]) -> bool {
    const INVALID: c_long = -1;
    // SAFETY: the child makes only raw system calls, which are async-signal-safe, and never returns.
    // `status` outlives `waitpid`.
    unsafe {
        if libc::prctl(libc::PR_GET_SECCOMP) <= 0 {
            return true;
        }
        let child = libc::fork();
        if child == 0 {
            // Prevents a core dump.
            libc::prctl(libc::PR_SET_DUMPABLE, 0 as c_long);
            for call in calls {
                libc::syscall(*call, INVALID, INVALID, INVALID, INVALID, INVALID);
            }
            libc::_exit(0);
        }
        let mut status = 0;
        child > 0 && libc::waitpid(child, &raw mut status, 0) == child && libc::WIFEXITED(status)
    }
}
