//! Loads and unloads shared libraries, and lists the loaded modules.

use std::ffi::{CStr, CString, c_int, c_void};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use slotward_commands::Registry;
use slotward_types::ModuleType;

use crate::api::strings::Arguments;
use crate::api::{Context, ERR, unsupported};
use crate::command::{self, CommandCallback, ModuleCommand};
use crate::host::Situation;
use crate::module::Module;
use crate::thread::{ModuleThread, run_on};
use crate::traits::Traits;

/// The names of the modules whose commands are built in.
pub(crate) const BUILT_IN_NAMES: [&str; 6] =
    ["bf", "json", "ReJSON", "search", "timeseries", "vectorset"];
/// Their files, without `lib`, platform and extension. These are not even opened.
const BUILT_IN_FILES: [&str; 7] =
    ["redisbloom", "redisearch", "redisjson", "redistimeseries", "rejson", "valkey_bloom", "vset"];

static LOADED: RwLock<Vec<&'static Module>> = RwLock::new(Vec::new());
/// The number of libraries that stay open although they failed to load.
static ABANDONED: AtomicUsize = AtomicUsize::new(0);

/// The arguments of `loadmodule` or `MODULE LOADEX`.
#[derive(Debug, Clone, Default)]
pub struct LoadRequest {
    /// The shared library.
    pub path: String,
    /// Passed to its `OnLoad` function.
    pub args: Vec<Vec<u8>>,
    /// Initial values, by the setting's full name. Those of other modules are ignored.
    pub settings: Vec<(String, Vec<u8>)>,
    /// What `GetContextFlags` reports outside commands.
    pub situation: Situation,
}

/// Why a module was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It is not needed.
    #[error("its commands are built in")]
    BuiltIn,
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

/// The loaded modules, oldest first.
pub fn loaded() -> Vec<&'static Module> {
    LOADED.read().clone()
}

/// Whether any loaded module has a data type. Such a module may expect that old values are freed
/// before others take their keys, as in Redis.
pub fn has_data_types() -> bool {
    LOADED.read().iter().any(|module| !module.registered.lock().types.is_empty())
}

/// Looks up a loaded module's data type.
pub fn find_type(name: &str) -> Option<&'static dyn ModuleType> {
    LOADED.read().iter().find_map(|module| {
        let found =
            module.registered.lock().types.iter().copied().find(|known| known.name == name)?;
        Some(found as &dyn ModuleType)
    })
}

/// Loads a module, unless `accept` then refuses it. No other load or unload may run meanwhile.
///
/// # Errors
/// If the file is no module, or the module fails or needs an unsupported function.
pub fn load(
    request: LoadRequest,
    registry: &'static Registry,
    accept: &dyn Fn(&'static Module) -> Result<(), String>,
) -> Result<&'static Module, LoadError> {
    let file = request.path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let stem = file.trim_start_matches("lib").split(['.', '-']).next().unwrap_or_default();
    if BUILT_IN_FILES.contains(&stem) {
        return Err(LoadError::BuiltIn);
    }
    check_file(&request.path).map_err(LoadError::Failed)?;
    let traits = Traits::of(&request.path);
    let thread = traits.needs_one_thread.then(ModuleThread::start).transpose();
    let thread =
        thread.map_err(|error| LoadError::Failed(format!("cannot start its thread: {error}")))?;
    // The library's initializers belong on that thread too.
    let library =
        run_on(thread.as_ref(), false, || open(&request.path)).map_err(LoadError::Failed)?;
    let module: &'static Module = Box::leak(Box::new(Module {
        request,
        identity: Default::default(),
        library: library.into(),
        registry,
        traits,
        thread,
        lock: Default::default(),
        timers: Default::default(),
        registered: Default::default(),
        commands: Default::default(),
        timer_command: Default::default(),
        is_loaded: true.into(),
        waits_for_slots: false.into(),
        disabled: Default::default(),
        is_stuck: false.into(),
        last_info: Default::default(),
    }));
    if let Err(error) = initialize(module, accept) {
        module.is_loaded.store(false, Ordering::Release);
        return Err(error);
    }
    LOADED.write().push(module);
    crate::timer::notify_listener();
    Ok(module)
}

fn initialize(
    module: &'static Module,
    accept: &dyn Fn(&'static Module) -> Result<(), String>,
) -> Result<(), LoadError> {
    let Some(symbol) = find_symbol(module, [c"RedisModule_OnLoad", c"ValkeyModule_OnLoad"]) else {
        // SAFETY: the library has registered nothing.
        unsafe { close(module) };
        return Err(LoadError::Failed("it does not export RedisModule_OnLoad".into()));
    };
    // SAFETY: the ABI gives the function this signature.
    let on_load = unsafe { std::mem::transmute::<*mut c_void, CommandCallback>(symbol) };
    let args = Arguments::new(module.request.args.iter().map(Vec::as_slice));
    let status = module.run(|| args.pass_to(on_load));

    let mut registered = module.registered.lock();
    module.timer_command.get_or_init(|| ModuleCommand::for_timers(module));
    module
        .commands
        .get_or_init(|| command::finish(module, std::mem::take(&mut registered.commands)));
    if status == Ok(ERR) {
        let error = match registered.refusal.take() {
            _ if registered.is_built_in => LoadError::BuiltIn,
            reason => LoadError::Failed(reason.unwrap_or("its initialization failed".into())),
        };
        drop(registered);
        // SAFETY: `OnLoad` has failed, so the module is never published or called.
        unsafe { close(module) };
        return Err(error);
    }
    let outcome = match status {
        Err(reason) => Err(reason),
        Ok(_) if module.identity.get().is_none() => Err("it did not call RedisModule_Init".into()),
        Ok(_) if !registered.settings.is_empty() && !registered.has_loaded_settings => {
            Err(registered
                .refusal
                .take()
                .unwrap_or("it did not call RedisModule_LoadConfigs".into()))
        }
        Ok(_) => Ok(()),
    };
    drop(registered);
    outcome.and_then(|()| accept(module)).map_err(|reason| {
        // The module has not cleaned up, and may have threads. So its code must stay mapped.
        ABANDONED.fetch_add(1, Ordering::Relaxed);
        LoadError::Failed(reason)
    })
}

/// Unloads a module. None of its commands may be in progress.
///
/// # Errors
/// If it has data types or timers, or refuses. The texts are those of Redis.
pub fn unload(module: &'static Module) -> Result<(), String> {
    if !module.registered.lock().types.is_empty() {
        return Err("the module exports one or more module-side data types, can't unload".into());
    }
    if !module.timers.lock().is_empty() {
        return Err("the module holds timer that is not fired. Please stop the timer or wait until it fires."
            .into());
    }
    let on_unload =
        find_symbol(module, [c"RedisModule_OnUnload", c"ValkeyModule_OnUnload"]).map(|symbol| {
            // SAFETY: the ABI gives the function this signature.
            unsafe { std::mem::transmute::<*mut c_void, extern "C" fn(Context) -> c_int>(symbol) }
        });
    module.run(|| {
        let has_refused = on_unload.is_some_and(|on_unload| on_unload(Context::CURRENT) == ERR);
        module.is_loaded.store(has_refused, Ordering::Release);
    })?;
    if module.is_loaded() {
        return Err("operation not possible.".into());
    }
    LOADED.write().retain(|other| !std::ptr::eq(*other, module));
    // SAFETY: the module has no types, and is marked as unloaded, which is checked before each of
    // its commands and callbacks. The server unloads it only while no command is running.
    unsafe { close(module) };
    Ok(())
}

/// No file that the server writes is executable, so a client cannot make it load one of those.
fn check_file(path: &str) -> Result<(), String> {
    if let Ok(metadata) = Path::new(path).metadata()
        && (!metadata.is_file() || metadata.permissions().mode() & 0o111 == 0)
    {
        return Err("it is not a file with execute permission".into());
    }
    Ok(())
}

fn open(path: &str) -> Result<*mut c_void, String> {
    // The dynamic linker returns an open library of the same name even if its file was replaced.
    // Another spelling makes it look at the file, so that a corrected module can be loaded.
    let path = match path.rsplit_once('/') {
        Some((dir, file)) => {
            format!("{dir}/{}{file}", "/".repeat(ABANDONED.load(Ordering::Relaxed) % 1024))
        }
        None if path.is_empty() => return Err("the path is empty".into()),
        None => path.to_owned(),
    };
    let path = CString::new(path).map_err(|_| "the path contains a null byte")?;
    // SAFETY: the library's initializers are trusted. After a failure, `dlerror` returns a string.
    unsafe {
        let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL);
        if library.is_null() {
            return Err(CStr::from_ptr(libc::dlerror()).to_string_lossy().into_owned());
        }
        Ok(library)
    }
}

fn find_symbol(module: &Module, names: [&CStr; 2]) -> Option<*mut c_void> {
    let library = module.library.load(Ordering::Relaxed);
    // SAFETY: the library is open.
    let symbols = names.map(|name| unsafe { libc::dlsym(library, name.as_ptr()) });
    symbols.into_iter().find(|symbol| !symbol.is_null())
}

/// # Safety
/// The library is open, and none of its code runs again.
unsafe fn close(module: &'static Module) {
    unsupported::forget(module);
    let library = module.library.load(Ordering::Relaxed);
    // SAFETY: guaranteed by the caller.
    module.locked(|| module.on_own_thread(|| unsafe { libc::dlclose(library) }));
}
