//! Authentication and permissions, using the rules of the `acl` crate.

use slotward_acl::{AclRequest, Context, DEFAULT_USER, Event, User};
use slotward_commands::{CommandId, Flags};

use super::commands::{Call, HandlerResult, printable, unix_now};
use super::server::Server;
use super::session::Session;
use super::table::TABLE;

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
    user.check(&request).map_err(|denied| {
        let (reason, object) = denied.reason(&request);
        log_denial(call, reason, &object, name);
        format!("NOPERM {}", denied.text(&printable(name, 128), &request, false))
    })
}

/// Whether the connection's user still has the permission for all its subscriptions.
pub(super) fn may_stay_subscribed(server: &Server, session: &Session) -> bool {
    let users = server.users();
    session.user.as_deref().and_then(|name| users.get(name)).is_some_and(|user| {
        session.channels.iter().all(|channel| user.may_subscribe(channel, false))
            && session.patterns.iter().all(|pattern| user.may_subscribe(pattern, true))
    })
}

/// Adds an entry to `ACL LOG`.
fn log_denial(call: &Call<'_>, reason: &'static str, object: &[u8], user: &[u8]) {
    let event = Event::new(reason, Context::TopLevel, object, user);
    let client = call.server.describe_client(call.session);
    call.server.acl_log().record(unix_now(), event, client, call.server.acl_log_len_max);
}

/// Whether protected mode refuses this command. A published hello message can replace the master.
fn is_protected(id: CommandId) -> bool {
    let name = TABLE.registry.full_name(id);
    let is_query = name.strip_prefix("sentinel|").is_some_and(|name| QUERIES.contains(&name));
    // `CLIENT NO-EVICT` concerns only its own connection, and libraries send it when they connect.
    let is_query = is_query || name == "client|no-evict";
    name == "publish" || TABLE.registry.command(id).flags.contains(Flags::ADMIN) && !is_query
}

pub(super) fn auth(call: &mut Call<'_>) -> HandlerResult {
    let args = call.args;
    let (user, password) = match args.len() {
        2 => (DEFAULT_USER, &args[1]),
        3 => (&args[1], &args[2]),
        _ => return Err("ERR syntax error".into()),
    };
    let users = call.server.users();
    let open = users.get(DEFAULT_USER).is_some_and(User::is_nopass);
    if call.args.len() == 2 && open {
        return Err("ERR AUTH <password> called without any password configured for the default \
                    user. Are you sure your configuration is correct?"
            .into());
    }
    log_in(call, user, password)?;
    call.reply.ok();
    Ok(())
}

/// Authenticates the connection as this user.
pub(super) fn log_in(call: &mut Call<'_>, name: &[u8], password: &[u8]) -> HandlerResult {
    if !call.server.users().get(name).is_some_and(|user| user.accepts_password(password)) {
        log_denial(call, "auth", &call.args[0], name);
        return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
    }
    call.session.user = Some(name.into());
    Ok(())
}
