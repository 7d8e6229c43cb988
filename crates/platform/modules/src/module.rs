//! A module, and what it has registered.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use parking_lot::Mutex;
use slotward_commands::Registry;

use crate::api::info::{InfoCallback, InfoSections};
use crate::api::{Context, ServerEvent, ServerEventCallback};
use crate::command::{CommandDraft, ModuleCommand};
use crate::library::LoadRequest;
use crate::lock::ModuleLock;
use crate::setting::Setting;
use crate::thread::ModuleThread;
use crate::timer::Timers;
use crate::traits::Traits;
use crate::value::DataType;

/// A module. It is never freed, because queued commands may refer to it after it is unloaded.
pub struct Module {
    /// How it was loaded.
    pub request: LoadRequest,
    pub(crate) identity: OnceLock<(String, c_int)>,
    pub(crate) library: AtomicPtr<c_void>,
    /// The commands that existed before it was loaded.
    pub(crate) registry: &'static Registry,
    pub(crate) traits: Traits,
    pub(crate) thread: Option<ModuleThread>,
    pub(crate) lock: ModuleLock,
    pub(crate) timers: Mutex<Timers>,
    /// Never held while the module's code runs.
    pub(crate) registered: Mutex<Registered>,
    /// Set when loading has ended.
    pub(crate) commands: OnceLock<Vec<ModuleCommand>>,
    /// What its timers run as.
    pub(crate) timer_command: OnceLock<ModuleCommand>,
    pub(crate) is_loaded: AtomicBool,
    pub(crate) waits_for_slots: AtomicBool,
    /// Why its commands and timers no longer run.
    pub(crate) disabled: OnceLock<String>,
    /// It is disabled, and has been found to hold a lock for good. None of its callbacks runs.
    pub(crate) is_stuck: AtomicBool,
    pub(crate) last_info: Mutex<Vec<(String, String)>>,
}

#[derive(Default)]
pub(crate) struct Registered {
    pub(crate) commands: Vec<CommandDraft>,
    pub(crate) categories: Vec<&'static str>,
    pub(crate) types: Vec<&'static DataType>,
    pub(crate) settings: Vec<&'static Setting>,
    pub(crate) has_loaded_settings: bool,
    pub(crate) info: Option<InfoCallback>,
    pub(crate) on_shutdown: Option<ServerEventCallback>,
    pub(crate) handles_io_errors: bool,
    pub(crate) is_built_in: bool,
    /// Why a registration was last refused. A module usually fails to load after that.
    pub(crate) refusal: Option<String>,
}

impl Module {
    /// The name that it has given itself, or its path until then.
    pub fn name(&self) -> &str {
        self.identity.get().map_or(&self.request.path, |(name, _)| name)
    }

    /// The version that it has declared.
    pub fn version(&self) -> i64 {
        self.identity.get().map_or(0, |(_, version)| (*version).into())
    }

    /// False once it has been unloaded.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    /// Whether all of its code runs on a thread of its own.
    pub fn has_own_thread(&self) -> bool {
        self.thread.is_some()
    }

    /// Whether it has ever started a timer, or had a command wait for a slot. Its other commands must
    /// then keep out of the way of such a callback, which may be in the middle of changing its state.
    pub fn waits_for_slots(&self) -> bool {
        self.waits_for_slots.load(Ordering::Relaxed)
    }

    /// Refuses its commands and timers from now on, because they might never return.
    pub(crate) fn disable(&self, reason: String) {
        let text = format!("the module '{}' is disabled until a restart: {reason}", self.name());
        if self.disabled.set(text.clone()).is_ok() {
            tracing::error!("{text}");
        }
    }

    /// Its commands and subcommands.
    pub fn commands(&self) -> &[ModuleCommand] {
        self.commands.get().map_or(&[], Vec::as_slice)
    }

    /// The ACL categories that it has added.
    pub fn categories(&self) -> Vec<&'static str> {
        self.registered.lock().categories.clone()
    }

    /// Its settings.
    pub fn settings(&self) -> Vec<&'static Setting> {
        self.registered.lock().settings.clone()
    }

    /// Its `INFO` sections: titles and lines.
    pub fn info(&'static self) -> Vec<(String, String)> {
        let Some(callback) = self.registered.lock().info else { return Vec::new() };
        self.locked(|| {
            // A command that waits for a slot may hold a lock that the callback needs.
            if !self.may_hold_locks() {
                let mut out = InfoSections::new(self.name());
                if let Err(error) = self.run_if_loaded(|| callback(&raw mut out, 0)) {
                    tracing::warn!("INFO is incomplete: {error}");
                }
                *self.last_info.lock() = out.finish();
            }
            self.last_info.lock().clone()
        })
    }

    /// Tells the module that the process is about to exit. None of its code runs afterwards.
    pub fn shut_down(&'static self) {
        let Some(callback) = self.registered.lock().on_shutdown else { return };
        let notify = || {
            self.is_loaded.store(false, Ordering::Release);
            callback(Context::CURRENT, ServerEvent::SHUTDOWN, 0, std::ptr::null_mut());
        };
        if let Err(error) = self.run_if_loaded(notify) {
            tracing::warn!("{error}");
        }
    }

    /// Like `run`. The check is under the module's lock, so it cannot race with unloading.
    pub(crate) fn run_if_loaded<R>(
        &'static self,
        callback: impl FnOnce() -> R,
    ) -> Result<R, String> {
        self.run(|| self.is_loaded().then(callback))?
            .ok_or_else(|| format!("the module '{}' was unloaded", self.name()))
    }
}
