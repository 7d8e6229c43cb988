//! `MEMORY`: memory usage introspection.

use std::sync::atomic::Ordering;

use slotward_commands::{Access, Arg, CmdError, Command, Flags, Group, KeySpec};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ANYTIME, container, row};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_resp::Reply;
use slotward_runtime::memory;
use slotward_types::{Slot, slot_of};

use super::memory_doctor::doctor;

const fn server(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> Command {
    row(name, arity, flags, Group::Server, since, summary)
}

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    container("memory", Group::Server, "4.0.0", "Inspects memory usage."),
    &[
        NodeCommand::new(
            Command {
                keys: &[KeySpec::at(2, Access::PEEK)],
                args: &[Arg::key("key"), Arg::integer("count").token("SAMPLES").optional()],
                complexity: "O(N) in the number of samples",
                ..server("usage", -3, Flags::READ, "4.0.0", "Estimates a key's size in bytes.")
            },
            Handler::ImmediateOrAsync(try_usage, usage),
        ),
        NodeCommand::new(
            server("purge", 2, Flags::NONE, "4.0.0", "Releases unused memory to the OS.")
                .with_tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
            Handler::Immediate(purge),
        ),
        NodeCommand::new(
            Command {
                complexity: "O(N) in the number of keys, some at a time",
                ..server("doctor", 2, Flags::NONE, "4.0.0", "Reports large memory consumers.")
            }
            .with_tips(&[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ]),
            Handler::Async(doctor),
        ),
        NodeCommand::new(
            server("stats", 2, Flags::NONE, "4.0.0", "Returns a memory usage breakdown.")
                .with_tips(&[
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ]),
            Handler::Immediate(stats),
        ),
        NodeCommand::new(
            server("malloc-stats", 2, Flags::NONE, "4.0.0", "Returns allocator statistics.")
                .with_tips(&[
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ]),
            Handler::Immediate(malloc_stats),
        ),
        NodeCommand::new(
            server("help", 2, ANYTIME, "4.0.0", "Lists the subcommands."),
            Handler::Immediate(help),
        ),
    ],
)];

/// Checks the arguments of `MEMORY USAGE`, and returns the key's slot.
fn usage_slot(call: &NodeCall<'_>) -> Result<Slot, CmdError> {
    match call.argv.len() {
        3 => {}
        5 if call.is_word(3, "SAMPLES") && call.int(4)? >= 0 => {}
        _ => return Err(CmdError::Syntax),
    }
    Ok(slot_of(call.arg(2)))
}

fn reply_usage(view: &mut Db<'_>, call: &mut NodeCall<'_>) {
    let key = call.node.keyspace.key(call.arg(2));
    view.allow_hidden_members();
    let Some(bytes) = view.object_info(&key).map(|info| info.memory_bytes) else {
        return call.reply.null();
    };
    let reported = view.module_value(&key).and_then(|value| {
        Some((bytes - value.bytes).saturating_add(value.object.reported_bytes()?))
    });
    call.reply.integer(reported.unwrap_or(bytes) as i64);
}

/// Tools send one for every key.
fn try_usage(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    call.try_in_slot(usage_slot(call).ok()?, call.caller.db, reply_usage).map(Ok)
}

fn usage<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        call.in_slot(usage_slot(call)?, call.caller.db, reply_usage).await;
        Ok(())
    })
}

fn purge(call: &mut NodeCall<'_>) -> CommandResult {
    memory::trim();
    call.reply.ok();
    Ok(())
}

fn help(call: &mut NodeCall<'_>) -> CommandResult {
    slotward_engine::commands::rows::help(
        call,
        "MEMORY",
        &["USAGE <key> [SAMPLES <count>]", "STATS", "MALLOC-STATS", "PURGE", "DOCTOR"],
    );
    Ok(())
}

/// A value in the `MEMORY STATS` reply.
enum StatValue {
    Bytes(u64),
    Ratio(f64),
    /// A database's hash table overhead.
    TableOverhead(u64),
}

impl StatValue {
    fn write(&self, reply: &mut Reply) {
        match self {
            StatValue::Bytes(bytes) => reply.integer(*bytes as i64),
            StatValue::Ratio(ratio) => reply.double(*ratio),
            StatValue::TableOverhead(bytes) => {
                reply.map(2);
                reply.bulk(b"overhead.hashtable.main");
                reply.integer(*bytes as i64);
                // Expiry times are stored inline with the keys.
                reply.bulk(b"overhead.hashtable.expires");
                reply.integer(0);
            }
        }
    }
}

/// The number of slots of ordinary size that are sampled. The rest are extrapolated.
const SAMPLED_SLOTS: usize = 16;

/// Estimates a database's hash table overhead in bytes.
fn table_bytes(call: &NodeCall<'_>, db: DbIndex) -> u64 {
    let keyspace = call.node.keyspace;
    let measure = |slots: &mut dyn Iterator<Item = Slot>| {
        let (mut bytes, mut keys) = (0, 0);
        for guard in slots.filter_map(|slot| keyspace.try_lock(slot)) {
            let slot = guard.slot();
            let mut locked = Locked::from(guard);
            let limits = &call.live.data.limits;
            let view = Db::new(keyspace, &mut locked, db, call.now, ExpiryPolicy::Ignore, limits);
            bytes += view.table_bytes(slot) as u64;
            keys += view.slot_len(slot) as u64;
        }
        (bytes, keys)
    };
    // A hash tag may hold most keys, at another cost per key.
    let heavy = keyspace.heavy_slots(call.now);
    let (heavy_bytes, heavy_keys) = measure(&mut heavy.iter().copied());
    let light = keyspace.used_slots(db).filter(|slot| heavy.binary_search(slot).is_err());
    let (light_bytes, light_keys) = measure(&mut light.take(SAMPLED_SLOTS));
    let keys_left = keyspace.dbsize(db).saturating_sub(heavy_keys);
    heavy_bytes + (light_bytes * keys_left).checked_div(light_keys).unwrap_or(0)
}

fn stats(call: &mut NodeCall<'_>) -> CommandResult {
    use StatValue::{Bytes, Ratio, TableOverhead};
    let node = call.node;
    let usage = memory::usage();
    let peak = node.memory.peak_bytes.load(Ordering::Relaxed).max(usage.allocated);
    let dataset = node.keyspace.memory_used().min(usage.allocated);
    let databases = (0..node.keyspace.databases()).map(DbIndex);
    let keys: u64 = databases.clone().map(|db| node.keyspace.dbsize(db)).sum();
    let tables: Vec<(String, u64)> = databases
        .filter(|db| node.keyspace.dbsize(*db) > 0)
        .map(|db| (format!("db.{}", db.0), table_bytes(call, db)))
        .collect();
    let has_replicas = !node.replication.replicas.all().is_empty();
    let clients = node.clients.totals().memory_bytes;
    let functions = node.scripts.functions.load().sources().map(|text| text.len() as u64).sum();
    let before_tables = [
        ("peak.allocated", Bytes(peak)),
        ("total.allocated", Bytes(usage.allocated)),
        ("startup.allocated", Bytes(node.memory.at_start)),
        ("replication.backlog", Bytes(node.replication.memory_bytes())),
        // A full sync loads directly from the socket into the keyspace.
        ("replica.fullsync.buffer", Bytes(0)),
        ("clients.slaves", Bytes(if has_replicas { node.replica_lag_bytes() } else { 0 })),
        ("clients.normal", Bytes(clients)),
        ("cluster.links", Bytes(node.pubsub.link_buffer_bytes() as u64)),
        // The AOF is written directly from the replication log.
        ("aof.buffer", Bytes(0)),
        ("lua.caches", Bytes(node.scripts.counts().1 as u64)),
        ("functions.caches", Bytes(functions)),
        ("script.VMs", Bytes(node.scripts.memory_bytes.load(Ordering::Relaxed) as u64)),
    ];
    let after_tables = [
        ("overhead.db.hashtable.lut", Bytes(tables.iter().map(|(_, bytes)| bytes).sum())),
        // Tables grow a group at a time.
        ("overhead.db.hashtable.rehashing", Bytes(0)),
        ("db.dict.rehashing.count", Bytes(0)),
        ("overhead.total", Bytes(usage.allocated - dataset)),
        ("keys.count", Bytes(keys)),
        ("keys.bytes-per-key", Bytes(dataset.checked_div(keys).unwrap_or(0))),
        ("dataset.bytes", Bytes(dataset)),
        ("dataset.percentage", Ratio(ratio(dataset, usage.allocated) * 100.0)),
        ("peak.percentage", Ratio(ratio(usage.allocated, peak) * 100.0)),
    ];
    let tables = tables.iter().map(|(name, bytes)| (name.as_str(), TableOverhead(*bytes)));
    let values = before_tables.into_iter().chain(tables).chain(after_tables);
    let values: Vec<_> = values.chain(allocator_stats(&usage)).collect();
    call.reply.map(values.len());
    for (name, value) in values {
        call.reply.bulk(name.as_bytes());
        value.write(call.reply);
    }
    Ok(())
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Allocator statistics, fragmentation and RSS overhead.
fn allocator_stats(usage: &memory::Usage) -> [(&'static str, StatValue); 12] {
    use StatValue::{Bytes, Ratio};
    [
        ("allocator.allocated", Bytes(usage.allocated)),
        ("allocator.active", Bytes(usage.active)),
        ("allocator.resident", Bytes(usage.mapped)),
        ("allocator.muzzy", Bytes(usage.muzzy)),
        ("allocator-fragmentation.ratio", Ratio(ratio(usage.active, usage.allocated))),
        ("allocator-fragmentation.bytes", Bytes(usage.active.saturating_sub(usage.allocated))),
        ("allocator-rss.ratio", Ratio(ratio(usage.mapped, usage.active))),
        ("allocator-rss.bytes", Bytes(usage.mapped.saturating_sub(usage.active))),
        ("rss-overhead.ratio", Ratio(ratio(usage.resident, usage.mapped))),
        ("rss-overhead.bytes", Bytes(usage.resident.saturating_sub(usage.mapped))),
        ("fragmentation", Ratio(ratio(usage.resident, usage.allocated))),
        ("fragmentation.bytes", Bytes(usage.resident.saturating_sub(usage.allocated))),
    ]
}

fn malloc_stats(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.verbatim("txt", slotward_allocator::jemalloc::report().as_bytes());
    Ok(())
}
