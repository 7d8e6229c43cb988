//! Authentication and permissions, using the rules of the `acl` crate.

use slotward_acl::{AclRequest, DEFAULT_USER, Defaults, Denied, User, Users, is_valid_name};
use slotward_commands::{ACL_CATEGORIES, CommandId, Flags, Secrets, category};
use slotward_config::Config;

use super::commands::{Call, HandlerResult, printable};
use super::server::Server;
use super::session::Session;
use super::table::{ADMIN, AUDITED, FAST, Row, TABLE};

/// The subcommands of `SENTINEL` that protected mode permits: clients must find the master, and other
/// sentinels must agree on its failure.
const QUERIES: &[&str] = &[
    "ckquorum",
    "get-master-addr-by-name",
    "help",
    "is-master-down-by-addr",
    "master",
    "masters",
    "myid",
    "replicas",
    "sentinels",
    "slaves",
    "slotward-history",
    "slotward-status",
];
const PROTECTED_MODE_ERROR: &str = "DENIED Protected mode is on and no password is set, so only clients \
    on this machine may run this command. Set requirepass, or protected-mode no where the network is trusted.";

/// `ACL` and its subcommands.
pub(super) static ACL: &[Row] = &[
    Row::new("cat", -2, FAST, ("6.0.0", "Lists categories, or a category's commands."), cat),
    Row::new("deluser", -3, AUDITED, ("6.0.0", "Removes users."), deluser),
    Row::new("list", 2, ADMIN, ("6.0.0", "Lists each user with its rules."), |call| {
        let users = call.server.users();
        call.reply.array(users.iter().len());
        users.iter().for_each(|(name, user)| call.reply.bulk(&user.to_acl_line(name)));
        Ok(())
    }),
    Row::new("setuser", -3, AUDITED, ("6.0.0", "Creates or changes a user."), setuser)
        .with_secrets(Secrets::Rules(2)),
    Row::new("users", 2, ADMIN, ("6.0.0", "Lists the usernames."), |call| {
        let users = call.server.users();
        call.reply.array(users.iter().len());
        users.iter().for_each(|(name, _)| call.reply.bulk(name));
        Ok(())
    }),
    Row::new("whoami", 2, FAST, ("6.0.0", "Returns the connection's user."), |call| {
        call.reply.bulk_or_null(call.session.user.as_deref());
        Ok(())
    }),
];

/// Builds the users from the settings. `requirepass` is the default user's password.
pub(super) fn from_config(config: &Config) -> Result<Users, String> {
    let registry = &TABLE.registry;
    let settings = config.settings();
    let mut default = User::unlimited(registry);
    if !settings.requirepass.is_empty() {
        let rule = [b">", settings.requirepass.as_slice()].concat();
        let result = default.apply(registry, Defaults::default(), &rule);
        result.map_err(|error| error.to_string())?;
    }
    let lines: Vec<_> = settings.user.bytes().collect();
    let users = lines
        .iter()
        .filter_map(|line| line.split_first())
        .map(|(name, rules)| (name.as_slice(), rules.iter().map(Vec::as_slice)));
    let mut users = Users::from_rules(registry, Defaults::default(), default, users)
        .map_err(|error| error.to_string())?;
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

/// Returns the user of a new connection: the default user, if it needs no password.
pub(super) fn initial_user(server: &Server) -> Option<Box<[u8]>> {
    let users = server.users();
    let default = users.get(DEFAULT_USER)?;
    (default.is_enabled() && default.is_nopass()).then(|| DEFAULT_USER.into())
}

/// Whether the connection's user may run this command.
pub(super) fn check(call: &Call<'_>, id: CommandId) -> HandlerResult {
    let users = call.server.users();
    let name = call.session.user.as_deref();
    let Some((name, user)) = name.and_then(|name| Some((name, users.get(name)?))) else {
        return Err("NOAUTH Authentication required.".into());
    };
    let is_open = user.is_nopass() && users.get(DEFAULT_USER).is_some_and(User::is_nopass);
    if is_open && call.session.is_untrusted && is_protected(id) {
        return Err(PROTECTED_MODE_ERROR.into());
    }
    let request =
        AclRequest { registry: &TABLE.registry, id, argv: call.args, db: 0, databases: 1 };
    user.check(&request).map_err(|denied| match denied {
        Denied::Channel(_) => "NOPERM No permissions to access a channel".to_owned(),
        _ => {
            let name = printable(name, 128);
            let command = TABLE.registry.full_name(id);
            format!("NOPERM User {name} has no permissions to run the '{command}' command")
        }
    })
}

/// Whether protected mode refuses this command. A published hello message can replace the master.
fn is_protected(id: CommandId) -> bool {
    let name = TABLE.registry.full_name(id);
    let is_query = name.strip_prefix("sentinel|").is_some_and(|name| QUERIES.contains(&name));
    name == "publish" || TABLE.registry.command(id).flags.contains(Flags::ADMIN) && !is_query
}

pub(super) fn auth(call: &mut Call<'_>) -> HandlerResult {
    let (user, password) = match call.args.len() {
        2 => (DEFAULT_USER, &call.args[1]),
        3 => (&call.args[1], &call.args[2]),
        _ => return Err("ERR syntax error".into()),
    };
    let users = call.server.users();
    let open = users.get(DEFAULT_USER).is_some_and(User::is_nopass);
    if call.args.len() == 2 && open {
        return Err("ERR AUTH <password> called without any password configured for the default \
                    user. Are you sure your configuration is correct?"
            .into());
    }
    log_in(call.server, call.session, user, password)?;
    call.reply.ok();
    Ok(())
}

/// Authenticates the connection as this user.
pub(super) fn log_in(
    server: &Server,
    session: &mut Session,
    name: &[u8],
    password: &[u8],
) -> HandlerResult {
    if !server.users().get(name).is_some_and(|user| user.accepts_password(password)) {
        return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
    }
    session.user = Some(name.into());
    Ok(())
}

fn cat(call: &mut Call<'_>) -> HandlerResult {
    let registry = &TABLE.registry;
    let Some(name) = call.args.get(2) else {
        call.reply.array(ACL_CATEGORIES.len());
        ACL_CATEGORIES.iter().for_each(|name| call.reply.bulk(name.as_bytes()));
        return Ok(());
    };
    let category =
        category(name).ok_or_else(|| format!("ERR Unknown category '{}'", printable(name, 128)))?;
    let ids: Vec<_> = registry.ids().filter(|id| registry.is_in_category(*id, category)).collect();
    call.reply.array(ids.len());
    ids.iter().for_each(|id| call.reply.bulk(registry.full_name(*id).as_bytes()));
    Ok(())
}

fn setuser(call: &mut Call<'_>) -> HandlerResult {
    let name = &call.args[2];
    if !is_valid_name(name) {
        return Err("ERR Usernames can't contain spaces or null characters".into());
    }
    let registry = &TABLE.registry;
    let defaults = Defaults::default();
    call.server.change_users(|users| {
        let user = users.get(name).cloned().unwrap_or_else(|| User::new(registry, defaults));
        let changed = user.with_rules(registry, defaults, call.args.from(3).iter());
        users.insert(name, changed.map_err(|error| format!("ERR {error}"))?);
        Ok(())
    })?;
    call.reply.ok();
    Ok(())
}

fn deluser(call: &mut Call<'_>) -> HandlerResult {
    let names = call.args.from(2);
    if names.iter().any(|name| name == DEFAULT_USER) {
        return Err("ERR The 'default' user cannot be removed".into());
    }
    let mut removed = 0;
    call.server.change_users(|users| {
        removed = names.iter().filter(|name| users.remove(name)).count();
        Ok(())
    })?;
    call.server.kill_clients_of_deleted_users();
    call.reply.integer(removed as i64);
    Ok(())
}
