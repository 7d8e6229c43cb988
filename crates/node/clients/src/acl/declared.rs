//! Changes to the users that a node's configuration declares, once users are cluster-wide.
//!
//! A node records its declared users whenever it reads or writes its files. What differs at the next
//! start was edited since, and is applied to the whole cluster. A file that is merely outdated
//! changes nothing:
//!
//! - A deployment may replace a file that the node has rewritten by the operator's own. That is
//!   compared with the operator's last one, which lacks whatever commands have changed.
//! - Each node finds the same edit at its own next start. If the cluster has had it and has moved on,
//!   it is not applied again.

use std::collections::BTreeSet;

use slotward_acl::{DEFAULT_USER, Defaults, PasswordHash, User, Users};
use slotward_commands::Registry;
use slotward_config::{Settings, bytes_of, text_of};

use super::requirepass::password_rules;
use super::{Acl, files};
use crate::secret_record;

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
        // New permissions alone do not bring back a user that a command has deleted.
        let Some(current) = current else {
            return self.changes_passwords.then(|| declared.clone());
        };
        let source = |is_changed| if is_changed { declared } else { current };
        let passwords = password_rules(source(self.changes_passwords));
        Some(with_passwords(registry, source(self.changes_rules), &passwords))
    }
}

fn with_passwords(registry: &Registry, user: &User, rules: &str) -> User {
    let rules = rules.split(' ').map(str::as_bytes);
    user.with_rules(registry, Defaults::default(), rules).expect("the rules are valid")
}

/// The line of the record for a user's permissions.
fn rules_line(name: &[u8], user: &User) -> String {
    let description = text_of(&user.describe());
    let rules = description.split(' ').filter(|rule| !rule.starts_with('#') && *rule != "nopass");
    let digest = PasswordHash::of(rules.collect::<Vec<_>>().join(" ").as_bytes());
    secret_record::line(&format!("rules {}", text_of(name)), &digest)
}

/// The lines of the record for a user's passwords.
fn password_lines<'a>(name: &[u8], user: &'a User) -> impl Iterator<Item = String> + use<'a> {
    let name = format!("password {}", text_of(name));
    user.passwords().iter().map(move |hash| secret_record::line(&name, hash))
}

/// Precedes the lines of the record that hold the operator's own file.
const AUTHORED: &str = "authored ";

/// The declared users, and the edits that have not reached the cluster.
#[derive(Debug)]
pub(super) struct DeclaredUsers {
    /// The users as an ACL file.
    text: String,
    /// Likewise, the users of the last file that no node had written.
    authored: String,
    names: Vec<Box<[u8]>>,
    /// The lines for all passwords and permissions that the declared users have had in this run.
    seen: BTreeSet<String>,
    edits: Vec<Edit>,
}

impl DeclaredUsers {
    pub(super) fn new(settings: &Settings, users: &Users) -> DeclaredUsers {
        let record = secret_record::read(settings).unwrap_or_default();
        let lines = record.split_inclusive('\n');
        let mut declared = DeclaredUsers {
            text: String::new(),
            authored: lines.filter_map(|line| line.strip_prefix(AUTHORED)).collect(),
            names: Vec::new(),
            seen: BTreeSet::new(),
            edits: Vec::new(),
        };
        declared.set(users);
        let passwords = users.iter().flat_map(|(name, user)| password_lines(name, user));
        declared.seen.extend(passwords);
        declared
    }

    fn set(&mut self, users: &Users) {
        self.text = text_of(&users.to_acl_file());
        self.names = users.iter().map(|(name, _)| name.into()).collect();
    }

    /// Call after the files were read, and compared if need be.
    pub(super) fn note_author(&mut self, settings: &Settings) {
        if settings.recovery_password.is_empty() && !files::is_generated(settings, &self.text) {
            self.authored.clone_from(&self.text);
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
        let seen: BTreeSet<&str> = lines("password ").chain(lines("rules ")).collect();
        // A node that is started for a recovery may not have been given its files.
        if !settings.recovery_password.is_empty() {
            self.text = recorded;
            self.seen = seen.into_iter().map(str::to_owned).collect();
            return;
        }
        let is_authored = !self.authored.is_empty() && !files::is_generated(settings, &self.text);
        let before = bytes_of(if is_authored { &self.authored } else { &recorded });
        let before = Users::parse_lenient(registry, User::unlimited(registry), &before).0;
        let rules = |user: &User| with_passwords(registry, user, "resetpass").describe();
        for (name, user) in declared.iter() {
            let old = before.get(name);
            // A file that is restored from a template at each start must not undo a rotation.
            let current: Vec<_> =
                cluster.get(name).iter().flat_map(|it| password_lines(name, it)).collect();
            let is_revoked = password_lines(name, user)
                .any(|line| seen.contains(line.as_str()) && !current.contains(&line));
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
            // To disable a user is safe however late it comes.
            let is_superseded = user.is_enabled() && seen.contains(rules_line(name, user).as_str());
            let changes_rules =
                old.is_none_or(|old| rules(old) != rules(user)) && !is_opened && !is_superseded;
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
            let mut declared = self.declared.lock();
            // The file has caught up, so a return to earlier permissions is a new edit.
            declared.seen.retain(|line| !line.starts_with("rules "));
            declared.set(&users);
            declared.note_author(settings);
        }
    }

    /// The lines for the record of this run.
    pub fn declared_lines(&self) -> String {
        let users = self.users();
        let mut declared = self.declared.lock();
        let DeclaredUsers { text, authored, names, seen, .. } = &mut *declared;
        for (name, user) in names.iter().filter_map(|name| Some((name, users.get(name)?))) {
            seen.extend(password_lines(name, user).chain([rules_line(name, user)]));
        }
        let authored = authored.split_inclusive('\n').flat_map(|line| [AUTHORED, line]);
        seen.iter().map(String::as_str).chain([text.as_str()]).chain(authored).collect()
    }
}
