//! The rows of `EVAL`, `FCALL` and their variants.

use slotward_commands::{Access, Arg, Command, Flags, Group, KeySpec};

use crate::commands::call::{Handler, NodeCommand};
use crate::commands::rows::row;
use crate::script::{ScriptInvocation, ScriptSource};

const SCRIPT_ARGS: &[Arg] = &[
    Arg::string("script"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];
const SHA_ARGS: &[Arg] = &[
    Arg::string("sha1"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];
const FUNCTION_ARGS: &[Arg] = &[
    Arg::string("function"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];
const EVAL_FLAGS: Flags =
    Flags::NOSCRIPT.union(Flags::SKIP_MONITOR).union(Flags::NO_MANDATORY_KEYS).union(Flags::STALE);

/// A command that runs a script.
const fn eval_command(
    name: &'static str,
    source: ScriptSource,
    read_only: bool,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> NodeCommand {
    let flags = EVAL_FLAGS.union(if read_only { Flags::READ } else { Flags::MAY_REPLICATE });
    const READ: &[KeySpec] = &[KeySpec::counted(2, Access::READ)];
    const READ_UPDATE: &[KeySpec] = &[KeySpec::counted(2, Access::READ_UPDATE)];
    let keys = if read_only { READ } else { READ_UPDATE };
    NodeCommand::new(
        Command {
            keys,
            args,
            complexity: "depends on the script",
            ..row(name, -3, flags, Group::Scripting, since, summary)
        },
        Handler::Script(ScriptInvocation { source, read_only }),
    )
}

/// The commands that run a script.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    eval_command("eval", ScriptSource::Text, false, "2.6.0", "Runs a Lua script.", SCRIPT_ARGS),
    eval_command(
        "eval_ro",
        ScriptSource::Text,
        true,
        "7.0.0",
        "Runs a Lua script in read-only mode.",
        SCRIPT_ARGS,
    ),
    eval_command(
        "evalsha",
        ScriptSource::Digest,
        false,
        "2.6.0",
        "Runs a cached Lua script by its SHA1.",
        SHA_ARGS,
    ),
    eval_command(
        "evalsha_ro",
        ScriptSource::Digest,
        true,
        "7.0.0",
        "Runs a cached Lua script by its SHA1 in read-only mode.",
        SHA_ARGS,
    ),
    eval_command(
        "fcall",
        ScriptSource::Function,
        false,
        "7.0.0",
        "Calls a function.",
        FUNCTION_ARGS,
    ),
    eval_command(
        "fcall_ro",
        ScriptSource::Function,
        true,
        "7.0.0",
        "Calls a function in read-only mode.",
        FUNCTION_ARGS,
    ),
];
