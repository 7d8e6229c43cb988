//! The secrets that a node has had since it started. At the next startup, they tell a new secret in
//! the configuration from an outdated one.
//!
//! ```text
//! slotward-secrets-PORT   one line per secret: its name and SHA-256; then the declared users
//! ```

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use slotward_acl::PasswordHash;
use slotward_config::{Config, SETTINGS, Settings};
use slotward_encryption::key_store;

/// The settings of which a cluster may keep a copy.
const RECORDED: [&str; 4] = ["requirepass", "masteruser", "masterauth", "cluster-secret"];

/// The state of the file.
#[derive(Debug)]
pub struct SecretRecord {
    /// The settings whose secrets came from the environment.
    pub external: Vec<&'static str>,
    /// The lines, once this run has replaced those of the last.
    text: Mutex<Option<String>>,
    /// The lines of [`Acl::declared_lines`](super::acl::Acl::declared_lines).
    declared: Mutex<String>,
    /// Whether the lines have changed since they were last handed out for saving.
    is_unsaved: AtomicBool,
}

/// The path of the file.
pub fn path(settings: &Settings) -> PathBuf {
    format!("slotward-secrets-{}", settings.own_port()).into()
}

/// The line for one value of a setting.
pub fn line(name: &str, hash: &PasswordHash) -> String {
    format!("{name} {hash}\n")
}

/// The lines that the last run has left, if any.
pub fn read(settings: &Settings) -> Option<String> {
    key_store().read_to_string(&path(settings)).ok()
}

/// The recorded settings that are set, with their values.
pub fn secrets(settings: &Settings) -> impl Iterator<Item = (&'static str, &Vec<u8>)> {
    let values = [
        &settings.requirepass,
        &settings.masteruser,
        &settings.masterauth,
        &settings.cluster_secret,
    ];
    RECORDED.into_iter().zip(values).filter(|(_, value)| !value.is_empty())
}

/// The lines for the values of these settings.
pub fn lines(settings: &Settings) -> Vec<String> {
    secrets(settings).map(|(name, value)| line(name, &PasswordHash::of(value))).collect()
}

impl SecretRecord {
    /// Records the secrets of this configuration.
    pub fn new(config: &Config) -> SecretRecord {
        let names = SETTINGS.iter().map(|row| row.name);
        let external = names.filter(|name| config.external_secret(name).is_some()).collect();
        SecretRecord {
            external,
            text: Mutex::default(),
            declared: Mutex::default(),
            is_unsaved: AtomicBool::new(false),
        }
    }

    /// Discards the record of the last run, and begins this one's with these lines.
    pub fn begin(&self, lines: &[String]) {
        let mut text = self.text.lock();
        *text = Some(lines.concat());
        self.is_unsaved.store(true, Ordering::Relaxed);
    }

    /// Adds the secrets in effect.
    pub fn add(&self, settings: &Settings, passwords: &[PasswordHash]) {
        let mut guard = self.text.lock();
        let Some(text) = guard.as_mut() else { return };
        let passwords = passwords.iter().map(|hash| line("requirepass", hash));
        for line in lines(settings).into_iter().chain(passwords) {
            if !text.contains(&line) {
                text.push_str(&line);
                self.is_unsaved.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Replaces the lines about the declared users.
    pub fn set_declared(&self, lines: String) {
        let mut declared = self.declared.lock();
        if *declared != lines {
            *declared = lines;
            self.is_unsaved.store(true, Ordering::Relaxed);
        }
    }

    /// The file's content, if it has changed since the last call.
    pub fn take_unsaved(&self) -> Option<String> {
        let text = self.text.lock();
        let is_unsaved = self.is_unsaved.swap(false, Ordering::Relaxed);
        text.as_ref().filter(|_| is_unsaved).map(|text| format!("{text}{}", self.declared.lock()))
    }
}
