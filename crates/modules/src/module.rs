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
use crate::value::DataType;

/// A module. It is never freed, because queued commands may refer to it after it is unloaded.
pub struct Module {
    /// How it was loaded.
    pub request: LoadRequest,
    pub(crate) identity: OnceLock<(String, c_int)>,
    pub(crate) library: AtomicPtr<c_void>,
    /// The commands that existed before it was loaded.
    pub(crate) registry: &'static Registry,
    pub(crate) lock: ModuleLock,
    /// Never held while the module's code runs.
    pub(crate) registered: Mutex<Registered>,
    /// Set when loading has ended.
    pub(crate) commands: OnceLock<Vec<ModuleCommand>>,
    pub(crate) is_loaded: AtomicBool,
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
        let callback = self.registered.lock().info;
        let mut out = InfoSections::new(self.name());
        if let Some(callback) = callback
            && let Err(error) = self.run_if_loaded(|| callback(&raw mut out, 0))
        {
            tracing::warn!("INFO is incomplete: {error}");
        }
        out.finish()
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
