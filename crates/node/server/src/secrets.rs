//! Secrets that have changed in the configuration or the environment of a node with sentinels.
//!
//! The cluster keeps its own copy of users and shared settings, and the more recent change wins. A
//! secret that this node did not have during its last run replaces the cluster's, on all nodes. Any
//! other must not undo a later rotation, so the cluster's value applies.

use std::sync::Arc;
use std::time::Duration;

use slotward_acl::{DEFAULT_USER, PasswordHash};
use slotward_clients::secret_record;
use slotward_cluster::{control, users};
use slotward_commands::CmdError;
use slotward_config::{Config, SharedSettings, bytes_of, text_of};
use slotward_engine::Node;
use slotward_settings::shared;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The external secrets at this startup.
#[derive(Default)]
pub(crate) struct ExternalSecrets {
    /// The lines to record for the configured secrets.
    configured: Vec<String>,
    has_new_password: bool,
    /// Whether the last startup recorded no secrets.
    is_first: bool,
    replacements: Vec<Replacement>,
}

/// A change to a shared setting.
struct Replacement {
    name: &'static str,
    old: Option<String>,
    new: String,
}

impl ExternalSecrets {
    /// Finds the secrets that have changed, and keeps the cached shared settings from overriding
    /// them. Call before those are loaded.
    pub(crate) fn compare(config: &mut Config) -> ExternalSecrets {
        // Without a record, as in a new directory, no secret is known to be newer than the cluster's.
        let before = secret_record::read(config.settings());
        let cached = shared::cached(config.settings());
        let mut secrets = ExternalSecrets {
            configured: secret_record::lines(config.settings()),
            is_first: before.is_none(),
            ..ExternalSecrets::default()
        };
        let settings = Arc::clone(config.settings());
        for (name, secret) in secret_record::secrets(&settings) {
            // In a file, it is a part of the declared users.
            if name == "requirepass" && config.external_secret(name).is_none() {
                continue;
            }
            let line = secret_record::line(name, &PasswordHash::of(secret));
            if before.as_ref().is_none_or(|before| before.contains(&line)) {
                continue;
            }
            secrets.has_new_password |= name == "requirepass";
            let new = text_of(secret);
            if let Some(old) = cached.get(name).filter(|old| *old != new) {
                config.set_superseded(name, Some(old));
                secrets.replacements.push(Replacement { name, old: Some(old.to_owned()), new });
            }
        }
        secrets
    }

    /// Applies a changed password to the cached users. Call before the node serves.
    pub(crate) fn apply(&mut self, node: &Node) {
        let settings = node.live.load().settings.clone();
        let password = &settings.requirepass;
        let is_valid = node.acl.default_passwords().contains(&PasswordHash::of(password));
        if node.acl.has_external_password() && !is_valid {
            // A first password must take effect, or the cluster would stay open.
            self.has_new_password |= self.is_first && node.acl.is_default_nopass();
            if self.has_new_password {
                tracing::warn!(
                    "requirepass has changed, and replaces the default user's passwords"
                );
                node.acl.on_requirepass(node.commands.registry(), &settings, true);
            } else {
                tracing::warn!(
                    "requirepass is not valid, because the cluster's users have changed since: \
                     update the environment variable or its file"
                );
            }
        }
        let (user, login_password) = settings.peer_credentials();
        if !node.acl.accepts(user, login_password) {
            // A password that does not work must not spread to the other nodes.
            self.replacements.retain(|known| !known.name.starts_with("master"));
        }
        // Nodes that have not restarted yet would still log in with the old password.
        let is_replacing = self.has_new_password && node.acl.expedite_password();
        let old = shared::cached(&settings).get("masterauth").map(str::to_owned);
        let is_outdated = self.has_new_password
            && old.as_ref().is_some_and(|old| !node.acl.accepts(user, &bytes_of(old)));
        let is_covered = self.replacements.iter().any(|known| known.name == "masterauth");
        if (is_replacing || is_outdated) && !is_covered && user == DEFAULT_USER {
            self.replacements.push(Replacement { name: "masterauth", old, new: text_of(password) });
        } else if !is_covered && node.acl.has_edited_passwords(user) {
            let valid =
                [login_password, password].into_iter().find(|it| node.acl.accepts(user, it));
            let new = valid.map(text_of);
            self.replacements.extend(new.map(|new| Replacement { name: "masterauth", old, new }));
        }
    }

    /// Hands the changed secrets to the cluster, then records them. A crash in between repeats this.
    pub(crate) async fn propagate(self, node: Arc<Node>) {
        users::propagate_edits(&node).await;
        while self.has_new_password && control::has_sentinels(&node) && node.acl.expedite_password()
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        while !self.replacements.is_empty() && control::has_sentinels(&node) {
            let author = "a changed secret in the configuration".to_owned();
            match shared::change(&node, author, |shared| self.replace_in(shared)).await {
                Ok(()) => break,
                Err(error) => tracing::debug!(%error, "the cluster keeps its secrets for now"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        for replacement in &self.replacements {
            node.config.current.lock().set_superseded(replacement.name, None);
        }
        node.config.secret_record.begin(&self.configured);
        node.record_secrets().await;
    }

    /// A setting that the cluster has changed while this node was down is left alone.
    fn replace_in(&self, shared: &mut SharedSettings) -> Result<(), CmdError> {
        for Replacement { name, old, new } in &self.replacements {
            if shared.get(name) == old.as_deref() {
                shared.set(name, new).map_err(|error| CmdError::Other(error.to_string().into()))?;
            }
        }
        Ok(())
    }
}
