//! The module's identity, the state of the server, clocks and the log.

use std::ffi::{c_int, c_void};
use std::time::SystemTime;

use slotward_commands::EventClass;
use slotward_resp::Protocol;

use super::ffi::{ERR, OK, Out, Text, status};
use super::strings::StringRef;
use super::{get_api, register, unsupported};
use crate::fiber::{with_host, with_state};
use crate::host::Situation;
use crate::library::{BUILT_IN_NAMES, loaded};
use crate::lock::running;

functions! {
    SetModuleAttribs => set_identity,
    IsModuleNameBusy => is_name_busy,
    SetModuleOptions => set_options,
    GetServerVersion => server_version,
    GetContextFlags => context_flags,
    GetSelectedDb => selected_db,
    GetClientId => client_id,
    AvoidReplicaTraffic => avoids_replica_traffic,
    Milliseconds => milliseconds,
    Microseconds => microseconds,
    CachedMicroseconds => microseconds,
    MonotonicMicroseconds => monotonic_microseconds,
    GetRandomBytes => random_bytes,
    GetRandomHexChars => random_hex,
    Log => slotward_shim_log,
    GetDetachedThreadSafeContext => detached_context,
    FreeThreadSafeContext => free_context,
    NotifyKeyspaceEvent => notify,
    SubscribeToServerEvent => subscribe,
    _Assert => fail_assertion,
}

unsafe extern "C" {
    pub(super) fn slotward_shim_log(context: Context, level: Text, format: Text, ...);
}

/// `RedisModuleCtx`. Modules read only the first field.
#[repr(C)]
struct ContextData {
    get_api: extern "C" fn(Text, Out<*const ()>) -> c_int,
}

static CURRENT: ContextData = ContextData { get_api };
static DETACHED: ContextData = ContextData { get_api };

/// A context argument. It is compared, but never followed.
#[repr(transparent)]
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Context(*const ContextData);

impl Context {
    /// The context of whichever callback is running.
    pub(crate) const CURRENT: Context = Context(&raw const CURRENT);
    /// A context that outlives callbacks, and so has no automatic memory.
    pub(super) const DETACHED: Context = Context(&raw const DETACHED);
}

/// `RedisModuleEvent`.
#[repr(C)]
pub(crate) struct ServerEvent {
    id: u64,
    data_version: u64,
}

impl ServerEvent {
    pub(crate) const SHUTDOWN: ServerEvent = ServerEvent { id: 5, data_version: 1 };
}

pub(crate) type ServerEventCallback = extern "C" fn(Context, ServerEvent, u64, *mut c_void);

/// The Rust SDK calls this twice, once for each name of the API.
extern "C" fn set_identity(_: Context, name: Text, version: c_int, _api_version: c_int) {
    if let Some(module) = running() {
        // The name appears in `INFO` lines.
        module.identity.get_or_init(|| (name.lossy().replace(char::is_control, "_"), version));
    }
}

extern "C" fn is_name_busy(name: Text) -> c_int {
    let name = name.lossy();
    let is_built_in = BUILT_IN_NAMES.contains(&&*name);
    let is_busy =
        is_built_in || loaded().iter().any(|module| module.name().eq_ignore_ascii_case(&name));
    if is_busy {
        register::<()>(|module, registered| {
            registered.is_built_in = is_built_in && module.identity.get().is_none();
            Err(format!("a module named '{name}' is already loaded"))
        });
    }
    is_busy.into()
}

extern "C" fn set_options(_: Context, options: c_int) {
    const HANDLE_IO_ERRORS: c_int = 1;
    if let Some(module) = running() {
        module.registered.lock().handles_io_errors = options & HANDLE_IO_ERRORS != 0;
    }
}

/// One byte for each part of the version.
extern "C" fn server_version() -> c_int {
    let parts =
        slotward_types::REDIS_VERSION.split('.').filter_map(|part| part.parse::<c_int>().ok());
    parts.fold(0, |version, part| version << 8 | part)
}

pub(super) fn situation() -> Situation {
    let at_load = || running().map(|module| module.request.situation);
    with_host(|host| host.situation()).or_else(at_load).unwrap_or_default()
}

extern "C" fn context_flags(_: Context) -> c_int {
    const DENY_BLOCKING: c_int = 1 << 21;
    let situation = situation();
    let bits = [
        (0, situation.in_script),
        (1, situation.in_transaction),
        (2, !situation.is_replica),
        (3, situation.is_replica),
        (4, situation.is_read_only),
        (5, situation.is_cluster),
        (6, situation.has_aof),
        (7, situation.has_save_points),
        (8, situation.has_maxmemory),
        (9, situation.evicts),
        (10, situation.is_out_of_memory),
        (12, situation.is_replayed),
        (13, situation.is_loading),
        (22, with_state(|state| state.reply.protocol()) == Protocol::Resp3),
    ];
    // A module that checks this flag then answers without blocking the client.
    bits.into_iter().fold(DENY_BLOCKING, |flags, (bit, is_set)| flags | c_int::from(is_set) << bit)
}

extern "C" fn selected_db(_: Context) -> c_int {
    situation().db.into()
}

extern "C" fn client_id(_: Context) -> u64 {
    situation().client_id
}

extern "C" fn avoids_replica_traffic() -> c_int {
    situation().is_paused.into()
}

pub(super) fn mark_nondeterministic() {
    with_state(|state| state.is_nondeterministic = true);
}

extern "C" fn microseconds() -> i64 {
    mark_nondeterministic();
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64)
}

extern "C" fn milliseconds() -> i64 {
    microseconds() / 1000
}

/// Modules use this to time their own work, so it does not count as nondeterministic.
extern "C" fn monotonic_microseconds() -> u64 {
    crate::timer::uptime().as_micros() as u64
}

/// # Safety
/// `out` is valid for writing `len` bytes.
unsafe extern "C" fn random_bytes(out: *mut u8, len: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe { write_random(out, len, |byte| byte) };
}

/// # Safety
/// `out` is valid for writing `len` bytes.
unsafe extern "C" fn random_hex(out: *mut u8, len: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe { write_random(out, len, |byte| b"0123456789abcdef"[usize::from(byte % 16)]) };
}

/// # Safety
/// `out` is valid for writing `len` bytes.
unsafe fn write_random(out: *mut u8, len: usize, encode: fn(u8) -> u8) {
    mark_nondeterministic();
    let mut bytes = vec![0; len];
    slotward_system::fill_random(&mut bytes)
        .expect("the system has provided random bytes at startup");
    for (index, byte) in bytes.into_iter().enumerate() {
        // SAFETY: `index` is below `len`.
        unsafe { out.add(index).write(encode(byte)) };
    }
}

#[unsafe(no_mangle)]
extern "C" fn slotward_log(_: Context, level: Text, text: Text) {
    let name = running().map_or("module", |module| module.name());
    let text = text.lossy().replace(char::is_control, " ");
    match &*level.lossy().to_ascii_lowercase() {
        "warning" | "error" => tracing::warn!("<{name}> {text}"),
        "notice" => tracing::info!("<{name}> {text}"),
        _ => tracing::debug!("<{name}> {text}"),
    }
}

/// The Rust SDK requests one in every module, for logging.
extern "C" fn detached_context(_: Context) -> Context {
    Context::DETACHED
}

/// Contexts are static.
extern "C" fn free_context(_: Context) {}

extern "C" fn notify(_: Context, classes: c_int, event: Text, key: StringRef) -> c_int {
    const CLASSES: [(c_int, EventClass); 10] = [
        (2, EventClass::GENERIC),
        (3, EventClass::STRING),
        (4, EventClass::LIST),
        (5, EventClass::SET),
        (6, EventClass::HASH),
        (7, EventClass::ZSET),
        (8, EventClass::EXPIRED),
        (9, EventClass::EVICTED),
        (10, EventClass::STREAM),
        (13, EventClass::MODULE),
    ];
    let selected = CLASSES.into_iter().filter(|(bit, _)| classes & 1 << bit != 0);
    let class = selected.fold(EventClass::NONE, |all, (_, class)| all.union(class));
    let has_failed = with_state(|state| state.failure.is_some());
    status(
        !has_failed && with_host(|host| host.notify(class, &event.lossy(), key.bytes())).is_some(),
    )
}

extern "C" fn subscribe(
    _: Context,
    event: ServerEvent,
    callback: Option<ServerEventCallback>,
) -> c_int {
    if event.id != ServerEvent::SHUTDOWN.id {
        unsupported::refuse("SubscribeToServerEvent for an event other than shutdown");
        return ERR;
    }
    if let Some(module) = running() {
        module.registered.lock().on_shutdown = callback;
    }
    OK
}

extern "C" fn fail_assertion(expression: Text, file: Text, line: c_int) {
    tracing::error!(
        "a module's assertion failed at {}:{line}: {}",
        file.lossy(),
        expression.lossy()
    );
    std::process::abort();
}
