//! `SCRIPT` and `FUNCTION`.

use std::sync::Arc;

use slotward_cluster::control::{self, ClusterChange};
use slotward_commands::{Arg, CmdError, Command, Flags, Group, Merge, ProxyPolicy, ReplyMerge};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{container, help, row};
use slotward_engine::script::functions::{Functions, Library};
use slotward_engine::script::machines::Interpreter;
use slotward_engine::script::registry::BUSY_SCRIPT;
use slotward_rdb::{RdbError, ReadLimits, dump_functions, restore_functions};
use slotward_script::Sha;
use slotward_topology::SharedStateKind;
use slotward_types::glob_match;

const FLUSH_ARGS: &[Arg] =
    &[Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")])
        .optional()];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const ONE_SUCCEEDS: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];

const fn script(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> Command {
    // Each active region has its own functions.
    Command {
        merge: Merge::Always,
        ..row(name, arity, Flags::NOSCRIPT.union(flags), Group::Scripting, since, summary)
    }
}

/// The scripting commands.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::container(
        container("script", Group::Scripting, "2.6.0", "Manages Lua scripts."),
        SCRIPT,
    ),
    NodeCommand::container(
        container("function", Group::Scripting, "7.0.0", "Manages function libraries."),
        FUNCTION,
    ),
];

const SCRIPT: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            args: &[Arg::string("script")],
            tips: ALL_NODES,
            complexity: "O(N) in the length of the script",
            proxy: Some(ProxyPolicy::AllNodes),
            ..script("load", 3, Flags::STALE, "2.6.0", "Caches a script and returns its SHA1.")
        },
        Handler::Immediate(script_load),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::string("sha1").multiple()],
            tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
            complexity: "O(N) in the number of digests",
            proxy: Some(ProxyPolicy::AllMasters(ReplyMerge::Min)),
            ..script("exists", -3, Flags::NONE, "2.6.0", "Checks which scripts are cached.")
        },
        Handler::Immediate(script_exists),
    ),
    NodeCommand::new(
        Command {
            args: FLUSH_ARGS,
            tips: ALL_NODES,
            complexity: "O(N) in the number of scripts",
            history: &[("6.2.0", "Added the `ASYNC` and `SYNC` flushing mode modifiers.")],
            proxy: Some(ProxyPolicy::AllNodes),
            ..script("flush", -2, Flags::AUDITED, "2.6.0", "Clears the script cache.")
        },
        Handler::Immediate(script_flush),
    ),
    NodeCommand::new(
        Command {
            tips: ONE_SUCCEEDS,
            proxy: Some(ProxyPolicy::AllMasters(ReplyMerge::OneSucceeded)),
            ..script(
                "kill",
                2,
                Flags::ALLOW_BUSY,
                "2.6.0",
                "Stops a running script that has not written.",
            )
        },
        Handler::Immediate(script_kill),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::one_of(
                "mode",
                &[Arg::word("yes", "YES"), Arg::word("sync", "SYNC"), Arg::word("no", "NO")],
            )],
            proxy: Some(ProxyPolicy::UnsupportedMode),
            ..script(
                "debug",
                3,
                Flags::NONE,
                "3.2.0",
                "Enables or disables the debugger for the next script.",
            )
        },
        Handler::Immediate(slotward_engine::script::debug::script_debug),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::string("sha1")],
            ..script("show", 3, Flags::NONE, "8.0.0", "Returns the source of a cached script.")
        },
        Handler::Immediate(script_show),
    ),
    NodeCommand::new(
        row("help", 2, Flags::ANYTIME, Group::Scripting, "5.0.0", "Lists the subcommands."),
        Handler::Immediate(script_help),
    ),
];

const FUNCTION: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            args: &[Arg::word("replace", "REPLACE").optional(), Arg::string("function-code")],
            tips: ALL_SHARDS,
            complexity: "O(1), and what the library does when it is loaded",
            ..script(
                "load",
                -3,
                Flags::WRITE.union(Flags::DENYOOM),
                "7.0.0",
                "Loads a function library.",
            )
        },
        Handler::Exclusive(function_load),
    ),
    NodeCommand::new(
        Command {
            args: &[
                Arg::string("library-name-pattern").token("LIBRARYNAME").optional(),
                Arg::word("withcode", "WITHCODE").optional(),
            ],
            tips: &["nondeterministic_output_order"],
            complexity: "O(N) in the number of functions",
            ..script("list", -2, Flags::NONE, "7.0.0", "Lists libraries and their functions.")
        },
        Handler::Immediate(function_list),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::string("library-name")],
            tips: ALL_SHARDS,
            ..script("delete", 3, Flags::WRITE, "7.0.0", "Removes a function library.").audited()
        },
        Handler::Exclusive(function_delete),
    ),
    NodeCommand::new(
        Command {
            complexity: "O(N) in the number of functions",
            ..script("dump", 2, Flags::NONE, "7.0.0", "Serializes all function libraries.")
        },
        Handler::Immediate(function_dump),
    ),
    NodeCommand::new(
        Command {
            args: &[
                Arg::string("serialized-value"),
                Arg::one_of(
                    "policy",
                    &[
                        Arg::word("flush", "FLUSH"),
                        Arg::word("append", "APPEND"),
                        Arg::word("replace", "REPLACE"),
                    ],
                )
                .optional(),
            ],
            tips: ALL_SHARDS,
            complexity: "O(N) in the number of functions of the payload",
            ..script(
                "restore",
                -3,
                Flags::WRITE.union(Flags::DENYOOM),
                "7.0.0",
                "Loads libraries from a FUNCTION DUMP payload.",
            )
        },
        Handler::Exclusive(function_restore),
    ),
    NodeCommand::new(
        Command {
            args: FLUSH_ARGS,
            tips: ALL_SHARDS,
            complexity: "O(N) in the number of functions",
            ..script("flush", -2, Flags::WRITE, "7.0.0", "Removes all functions.").audited()
        },
        Handler::Exclusive(function_flush),
    ),
    NodeCommand::new(
        Command {
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..script(
                "stats",
                2,
                Flags::ALLOW_BUSY,
                "7.0.0",
                "Reports the running function and library counts.",
            )
        },
        Handler::Immediate(function_stats),
    ),
    NodeCommand::new(
        Command {
            tips: ONE_SUCCEEDS,
            proxy: Some(ProxyPolicy::AllMasters(ReplyMerge::OneSucceeded)),
            ..script(
                "kill",
                2,
                Flags::ALLOW_BUSY,
                "7.0.0",
                "Stops a running function that has not written.",
            )
        },
        Handler::Immediate(function_kill),
    ),
    NodeCommand::new(
        row("help", 2, Flags::ANYTIME, Group::Scripting, "7.0.0", "Lists the subcommands."),
        Handler::Immediate(function_help),
    ),
];

fn error_reply(text: impl Into<String>) -> CmdError {
    CmdError::Other(text.into().into())
}

/// Runs `work` with an interpreter from the pool.
fn with_interpreter<R>(
    call: &mut NodeCall<'_>,
    work: impl FnOnce(&mut Interpreter, &mut NodeCall<'_>) -> Result<R, String>,
) -> Result<R, CmdError> {
    let worker = call.worker;
    let mut interpreter =
        worker.interpreters.take(worker, true).expect("the pool limit is bypassed");
    let outcome = work(&mut interpreter, call);
    worker.interpreters.release(call.node, interpreter);
    outcome.map_err(error_reply)
}

fn script_load(call: &mut NodeCall<'_>) -> CommandResult {
    let script = with_interpreter(call, |interpreter, call| {
        slotward_engine::script::start::add_script(
            call.node,
            interpreter,
            &call.argv[2],
            true,
            call.now,
        )
    })?;
    call.reply.bulk(script.sha().as_bytes());
    Ok(())
}

fn script_exists(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.array(call.argv.len() - 2);
    for text in call.argv.from(2).iter() {
        let script = Sha::parse(text).and_then(|sha| call.node.scripts.get(&sha));
        call.reply.integer(script.is_some().into());
    }
    Ok(())
}

fn has_valid_flush_args(call: &NodeCall<'_>) -> bool {
    match call.argv.len() {
        2 => true,
        3 => call.is_word(2, "ASYNC") || call.is_word(2, "SYNC"),
        _ => false,
    }
}

fn script_flush(call: &mut NodeCall<'_>) -> CommandResult {
    if !has_valid_flush_args(call) {
        return Err(CmdError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    call.node.scripts.flush();
    for worker in 0..call.node.worker_count() {
        call.node.spawn_on(worker, |worker| async move {
            worker.interpreters.collect_garbage(&worker.node)
        });
    }
    call.reply.ok();
    Ok(())
}

fn script_kill(call: &mut NodeCall<'_>) -> CommandResult {
    call.node.scripts.kill(false).map_err(CmdError::text)?;
    call.reply.ok();
    Ok(())
}

fn script_show(call: &mut NodeCall<'_>) -> CommandResult {
    let script = Sha::parse(&call.argv[2]).and_then(|sha| call.node.scripts.get(&sha));
    let script = script.ok_or(CmdError::text("NOSCRIPT No matching script."))?;
    call.reply.bulk(script.text());
    Ok(())
}

fn script_help(call: &mut NodeCall<'_>) -> CommandResult {
    let forms = [
        "DEBUG (YES|SYNC|NO)",
        "EXISTS <sha1> [<sha1> ...]",
        "FLUSH [ASYNC|SYNC]",
        "KILL",
        "LOAD <script>",
        "SHOW <sha1>",
        "HELP",
    ];
    help(call, "SCRIPT", &forms);
    Ok(())
}

/// Installs an updated function set. In a cluster it is shared by all nodes, so the reply waits
/// until the sentinels commit it.
fn install_functions(call: &mut NodeCall<'_>, functions: Functions) -> CommandResult {
    if !control::shares_functions(call.node) {
        call.node.scripts.functions.store(Arc::new(functions));
        call.effects.add_changes(1);
        return Ok(());
    }
    if call.locked.is_some() {
        return Err(CmdError::text(
            "ERR The functions of a cluster cannot be changed inside a transaction",
        ));
    }
    let payload = dump_functions(functions.sources(), true);
    let version = functions.cluster_version;
    let kind = SharedStateKind::Functions;
    call.unit.cluster_change = Some(Box::new(ClusterChange::SetCommon { kind, version, payload }));
    Ok(())
}

fn function_load(call: &mut NodeCall<'_>) -> CommandResult {
    let last = call.argv.len() - 1;
    let mut replace = false;
    for index in 2..last {
        if !call.is_word(index, "REPLACE") {
            return Err(error_reply(format!("ERR Unknown option given: {}", call.text(index))));
        }
        replace = true;
    }
    // A replica applies a replicated `FUNCTION LOAD` without a timeout.
    let has_timeout = call.role.is_master();
    let current = call.node.scripts.functions.load_full();
    if control::shares_functions(call.node)
        && let Ok((name, _)) = slotward_script::library_name(&call.argv[last])
        && let Some(library) = current.libraries.get(name.as_str())
        && library.text == call.argv[last]
    {
        // Clients written for Redis load a library on every master. The first load already reached
        // every node, so repeats succeed.
        call.reply.bulk(library.name.as_bytes());
        return Ok(());
    }
    let (name, functions) = with_interpreter(call, |interpreter, call| {
        let text = &call.argv[last];
        let (name, _) =
            slotward_script::library_name(text).map_err(|text| format!("ERR {text}"))?;
        if current.libraries.get(name.as_str()).is_some() && !replace {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        let library = interpreter.new_library(call.node, text, has_timeout)?;
        Ok((name, current.with(library, replace)?))
    })?;
    install_functions(call, functions)?;
    call.reply.bulk(name.as_bytes());
    Ok(())
}

fn function_list(call: &mut NodeCall<'_>) -> CommandResult {
    control::check_shared_state(call.node, SharedStateKind::Functions)?;
    let mut pattern = None;
    let mut with_code = false;
    let mut index = 2;
    while index < call.argv.len() {
        if !with_code && call.is_word(index, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && call.is_word(index, "LIBRARYNAME") {
            index += 1;
            let name = call.argv.get(index);
            pattern = Some(name.ok_or(CmdError::text("ERR library name argument was not given"))?);
        } else {
            return Err(error_reply(format!("ERR Unknown argument {}", call.text(index))));
        }
        index += 1;
    }
    pattern.map_or(Ok(()), slotward_types::check_glob)?;
    let pattern = pattern.map(<[u8]>::to_ascii_lowercase);
    let functions = call.node.scripts.functions.load_full();
    let matches_pattern = |library: &&Arc<Library>| {
        pattern
            .as_ref()
            .is_none_or(|pattern| glob_match(pattern, library.name.to_ascii_lowercase().as_bytes()))
    };
    let libraries: Vec<_> = functions
        .libraries
        .into_iter()
        .map(|(_, library)| library)
        .filter(matches_pattern)
        .collect();
    call.reply.array(libraries.len());
    for library in libraries {
        write_library(call, library, with_code);
    }
    Ok(())
}

fn write_library(call: &mut NodeCall<'_>, library: &Library, with_code: bool) {
    let reply = &mut *call.reply;
    reply.map(if with_code { 4 } else { 3 });
    reply.bulk(b"library_name");
    reply.bulk(library.name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(&function.name);
        reply.bulk(b"description");
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        let flags = function.flags.names();
        reply.set(flags.clone().count());
        flags.for_each(|flag| reply.simple(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.text);
    }
}

fn function_delete(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.text(2);
    let current = call.node.scripts.functions.load_full();
    match current.without(&name) {
        Some(functions) => install_functions(call, functions)?,
        // Clients written for Redis delete a library on every master. The first delete already
        // reached every node, so repeats succeed.
        None if control::shares_functions(call.node) && current.was_deleted(&name) => {}
        None => return Err(CmdError::text("ERR Library not found")),
    }
    call.reply.ok();
    Ok(())
}

fn function_dump(call: &mut NodeCall<'_>) -> CommandResult {
    control::check_shared_state(call.node, SharedStateKind::Functions)?;
    let functions = call.node.scripts.functions.load();
    call.reply.bulk(&dump_functions(functions.sources(), call.live.settings.rdbcompression));
    Ok(())
}

fn usage_error(call: &NodeCall<'_>) -> CmdError {
    let word = call.text(1);
    error_reply(format!(
        "ERR unknown subcommand or wrong number of arguments for '{word}'. Try FUNCTION HELP."
    ))
}

fn function_restore(call: &mut NodeCall<'_>) -> CommandResult {
    let (flush, replace) = match call.argv.len() {
        3 => (false, false),
        4 if call.is_word(3, "APPEND") => (false, false),
        4 if call.is_word(3, "REPLACE") => (false, true),
        4 if call.is_word(3, "FLUSH") => (true, false),
        4 => {
            return Err(CmdError::text(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => {
            return Err(usage_error(call));
        }
    };
    let limits = ReadLimits {
        string_bytes_max: call.live.settings.proto_max_bulk_len,
        decompressed_bytes_max: call.live.data.memory_limit.bytes as u64,
    };
    let mut sources = restore_functions(&call.argv[2], limits).map_err(|error| match error {
        RdbError::BadVersion(_) | RdbError::BadChecksum => {
            CmdError::text("ERR DUMP payload version or checksum are wrong")
        }
        RdbError::Unsupported(_) => CmdError::text("ERR Pre-GA function format not supported"),
        RdbError::NotAFunction => CmdError::text("ERR given type is not a function"),
        _ => CmdError::text("ERR failed loading the given functions payload"),
    })?;
    let current = call.node.scripts.functions.load();
    let current = if flush { current.emptied() } else { Functions::clone(&current) };
    if control::shares_functions(call.node) && !sources.is_empty() && !flush {
        // As with FUNCTION LOAD, the client may already have sent this to another master.
        sources.retain(|text| !current.sources().any(|other| other == text));
        if sources.is_empty() {
            call.reply.ok();
            return Ok(());
        }
    }
    let options =
        slotward_engine::script::LoadOptions { replace, has_timeout: call.role.is_master() };
    let functions = with_interpreter(call, |interpreter, call| {
        current.with_all((call.node, interpreter), &sources, options)
    })?;
    install_functions(call, functions)?;
    call.reply.ok();
    Ok(())
}

fn function_flush(call: &mut NodeCall<'_>) -> CommandResult {
    if call.argv.len() > 3 {
        return Err(usage_error(call));
    }
    if !has_valid_flush_args(call) {
        return Err(CmdError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    let functions = call.node.scripts.functions.load().emptied();
    install_functions(call, functions)?;
    call.reply.ok();
    Ok(())
}

fn function_stats(call: &mut NodeCall<'_>) -> CommandResult {
    let running = call.node.scripts.longest_running();
    if running.as_ref().is_some_and(|handle| !handle.is_function && handle.is_busy()) {
        return Err(CmdError::text(BUSY_SCRIPT));
    }
    let functions = call.node.scripts.functions.load();
    let reply = &mut *call.reply;
    reply.map(2);
    reply.bulk(b"running_script");
    match running.filter(|handle| handle.is_function) {
        None => reply.null(),
        Some(handle) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(handle.name.as_bytes());
            reply.bulk(b"command");
            let command = handle.command.as_args();
            reply.array(command.len());
            command.iter().for_each(|arg| reply.bulk(arg));
            reply.bulk(b"duration_ms");
            reply.integer(handle.running_for().as_millis() as i64);
        }
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(functions.libraries() as i64);
    reply.bulk(b"functions_count");
    reply.integer(functions.count() as i64);
    Ok(())
}

fn function_kill(call: &mut NodeCall<'_>) -> CommandResult {
    call.node.scripts.kill(true).map_err(CmdError::text)?;
    call.reply.ok();
    Ok(())
}

fn function_help(call: &mut NodeCall<'_>) -> CommandResult {
    let forms = [
        "LOAD [REPLACE] <FUNCTION CODE>",
        "DELETE <LIBRARY NAME>",
        "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
        "STATS",
        "KILL",
        "FLUSH [ASYNC|SYNC]",
        "DUMP",
        "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
        "HELP",
    ];
    help(call, "FUNCTION", &forms);
    Ok(())
}
