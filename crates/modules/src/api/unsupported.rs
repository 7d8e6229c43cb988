//! Stubs for the functions that are not supported.
//!
//! Each name that a module requests gets a stub of its own, so that the error can name it. No
//! result is safe for all of them: a module would follow a null pointer, or iterate forever. So a
//! stub ends the callback instead of returning.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::fiber::abandon;

/// The name of each stub in use.
static NAMES: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());

const ROW: usize = 20;
type Stub = extern "C" fn() -> usize;

macro_rules! stubs {
    ($($number:literal)*) => {
        const fn row<const HIGH: usize>() -> [Stub; ROW] {
            [$(numbered_stub::<HIGH, $number>),*]
        }
        static STUBS: [[Stub; ROW]; ROW] = [$(row::<$number>()),*];
    };
}
stubs!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19);

/// Callers pass arguments. The C calling conventions allow a function to ignore them.
extern "C" fn numbered_stub<const HIGH: usize, const LOW: usize>() -> usize {
    on_call(HIGH * ROW + LOW)
}

/// The stub for a function. Any names beyond the table share its last stub.
pub(super) fn stub(name: &str) -> *const () {
    let mut names = NAMES.lock();
    let index = names.iter().position(|known| *known == name).unwrap_or(names.len());
    if index == names.len() && index + 1 < ROW * ROW {
        names.push(name.to_owned().leak());
    }
    STUBS[index / ROW][index % ROW] as *const ()
}

#[inline(never)]
fn on_call(index: usize) -> usize {
    static IS_LOGGED: [AtomicBool; ROW * ROW] = [const { AtomicBool::new(false) }; ROW * ROW];
    let name = NAMES.lock().get(index).copied().unwrap_or("(unknown)");
    refuse(name);
    if !IS_LOGGED[index].swap(true, Ordering::Relaxed) {
        tracing::error!("a module's thread called RedisModule_{name}, which is not supported");
    }
    match name {
        // The thread would take this for permission to use the module's values.
        "ThreadSafeContextLock" => loop {
            std::thread::park();
        },
        "ThreadSafeContextTryLock" => super::ERR as usize,
        _ => 0,
    }
}

/// Ends the running callback, if any.
pub(super) fn refuse(function: &str) {
    abandon(format_args!("called RedisModule_{function}, which is not supported"));
}
