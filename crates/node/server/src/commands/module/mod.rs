//! `MODULE`, and what `HELLO` and `INFO` say about modules.

mod loading;
pub(super) mod settings;

use std::fmt::Write;

use slotward_commands::{Arg, CmdError, Command, Flags, Group, Nesting, Secrets};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ANYTIME, container, row};
use slotward_modules::LoadRequest;
use slotward_resp::Reply;

pub(crate) use self::loading::load_configured;

const fn module(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> Command {
    row(name, arity, flags, Group::Server, since, summary)
}

const LOAD_FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING);

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    container("module", Group::Server, "4.0.0", "Manages modules."),
    &[
        NodeCommand::new(
            Command {
                nesting: Nesting::ModulesOnly,
                ..module(
                    "list",
                    2,
                    Flags::ADMIN.union(Flags::NOSCRIPT),
                    "4.0.0",
                    "Lists the built-in and the loaded modules.",
                )
            }
            .with_tips(&["nondeterministic_output_order"]),
            Handler::Immediate(list),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
                secrets: Secrets::From(3),
                ..module("load", -3, LOAD_FLAGS, "4.0.0", "Loads a module.").audited()
            },
            Handler::Exclusive(load),
        ),
        NodeCommand::new(
            Command {
                args: &[
                    Arg::string("path"),
                    Arg {
                        multiple_token: true,
                        ..Arg::block("configs", &[Arg::string("name"), Arg::string("value")])
                            .token("CONFIG")
                            .optional()
                            .multiple()
                    },
                    Arg::string("args").token("ARGS").optional().multiple(),
                ],
                secrets: Secrets::From(3),
                ..module("loadex", -3, LOAD_FLAGS, "7.0.0", "Loads a module with settings.")
                    .audited()
            },
            Handler::Exclusive(loadex),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::string("name")],
                ..module("unload", 3, LOAD_FLAGS, "4.0.0", "Unloads a module.").audited()
            },
            Handler::Exclusive(unload),
        ),
        NodeCommand::new(
            module("help", 2, ANYTIME, "5.0.0", "Lists the subcommands."),
            Handler::Immediate(|call| {
                slotward_engine::commands::rows::help(
                    call,
                    "MODULE",
                    &[
                        "LIST",
                        "LOAD <path> [<arg> ...]",
                        "LOADEX <path> [CONFIG <name> <value> ...] [ARGS <arg> ...]",
                        "UNLOAD <name>",
                    ],
                );
                Ok(())
            }),
        ),
    ],
)];

/// Names and versions of the command families that Redis ships as modules. Clients and test suites
/// use this for feature detection, so a family is listed only when complete.
const BUILT_IN_MODULES: &[(&str, i64)] = &[
    ("vectorset", 1),
    ("bf", 20_802),
    ("timeseries", 11_202),
    ("ReJSON", 20_803),
    ("search", 21_005),
];

fn list(call: &mut NodeCall<'_>) -> CommandResult {
    reply_module_list(call.reply);
    Ok(())
}

/// Writes the module list for `MODULE LIST` and `HELLO`.
pub(crate) fn reply_module_list(reply: &mut Reply) {
    let modules = all_modules();
    reply.array(modules.len());
    for (name, version, request) in modules {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(version);
        reply.bulk(b"path");
        reply.bulk(request.path.as_bytes());
        reply.bulk(b"args");
        reply.array(request.args.len());
        request.args.iter().for_each(|arg| reply.bulk(arg));
    }
}

fn all_modules() -> Vec<(&'static str, i64, LoadRequest)> {
    let built_in =
        BUILT_IN_MODULES.iter().map(|(name, version)| (*name, *version, LoadRequest::default()));
    let loaded = slotward_modules::loaded()
        .into_iter()
        .map(|module| (module.name(), module.version(), module.request.clone()));
    built_in.chain(loaded).collect()
}

/// Writes the lines of `INFO modules`.
pub(super) fn write_info(out: &mut String) {
    for (name, version, _) in all_modules() {
        let _infallible = write!(
            out,
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        );
    }
    let mut loaded: Vec<String> = slotward_modules::loaded()
        .iter()
        .map(|module| format!("{}/{}", module.name(), module.version()))
        .collect();
    loaded.sort();
    if !loaded.is_empty() {
        let _infallible = write!(out, "slotward_loaded_modules:{}\r\n", loaded.join(" "));
    }
}

/// Appends the requested `INFO` sections of loaded modules.
pub(super) fn write_sections(requested: &[String], out: &mut String) {
    for module in slotward_modules::loaded() {
        for (title, lines) in module.info() {
            let names = ["everything", "modules", module.name(), &title];
            if requested.iter().any(|word| names.iter().any(|name| name.eq_ignore_ascii_case(word)))
            {
                let separator = if out.is_empty() { "" } else { "\r\n" };
                let _infallible = write!(out, "{separator}# {title}\r\n{lines}");
            }
        }
    }
}

const NOT_ALLOWED: &str = "ERR MODULE command not allowed. If the enable-module-command option is \
    set to \"local\", you can run it from a local connection, otherwise you need to set this \
    option in the configuration file, and then restart the server.";

fn check_allowed(call: &NodeCall<'_>) -> CommandResult {
    if call.is_allowed(call.live.settings.enable_module_command) {
        Ok(())
    } else {
        Err(CmdError::text(NOT_ALLOWED))
    }
}

fn load(call: &mut NodeCall<'_>) -> CommandResult {
    check_allowed(call)?;
    load_with(call, Vec::new(), 3)
}

fn loadex(call: &mut NodeCall<'_>) -> CommandResult {
    check_allowed(call)?;
    let mut settings = Vec::new();
    let mut index = 3;
    while call.is_word(index, "CONFIG") && index + 2 < call.argv.len() {
        settings.push((call.text(index + 1), call.arg(index + 2).to_vec()));
        index += 3;
    }
    if index < call.argv.len() && !call.is_word(index, "ARGS") {
        return Err(CmdError::Syntax);
    }
    load_with(call, settings, index + 1)
}

fn load_with(
    call: &mut NodeCall<'_>,
    settings: Vec<(String, Vec<u8>)>,
    first_arg: usize,
) -> CommandResult {
    let args = call.argv.iter().skip(first_arg).map(<[u8]>::to_vec).collect();
    let request = LoadRequest { path: call.text(2), args, settings, ..LoadRequest::default() };
    loading::load_now(call.node, request).map_err(|error| {
        CmdError::Other(format!("ERR Error loading the extension: {error}").into())
    })?;
    call.reply.ok();
    Ok(())
}

fn unload(call: &mut NodeCall<'_>) -> CommandResult {
    check_allowed(call)?;
    let is_built_in = BUILT_IN_MODULES.iter().any(|(name, _)| call.is_word(2, name));
    let outcome = if is_built_in {
        Err("the module is built in".into())
    } else {
        loading::unload(call.node, &call.text(2))
    };
    outcome.map_err(|reason| {
        CmdError::Other(format!("ERR Error unloading module: {reason}").into())
    })?;
    call.reply.ok();
    Ok(())
}
