//! Changes to the users that a node's configuration declares, once users are cluster-wide.
//!
//! A node records its declared users whenever it reads or writes its files. What differs at the next
//! start was edited since, and is applied to the whole cluster. A file that is merely outdated
//! changes nothing.

use std::collections::BTreeSet;

use slotward_acl::{DEFAULT_USER, Defaults, User, Users};
use slotward_commands::Registry;
use slotward_config::{Settings, bytes_of, text_of};

use super::requirepass::password_rules;
use super::{Acl, files};
use crate::services::secret_record;

/// What has changed in a user's declaration.
#[derive(Debug, Clone)]
pub struct Edit {
    /// The user's name.
    pub name: Box<[u8]>,
    /// `None` if the user was removed.
    declared: Option<User>,
    changes_passwords: bool,
    changes_rules: bool,
}

impl Edit {
    /// Returns the edited user. The part that the edit leaves alone may have been changed by a command.
    pub fn apply(&self, registry: &Registry, current: Option<&User>) -> Option<User> {
        let declared = self.declared.as_ref()?;
        let Some(current) = current else { return Some(declared.clone()) };
        let source = |is_changed| if is_changed { declared } else { current };
        let passwords = password_rules(source(self.changes_passwords));
        Some(with_passwords(registry, source(self.changes_rules), &passwords))
    }
}

fn with_passwords(registry: &Registry, user: &User, rules: &str) -> User {
    let rules = rules.split(' ').map(str::as_bytes);
    user.with_rules(registry, Defaults::default(), rules).expect("the rules are valid")
}

/// The lines of the record for the passwords that a user is declared with at startup.
fn password_lines<'a>(name: &[u8], user: &'a User) -> impl Iterator<Item = String> + use<'a> {
    let name = format!("password {}", text_of(name));
    user.passwords().iter().map(move |hash| secret_record::line(&name, hash))
}

/// The declared users, and the edits that have not reached the cluster.
#[derive(Debug)]
pub(super) struct DeclaredUsers {
    /// The users as an ACL file.
    text: String,
    startup_passwords: String,
    edits: Vec<Edit>,
}

impl DeclaredUsers {
    pub(super) fn new(users: &Users) -> DeclaredUsers {
        DeclaredUsers {
            text: text_of(&users.to_acl_file()),
            startup_passwords: users
                .iter()
                .flat_map(|(name, user)| password_lines(name, user))
                .collect(),
            edits: Vec::new(),
        }
    }

    /// Compares `declared` with the record of the last run, and keeps the edits that `cluster` lacks.
    pub(super) fn find_edits(
        &mut self,
        registry: &Registry,
        settings: &Settings,
        declared: &Users,
        has_external_password: bool,
        cluster: &Users,
    ) {
        let record = secret_record::read(settings).unwrap_or_default();
        let lines = |prefix: &'static str| {
            record.split_inclusive('\n').filter(move |line| line.starts_with(prefix))
        };
        let recorded: String = lines("user ").collect();
        // Without a record, as in a new directory, no edit is known to be newer than the cluster's users.
        if recorded.is_empty() {
            return;
        }
        let startup_passwords: BTreeSet<&str> = lines("password ").collect();
        // A node that is started for a recovery may not have been given its files.
        if !settings.recovery_password.is_empty() {
            self.text = recorded;
            self.startup_passwords = startup_passwords.into_iter().collect();
            return;
        }
        let before =
            Users::parse_lenient(registry, User::unlimited(registry), &bytes_of(&recorded)).0;
        let rules = |user: &User| with_passwords(registry, user, "resetpass").describe();
        for (name, user) in declared.iter() {
            let old = before.get(name);
            // A file that is restored from a template at each start must not undo a rotation.
            let current: Vec<_> =
                cluster.get(name).iter().flat_map(|it| password_lines(name, it)).collect();
            let is_revoked = password_lines(name, user)
                .any(|line| startup_passwords.contains(line.as_str()) && !current.contains(&line));
            // A missing `requirepass` must not open the cluster, and the environment has its own rules.
            let is_exempt = name == DEFAULT_USER && (user.is_nopass() || has_external_password);
            let changes_passwords = old
                .is_none_or(|old| password_rules(old) != password_rules(user))
                && !is_revoked
                && !is_exempt;
            if name == DEFAULT_USER
                && user.is_nopass()
                && !has_external_password
                && old.is_some_and(|old| !old.is_nopass())
            {
                tracing::warn!(
                    "the default user keeps its passwords: to do without, run ACL SETUSER default nopass"
                );
            }
            let is_opened = name == DEFAULT_USER && user.is_nopass() && user.is_unlimited();
            let changes_rules = old.is_none_or(|old| rules(old) != rules(user)) && !is_opened;
            if changes_passwords || changes_rules {
                let declared = Some(user.clone());
                self.edits.push(Edit {
                    name: name.into(),
                    declared,
                    changes_passwords,
                    changes_rules,
                });
            }
        }
        let removed = before.iter().filter(|(name, _)| declared.get(name).is_none());
        self.edits.extend(removed.map(|(name, _)| Edit {
            name: name.into(),
            declared: None,
            changes_passwords: true,
            changes_rules: true,
        }));
        self.edits.retain(|edit| {
            let current = cluster.get(&edit.name);
            edit.apply(registry, current).as_ref().map(User::describe)
                != current.map(User::describe)
        });
    }

    pub(super) fn apply_edits(&self, registry: &Registry, users: &mut Users) {
        for edit in &self.edits {
            match edit.apply(registry, users.get(&edit.name)) {
                Some(user) => users.insert(&edit.name, user),
                None => {
                    users.remove(&edit.name);
                }
            }
        }
    }
}

impl Acl {
    /// The edits that have not reached the cluster.
    pub fn pending_edits(&self) -> Vec<Edit> {
        self.declared.lock().edits.clone()
    }

    /// Whether such an edit changes this user's passwords.
    pub fn has_edited_passwords(&self, name: &[u8]) -> bool {
        self.declared.lock().edits.iter().any(|edit| *edit.name == *name && edit.changes_passwords)
    }

    /// Call when the cluster has the edits.
    pub fn clear_edits(&self) {
        self.declared.lock().edits.clear();
    }

    /// Call when the node has read or written its files. `settings` describes their contents.
    pub fn update_declared(&self, registry: &Registry, settings: &Settings) {
        if let Ok(users) = files::load_declared(registry, settings) {
            self.declared.lock().text = text_of(&users.to_acl_file());
        }
    }

    /// The lines for the record of this run.
    pub fn declared_lines(&self) -> String {
        let declared = self.declared.lock();
        format!("{}{}", declared.startup_passwords, declared.text)
    }
}
