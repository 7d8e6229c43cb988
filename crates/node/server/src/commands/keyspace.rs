//! Commands on whole databases. They iterate slot by slot, or act atomically under the worker
//! barrier.

use std::iter::once;

use slotward_commands::{
    AccessScope, Arg, CmdError, Command, Databases, Flags, Group, Nesting, ProxyPolicy, ReplyMerge,
};
use slotward_engine::Node;
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{SLOTS_PER_TURN, db_index, row};
use slotward_keyspace::{DbIndex, DbSet, Locked};
use slotward_storage::saves;
use slotward_types::{Slot, glob_match};

use super::cluster_keys;
use super::scan::slot_of_pattern;

/// Maximum number of expired keys that a scan removes per slot, as if it had accessed them.
pub(super) const EXPIRED_PER_SLOT: usize = 64;
const FLUSH_ARGS: &[Arg] =
    &[Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")])
        .optional()];

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            categories: &["keyspace"],
            ..row(
                "dbsize",
                1,
                Flags::READ.union(Flags::FAST),
                Group::Server,
                "1.0.0",
                "Counts the keys in the current database.",
            )
            .with_tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        },
        Handler::Immediate(dbsize),
    )
    .across_shards(|call| Box::pin(cluster_keys::dbsize(call))),
    NodeCommand::new(
        Command {
            categories: &["dangerous"],
            args: &[Arg::pattern("pattern")],
            complexity: "O(N) in the number of keys of the database",
            ..row(
                "keys",
                2,
                Flags::READ,
                Group::Generic,
                "1.0.0",
                "Lists the keys that match a pattern.",
            )
            .with_tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        },
        Handler::Async(keys),
    )
    .across_shards(|call| Box::pin(cluster_keys::keys(call))),
    NodeCommand::new(
        Command {
            nesting: Nesting::LocksOnDemand,
            ..row(
                "randomkey",
                1,
                Flags::READ.union(Flags::TOUCHES_ARBITRARY_KEYS),
                Group::Generic,
                "1.0.0",
                "Returns a random key.",
            )
        }
        .with_tips(&[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ]),
        Handler::ImmediateOrAsync(try_randomkey, randomkey),
    )
    .across_shards(|call| Box::pin(cluster_keys::randomkey(call))),
    NodeCommand::new(
        Command {
            categories: &["keyspace", "dangerous"],
            scope: AccessScope::databases(Databases::All),
            args: FLUSH_ARGS,
            complexity: "O(1); the memory is freed in the background",
            proxy: Some(ProxyPolicy::AllMasters(ReplyMerge::AllSucceeded)),
            ..row(
                "flushall",
                -1,
                Flags::WRITE.union(Flags::WHOLE_DATABASES).union(Flags::AUDITED),
                Group::Server,
                "1.0.0",
                "Removes all keys in all databases.",
            )
            .with_tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        },
        Handler::Exclusive(flushall),
    ),
    NodeCommand::new(
        Command {
            categories: &["keyspace", "dangerous"],
            args: FLUSH_ARGS,
            complexity: "O(1); the memory is freed in the background",
            proxy: Some(ProxyPolicy::AllMasters(ReplyMerge::AllSucceeded)),
            ..row(
                "flushdb",
                -1,
                Flags::WRITE.union(Flags::WHOLE_DATABASES).union(Flags::AUDITED),
                Group::Server,
                "1.0.0",
                "Removes all keys in the current database.",
            )
            .with_tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        },
        Handler::Exclusive(flushdb),
    ),
    NodeCommand::new(
        Command {
            categories: &["keyspace", "dangerous"],
            scope: AccessScope::databases(Databases::At(&[1, 2])),
            args: &[Arg::integer("index1"), Arg::integer("index2")],
            ..row(
                "swapdb",
                3,
                Flags::WRITE.union(Flags::FAST).union(Flags::WHOLE_DATABASES).union(Flags::AUDITED),
                Group::Server,
                "4.0.0",
                "Exchanges the contents of two databases.",
            )
        },
        Handler::Exclusive(swapdb),
    ),
];

fn dbsize(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.node.keyspace.dbsize(call.caller.db) as i64);
    Ok(())
}

/// The first slot at or after `from` with visible keys in `db`.
pub(super) fn next_visible_slot(node: &Node, db: DbIndex, from: Slot) -> Option<Slot> {
    let mut next = node.keyspace.next_used_slot(db, from);
    while let Some(slot) = next.filter(|slot| node.hides_slot(*slot)) {
        let after = Slot::new(u64::from(slot.get()) + 1).ok()?;
        next = node.keyspace.next_used_slot(db, after);
    }
    next
}

fn keys<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let pattern = call.argv.get(1).unwrap_or_default();
        slotward_types::check_glob(pattern)?;
        let db = call.caller.db;
        let array_header = call.reply.deferred_array();
        let mut count = 0;
        let only_slot = slot_of_pattern(pattern);
        let mut next = only_slot.or(Some(Slot::ZERO));
        let mut slots_visited = 0;
        while let Some(slot) = next.and_then(|from| next_visible_slot(call.node, db, from))
            && only_slot.is_none_or(|only_slot| slot == only_slot)
        {
            call.in_slot(slot, db, |view, call| {
                call.node.keyspace.prefetch_for_scan(db, slot);
                let mut cursor = 0;
                loop {
                    cursor = view.scan_keys(slot, cursor, &mut |entry| {
                        if glob_match(pattern, entry.key) {
                            call.reply.bulk(entry.key);
                            count += 1;
                        }
                    });
                    if cursor == 0 {
                        break;
                    }
                }
            })
            .await;
            next = Slot::new(u64::from(slot.get()) + 1).ok();
            slots_visited += 1;
            if slots_visited % SLOTS_PER_TURN == 0 && call.locked.is_none() {
                tokio::task::yield_now().await;
            }
        }
        call.reply.set_len(array_header, count);
        Ok(())
    })
}

/// Returns the slot of a random key, if any, and a random number for choosing a key in it. The
/// caller is inside the barrier.
fn random_slot(call: &NodeCall<'_>) -> Option<(Slot, u64)> {
    let [first, random] = [(); 2].map(|()| call.worker.random.borrow_mut().next_u64());
    let start = call.node.keyspace.random_slot(call.caller.db, call.now, first)?;
    let next = |from| next_visible_slot(call.node, call.caller.db, from);
    Some((next(start).or_else(|| next(Slot::ZERO))?, random))
}

/// Like [`random_slot`], for an async handler.
pub(super) fn random_slot_async(call: &NodeCall<'_>) -> Option<(Slot, u64)> {
    // A transaction is already inside the barrier.
    let _barrier_guard = call.locked.is_none().then(|| call.worker.participant.enter());
    random_slot(call)
}

/// The fast path of `RANDOMKEY`, for when the first slot tried is unlocked and has no expired keys.
fn try_randomkey(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    let Some((slot, random)) = random_slot(call) else {
        call.reply.null();
        return Some(Ok(()));
    };
    if call.node.keyspace.is_due(slot, call.now) {
        return None;
    }
    call.try_in_slot(slot, call.caller.db, |view, call| {
        call.reply.bulk(view.random_in_slot(slot, random)?.key);
        Some(Ok(()))
    })?
}

fn randomkey<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let db = call.caller.db;
        // Retry if the slot holds only expired keys.
        for _ in 0..100 {
            let Some((slot, random)) = random_slot_async(call) else { break };
            call.extend_locks(once(slot)).await;
            let key = call
                .in_slot(slot, db, |view, _| {
                    view.expire_due(slot, EXPIRED_PER_SLOT);
                    view.random_in_slot(slot, random).map(|entry| entry.key.to_vec())
                })
                .await;
            if let Some(key) = key {
                call.reply.bulk(&key);
                return Ok(());
            }
        }
        let key = first_live_key(call).await;
        call.reply.bulk_or_null(key.as_deref());
        Ok(())
    })
}

/// Searches for a key that has not expired, from a random slot on.
async fn first_live_key(call: &mut NodeCall<'_>) -> Option<Vec<u8>> {
    const BUCKETS_PER_LOCK: usize = 128;
    let (keyspace, db, (first, _)) = (call.node.keyspace, call.caller.db, random_slot_async(call)?);
    for slot in Slot::all().skip(first.index()).chain(Slot::all().take(first.index())) {
        let mut cursor = 0;
        let mut found = None;
        call.extend_locks(once(slot)).await;
        while keyspace.is_slot_used(db, slot) {
            call.in_slot(slot, db, |view, _| {
                for _ in 0..BUCKETS_PER_LOCK {
                    cursor =
                        view.scan_keys(slot, cursor, &mut |entry| found = Some(entry.key.to_vec()));
                    if cursor == 0 || found.is_some() {
                        break;
                    }
                }
            })
            .await;
            if found.is_some() {
                return found;
            }
            if call.locked.is_none() {
                call.worker.yield_slice().await;
            }
            if cursor == 0 {
                break;
            }
        }
    }
    None
}

/// Accepts `ASYNC` and `SYNC`, but memory is freed in the background, unless modules have types.
fn check_flush_args(call: &NodeCall<'_>) -> CommandResult {
    match call.argv.len() {
        1 => Ok(()),
        2 if call.is_word(1, "ASYNC") || call.is_word(1, "SYNC") => Ok(()),
        _ => Err(CmdError::Syntax),
    }
}

fn flush(call: &mut NodeCall<'_>, dbs: DbSet) -> CommandResult {
    check_flush_args(call)?;
    let no_locks = Locked::new();
    let held_locks = call.locked.as_deref().unwrap_or(&no_locks);
    slotward_cluster::moves::on_flush(call.node);
    let detached = call.node.keyspace.flush_holding(dbs, held_locks);
    let is_async = call.argv.len() == 2 && call.is_word(1, "ASYNC");
    if slotward_modules::has_data_types() && !is_async {
        drop(detached)
    } else {
        call.node.housekeeping.lazy_free.drop_later(detached)
    }
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn flushall(call: &mut NodeCall<'_>) -> CommandResult {
    flush(call, DbSet::All)?;
    saves::on_flush_all(call.node);
    Ok(())
}

fn flushdb(call: &mut NodeCall<'_>) -> CommandResult {
    let db = call.caller.db;
    flush(call, DbSet::One(db))
}

fn swapdb(call: &mut NodeCall<'_>) -> CommandResult {
    if call.live.settings.cluster_enabled {
        return Err(CmdError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let index = |index: usize, error: &'static str| -> Result<DbIndex, CmdError> {
        match db_index(call, index) {
            Err(CmdError::DbOutOfRange) => Err(CmdError::DbOutOfRange),
            Err(_) => Err(CmdError::text(error)),
            Ok(db) => Ok(db),
        }
    };
    let (first, second) =
        match (index(1, "ERR invalid first DB index"), index(2, "ERR invalid second DB index")) {
            (Err(CmdError::DbOutOfRange), Err(error)) => return Err(error),
            (first, second) => (first?, second?),
        };
    if first != second {
        let no_locks = Locked::new();
        let held_locks = call.locked.as_deref().unwrap_or(&no_locks);
        call.node.keyspace.swap_dbs_holding(first, second, call.now, held_locks);
    }
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}
