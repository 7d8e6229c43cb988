//! The keys of one process, from its settings and from its group.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use parking_lot::Mutex;
use slotward_encryption::key_store;

use crate::group_keys::GroupKeys;
use crate::key::Key;

/// The setting `cluster-auth`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Authentication is required once the group enforces it.
    #[default]
    Auto,
    /// Authentication is required from the start.
    Required,
    /// Authentication is not required.
    Optional,
}

impl Mode {
    /// Parses a value of the setting.
    pub fn from_name(name: &str) -> Mode {
        match name {
            "required" => Mode::Required,
            "optional" => Mode::Optional,
            _ => Mode::Auto,
        }
    }
}

/// The authentication settings of a process.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Passwords that prove membership. Empty ones are ignored.
    pub passwords: Vec<Vec<u8>>,
    /// Whether the nodes are known to require authentication of their clients.
    pub is_restricted: bool,
    /// When peers must authenticate.
    pub mode: Mode,
    /// Whether unknown hosts are refused as long as peers need not authenticate.
    pub protected_mode: bool,
}

/// The key state that a node reports to its sentinels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The serial of the group's keys on the node's disk.
    pub serial: u64,
    /// See [`Credentials::is_restricted`].
    pub is_restricted: bool,
    /// The keys derived from the node's passwords.
    pub keys: Vec<Key>,
}

/// Credentials with their keys, which are derived outside the keyring's lock.
#[derive(Default)]
struct DerivedKeys(Credentials, OnceLock<Vec<Key>>);

impl DerivedKeys {
    /// Blocks the thread while the keys are derived.
    fn derive(&self) {
        self.1.get_or_init(|| {
            let mut passwords: Vec<_> =
                self.0.passwords.iter().filter(|one| !one.is_empty()).collect();
            passwords.sort();
            passwords.dedup();
            passwords.into_iter().map(|password| Key::from_password(password)).collect()
        });
    }

    fn update(self: &mut Arc<Self>, credentials: Credentials) {
        if self.0 != credentials {
            *self = Arc::new(DerivedKeys(credentials, OnceLock::new()));
        }
    }
}

#[derive(Clone, Default)]
struct State {
    local: Arc<DerivedKeys>,
    invitation: Arc<DerivedKeys>,
    group: Arc<GroupKeys>,
    stored_serial: u64,
}

impl State {
    fn is_derived(&self) -> bool {
        self.local.1.get().is_some() && self.invitation.1.get().is_some()
    }

    fn derive(&self) {
        self.local.derive();
        self.invitation.derive();
    }

    /// The keys that need no further derivation, the preferred one first.
    fn available_keys(&self) -> Vec<Key> {
        let group = &self.group;
        let configured = self.local.1.get().into_iter().chain(self.invitation.1.get()).flatten();
        let local_only =
            configured.filter(|key| !group.retired.contains(key) && !group.passwords.contains(key));
        group.cluster.iter().chain(&group.passwords).chain(local_only).copied().collect()
    }
}

/// The keys of a process, shared by a node and its embedded sentinel.
#[derive(Default)]
pub struct Keyring {
    state: Mutex<State>,
    /// Locked while the file is written.
    path: Mutex<Option<PathBuf>>,
}

impl Keyring {
    /// Loads the group's keys from `path`, which is also used to persist later updates.
    ///
    /// # Errors
    /// If the file exists but cannot be read: continuing without it would disable authentication.
    pub fn load(&self, path: PathBuf) -> io::Result<()> {
        let read_error = |reason: &dyn fmt::Display| {
            let advice = "restore it, or delete it and join again with the cluster's password";
            io::Error::other(format!("cannot read {} ({reason}): {advice}", path.display()))
        };
        match key_store().read(&path) {
            Ok(bytes) => {
                let group =
                    GroupKeys::decode(&bytes).ok_or_else(|| read_error(&"it is damaged"))?;
                let mut state = self.state.lock();
                state.stored_serial = group.serial;
                state.group = Arc::new(group);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(read_error(&error)),
        }
        *self.path.lock() = Some(path);
        Ok(())
    }

    /// Applies the settings.
    pub fn configure(&self, credentials: Credentials) {
        self.state.lock().local.update(credentials);
    }

    /// Adds the password of a sentinel that is about to adopt this node.
    pub fn invite(&self, password: &[u8]) {
        let credentials =
            Credentials { passwords: vec![password.to_vec()], ..Credentials::default() };
        self.state.lock().invitation.update(credentials);
    }

    /// Applies the keys from the sentinels' log, if they are newer.
    pub fn adopt(&self, payload: &[u8]) {
        let Some(mut group) = GroupKeys::decode(payload) else { return };
        let mut state = self.state.lock();
        if group.serial > state.group.serial {
            if group.enforced && !state.group.enforced {
                tracing::info!("nodes and sentinels must authenticate to each other from now on");
            }
            group.enforced |= state.group.enforced;
            state.group = Arc::new(group);
        }
    }

    /// Derives new keys and persists the group's keys in the background. Call periodically, inside
    /// a runtime.
    pub fn maintain(self: &Arc<Self>) {
        let state = self.snapshot();
        let needs_store = !state.is_derived() || state.stored_serial != state.group.serial;
        if needs_store && !self.path.is_locked() {
            let keyring = Arc::clone(self);
            drop(tokio::task::spawn_blocking(move || keyring.store()));
        }
    }

    fn store(&self) {
        let path = self.path.lock();
        let state = self.snapshot();
        let group = &state.group;
        if let Some(path) = path.as_ref().filter(|_| state.stored_serial != group.serial) {
            match key_store().replace(path, &group.encode()) {
                Ok(()) => self.state.lock().stored_serial = group.serial,
                Err(error) => tracing::debug!("cannot write {}: {error}", path.display()),
            }
        }
        // This comes last because it is slow, and a crash before the write could lock the process out.
        state.derive();
    }

    fn snapshot(&self) -> State {
        self.state.lock().clone()
    }

    /// The newest keys of the group that this process knows.
    pub fn group(&self) -> Arc<GroupKeys> {
        self.snapshot().group
    }

    /// The serial of the group's keys on disk.
    pub fn stored_serial(&self) -> u64 {
        self.state.lock().stored_serial
    }

    /// Returns the key state to report, or `None` while new keys are being derived.
    pub fn announcement(&self) -> Option<Announcement> {
        let State { local, stored_serial, .. } = self.snapshot();
        let keys = local.1.get()?.clone();
        Some(Announcement { serial: stored_serial, is_restricted: local.0.is_restricted, keys })
    }

    /// Whether peers that do not authenticate are refused.
    pub fn is_enforced(&self) -> bool {
        let state = self.state.lock();
        state.local.0.mode == Mode::Required
            || state.local.0.mode == Mode::Auto && state.group.enforced
    }

    /// See [`Credentials::protected_mode`].
    pub fn is_in_protected_mode(&self) -> bool {
        self.state.lock().local.0.protected_mode
    }

    /// All keys that prove membership, the preferred one first. New passwords are derived on another
    /// thread, because the caller's also handles heartbeats or commands.
    pub(crate) async fn keys(&self) -> Vec<Key> {
        let state = self.snapshot();
        if !state.is_derived() {
            let state = state.clone();
            // Fails only when the runtime shuts down.
            let _result = tokio::task::spawn_blocking(move || state.derive()).await;
        }
        state.available_keys()
    }

    /// Waits until the keys of all passwords are derived.
    pub async fn derive(&self) {
        self.keys().await;
    }

    /// Like `keys`, but omits those that are still being derived.
    pub(crate) fn available_keys(&self) -> Vec<Key> {
        self.snapshot().available_keys()
    }

    /// Like `keys`, but returns `None` while any is still being derived.
    pub(crate) fn complete_keys(&self) -> Option<Vec<Key>> {
        let state = self.snapshot();
        state.is_derived().then(|| state.available_keys())
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Connector, Listener, answer_challenge};

    #[tokio::test]
    async fn synchronous_callers_do_not_derive_a_new_password() {
        let keyring = Arc::new(Keyring::default());
        let passwords = vec![b"new".to_vec()];
        keyring.configure(Credentials {
            passwords,
            mode: Mode::Required,
            ..Credentials::default()
        });
        let connector = Connector { keyring: Arc::clone(&keyring), ..Connector::default() };
        Listener::new(connector).revoke_stale(&[]);
        assert_eq!(answer_challenge(&keyring, b"node", &[0; 64]), None);
        assert_eq!(keyring.announcement(), None);

        assert_eq!(keyring.keys().await, [Key::from_password(b"new")]);
    }
}
