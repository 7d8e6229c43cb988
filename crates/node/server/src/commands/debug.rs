//! `DEBUG`: access to internals, for testing and troubleshooting.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use slotward_commands::{Arg, CmdError, Command, Group};
use slotward_engine::Node;
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, row};
use slotward_keyspace::ExpiryPolicy;
use slotward_resp::Protocol;
use slotward_storage::commands::aof;

use super::{debug_benchmark, debug_data, debug_digest};

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
    Command {
        args: &[Arg::string("subcommand"), Arg::string("arg").optional().multiple()],
        ..row("debug", -2, ADMIN, Group::Server, "1.0.0", "Exposes internals for testing.")
    },
    Handler::Async(debug),
)];

const NOT_ALLOWED: &str = "ERR DEBUG command not allowed. If the enable-debug-command option is \
    set to \"local\", you can run it from a local connection, otherwise you need to set this \
    option in the configuration file, and then restart the server.";

const HELP_LINES: &[&str] = &[
    "SLEEP <seconds>",
    "OBJECT <key>",
    "DIGEST",
    "EXAMPLES",
    "DIGEST-VALUE <key> [<key> ...]",
    "SET-ACTIVE-EXPIRE 0|1",
    "SET-DISABLE-DENY-SCRIPTS 0|1",
    "LOG <message>",
    "LOADAOF",
    "AOF-FLUSH-SLEEP <microseconds>",
    "RELOAD [NOSAVE|NOFLUSH|MERGE]",
    "POPULATE <count> [<prefix>] [<size>]",
    "BENCHMARK <workers> <milliseconds> <keys> <command> [<arg> ...]",
    "ERROR <text>",
    "CONFIG-REWRITE-FORCE-ALL",
    "REPLICATE <command> [<arg> ...]",
    "SEGFAULT | PANIC | ASSERT",
    "PROTOCOL string|integer|double|null|array|set|map|attrib|push|verbatim|\
     true|false|bignum",
];

fn debug<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if !call.is_allowed(call.live.settings.enable_debug_command) {
            return Err(CmdError::text(NOT_ALLOWED));
        }
        let argc = call.argv.len();
        match (call.text(1).to_ascii_lowercase().as_str(), argc) {
            ("sleep", 3) => sleep(call).await,
            ("object", 3) => object(call).await,
            ("digest", 2) => debug_digest::data_set(call).await,
            ("examples", 2) => examples(call),
            ("digest-value", _) => debug_digest::values(call).await,
            ("set-active-expire", 3) => set_flag(call, |node| &node.housekeeping.expiry.is_active),
            ("set-disable-deny-scripts", 3) => set_flag(call, |node| &node.scripts.allows_noscript),
            ("pause-indexing", 3) => set_flag(call, |node| &node.search.is_scan_paused),
            ("pause-cron", 3) => set_flag(call, |node| &node.process.timers_paused),
            // No-ops needed by Redis's test suite. They control internals that do not exist here:
            // plain quicklist nodes, dict rehashing, a fixed-size reply buffer and cluster gossip.
            ("quicklist-packed-threshold" | "dict-resizing" | "client-enforce-reply-list", 3)
            | ("drop-cluster-packet-filter" | "close-cluster-link-on-packet-drop", 3)
            | ("replybuffer", 4) => {
                call.reply.ok();
                Ok(())
            }
            ("log", 3) => {
                tracing::warn!("DEBUG LOG: {}", call.text(2));
                call.reply.ok();
                Ok(())
            }
            ("protocol", 3) => protocol(call),
            ("error", 3) => Err(CmdError::Other(call.text(2).into())),
            ("config-rewrite-force-all", 2) => super::config::rewrite_all(call),
            ("segfault" | "panic" | "assert", 2) => {
                tracing::error!("DEBUG {}: aborting to simulate a crash", call.text(1));
                std::process::abort()
            }
            ("replicate" | "populate", 3..) | ("reload", 3..)
                if !call.node.regions.gate().is_writable() =>
            {
                Err(CmdError::text("READONLY This would make the region differ from its primary"))
            }
            ("replicate" | "populate" | "reload", 3..) | ("loadaof", 2)
                if call.node.regions.active.membership().is_some() =>
            {
                Err(slotward_commands::unmergeable_error(&format!(
                    "DEBUG {}",
                    call.text(1).to_uppercase()
                )))
            }
            ("replicate", 3..) => {
                call.node.replication.append(None, &[(call.caller.db, call.argv.from(2))]);
                call.reply.ok();
                Ok(())
            }
            ("loadaof", 2) => aof::debug_load(call).await,
            ("aof-flush-sleep", 3) => aof::debug_flush_sleep(call),
            ("reload", _) => debug_data::reload(call).await,
            ("populate", 3..=5) => debug_data::populate(call).await,
            ("benchmark", 6..) => debug_benchmark::benchmark(call).await,
            ("help", 2) => {
                slotward_engine::commands::rows::help(call, "DEBUG", HELP_LINES);
                Ok(())
            }
            _ => Err(CmdError::Other(
                format!(
                    "ERR unknown subcommand or wrong number of arguments for '{}'. Try DEBUG HELP.",
                    call.text(1)
                )
                .into(),
            )),
        }
    })
}

/// Returns each command's example script, keyed by command name.
fn examples(call: &mut NodeCall<'_>) -> CommandResult {
    let registry = call.node.commands.registry();
    call.reply.map(registry.len());
    for id in registry.ids() {
        call.reply.bulk(registry.full_name(id).as_bytes());
        call.reply.bulk(registry.command(id).script.as_bytes());
    }
    Ok(())
}

/// Sets a flag to on (1) or off (0).
fn set_flag(call: &mut NodeCall<'_>, flag: fn(&Node) -> &AtomicBool) -> CommandResult {
    let on = call.int(2)? != 0;
    flag(call.node).store(on, Ordering::Relaxed);
    call.reply.ok();
    Ok(())
}

/// Blocks all command execution, to simulate a hung process.
async fn sleep(call: &mut NodeCall<'_>) -> CommandResult {
    const SECONDS_MAX: f64 = 24.0 * 3600.0;
    let seconds = slotward_commands::parse_double(call.arg(2))
        .filter(|seconds| (0.0..=SECONDS_MAX).contains(seconds))
        .ok_or(CmdError::NotAFloat)?;
    let pause = Duration::from_secs_f64(seconds);
    if call.locked.is_some() {
        std::thread::sleep(pause);
    } else {
        call.node.barrier.run(|| std::thread::sleep(pause)).await;
    }
    call.reply.ok();
    Ok(())
}

async fn object(call: &mut NodeCall<'_>) -> CommandResult {
    let bytes = call.arg(2).to_vec();
    let key = call.node.keyspace.key(&bytes);
    let db = call.caller.db;
    // An expired key stays visible here until it is accessed.
    let policy = ExpiryPolicy::Ignore;
    let info =
        call.in_slot_with_policy(policy, key.slot, db, |view, _| view.object_info(&key)).await;
    let info = info.ok_or(CmdError::text("ERR no such key"))?;
    call.reply.simple(&format!(
        "Value at:0x0 refcount:{} encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{}",
        info.refcount,
        info.encoding.name(),
        info.serialized_bytes,
        (call.now.0 / 1000 - info.idle_seconds as i64) & 0xff_ffff,
        info.idle_seconds
    ));
    Ok(())
}

/// Replies with a sample of the given RESP type, for testing clients.
fn protocol(call: &mut NodeCall<'_>) -> CommandResult {
    let kind = call.text(2).to_ascii_lowercase();
    let is_resp3 = call.reply.protocol() == Protocol::Resp3;
    let reply = &mut *call.reply;
    match kind.as_str() {
        "string" => reply.bulk(b"Hello World"),
        "integer" => reply.integer(12345),
        // Deliberately not pi: client test suites expect exactly 3.141.
        "double" => reply.double(3141.0 / 1000.0),
        "null" => reply.null(),
        "array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        "set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        "map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        "attrib" => {
            if is_resp3 {
                reply.raw(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        "push" => {
            if !is_resp3 {
                return Err(CmdError::text("ERR RESP2 is not supported by this command"));
            }
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            // The push message is out of band, so the command still needs a reply.
            reply.bulk(b"Some real reply following the push reply");
        }
        "verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        "true" => reply.boolean(true),
        "false" => reply.boolean(false),
        "bignum" => {
            const NUMBER: &[u8] = b"1234567999999999999999999999999999999";
            if is_resp3 {
                reply.raw(b"(");
                reply.raw(NUMBER);
                reply.raw(b"\r\n");
            } else {
                reply.bulk(NUMBER);
            }
        }
        _ => {
            return Err(CmdError::text(
                "ERR Wrong protocol type name. Please use one of the following: string|integer|double|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}
