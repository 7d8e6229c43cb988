//! `CONFIG SET requirepass`.
//!
//! Scripts written for Redis send it to each node in turn, authenticating with the old password. So
//! with cluster-wide users it first changes only this node, and is propagated after
//! [`PROPAGATION_DELAY`].
//!
//! ```text
//! slotward-password-PORT   password rules, one line per change: superseded rules, then pending rules
//! ```

use std::path::PathBuf;
use std::time::{Duration, Instant};

use slotward_acl::{DEFAULT_USER, Defaults, User, Users};
use slotward_commands::Registry;
use slotward_config::Settings;
use slotward_encryption::key_store;

use super::{Acl, files};

const PROPAGATION_DELAY: Duration = Duration::from_secs(30);

/// A password for the default user that has not been propagated yet.
#[derive(Debug)]
pub(super) struct PendingPassword {
    old_rules: Vec<String>,
    rules: String,
    due_at: Instant,
}

fn path(settings: &Settings) -> PathBuf {
    format!("slotward-password-{}", settings.own_port()).into()
}

/// Returns the ACL rules that reproduce exactly the passwords of `user`.
pub fn password_rules(user: &User) -> String {
    let description = String::from_utf8_lossy(&user.describe()).into_owned();
    let passwords =
        description.split(' ').filter(|rule| rule.starts_with('#') || *rule == "nopass");
    ["resetpass"].into_iter().chain(passwords).collect::<Vec<_>>().join(" ")
}

impl PendingPassword {
    pub(super) fn read(settings: &Settings) -> Option<PendingPassword> {
        let text = key_store().read_to_string(&path(settings)).ok()?;
        let mut old_rules: Vec<String> = text.lines().map(str::to_owned).collect();
        let due_at = Instant::now() + PROPAGATION_DELAY;
        Some(PendingPassword { rules: old_rules.pop()?, old_rules, due_at })
    }

    pub(super) fn apply(&self, registry: &Registry, users: &mut Users) {
        let rules = self.rules.split(' ').map(str::as_bytes);
        if let Some(Ok(user)) = users
            .get(DEFAULT_USER)
            .map(|user| user.with_rules(registry, Defaults::default(), rules))
        {
            users.insert(DEFAULT_USER, user);
        }
    }
}

impl Acl {
    /// Updates the default user's password after `requirepass` has changed.
    pub fn on_requirepass(&self, registry: &Registry, settings: &Settings, has_sentinels: bool) {
        let _guard = self.change_lock.lock();
        let old = User::clone(&self.default.user.load());
        let new = files::with_password(registry, old.clone(), settings);
        if has_sentinels
            && new != old
            && (self.version() > 0 || files::cache_path(settings).exists())
        {
            let rules = password_rules(&new);
            // A worker polls this lock, so it is not held during the write.
            let before = self.pending_password.lock().take();
            let mut old_rules = before.map(|before| before.old_rules).unwrap_or_default();
            old_rules.push(password_rules(&old));
            old_rules.retain(|before| *before != rules);
            let text = format!("{}\n{rules}\n", old_rules.join("\n"));
            if let Err(error) = key_store().replace(&path(settings), text.as_bytes()) {
                tracing::error!(%error, "cannot save the new password to disk");
            }
            let due_at = Instant::now() + PROPAGATION_DELAY;
            *self.pending_password.lock() = Some(PendingPassword { old_rules, rules, due_at });
        }
        self.default.set_user(new);
    }

    /// Applies the pending password on top of the cluster's users, unless the cluster already has
    /// this password or a newer one. Then applies the pending edits of the declared users.
    pub fn merge_pending(
        &self,
        registry: &Registry,
        settings: &Settings,
        cluster_users: &mut Users,
    ) {
        self.merge_password(registry, settings, cluster_users);
        self.declared.lock().apply_edits(registry, cluster_users);
    }

    fn merge_password(&self, registry: &Registry, settings: &Settings, cluster_users: &mut Users) {
        let rules = cluster_users.get(DEFAULT_USER).map(password_rules).unwrap_or_default();
        if let Some(pending) = self
            .pending_password
            .lock()
            .as_ref()
            .filter(|pending| pending.old_rules.contains(&rules))
        {
            return pending.apply(registry, cluster_users);
        }
        self.drop_pending(settings);
    }

    /// Forgets a password that has not reached the cluster.
    pub fn drop_pending(&self, settings: &Settings) {
        if self.pending_password.lock().take().is_some() {
            let _ignored = key_store().remove(&path(settings));
        }
    }

    /// Makes the pending password due now. Returns whether there is one.
    pub fn expedite_password(&self) -> bool {
        let mut pending = self.pending_password.lock();
        pending.as_mut().map(|pending| pending.due_at = Instant::now()).is_some()
    }

    /// Whether a password has yet to reach the cluster.
    pub fn is_password_due(&self) -> bool {
        self.pending_password
            .lock()
            .as_ref()
            .is_some_and(|pending| Instant::now() >= pending.due_at)
    }
}
