//! The `ACL` commands.

use slotward_acl::{
    AclRequest, DEFAULT_LOG_COUNT, DEFAULT_PASSWORD_BITS, User, generate_password, is_valid_name,
    write_log_entry, write_user,
};
use slotward_clients::acl::draft::Draft;
use slotward_clients::acl::{defaults, files};
use slotward_cluster::users::{
    can_change_synchronously, change, change_local, record_declared, remove_cached_users,
};
use slotward_commands::{Arg, CmdError, Command, CommandLookup, Group, Secrets};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, ANYTIME, NODE, container, row};
use slotward_engine::pipeline::acl;

const fn subcommand(
    name: &'static str,
    arity: i16,
    flags: slotward_commands::Flags,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Command {
    Command { args, ..row(name, arity, flags, Group::Server, since, summary) }
}

const USER: Arg = Arg::string("username");

/// The command table rows.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    container("acl", Group::Server, "6.0.0", "Manages users and their permissions."),
    &[
        NodeCommand::new(
            subcommand(
                "cat",
                -2,
                NODE,
                "6.0.0",
                "Lists command categories, or the commands in one category.",
                &[Arg::string("category").optional()],
            ),
            Handler::Immediate(cat),
        ),
        NodeCommand::new(
            subcommand("deluser", -3, ADMIN, "6.0.0", "Removes users.", &[USER.multiple()])
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .audited(),
            Handler::Async(deluser),
        ),
        NodeCommand::new(
            Command {
                secrets: Secrets::From(4),
                ..subcommand(
                    "dryrun",
                    -4,
                    ADMIN,
                    "7.0.0",
                    "Checks whether a user may run a command, without running it.",
                    &[USER, Arg::string("command"), Arg::string("arg").optional().multiple()],
                )
            },
            Handler::Immediate(dryrun),
        ),
        NodeCommand::new(
            subcommand(
                "genpass",
                -2,
                NODE,
                "6.0.0",
                "Generates a random password.",
                &[Arg::integer("bits").optional()],
            ),
            Handler::Immediate(genpass),
        ),
        NodeCommand::new(
            subcommand(
                "getuser",
                3,
                ADMIN,
                "6.0.0",
                "Returns a user's flags, password hashes and permissions.",
                &[USER],
            ),
            Handler::Immediate(getuser),
        ),
        NodeCommand::new(
            subcommand(
                "list",
                2,
                ADMIN,
                "6.0.0",
                "Lists all users and their rules in ACL file syntax.",
                &[],
            ),
            Handler::Immediate(list),
        ),
        NodeCommand::new(
            subcommand("load", 2, ADMIN, "6.0.0", "Reloads users from the ACL file.", &[])
                .audited(),
            Handler::Async(load),
        ),
        NodeCommand::new(
            subcommand(
                "log",
                -2,
                ADMIN,
                "6.0.0",
                "Lists recent permission denials and authentication failures.",
                &[Arg::one_of("operation", &[Arg::integer("count"), Arg::word("reset", "RESET")])
                    .optional()],
            ),
            Handler::Immediate(log),
        ),
        NodeCommand::new(
            subcommand("save", 2, ADMIN, "6.0.0", "Writes the users to the ACL file.", &[])
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
            Handler::Async(|call| Box::pin(save(call))),
        ),
        NodeCommand::new(
            Command {
                secrets: Secrets::Rules(2),
                ..subcommand(
                    "setuser",
                    -3,
                    ADMIN,
                    "6.0.0",
                    "Creates a user or changes its rules.",
                    &[USER, Arg::string("rule").optional().multiple()],
                )
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .audited()
            },
            Handler::ImmediateOrAsync(setuser_immediate, setuser),
        ),
        NodeCommand::new(
            subcommand("users", 2, ADMIN, "6.0.0", "Lists all usernames.", &[]),
            Handler::Immediate(users),
        ),
        NodeCommand::new(
            subcommand("whoami", 2, NODE, "6.0.0", "Returns the connection's username.", &[]),
            Handler::Immediate(whoami),
        ),
        NodeCommand::new(
            row("help", 2, ANYTIME, Group::Server, "6.0.0", "Lists the subcommands."),
            Handler::Immediate(help),
        ),
    ],
)];

fn error_reply(text: impl Into<String>) -> CmdError {
    CmdError::Other(text.into().into())
}

fn usage_error(call: &NodeCall<'_>) -> CmdError {
    error_reply(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
        call.text(1)
    ))
}

fn cat(call: &mut NodeCall<'_>) -> CommandResult {
    let registry = call.node.commands.registry();
    match call.argv.len() {
        2 => {
            call.reply.array(registry.categories().count());
            registry.categories().for_each(|name| call.reply.bulk(name.as_bytes()));
        }
        3 => {
            let category =
                registry.categories().find(|name| call.is_word(2, name)).ok_or_else(|| {
                    error_reply(format!("ERR Unknown category '{:.128}'", call.text(2)))
                })?;
            let ids = registry.current_ids().filter(|id| registry.has_category(*id, category));
            let ids: Vec<_> = ids.collect();
            call.reply.array(ids.len());
            ids.iter().for_each(|id| call.reply.bulk(registry.full_name(*id).as_bytes()));
        }
        _ => return Err(usage_error(call)),
    }
    Ok(())
}

/// Applies `ACL SETUSER` to the draft.
fn edit_user(call: &NodeCall<'_>, users: &mut Draft<'_>) -> CommandResult {
    let name = call.arg(2);
    if !is_valid_name(name) {
        return Err(error_reply("ERR Usernames can't contain spaces or null characters"));
    }
    let registry = call.node.commands.registry();
    let defaults = defaults(&call.live.settings);
    let user = users.get(name).unwrap_or_else(|| User::new(registry, defaults));
    let rules = call.argv.from(3);
    let user = user
        .with_rules(registry, defaults, rules.iter())
        .map_err(|error| error_reply(format!("ERR {error}")))?;
    users.insert(name, user);
    Ok(())
}

fn setuser_immediate(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    can_change_synchronously(call.node).then(|| {
        change_local(call.node, call.caller.client.id, |users| edit_user(call, users))?;
        call.reply.ok();
        Ok(())
    })
}

fn setuser<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        change(call, |users| edit_user(call, users)).await?;
        call.reply.ok();
        Ok(())
    })
}

/// Closes the connection after its reply if its user was deleted.
fn close_if_user_deleted(call: &mut NodeCall<'_>) {
    if call.caller.account.as_ref().is_some_and(|account| !call.node.acl.has_account(account)) {
        call.session.closing = true;
    }
}

fn deluser<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let names = call.argv.from(2);
        if names.iter().any(|name| name == slotward_acl::DEFAULT_USER) {
            return Err(error_reply("ERR The 'default' user cannot be removed"));
        }
        let removed =
            change(call, |users| Ok(names.iter().filter(|name| users.remove(name)).count()))
                .await?;
        close_if_user_deleted(call);
        call.reply.integer(removed as i64);
        Ok(())
    })
}

const NO_ACL_FILE: CmdError = CmdError::text(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via \
     the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration \
     file set) in order to store users in the Redis configuration.",
);

fn load<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.live.settings.aclfile.is_empty() {
            return Err(NO_ACL_FILE);
        }
        let users = files::read(call.node.commands.registry(), &call.live.settings);
        let mut users = users.map_err(|errors| {
            error_reply(format!("ERR {errors}WARNING: the users remain as they were before"))
        })?;
        let password = &call.live.settings.requirepass;
        if call.node.acl.has_external_password() && !password.is_empty() {
            users.require_default_password(call.node.commands.registry(), password);
        }
        change(call, |draft| {
            draft.replace_all(users.clone());
            Ok(())
        })
        .await?;
        call.node.acl.update_declared(call.node.commands.registry(), &call.live.settings);
        record_declared(call).await;
        close_if_user_deleted(call);
        call.reply.ok();
        Ok(())
    })
}

async fn save(call: &mut NodeCall<'_>) -> CommandResult {
    if call.live.settings.aclfile.is_empty() {
        return Err(NO_ACL_FILE);
    }
    let result = call.write_file(|node| {
        let settings = &node.live.load().settings;
        files::save(&node.acl, settings)?;
        node.acl.update_declared(node.commands.registry(), settings);
        Ok(())
    });
    let result = result.await;
    record_declared(call).await;
    result.map_err(|error| {
        tracing::warn!(%error, "cannot write the ACL file");
        CmdError::text(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        )
    })?;
    remove_cached_users(call.node);
    call.reply.ok();
    Ok(())
}

fn list(call: &mut NodeCall<'_>) -> CommandResult {
    let accounts = call.node.acl.accounts();
    call.reply.array(accounts.len());
    accounts.iter().for_each(|it| call.reply.bulk(&it.user.load().to_acl_line(&it.name)));
    Ok(())
}

fn users(call: &mut NodeCall<'_>) -> CommandResult {
    let accounts = call.node.acl.accounts();
    call.reply.array(accounts.len());
    accounts.iter().for_each(|account| call.reply.bulk(&account.name));
    Ok(())
}

fn whoami(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.caller.account.as_ref().map(|account| &*account.name);
    call.reply.bulk_or_null(name);
    Ok(())
}

fn getuser(call: &mut NodeCall<'_>) -> CommandResult {
    let Some(account) = call.node.acl.account(call.arg(2)) else {
        call.reply.null();
        return Ok(());
    };
    write_user(call.reply, &account.user.load());
    Ok(())
}

fn dryrun(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.arg(2);
    let account = call
        .node
        .acl
        .account(name)
        .ok_or_else(|| error_reply(format!("ERR User '{}' not found", call.text(2))))?;
    let registry = call.node.commands.registry();
    let argv = call.argv.from(3);
    let CommandLookup::Command(id) = registry.find(argv) else {
        return Err(error_reply(format!("ERR Command '{}' not found", call.text(3))));
    };
    if !registry.command(id).arity.accepts(argv.len()) {
        return Err(registry.arity_error(id));
    }
    let databases = call.node.keyspace.databases();
    let request = AclRequest { registry, id, argv, db: call.caller.db.0, databases };
    match account.user.load().check(&request) {
        Ok(()) => call.reply.ok(),
        Err(denied) => call.reply.bulk(acl::text(&account, denied, &request, true).as_bytes()),
    }
    Ok(())
}

fn genpass(call: &mut NodeCall<'_>) -> CommandResult {
    let bits = match call.argv.len() {
        2 => DEFAULT_PASSWORD_BITS,
        3 => call.int(2)?,
        _ => return Err(usage_error(call)),
    };
    let password = generate_password(bits, slotward_system::fill_random).map_err(error_reply)?;
    call.reply.bulk(password.as_bytes());
    Ok(())
}

fn log(call: &mut NodeCall<'_>) -> CommandResult {
    let count = match call.argv.len() {
        2 => DEFAULT_LOG_COUNT,
        3 if call.is_word(2, "RESET") => {
            call.node.acl.log.lock().clear();
            call.reply.ok();
            return Ok(());
        }
        3 => call.int(2)?,
        _ => return Err(usage_error(call)),
    };
    let log = call.node.acl.log.lock();
    let entries = log.entries().take(usize::try_from(count).unwrap_or(0));
    call.reply.array(entries.len());
    entries.for_each(|entry| write_log_entry(call.reply, entry, call.now));
    Ok(())
}

fn help(call: &mut NodeCall<'_>) -> CommandResult {
    let forms = [
        "CAT [<category>]",
        "DELUSER <username> [<username> ...]",
        "DRYRUN <username> <command> [<arg> ...]",
        "GENPASS [<bits>]",
        "GETUSER <username>",
        "LIST | USERS | WHOAMI",
        "LOAD | SAVE",
        "LOG [<count> | RESET]",
        "SETUSER <username> [<rule> ...]",
    ];
    slotward_engine::commands::rows::help(call, "ACL", &forms);
    Ok(())
}
