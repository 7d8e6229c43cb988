//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`.

use slotward_commands::{Access, Arg, CmdError, Command, Flags, Group, KeySpec, ProxyPolicy};
use slotward_keyspace::{Db, Key, Locked, SlotGuard};

use crate::commands::call::{CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand};
use crate::commands::rows::{NODE, row};
use crate::unit::transaction::{WATCH_INSIDE_MULTI, without_multi_error};
use crate::unit::watched::Presence;

const FLAGS: Flags = NODE.union(Flags::FAST).union(Flags::ALLOW_BUSY).union(Flags::NOT_QUEUED);

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        row("multi", 1, FLAGS, Group::Transactions, "1.2.0", "Opens a transaction."),
        Handler::Immediate(multi),
    ),
    NodeCommand::new(
        Command {
            proxy: Some(ProxyPolicy::Exec),
            ..row(
                "exec",
                1,
                NODE.union(Flags::SKIP_SLOWLOG).union(Flags::NOT_QUEUED).union(Flags::RUNS_QUEUE),
                Group::Transactions,
                "1.2.0",
                "Runs the queued commands atomically.",
            )
        },
        Handler::Immediate(exec),
    ),
    NodeCommand::new(
        row("discard", 1, FLAGS, Group::Transactions, "2.0.0", "Drops the queued commands."),
        Handler::Immediate(discard),
    ),
    NodeCommand::new(
        Command {
            keys: &[KeySpec::from(1, Access::PEEK)],
            args: &[Arg::key("key").multiple()],
            complexity: "O(N) in the number of keys",
            proxy: Some(ProxyPolicy::Watch),
            ..row(
                "watch",
                -2,
                FLAGS,
                Group::Transactions,
                "2.2.0",
                "Aborts the next EXEC if any of the keys changes before it.",
            )
        },
        Handler::ImmediateOrAsync(try_watch, watch),
    ),
    NodeCommand::new(
        Command {
            proxy: Some(ProxyPolicy::Anywhere),
            ..row(
                "unwatch",
                1,
                FLAGS.without(Flags::NOT_QUEUED),
                Group::Transactions,
                "2.2.0",
                "Stops watching all keys.",
            )
        },
        Handler::Immediate(unwatch),
    ),
];

fn multi(call: &mut NodeCall<'_>) -> CommandResult {
    if call.session.transaction.is_some() {
        return Err(CmdError::text("ERR MULTI calls can not be nested"));
    }
    call.session.begin_transaction();
    call.reply.ok();
    Ok(())
}

fn exec(call: &mut NodeCall<'_>) -> CommandResult {
    if call.session.transaction.is_none() {
        return Err(without_multi_error("EXEC"));
    }
    call.unit.exec_requested = true;
    Ok(())
}

fn discard(call: &mut NodeCall<'_>) -> CommandResult {
    if call.session.transaction.is_none() {
        return Err(without_multi_error("DISCARD"));
    }
    call.session.end_transaction();
    call.reply.ok();
    Ok(())
}

fn unwatch(call: &mut NodeCall<'_>) -> CommandResult {
    call.session.watched.clear();
    call.session.end_remote_watch();
    call.caller.client.set_watched_keys(0);
    call.reply.ok();
    Ok(())
}

/// Returns `None` at the first locked slot. The keys before it stay watched.
fn try_watch(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    if call.session.transaction.is_some() {
        return Some(Err(WATCH_INSIDE_MULTI));
    }
    let keyspace = call.node.keyspace;
    let argv = call.argv;
    for key in argv.from(1).iter().map(|bytes| keyspace.key(bytes)) {
        watch_key(call, &key, keyspace.try_lock(key.slot)?);
    }
    call.reply.ok();
    Some(Ok(()))
}

fn watch<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let worker = call.worker;
        let argv = call.argv;
        for key in argv.from(1).iter().map(|bytes| worker.node.keyspace.key(bytes)) {
            let (_barrier_guard, guard) = worker.lock(key.slot).await;
            watch_key(call, &key, guard);
        }
        call.reply.ok();
        Ok(())
    })
}

fn watch_key(call: &mut NodeCall<'_>, key: &Key<'_>, guard: SlotGuard<'static>) {
    let node = call.node;
    let db = call.caller.db;
    let mut locked = Locked::from(guard);
    let mut view = Db::new(
        node.keyspace,
        &mut locked,
        db,
        call.now,
        node.expiry_policy(),
        &call.live.data.limits,
    );
    call.session.watched.watch(db, key.bytes, || {
        // Delete an already expired key now, so that its later removal does not count as a change.
        let presence = if view.exists(key) {
            Presence::Visible
        } else if view.has_expired_data(key) {
            Presence::Hidden
        } else {
            Presence::Missing
        };
        if view.has_expired() {
            node.propagate_expired(&mut view);
        }
        (view.watch(key), presence)
    });
    let count = u32::try_from(call.session.watched.len()).unwrap_or(u32::MAX);
    call.caller.client.set_watched_keys(count);
}
