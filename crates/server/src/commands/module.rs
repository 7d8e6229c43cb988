//! `MODULE`: lists the built-in equivalents of Redis modules. Loading is not supported.

use slotward_commands::{Arg, CmdError, Command, Flags, Group};
use slotward_resp::Reply;

use super::{ANYTIME, container, row};
use crate::execution::call::{CommandResult, Handler, NodeCall, NodeCommand};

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
    container("module", Group::Server, "4.0.0", "Inspects the built-in modules."),
    &[
        NodeCommand::new(
            module(
                "list",
                2,
                Flags::ADMIN.union(Flags::NOSCRIPT),
                "4.0.0",
                "Lists the built-in modules.",
            )
            .with_tips(&["nondeterministic_output_order"]),
            Handler::Immediate(list),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
                ..module("load", -3, LOAD_FLAGS, "4.0.0", "Fails: modules cannot be loaded.")
            },
            Handler::Immediate(refuse),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::string("path"), Arg::string("arg").optional().multiple()],
                ..module("loadex", -3, LOAD_FLAGS, "7.0.0", "Fails: modules cannot be loaded.")
            },
            Handler::Immediate(refuse),
        ),
        NodeCommand::new(
            Command {
                args: &[Arg::string("name")],
                ..module("unload", 3, LOAD_FLAGS, "4.0.0", "Fails: modules cannot be unloaded.")
            },
            Handler::Immediate(refuse),
        ),
        NodeCommand::new(
            module("help", 2, ANYTIME, "5.0.0", "Lists the subcommands."),
            Handler::Immediate(|call| {
                super::help(call, "MODULE", &["LIST"]);
                Ok(())
            }),
        ),
    ],
)];

/// Names and versions of the command families that Redis ships as modules. Clients and test suites
/// use this for feature detection, so a family is listed only when complete.
pub(crate) const BUILT_IN_MODULES: &[(&str, i64)] = &[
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
    reply.array(BUILT_IN_MODULES.len());
    for (name, version) in BUILT_IN_MODULES {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(*version);
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

const NOT_ALLOWED: &str = "ERR MODULE command not allowed. If the enable-module-command option is \
    set to \"local\", you can run it from a local connection, otherwise you need to set this \
    option in the configuration file, and then restart the server.";

fn refuse(call: &mut NodeCall<'_>) -> CommandResult {
    Err(CmdError::text(match call.is_allowed(call.live.settings.enable_module_command) {
        true => "ERR Modules cannot be loaded or unloaded: see MODULE LIST for what is built in.",
        false => NOT_ALLOWED,
    }))
}
