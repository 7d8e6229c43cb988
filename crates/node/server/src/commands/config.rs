//! `CONFIG`: runtime configuration.

use std::path::Path;
use std::{fs, io};

use slotward_clients::acl;
use slotward_cluster::users;
use slotward_commands::{Arg, CmdError, Command, Group, Nesting, Secrets};
use slotward_config::{Config, bytes_of, text_of};
use slotward_engine::Node;
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, ANYTIME, container, row};
use slotward_engine::pipeline::admission::LOADING;
use slotward_runtime::descriptors;

use crate::commands::module;

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    container("config", Group::Server, "2.0.0", "Reads and changes the configuration."),
    &[
        NodeCommand::new(
            Command {
                args: &[Arg::pattern("parameter").multiple()],
                nesting: Nesting::ModulesOnly,
                ..row(
                    "get",
                    -3,
                    ADMIN,
                    Group::Server,
                    "2.0.0",
                    "Returns the settings that match a pattern.",
                )
            },
            Handler::Immediate(get),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")])
                    .multiple()],
                secrets: Secrets::ValuesOf(2, is_secret),
                nesting: Nesting::ModulesOnly,
                ..row(
                    "set",
                    -4,
                    ADMIN,
                    Group::Server,
                    "2.0.0",
                    "Changes one or more settings atomically.",
                )
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .audited()
            },
            // Not immediate, so that the rest of the pipeline sees the new settings.
            Handler::Async(|call| Box::pin(set(call))),
        ),
        NodeCommand::new(
            row("resetstat", 2, ADMIN, Group::Server, "2.0.0", "Resets the statistics counters.")
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
            Handler::Immediate(resetstat),
        ),
        NodeCommand::new(
            row(
                "rewrite",
                2,
                ADMIN,
                Group::Server,
                "2.8.0",
                "Writes the current settings to the configuration file.",
            )
            .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .audited(),
            Handler::Async(|call| Box::pin(rewrite(call))),
        ),
        NodeCommand::new(
            row("help", 2, ANYTIME, Group::Server, "5.0.0", "Lists the subcommands."),
            Handler::Immediate(help),
        ),
    ],
)];

/// Whether the value of a setting is a password.
pub(super) fn is_secret(name: &[u8]) -> bool {
    // Redact unknown settings too: the name may be a misspelling of a secret setting.
    str::from_utf8(name).ok().and_then(slotward_config::find).is_none_or(|row| row.secret)
}

fn get(call: &mut NodeCall<'_>) -> CommandResult {
    let patterns: Vec<&[u8]> = call.argv.from(2).iter().collect();
    patterns.iter().copied().try_for_each(slotward_types::check_glob)?;
    let found = call.node.config.current.lock().get(&patterns);
    let of_modules = module::settings::get(&patterns);
    call.reply.map(found.len() + of_modules.len());
    for (name, value) in found {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(&bytes_of(&value));
    }
    for (name, value) in of_modules {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(&value);
    }
    Ok(())
}

/// Settings that cannot change while the dataset is loading.
const DENIED_WHILE_LOADING: &[&str] = &["dir", "appendonly", "repl-diskless-load"];

async fn set(call: &mut NodeCall<'_>) -> CommandResult {
    let args: Vec<String> = call.argv.from(2).iter().map(text_of).collect();
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("config|set"));
    }
    let mut pairs: Vec<(&str, &str)> =
        args.as_chunks::<2>().0.iter().map(|pair| (pair[0].as_str(), pair[1].as_str())).collect();
    let affects_loading = |(name, _): &(&str, &str)| {
        DENIED_WHILE_LOADING.iter().any(|denied| denied.eq_ignore_ascii_case(name))
    };
    if call.node.persistence.loading.is_active() && pairs.iter().any(affects_loading) {
        return Err(CmdError::text(LOADING));
    }
    let allow_protected = call.is_allowed(call.live.settings.enable_protected_configs);
    let workers = call.node.worker_count();
    let had_aof = !call.node.persistence.aof.is_off();
    // A transaction cannot wait for the sentinels.
    let notifications = match call.locked {
        Some(_) => None,
        None => slotward_settings::shared::take_notifications(
            call.node,
            call.session.is_proxy_client(),
            &mut pairs,
        )?,
    };
    let module_change = module::settings::PendingChange::begin(&mut pairs, allow_protected)
        .map_err(|text| CmdError::Other(text.into()))?;
    slotward_settings::change(call.worker, |config| {
        let changed = config.set(&pairs, allow_protected).map_err(|error| error.to_string())?;
        if changed.iter().any(|row| row.name == "maxclients") {
            descriptors::check(config.settings(), workers)?;
        }
        Ok(changed)
    })
    .map_err(|text| CmdError::Other(text.into()))?;
    // Apply even if the value is unchanged: the default user's passwords may have changed since.
    module_change.commit();
    if pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case("requirepass")) {
        let has_sentinels = slotward_cluster::control::has_sentinels(call.node);
        let apply = move |node: &Node| {
            let settings = node.live.load().settings.clone();
            node.acl.on_requirepass(node.commands.registry(), &settings, has_sentinels);
        };
        if has_sentinels {
            // It saves the password until the cluster has it.
            let applied = call.write_file(move |node| {
                apply(node);
                Ok(())
            });
            applied.await.map_err(|error| CmdError::Other(format!("ERR {error}").into()))?;
        } else {
            apply(call.node);
        }
    }
    call.node.update_credentials();
    slotward_settings::shared::update_secrets(call.node, &call.caller.client, &pairs);
    if let Some(value) = notifications {
        slotward_settings::shared::share_notifications(call.node, &call.caller.client, value)
            .await?;
    }
    // The new monitoring settings already apply to this command.
    call.log_thresholds.set(call.node.observe.thresholds(call.node.live.load().log_thresholds));
    // A transaction would hold its slots meanwhile.
    if had_aof && call.node.persistence.aof.is_off() && !call.unit.is_atomic() {
        slotward_storage::aof::wait_until_closed(call.node).await;
    }
    call.reply.ok();
    Ok(())
}

fn resetstat(call: &mut NodeCall<'_>) -> CommandResult {
    call.node.stats.reset();
    call.node.network.proxy.reset_stats();
    call.node.clients.settle_usage();
    call.node.acl.accounts().iter().for_each(|account| account.usage.reset());
    call.node.housekeeping.lazy_free.reset();
    call.node.replication.counters().reset();
    call.node.observe.slot_costs.reset(|_| true);
    call.reply.ok();
    Ok(())
}

async fn rewrite(call: &mut NodeCall<'_>) -> CommandResult {
    check_rewritable(call.node)?;
    let result =
        call.write_file(|node| write_file(node, slotward_config::rewrite, Saved::Everything)).await;
    users::record_declared(call).await;
    finish_rewrite(call, result, Saved::Everything)
}

/// `SLOTWARD REWRITE setting…`: like `CONFIG REWRITE`, but leaves all other lines as they are.
pub(super) fn rewrite_named<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        check_rewritable(call.node)?;
        let names: Vec<String> =
            call.argv.from(2).iter().map(|name| text_of(name).to_lowercase()).collect();
        let saved =
            if names.iter().any(|name| name == "user") { Saved::Users } else { Saved::Settings };
        let render = move |text: &str, config: &Config| {
            slotward_config::rewrite_only(
                text,
                config,
                &names.iter().map(String::as_str).collect::<Vec<_>>(),
            )
        };
        let result = call.write_file(move |node| write_file(node, render, saved)).await;
        users::record_declared(call).await;
        finish_rewrite(call, result, saved)
    })
}

/// What a rewrite puts into the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Saved {
    Everything,
    /// The users, and perhaps some settings.
    Users,
    /// Some settings.
    Settings,
}

/// `DEBUG CONFIG-REWRITE-FORCE-ALL`: also writes default values.
pub(super) fn rewrite_all(call: &mut NodeCall<'_>) -> CommandResult {
    check_rewritable(call.node)?;
    let result = write_file(call.node, slotward_config::rewrite_all, Saved::Everything);
    finish_rewrite(call, result, Saved::Everything)
}

fn check_rewritable(node: &Node) -> CommandResult {
    let path = &node.config.file;
    if path.is_empty() {
        return Err(CmdError::text("ERR The server is running without a config file"));
    }
    if slotward_config::is_yaml(path) {
        return Err(CmdError::text("ERR Rewriting config file: YAML files are not rewritten"));
    }
    Ok(())
}

/// Replies with the result of [`write_file`].
fn finish_rewrite(
    call: &mut NodeCall<'_>,
    result: io::Result<Vec<String>>,
    saved: Saved,
) -> CommandResult {
    let path = &call.node.config.file;
    let rewrite_error = |error: &dyn std::fmt::Display| {
        CmdError::Other(format!("ERR Rewriting config file: {error}").into())
    };
    let skipped_users = result.map_err(|error| {
        tracing::warn!("the configuration file {path} cannot be rewritten: {error}");
        rewrite_error(&error)
    })?;
    if !skipped_users.is_empty() {
        let users = skipped_users.join("', '");
        return Err(rewrite_error(&format!(
            "written except for the users '{users}', which are defined in an included file. Change them there"
        )));
    }
    if saved == Saved::Everything {
        slotward_settings::shared::remove_cached(call.node);
    }
    if saved != Saved::Settings && call.live.settings.aclfile.is_empty() {
        users::remove_cached_users(call.node);
    }
    call.reply.ok();
    Ok(())
}

/// Writes the file. Returns the users that were skipped because included files define them.
fn write_file(
    node: &Node,
    render: impl FnOnce(&str, &Config) -> String,
    saved: Saved,
) -> io::Result<Vec<String>> {
    let path = Path::new(&node.config.file);
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => text_of(&read?),
    };
    let mut config = node.config.current.lock().clone();
    if saved == Saved::Users
        && slotward_config::declared_users(&text, &config) != *node.config.user_lines.lock()
    {
        return Err(io::Error::other(
            "its user lines have edits that wait for a restart, so it is left as it is",
        ));
    }
    let included = slotward_config::included_users(&text, &config);
    let (users, skipped_users) =
        acl::lines(&node.acl, node.commands.registry(), config.settings(), &included);
    config.set_users(users.clone());
    module::settings::copy_to(&mut config);
    let replace = if config.settings().has_secrets() {
        slotward_system::replace_private
    } else {
        slotward_system::replace
    };
    let text = render(&text, &config);
    replace(path, &bytes_of(&text))?;
    if saved == Saved::Settings {
        return Ok(Vec::new());
    }
    *node.config.user_lines.lock() = slotward_config::declared_users(&text, &config);
    let included = included.bytes().map(|line| line.iter().map(|word| text_of(word)).collect());
    config.set_users(included.chain(users).collect());
    // An `aclfile` was not written, and may have edits that the node has yet to load.
    if config.settings().aclfile.is_empty() {
        node.acl.update_declared(node.commands.registry(), config.settings());
    }
    Ok(skipped_users)
}

fn help(call: &mut NodeCall<'_>) -> CommandResult {
    slotward_engine::commands::rows::help(
        call,
        "CONFIG",
        &[
            "GET <pattern> [<pattern> ...]",
            "SET <name> <value> [<name> <value> ...]",
            "RESETSTAT",
            "REWRITE",
        ],
    );
    Ok(())
}
