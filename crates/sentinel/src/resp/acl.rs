//! The `ACL` commands.

use slotward_acl::{
    AclRequest, DEFAULT_LOG_COUNT, DEFAULT_PASSWORD_BITS, DEFAULT_USER, User, generate_password,
    is_valid_name, write_log_entry, write_user,
};
use slotward_commands::{ACL_CATEGORIES, CommandLookup, Secrets, category};

use super::commands::{Call, HandlerResult, help, integer, printable, unix_now};
use super::table::{ADMIN, AUDITED, Row, SLOW, TABLE};
use super::user_files;

/// `ACL` and its subcommands.
pub(super) static ACL: &[Row] = &[
    Row::new("cat", -2, SLOW, ("6.0.0", "Lists categories, or a category's commands."), cat),
    Row::new("deluser", -3, AUDITED, ("6.0.0", "Removes users."), deluser),
    Row::new("dryrun", -4, ADMIN, ("7.0.0", "Checks whether a user may run a command."), dryrun)
        .with_secrets(Secrets::From(4)),
    Row::new("genpass", -2, SLOW, ("6.0.0", "Generates a random password."), genpass),
    Row::new("getuser", 3, ADMIN, ("6.0.0", "Describes a user."), |call| {
        match call.server.users().get(&call.args[2]) {
            Some(user) => write_user(call.reply, user),
            None => call.reply.null(),
        }
        Ok(())
    }),
    Row::new("help", 2, SLOW, ("6.0.0", "Lists the subcommands."), help),
    Row::new("list", 2, ADMIN, ("6.0.0", "Lists each user with its rules."), |call| {
        let users = call.server.users();
        call.reply.array(users.iter().len());
        users.iter().for_each(|(name, user)| call.reply.bulk(&user.to_acl_line(name)));
        Ok(())
    }),
    Row::new("load", 2, AUDITED, ("6.0.0", "Reloads the ACL file."), user_files::load),
    Row::new("log", -2, ADMIN, ("6.0.0", "Lists recent denials and failed logins."), log),
    Row::new("save", 2, ADMIN, ("6.0.0", "Writes the users to the ACL file."), user_files::save),
    Row::new("setuser", -3, AUDITED, ("6.0.0", "Creates or changes a user."), setuser)
        .with_secrets(Secrets::Rules(2)),
    Row::new("users", 2, ADMIN, ("6.0.0", "Lists the usernames."), |call| {
        let users = call.server.users();
        call.reply.array(users.iter().len());
        users.iter().for_each(|(name, _)| call.reply.bulk(name));
        Ok(())
    }),
    Row::new("whoami", 2, SLOW, ("6.0.0", "Returns the connection's user."), |call| {
        call.reply.bulk_or_null(call.session.user.as_deref());
        Ok(())
    }),
];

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
    let defaults = call.server.user_defaults;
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

fn dryrun(call: &mut Call<'_>) -> HandlerResult {
    let users = call.server.users();
    let name = printable(&call.args[2], 128);
    let user = users.get(&call.args[2]).ok_or_else(|| format!("ERR User '{name}' not found"))?;
    let registry = &TABLE.registry;
    let argv = call.args.from(3);
    let CommandLookup::Command(id) = registry.find(argv) else {
        return Err(format!("ERR Command '{}' not found", printable(&argv[0], 128)));
    };
    if !registry.command(id).arity.accepts(argv.len()) {
        return Err(registry.arity_error(id).to_string());
    }
    let request = AclRequest { registry, id, argv, db: 0, databases: 1 };
    match user.check(&request) {
        Ok(()) => call.reply.ok(),
        Err(denied) => call.reply.bulk(denied.text(&name, &request, true).as_bytes()),
    }
    Ok(())
}

/// Returns the argument of a subcommand that takes at most one.
fn optional_argument<'a>(call: &Call<'a>) -> Result<Option<&'a [u8]>, String> {
    if call.args.len() > 3 {
        return Err(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
            printable(&call.args[1], 128)
        ));
    }
    Ok(call.args.get(2))
}

fn genpass(call: &mut Call<'_>) -> HandlerResult {
    let bits = optional_argument(call)?.map_or(Ok(DEFAULT_PASSWORD_BITS), integer)?;
    call.reply.bulk(generate_password(bits, slotward_system::fill_random)?.as_bytes());
    Ok(())
}

fn log(call: &mut Call<'_>) -> HandlerResult {
    let argument = optional_argument(call)?;
    let mut log = call.server.acl_log();
    if argument.is_some_and(|word| word.eq_ignore_ascii_case(b"reset")) {
        log.clear();
        call.reply.ok();
        return Ok(());
    }
    let count = argument.map_or(Ok(DEFAULT_LOG_COUNT), integer)?;
    let entries = log.entries().take(usize::try_from(count).unwrap_or(0));
    call.reply.array(entries.len());
    entries.for_each(|entry| write_log_entry(call.reply, entry, unix_now()));
    Ok(())
}
