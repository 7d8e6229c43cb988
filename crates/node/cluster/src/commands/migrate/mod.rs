//! `MIGRATE`: moves keys to another server, which may be Redis.

mod target;
mod transfer;

use std::time::Duration;

use slotward_commands::{
    Access, Arg, Arity, CmdError, Command, Flags, Group, KeySpec, Run, Secrets,
};
use slotward_engine::commands::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use slotward_engine::state::fencing::Token;
use slotward_resp::Args;
use slotward_types::Epoch;

use target::Target;

/// The command table row.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
    Command {
        name: "migrate",
        arity: Arity::AtLeast(6),
        flags: Flags::WRITE,
        categories: &["dangerous"],
        group: Group::Generic,
        keys: &[KeySpec::computed_as(
            keys,
            Access::POP,
            &[
                KeySpec::at(3, Access::POP),
                KeySpec::all_after("KEYS", -2, Access::POP.union(Access::INCOMPLETE)),
            ],
        )],
        tips: &["nondeterministic_output"],
        secrets: Secrets::After(&[("AUTH", 1), ("AUTH2", 2)]),
        args: &[
            Arg::string("host"),
            Arg::integer("port"),
            Arg::string("key-or-empty"),
            Arg::integer("destination-db"),
            Arg::integer("timeout"),
            Arg::word("copy", "COPY").optional().since("3.0.0"),
            Arg::word("replace", "REPLACE").optional().since("3.0.0"),
            Arg::one_of(
                "authentication",
                &[
                    Arg::string("password").token("AUTH").since("4.0.7"),
                    Arg::block("auth2", &[Arg::string("username"), Arg::string("password")])
                        .token("AUTH2")
                        .since("6.0.0"),
                ],
            )
            .optional(),
            Arg::key("key").token("KEYS").optional().multiple().since("3.0.6"),
        ],
        since: "2.6.0",
        summary: "Moves keys to another server.",
        complexity: "O(N) with the size of the values.",
        run: Run::Node,
        ..Command::BLANK
    },
    Handler::Async(migrate),
)];

/// Finds the key arguments: the single key or, if that is empty, those after `KEYS`.
fn keys(argv: Args<'_>, on_key: &mut dyn FnMut(usize)) -> bool {
    let is_single_key = argv.get(3).is_some_and(|key| !key.is_empty());
    if is_single_key {
        on_key(3);
        return true;
    }
    let mut index = 6;
    while let Some(word) = argv.get(index) {
        index += match word.to_ascii_uppercase().as_slice() {
            b"KEYS" => {
                (index + 1..argv.len()).for_each(on_key);
                return true;
            }
            // Skip credentials, which may look like options.
            b"AUTH" => 2,
            b"AUTH2" => 3,
            _ => 1,
        };
    }
    // Without `KEYS`, the empty string is the key.
    argv.get(3).into_iter().for_each(|_| on_key(3));
    true
}

#[derive(Debug, Default)]
struct Options {
    copy: bool,
    replace: bool,
    /// The optional username, and the password.
    credentials: Option<(Option<Vec<u8>>, Vec<u8>)>,
    keys: Vec<Vec<u8>>,
}

impl Options {
    fn parse(argv: Args<'_>) -> Result<Options, CmdError> {
        let mut options = Options { keys: vec![argv[3].to_vec()], ..Options::default() };
        let mut index = 6;
        while let Some(word) = argv.get(index) {
            let is_option = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let arg_at =
                |at: usize| argv.get(index + at).map(<[u8]>::to_vec).ok_or(CmdError::Syntax);
            if is_option(b"COPY") {
                options.copy = true;
            } else if is_option(b"REPLACE") {
                options.replace = true;
            } else if is_option(b"AUTH") {
                options.credentials = Some((None, arg_at(1)?));
                index += 1;
            } else if is_option(b"AUTH2") {
                options.credentials = Some((Some(arg_at(1)?), arg_at(2)?));
                index += 2;
            } else if is_option(b"KEYS") {
                if !argv[3].is_empty() {
                    return Err(CmdError::text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the \
                         empty string",
                    ));
                }
                options.keys = argv.from(index + 1).iter().map(<[u8]>::to_vec).collect();
                break;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}

fn migrate<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let options = Options::parse(call.argv)?;
        let port = u16::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
        let db = call.int(4)?;
        let timeout = match u64::try_from(call.int(5)?) {
            Ok(millis) if millis > 0 => Duration::from_millis(millis),
            _ => Duration::from_secs(1),
        };
        let target =
            Target { host: call.text(1), port, db, timeout, blocking: call.locked.is_some() };
        let open_slots = &call.node.cluster.open_slots;
        let _turn = if open_slots.is_empty() {
            None
        } else {
            Some(open_slots.gate.begin_transfer(call.locked.is_none()).await)
        };
        let sent_any = transfer::run(call, &options, target).await?;
        call.reply.simple(if sent_any { "OK" } else { "NOKEY" });
        Ok(())
    })
}

/// `SLOTWARD FENCE node-id epoch attempt`
pub(super) fn fence(call: &mut NodeCall<'_>) -> Result<(), CmdError> {
    let source = call.text(2).parse().map_err(|_| CmdError::text("ERR invalid node id"))?;
    let number = |index| u64::try_from(call.int(index)?).map_err(|_| CmdError::NotAnInteger);
    call.session.fence =
        Some(Box::new(Token { source, epoch: Epoch(number(3)?), attempt: number(4)? }));
    call.reply.ok();
    Ok(())
}
