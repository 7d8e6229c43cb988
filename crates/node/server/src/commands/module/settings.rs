//! The part of `CONFIG` that concerns the settings of modules.
//!
//! These functions call modules, so the caller must not hold the configuration's lock.

use slotward_config::{Config, bytes_of, text_of};
use slotward_modules::{Module, Setting, find_setting};
use slotward_types::glob_match_nocase;

fn all() -> impl Iterator<Item = &'static Setting> {
    slotward_modules::loaded().into_iter().flat_map(Module::settings)
}

/// The names and values that match any pattern.
pub(crate) fn get(patterns: &[&[u8]]) -> Vec<(&'static str, Vec<u8>)> {
    let named = all().flat_map(|setting| setting.names().map(move |name| (name, setting)));
    let matching = named.filter(|(name, setting)| {
        let name = name.as_bytes();
        patterns.iter().any(|pattern| {
            pattern.eq_ignore_ascii_case(name)
                || (!setting.is_hidden() && glob_match_nocase(pattern, name))
        })
    });
    matching.filter_map(|(name, setting)| Some((name, setting.get().ok()?))).collect()
}

/// Copies the current values into a configuration that is about to be written.
pub(crate) fn copy_to(config: &mut Config) {
    for setting in all() {
        let is_configured = config.module_settings().keys().any(|name| setting.is_named(name));
        if let Some(value) =
            setting.get().ok().filter(|value| is_configured || *value != setting.default)
        {
            setting.names().for_each(|name| config.set_module_setting(name, None));
            config.set_module_setting(&setting.full_name, Some(text_of(&value)));
        }
    }
}

/// Changed settings with their previous values, which dropping this restores.
#[derive(Default)]
pub(crate) struct PendingChange(Vec<(&'static Setting, Vec<u8>)>);

impl PendingChange {
    /// Applies the pairs that belong to modules, and removes them from `pairs`.
    pub(crate) fn begin(
        pairs: &mut Vec<(&str, &str)>,
        allow_protected: bool,
    ) -> Result<PendingChange, String> {
        let refusal = |name: &str, reason: &str| {
            format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
        };
        let mut change = PendingChange::default();
        for (name, value) in std::mem::take(pairs) {
            match find_setting(name) {
                Some(setting) => {
                    change
                        .set(setting, &bytes_of(value), allow_protected)
                        .map_err(|reason| refusal(name, &reason))?;
                }
                None => pairs.push((name, value)),
            }
        }
        for (setting, _) in &change.0 {
            setting.apply().map_err(|reason| refusal(&setting.full_name, &reason))?;
        }
        Ok(change)
    }

    fn set(
        &mut self,
        setting: &'static Setting,
        value: &[u8],
        allow_protected: bool,
    ) -> Result<(), String> {
        if setting.is_immutable() {
            return Err("can't set immutable config".into());
        }
        if setting.is_protected() && !allow_protected {
            return Err("can't set protected config".into());
        }
        let previous = setting.get()?;
        if previous == value {
            return Ok(());
        }
        // Recorded first, because some modules store a value before they validate it.
        self.0.push((setting, previous));
        setting.set(value)
    }

    pub(crate) fn commit(mut self) {
        self.0.clear();
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        for (setting, previous) in self.0.iter().rev() {
            if setting.get().as_ref() != Ok(previous)
                && let Err(reason) = setting.set(previous).and_then(|()| setting.apply())
            {
                tracing::error!("{} cannot be rolled back: {reason}", setting.full_name);
            }
        }
    }
}
