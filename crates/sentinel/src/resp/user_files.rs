//! Users in files: the configuration's `user` lines and `requirepass`, and `aclfile`.

use std::path::Path;

use slotward_acl::{DEFAULT_USER, Defaults, User, Users};
use slotward_config::{Config, Settings, normalize_text, text_of};

use super::commands::{Call, HandlerResult};
use super::server::Server;
use super::table::TABLE;

const NO_ACL_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Set aclfile, \
    or save the users in the configuration file with SENTINEL FLUSHCONFIG.";

/// The permissions of a new user.
pub(super) fn defaults(settings: &Settings) -> Defaults {
    Defaults { all_channels: settings.acl_pubsub_default == "allchannels" }
}

/// The default user as defined by `requirepass` alone.
fn base_default_user(settings: &Settings) -> User {
    let mut user = User::unlimited(&TABLE.registry);
    if !settings.requirepass.is_empty() {
        let rule = [b">", settings.requirepass.as_slice()].concat();
        user.apply(&TABLE.registry, defaults(settings), &rule).expect("the rule is valid");
    }
    user
}

/// Splits `user` lines into names and rules.
fn split_lines(
    lines: &[Vec<Vec<u8>>],
) -> impl Iterator<Item = (&[u8], impl Iterator<Item = &[u8]>)> {
    let lines = lines.iter().filter_map(|line| line.split_first());
    lines.map(|(name, rules)| (name.as_slice(), rules.iter().map(Vec::as_slice)))
}

/// Reads the users that the settings declare.
pub(super) fn from_config(config: &Config) -> Result<Users, String> {
    let registry = &TABLE.registry;
    let settings = config.settings();
    let default = base_default_user(settings);
    let lines: Vec<_> = settings.user.bytes().collect();
    let file = &settings.aclfile;
    let mut users = if file.is_empty() {
        Users::from_rules(registry, defaults(settings), default, split_lines(&lines))
            .map_err(|error| error.to_string())?
    } else if lines.is_empty() {
        let bytes = std::fs::read(file)
            .map_err(|error| format!("Error loading ACLs, opening file '{file}': {error}"))?;
        let text = normalize_text(&bytes).map_err(|error| format!("{file}: {error}"))?;
        Users::parse(registry, defaults(settings), default, &text, file)?
    } else {
        return Err("the configuration has both user lines and an aclfile: keep one".to_owned());
    };
    if let Some(password) = config.external_secret("requirepass") {
        users.require_default_password(registry, &password);
    }
    Ok(users)
}

/// Whether these settings require clients to authenticate.
pub(crate) fn requires_login(config: &Config) -> bool {
    let is_open = |user: &User| user.is_enabled() && user.is_nopass();
    from_config(config).is_ok_and(|users| !users.get(DEFAULT_USER).is_some_and(is_open))
}

/// Returns the settings, if they name an ACL file.
fn config_with_acl_file(server: &Server) -> Result<Config, String> {
    let config = server.watched.with(|state| state.config.clone());
    if config.settings().aclfile.is_empty() { Err(NO_ACL_FILE.to_owned()) } else { Ok(config) }
}

fn write_acl_file(settings: &Settings, users: &Users) -> std::io::Result<()> {
    slotward_system::replace_private(Path::new(&settings.aclfile), &users.to_acl_file())
}

/// Keeps a restart from restoring passwords that are older than the ACL file.
fn record_passwords(server: &Server) -> HandlerResult {
    let users = server.users();
    let saved = server.watched.with(|state| {
        state.passwords.update(&users);
        state.persist()
    });
    saved.map_err(|error| format!("ERR cannot save the sentinel's state: {error}"))
}

/// `ACL LOAD`.
pub(super) fn load(call: &mut Call<'_>) -> HandlerResult {
    let loaded = from_config(&config_with_acl_file(call.server)?)
        .map_err(|errors| format!("ERR {errors} WARNING: the users remain as they were before"))?;
    call.server.change_users(|users| {
        *users = loaded;
        Ok(())
    })?;
    call.server.kill_clients_of_deleted_users();
    record_passwords(call.server)?;
    call.reply.ok();
    Ok(())
}

/// `ACL SAVE`.
pub(super) fn save(call: &mut Call<'_>) -> HandlerResult {
    write_acl_file(config_with_acl_file(call.server)?.settings(), &call.server.users())
        .map_err(|error| format!("ERR There was an error trying to save the ACLs: {error}"))?;
    record_passwords(call.server)?;
    call.reply.ok();
    Ok(())
}

/// Returns the arguments of the `user` lines that declare these users.
fn user_lines(config: &Config, users: &Users) -> Vec<Vec<String>> {
    // A line would override later edits of `requirepass`, so it is not written without need.
    let is_implied = (users.iter().len() == 1 || config.external_secret("requirepass").is_some())
        && users.get(DEFAULT_USER) == Some(&base_default_user(config.settings()));
    let declared = users.iter().filter(|(name, _)| !(is_implied && *name == DEFAULT_USER));
    let lines = declared.map(|(name, user)| text_of(&user.to_acl_line(name)));
    lines.map(|line| line.split(' ').skip(1).map(str::to_owned).collect()).collect()
}

/// Rewrites the config file, with the current users. No file keeps a revoked password, which would
/// work again once the sentinel has lost its directory.
pub(super) fn write_config(server: &Server) -> HandlerResult {
    let users = server.users();
    let changed = server.watched.with(|state| {
        let settings = std::sync::Arc::clone(state.config.settings());
        let has_new_passwords = state.passwords.update(&users);
        let included: Vec<_> = state.included_users().bytes().collect();
        let (local_users, changed) =
            users.without_included(&TABLE.registry, defaults(&settings), split_lines(&included));
        let mut acl_file_saved = Ok(());
        if settings.aclfile.is_empty() {
            let lines = user_lines(&state.config, &local_users);
            state.config.set_users(lines);
        } else if has_new_passwords {
            acl_file_saved = write_acl_file(&settings, &users);
        }
        // Without a declaration of `default` that overrides it, the setting must stay.
        let is_overridden = if settings.aclfile.is_empty() {
            local_users.get(DEFAULT_USER).is_some()
        } else {
            has_new_passwords && acl_file_saved.is_ok()
        };
        let is_revoked = is_overridden
            && !settings.requirepass.is_empty()
            && users
                .get(DEFAULT_USER)
                .is_some_and(|it| !it.accepts_password(&settings.requirepass));
        state.save(is_revoked).and(acl_file_saved.map_err(Into::into)).map(|()| changed)
    });
    let changed = changed.map_err(|error| error.to_string())?;
    if !changed.is_empty() {
        return Err(format!(
            "ERR Failed to save config file: saved except for the users '{}', which an included \
             file defines. Change them there",
            changed.join("', '")
        ));
    }
    Ok(())
}
