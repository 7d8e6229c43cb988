//! The thread of a module that could tell threads apart.
//!
//! Redis runs all of a module's code on its main thread, so a module may keep state in thread-local
//! variables. Such a module gets a thread of its own. The holder of the module's lock sends it work
//! and waits, so the two never run at the same time.
//!
//! That costs two context switches for each request to the host. Other modules therefore run on the
//! caller's thread, which they have no means to notice: see [`Traits`](crate::traits::Traits).

use std::cell::Cell;
use std::os::unix::thread::JoinHandleExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;

use crate::api::memory;

/// A callback that may deadlock is ended once it has been found waiting this many times in a row.
const DEADLOCK_SAMPLES: u32 = 20;
const DEADLOCK_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    static IS_MODULE_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// A closure on the stack of a thread that waits for its end.
struct Job(*mut dyn FnMut());

// SAFETY: the sender does not touch the closure or what it borrows until the job has ended, and the
// channels order the accesses of the two threads.
unsafe impl Send for Job {}

/// The thread ends when this is dropped. That of a loaded module never does: it would run the
/// destructors of thread-local variables, which Redis does not.
pub(crate) struct ModuleThread {
    jobs: SyncSender<Job>,
    ended: Mutex<Receiver<()>>,
    id: libc::pthread_t,
    /// The kernel's file with the thread's current system call.
    syscall_file: Option<PathBuf>,
}

impl ModuleThread {
    pub(crate) fn start() -> std::io::Result<ModuleThread> {
        let (jobs, inbox) = sync_channel::<Job>(1);
        let (report_end, ended) = sync_channel(1);
        let handle = std::thread::Builder::new().name("module".into()).spawn(move || {
            IS_MODULE_THREAD.set(true);
            for Job(work) in inbox {
                // SAFETY: `run` keeps the closure alive until it gets the message below.
                unsafe { (*work)() };
                report_end.send(()).expect("the caller waits");
            }
        })?;
        let id = handle.as_pthread_t();
        let mut thread = ModuleThread { jobs, ended: Mutex::new(ended), id, syscall_file: None };
        let own_directory = || Path::new("/proc/thread-self").canonicalize().ok();
        let directory = run_on(Some(&thread), false, own_directory);
        thread.syscall_file = directory.map(|directory| directory.join("syscall"));
        Ok(thread)
    }

    fn waits_for_lock(&self) -> bool {
        let call = self.syscall_file.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        call.is_some_and(|call| call.starts_with(&format!("{} ", libc::SYS_futex)))
    }

    /// Waits for the job's end, and interrupts a callback that waits for a lock: the callback that
    /// holds the lock cannot go on before this one has ended.
    fn wait_watchfully(&self, ended: &Receiver<()>) {
        let mut samples = 0;
        while ended.recv_timeout(DEADLOCK_SAMPLE_INTERVAL).is_err() {
            samples = if self.waits_for_lock() { samples + 1 } else { 0 };
            if samples == DEADLOCK_SAMPLES {
                samples = 0;
                // SAFETY: the thread lives for as long as `jobs` does.
                unsafe { crate::recovery::interrupt(self.id) };
            }
        }
    }
}

/// Runs `work` on the module's thread if it has one, and otherwise here. `work` must not use the
/// thread-local state of its caller. With `may_deadlock`, a callback that keeps waiting is ended.
pub(crate) fn run_on<R>(
    thread: Option<&ModuleThread>,
    may_deadlock: bool,
    work: impl FnOnce() -> R,
) -> R {
    // A module's thread calls no other module, so this would be a nested callback of its own.
    let Some(thread) = thread.filter(|_| !IS_MODULE_THREAD.get()) else { return work() };
    let mut work = Some(work);
    let mut outcome = None;
    let job: &mut dyn FnMut() = &mut || outcome = work.take().map(memory::measure);
    // SAFETY: only the lifetime changes, and the job has ended before this function returns.
    let job = unsafe { std::mem::transmute::<&mut dyn FnMut(), *mut dyn FnMut()>(job) };
    let ended = thread.ended.lock();
    thread.jobs.send(Job(job)).expect("the module's thread runs");
    if may_deadlock {
        thread.wait_watchfully(&ended)
    } else {
        ended.recv().expect("the module's thread runs")
    }
    let (result, allocated_bytes) = outcome.expect("the job has run");
    memory::add(allocated_bytes);
    result
}
