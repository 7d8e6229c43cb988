//! Copies the modelled source files, with shorter loops and with planted bugs.
//!
//! The edits exist only in the copies, so no build of the product can contain a planted bug. The
//! copies keep their line numbers.

use std::path::PathBuf;
use std::{env, fs};

/// A change to code that occurs exactly once in its file.
enum Edit {
    /// Applies to all models.
    Replace { code: &'static str, with: &'static str },
    /// Evaluates `bug` instead of `code` while this variant of `Plant` is selected.
    Plant { name: &'static str, code: &'static str, bug: &'static str },
}

const LOCK_PATH: &str = "../../data/keyspace/src/lock/raw.rs";
const LOCK_EDITS: &[Edit] = &[
    Edit::Replace { code: "QUEUE_SHARDS: usize = 64", with: "QUEUE_SHARDS: usize = 1" },
    Edit::Replace { code: "SPINS: usize = 100", with: "SPINS: usize = 1" },
    // Loom needs a yield in a loop that only another thread can end.
    Edit::Replace {
        code: "claim).is_err() {",
        with: "claim).is_err() { loom::thread::yield_now();",
    },
    Edit::Plant {
        name: "RelaxedUnlock",
        code: "self.0.compare_exchange(LOCKED, 0, Ordering::Release, Ordering::Relaxed)",
        bug: "self.0.compare_exchange(LOCKED, 0, Ordering::Relaxed, Ordering::Relaxed)",
    },
    Edit::Plant { name: "LoserStaysWoken", code: "state & !WOKEN", bug: "state" },
    Edit::Plant {
        name: "HandoffForgetsQueue",
        code: "LOCKED | GRANTED | queued",
        bug: "LOCKED | GRANTED",
    },
    Edit::Plant {
        name: "CancelKeepsWakeup",
        code: "waker.into_iter().for_each(Waker::wake)",
        bug: "()",
    },
    Edit::Plant {
        name: "ClaimsBorrowedLock",
        code: "(state & GRANTED != 0).then_some(state & !GRANTED)",
        bug: "Some(state & !GRANTED)",
    },
];

const BARRIER_PATH: &str = "../../platform/runtime/src/barrier.rs";
const BARRIER_EDITS: &[Edit] = &[
    Edit::Replace { code: "for _ in 0..64", with: "for _ in 0..1" },
    Edit::Replace { code: "if spins < 64", with: "if spins < 1" },
    Edit::Plant {
        name: "RaiseIsNotSeqCst",
        code: "self.raised.store(true, Ordering::SeqCst)",
        bug: "self.raised.store(true, Ordering::Release)",
    },
    Edit::Plant {
        name: "RelaxedExit",
        code: "self.participant.flag.toggle(Ordering::Release)",
        bug: "self.participant.flag.toggle(Ordering::Relaxed)",
    },
    Edit::Plant { name: "NotifiesWithoutMutex", code: "drop(self.wait_lock.lock())", bug: "()" },
    Edit::Plant {
        name: "ResumesWithoutCheck",
        code: "std::mem::forget(self.participant.enter())",
        bug: "self.participant.flag.toggle(Ordering::SeqCst)",
    },
    Edit::Plant {
        name: "IgnoresLaterFlags",
        code: "flags.iter().all(|flag| flag.clears_before(deadline))",
        bug: "flags[0].clears_before(deadline)",
    },
];

fn main() {
    copy(LOCK_PATH, LOCK_EDITS, "lock.rs");
    copy(BARRIER_PATH, BARRIER_EDITS, "barrier.rs");
}

fn copy(path: &str, edits: &[Edit], copy_name: &str) {
    println!("cargo::rerun-if-changed={path}");
    let source = fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let without_tests = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    // `include!` does not accept inner doc comments.
    let mut text = without_tests.replace("//!", "//");
    for edit in edits {
        let (code, replacement) = match *edit {
            Edit::Replace { code, with } => (code, with.to_owned()),
            Edit::Plant { name, code, bug } => {
                let is_planted = format!("crate::planted(crate::Plant::{name})");
                (code, format!("(if {is_planted} {{ {bug} }} else {{ {code} }})"))
            }
        };
        let count = text.matches(code).count();
        assert!(count == 1, "{path} has `{code}` {count} times: update the edit in {}", file!());
        text = text.replace(code, &replacement);
    }
    let directory = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    fs::write(directory.join(copy_name), text).expect("OUT_DIR is writable");
}
