//! Users in files: the configuration's `user` lines and `requirepass`, and `aclfile`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use slotward_acl::{DEFAULT_USER, User, Users, UsersError};
use slotward_commands::Registry;
use slotward_config::{Lines, Settings, normalize_text, text_of};
use slotward_encryption::key_store;

use super::{Acl, defaults};
use crate::registry::Clients;

/// Applies `requirepass` to the default user.
pub(super) fn with_password(registry: &Registry, mut user: User, settings: &Settings) -> User {
    let password = settings.requirepass.as_slice();
    let rules: &[&[u8]] = match password {
        b"" => &[b"nopass"],
        _ => &[b"resetpass", &[b">", password].concat()],
    };
    for rule in rules {
        user.apply(registry, defaults(settings), rule).expect("the rule is valid");
    }
    user
}

/// The default user as defined by `requirepass` alone.
pub(super) fn base_default_user(registry: &Registry, settings: &Settings) -> User {
    with_password(registry, User::unlimited(registry), settings)
}

/// Loads the users that the configuration declares.
///
/// # Errors
/// If a rule is invalid or the file cannot be read.
pub(super) fn load_declared(registry: &Registry, settings: &Settings) -> anyhow::Result<Users> {
    let lines: Vec<_> = settings.user.bytes().collect();
    if !settings.aclfile.is_empty() {
        anyhow::ensure!(
            lines.is_empty(),
            "The configuration both defines users and sets aclfile: only one is allowed. Move the \
             user lines to the ACL file, or remove aclfile."
        );
        return read(registry, settings).map_err(|error| {
            anyhow::anyhow!("Aborting Redis startup because of ACL errors: {error}")
        });
    }
    let default = base_default_user(registry, settings);
    Users::from_rules(registry, defaults(settings), default, split_user_lines(&lines))
        .map_err(UsersError::redacted)
        .context("Error loading the users of the configuration")
}

/// Whether a node has written the files that declare these users: a line is spelled exactly as in
/// `canonical`, the same users as an ACL file. People write passwords, and leave out the defaults.
pub(super) fn is_generated(settings: &Settings, canonical: &str) -> bool {
    let canonical: std::collections::BTreeSet<&str> = canonical.lines().collect();
    if !settings.aclfile.is_empty() {
        let text = text_of(&fs::read(&settings.aclfile).unwrap_or_default());
        return text.lines().any(|line| canonical.contains(line));
    }
    let mut lines =
        settings.user.bytes().map(|words| format!("user {}", text_of(&words.join(&b' '))));
    lines.any(|line| canonical.contains(line.as_str()))
}

/// Points out `user` lines that lack `on`, which is easily forgotten.
pub(super) fn log_disabled(users: &Users) {
    for (name, _) in users.iter().filter(|(_, user)| !user.is_enabled()) {
        let name = String::from_utf8_lossy(name);
        tracing::info!("The user '{name}' is disabled: its rules do not include 'on'");
    }
}

/// The users of `aclfile`.
///
/// # Errors
/// Returns all errors found in the file.
pub fn read(registry: &Registry, settings: &Settings) -> Result<Users, String> {
    let file = &settings.aclfile;
    let bytes = fs::read(file)
        .map_err(|error| format!("Error loading ACLs, opening file '{file}': {error}"))?;
    let text = normalize_text(&bytes).map_err(|error| format!("{file}: {error}"))?;
    Users::parse(registry, defaults(settings), base_default_user(registry, settings), &text, file)
}

/// Writes all users to `aclfile`. A crash leaves the old file or the new one.
///
/// # Errors
/// On an I/O error; the old file stays intact.
pub fn save(acl: &Acl, settings: &Settings) -> io::Result<()> {
    slotward_system::replace_private(Path::new(&settings.aclfile), &acl.users().to_acl_file())
}

/// Returns the arguments of the `user` lines for `CONFIG REWRITE`, excluding users from included
/// files. There are none if `aclfile` is set, or if only the default user exists, as defined by
/// `requirepass`. Also returns the names of included users that have changed.
pub fn lines(
    acl: &Acl,
    registry: &Registry,
    settings: &Settings,
    included: &Lines,
) -> (Vec<Vec<String>>, Vec<String>) {
    if !settings.aclfile.is_empty() {
        return Default::default();
    }
    let defaults = defaults(settings);
    let included: Vec<_> = included.bytes().collect();
    let (users, changed) =
        acl.users().without_included(registry, defaults, split_user_lines(&included));
    let base_default = base_default_user(registry, settings);
    // The hash of a password from the environment is not copied without need.
    let is_implied = users.iter().len() == 1 || acl.has_external_password();
    let omits_default = is_implied && users.get(DEFAULT_USER) == Some(&base_default);
    let declared = users.iter().filter(|(name, _)| !(omits_default && *name == DEFAULT_USER));
    let lines = declared.map(|(name, user)| {
        let line = text_of(&[name, b" ", &user.describe()].concat());
        line.split(' ').map(str::to_owned).collect()
    });
    (lines.collect(), changed)
}

/// Splits the configuration's `user` lines into names and rules.
fn split_user_lines(
    lines: &[Vec<Vec<u8>>],
) -> impl Iterator<Item = (&[u8], impl Iterator<Item = &[u8]>)> {
    lines.iter().filter_map(|line| {
        let (name, rules) = line.split_first()?;
        Some((name.as_slice(), rules.iter().map(Vec::as_slice)))
    })
}

/// The path of the node's cached copy of the cluster's users.
pub fn cache_path(settings: &Settings) -> PathBuf {
    format!("slotward-users-{}.acl", settings.own_port()).into()
}

/// Loads the cluster users cached by an earlier run, if any.
pub fn load_cached(registry: &Registry, settings: &Settings) -> Option<Users> {
    let text = key_store().read(&cache_path(settings)).ok()?;
    Some(parse_cluster_users(registry, settings, &text))
}

/// Parses the cluster's users, which another version may have written.
pub fn parse_cluster_users(registry: &Registry, settings: &Settings, text: &[u8]) -> Users {
    let default = base_default_user(registry, settings);
    let (users, unknown_rules) = Users::parse_lenient(registry, default, text);
    if unknown_rules > 0 {
        tracing::warn!(
            "the cluster's users have {unknown_rules} rules that this version does not know"
        );
    }
    users
}

impl Acl {
    /// Keeps the cluster's users if a module that is loaded later may give meaning to more of their rules.
    pub fn keep_unknown_rules(&self, registry: &Registry, settings: &Settings, text: &[u8]) {
        let has_unknown = settings.enable_module_command != "no"
            && Users::parse_lenient(registry, User::unlimited(registry), text).1 > 0;
        *self.unknown_rules.lock() = has_unknown.then(|| text.to_vec());
    }

    /// Call after loading a module. A user could otherwise run commands that the cluster denies it.
    pub fn restore_unknown_rules(
        &self,
        registry: &Registry,
        settings: &Settings,
        clients: &Clients,
    ) {
        let _guard = self.change_lock.lock();
        let Some(text) = self.unknown_rules.lock().clone() else { return };
        let mut users = parse_cluster_users(registry, settings, &text);
        self.merge_pending(registry, settings, &mut users);
        let mut draft = self.draft();
        draft.replace_all(users);
        self.apply_changes(registry, clients, 0, draft.into_changes());
    }
}
