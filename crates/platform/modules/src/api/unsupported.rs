//! The functions that are not supported.
//!
//! A module gets a null pointer for each, so that its test for the function fails and it takes its
//! fallback. A module that calls one without a test jumps to address 0. The signal handler then
//! continues it in [`on_null_call`], which stands in for the function.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::ERR;
use crate::fiber::{abandon, fail, with_state};
use crate::lock::running;
use crate::module::Module;
use crate::recovery;

/// A callback that goes on calling missing functions is probably in an endless loop.
const CALLS_MAX: usize = 1000;

/// The functions that report a failure as `REDISMODULE_ERR`. For all others, 0 or null does.
const RETURN_STATUS: &str = "\
    ACLCheckChannelPermissions ACLCheckCommandPermissions ACLCheckKeyPermissions \
    ACLCheckKeyPrefixPermissions AbortBlock AddPostNotificationJob AuthenticateClientWithACLUser \
    AuthenticateClientWithUser CallReplyAttributeElement CallReplyPromiseAbort ConfigGet ConfigGetBool \
    ConfigGetEnum ConfigGetNumeric ConfigGetType ConfigSet ConfigSetBool ConfigSetEnum ConfigSetNumeric \
    DeauthenticateAndCloseClient EventLoopAdd EventLoopAddOneShot EventLoopDel ExportSharedAPI Fork \
    GetClientInfoById GetClusterNodeInfo GetKeyMeta GetLFU GetLRU KillForkChild ListDelete ListInsert \
    ListSet LoadDefaultConfigs RdbLoad RdbSave RedactClientCommandArgument RegisterScriptingEngine \
    SelectDb SendClusterMessage SetClientNameById SetKeyMeta SetLFU SetLRU SetModuleUserACL \
    SetModuleUserACLString StreamAdd StreamDelete StreamIteratorDelete StreamIteratorNextField \
    StreamIteratorNextID StreamIteratorStart StreamIteratorStop StringToStreamID \
    SubscribeToKeyspaceEvents ThreadSafeContextTryLock UnblockClient UnregisterCommandFilter";

struct Missing {
    module: &'static Module,
    name: String,
    is_logged: AtomicBool,
}

/// By the address of the variable in which the module keeps the function.
static MISSING: Mutex<BTreeMap<usize, Missing>> = Mutex::new(BTreeMap::new());

/// Records that the variable at this address has been left null.
pub(super) fn record(variable: usize, name: &str) {
    if let Some(module) = running() {
        let missing = Missing { module, name: name.to_owned(), is_logged: AtomicBool::new(false) };
        MISSING.lock().insert(variable, missing);
    }
}

/// Call before a module's library is closed, and its addresses are reused.
pub(crate) fn forget(module: &Module) {
    MISSING.lock().retain(|_, missing| !std::ptr::eq(missing.module, module));
}

/// Runs in place of a null function, and returns to its caller. The C calling conventions allow a
/// function to ignore its arguments.
pub(crate) extern "C" fn on_null_call() -> usize {
    let (module, name, is_first_call) = {
        let all = MISSING.lock();
        let found = recovery::addresses_near_call().into_iter().find_map(|at| all.get(&at));
        let is_first_call = found.is_none_or(|it| !it.is_logged.swap(true, Ordering::Relaxed));
        (found.map(|it| it.module), found.map(|it| it.name.clone()), is_first_call)
    };
    let what = match &name {
        Some(name) => format!("called RedisModule_{name}, which is not supported"),
        None => "called a null function, probably one of the API that is not supported".to_owned(),
    };
    if running().is_some() {
        refuse_with(&what);
    } else {
        if is_first_call {
            tracing::error!("a module's thread {what}");
        }
        if name.as_ref().is_none_or(|name| name == "ThreadSafeContextLock") {
            stop_thread(module, &what);
        }
    }
    let returns_status = name.is_some_and(|name| RETURN_STATUS.split(' ').any(|it| it == name));
    if returns_status { ERR as usize } else { 0 }
}

/// A return would be permission to use the module's values. Its commands are refused from now on,
/// since each might start another such thread, or wait for this one.
fn stop_thread(module: Option<&Module>, what: &str) -> ! {
    if let Some(module) = module {
        module.disable(format!("one of its threads {what}"));
    }
    loop {
        std::thread::park();
    }
}

/// Fails the running callback, if any. The caller returns an error to the module.
pub(super) fn refuse(function: &str) {
    refuse_with(&format!("called RedisModule_{function}, which is not supported"));
}

fn refuse_with(what: &str) {
    fail(format_args!("{what}"));
    let calls = with_state(|state| {
        state.unsupported_calls += 1;
        state.unsupported_calls
    });
    if calls > CALLS_MAX {
        abandon(format_args!("{what}"));
    }
}
