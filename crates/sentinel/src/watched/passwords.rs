//! Changed passwords, as the state file keeps them. A configuration that cannot be rewritten, such as
//! the command line or the environment, would otherwise bring a revoked password back at a restart.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_acl::{Defaults, User, Users};
use slotward_commands::Registry;
use slotward_config::text_of;

/// Password hashes in hexadecimal.
type Hashes = BTreeSet<String>;

/// The passwords of the configured users, by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SavedPasswords(BTreeMap<String, Passwords>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Passwords {
    /// Those of the configuration at the last start.
    configured: Hashes,
    current: Hashes,
    revoked: Hashes,
}

fn hashes(user: &User) -> Hashes {
    user.passwords().iter().map(ToString::to_string).collect()
}

impl SavedPasswords {
    /// Gives the configured users their saved passwords, unless the configuration is more recent: it
    /// has changed, and has no revoked password.
    pub(crate) fn restore(&mut self, registry: &Registry, users: &mut Users) {
        let mut saved = std::mem::take(&mut self.0);
        for (name, user) in users.clone() {
            let configured = hashes(&user);
            let newer = saved.remove(&text_of(&name)).filter(|saved| {
                saved.configured == configured || !saved.revoked.is_disjoint(&configured)
            });
            let passwords = newer.unwrap_or_else(|| Passwords {
                current: configured.clone(),
                ..Passwords::default()
            });
            if passwords.current != configured {
                let rules = Vec::from_iter(passwords.current.iter().map(|hash| format!("#{hash}")));
                let rules = ["resetpass"].into_iter().chain(rules.iter().map(String::as_str));
                if let Ok(user) =
                    user.with_rules(registry, Defaults::default(), rules.map(str::as_bytes))
                {
                    users.insert(&name, user);
                }
            }
            self.0.insert(text_of(&name), Passwords { configured, ..passwords });
        }
    }

    /// Records the passwords in effect. Returns whether they have changed.
    pub(crate) fn update(&mut self, users: &Users) -> bool {
        let mut has_changed = false;
        for (name, user) in users.iter() {
            let Some(passwords) = self.0.get_mut(&text_of(name)) else { continue };
            // `nopass` is not recorded: only the configuration may open a sentinel for good.
            if user.is_nopass() {
                continue;
            }
            let before = std::mem::replace(&mut passwords.current, hashes(user));
            has_changed |= before != passwords.current;
            passwords.revoked = &(&passwords.revoked | &before) - &passwords.current;
        }
        has_changed
    }

    /// The entries that a restart needs.
    pub(super) fn changed(&self) -> SavedPasswords {
        let mut changed = self.clone();
        changed.0.retain(|_, it| it.current != it.configured || !it.revoked.is_empty());
        changed
    }
}
