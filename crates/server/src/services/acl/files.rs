//! Users in files: `user` lines and `requirepass` of the settings, `aclfile`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use slotward_acl::{DEFAULT, User, Users, UsersError};
use slotward_commands::Registry;
use slotward_config::{Lines, Settings, plain_text, text_of};

use super::{Acl, defaults};

/// The default user, with the password that the settings say.
pub(super) fn with_password(registry: &Registry, mut user: User, settings: &Settings) -> User {
    let password = settings.requirepass.as_slice();
    let rules: &[&[u8]] = match password {
        b"" => &[b"nopass"],
        _ => &[b"resetpass", &[b">", password].concat()],
    };
    for rule in rules {
        user.apply(registry, defaults(settings), rule).expect("it is a rule");
    }
    user
}

/// The default user as the settings alone make it.
pub(super) fn plain_default(registry: &Registry, settings: &Settings) -> User {
    with_password(registry, User::unlimited(registry), settings)
}

/// The users that a node begins with.
///
/// # Errors
/// When one of the rules is wrong, or the file cannot be read.
pub(super) fn at_the_start(registry: &Registry, settings: &Settings) -> anyhow::Result<Users> {
    let lines: Vec<_> = settings.user.bytes().collect();
    if !settings.aclfile.is_empty() {
        anyhow::ensure!(
            lines.is_empty(),
            "Users stand in the configuration, and aclfile names a file of users: only one of both can hold. \
             Move the lines to the file, or leave out aclfile."
        );
        return read(registry, settings).map_err(|error| {
            anyhow::anyhow!("Aborting Redis startup because of ACL errors: {error}")
        });
    }
    let default = plain_default(registry, settings);
    let users = Users::read(registry, defaults(settings), default, split(&lines))
        .map_err(UsersError::redacted)
        .context("Error loading the users of the configuration")?;
    for (name, user) in users.iter() {
        if !user.is_enabled() {
            let name = String::from_utf8_lossy(name);
            tracing::info!("The user '{name}' is disabled: its rules do not say 'on'");
        }
    }
    Ok(users)
}

/// The users of `aclfile`.
///
/// # Errors
/// All that is wrong with it.
pub(super) fn read(registry: &Registry, settings: &Settings) -> Result<Users, String> {
    let file = &settings.aclfile;
    let bytes = fs::read(file)
        .map_err(|error| format!("Error loading ACLs, opening file '{file}': {error}"))?;
    let text = plain_text(&bytes).map_err(|error| format!("{file}: {error}"))?;
    Users::parse(registry, defaults(settings), plain_default(registry, settings), &text, file)
}

/// Writes all users to `aclfile`. A crash leaves the old file or the new one.
///
/// # Errors
/// When a step fails; the old file is there then.
pub(super) fn save(acl: &Acl, settings: &Settings) -> io::Result<()> {
    slotward_system::replace_private(Path::new(&settings.aclfile), &acl.users().text())
}

/// What `CONFIG REWRITE` writes after `user`, word by word, beside the users that included files name: nothing if the
/// users have a file of their own, or if there is only the default user as `requirepass` makes it. Also the names of
/// included users that have changed.
pub(crate) fn lines(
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
    let (users, changed) = acl.users().beside(registry, defaults, split(&included));
    let plain = plain_default(registry, settings);
    if users.iter().len() == 1 && users.get(DEFAULT) == Some(&plain) {
        return (Vec::new(), changed);
    }
    let lines = users.iter().map(|(name, user)| {
        let line = text_of(&[name, b" ", &user.describe()].concat());
        line.split(' ').map(str::to_owned).collect()
    });
    (lines.collect(), changed)
}

/// Names and rules of users that stand in the configuration.
fn split(lines: &[Vec<Vec<u8>>]) -> impl Iterator<Item = (&[u8], impl Iterator<Item = &[u8]>)> {
    lines.iter().filter_map(|line| {
        let (name, rules) = line.split_first()?;
        Some((name.as_slice(), rules.iter().map(Vec::as_slice)))
    })
}

/// Where a node keeps the users that it was told of.
pub(super) fn kept_at(settings: &Settings) -> PathBuf {
    format!("slotward-users-{}.acl", settings.own_port()).into()
}

/// The users that a node with sentinels was told of before it was started, if it was.
pub(super) fn kept(registry: &Registry, settings: &Settings) -> Option<Users> {
    let text = fs::read(kept_at(settings)).ok()?;
    Some(read_kept(registry, settings, &text))
}

/// The users of a text of the cluster, which another version may have written.
pub(super) fn read_kept(registry: &Registry, settings: &Settings, text: &[u8]) -> Users {
    let default = plain_default(registry, settings);
    let (users, unknown) = Users::of_another_version(registry, default, text);
    if unknown > 0 {
        tracing::warn!("the cluster's users have {unknown} rules that this version does not know");
    }
    users
}
