//! Read-only checks that a cluster can accept a backup: types, databases, sizes, memory and
//! permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use slotward_admin_client::client::{Client, ClientError};
use slotward_keyspace::ValueRef;
use slotward_rdb::{Entry, PIECE_BYTES, dump_for, split};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, KnownError};
use slotward_topology::cluster_nodes;
use slotward_transfer::NodeMemory;
use slotward_types::slot_of;

use super::cluster::{Cluster, Master, has_functions};
use super::{Dataset, Definitions, TargetOptions};
use crate::backup::state::{Argv, strings};

/// Per-key memory overhead in Slotward and in other servers.
const KEY_OVERHEAD_BYTES: (u64, u64) = (16, 40);
/// Every server since Redis 7.0 reads RDB types up to this number, except module types.
const LAST_COMMON_TYPE: u8 = 19;
const MODULE_TYPE: u8 = 7;
/// A probe of this size fits in a connection's usual buffer.
const PROBE_BYTES: usize = 16 << 10;
/// Errors that do not depend on a command's arguments.
const FATAL_CODES: [ErrorCode; 5] = [
    ErrorCode::NoPerm,
    ErrorCode::ReadOnly,
    ErrorCode::NoReplicas,
    ErrorCode::MisConf,
    ErrorCode::ClusterDown,
];

/// A key and its payload.
type Sample = (Vec<u8>, Vec<u8>);

/// Statistics of the keys destined for one master.
#[derive(Default)]
struct MasterStats {
    keys: u64,
    bytes: u64,
    databases: BTreeSet<u16>,
    /// The size and the key of the largest payload.
    largest: (usize, Vec<u8>),
    /// For each type and encoding, the key with the smallest payload.
    samples: BTreeMap<(&'static str, u8), Sample>,
    /// Compaction rules into another slot.
    cross_slot_rules: usize,
    /// A series with a `countnan` or `countall` rule, which crashes Redis Stack 7.4.
    nan_rule: Option<Vec<u8>>,
}

impl MasterStats {
    /// `payload` is `None` for a key that is sent in pieces. Its target knows the type.
    fn add(&mut self, db: u16, entry: &Entry, payload: Option<Vec<u8>>) {
        let value = entry.value.as_ref();
        self.keys += 1;
        self.bytes += (entry.key.len() + value.content_bytes()) as u64;
        self.databases.insert(db);
        let largest = payload.as_ref().map_or_else(|| largest_piece(entry), Vec::len);
        if largest > self.largest.0 {
            self.largest = (largest, entry.key.clone());
        }
        if let ValueRef::Series(series) = value {
            let mut aggregators = series.rules().iter().map(|rule| rule.aggregation.aggregator());
            if aggregators.any(|one| matches!(one.name(), "countnan" | "countall")) {
                self.nan_rule = Some(entry.key.clone());
            }
            self.cross_slot_rules += series
                .rules()
                .iter()
                .filter(|rule| slot_of(&rule.dest) != slot_of(&entry.key))
                .count();
        }
        let Some(payload) = payload else { return };
        let kind = (value.type_name(), payload[0]);
        if self.samples.get(&kind).is_none_or(|(_, known)| payload.len() < known.len()) {
            self.samples.insert(kind, (entry.key.clone(), payload));
        }
    }
}

/// The size of the key's largest piece, which has at least one whole element.
fn largest_piece(entry: &Entry) -> usize {
    let mut largest = 0;
    let Ok(()) =
        split::<Infallible>(&entry.key, &entry.value.as_ref(), PIECE_BYTES, &mut |words| {
            largest = words.iter().map(|word| word.len()).fold(largest, usize::max);
            Ok(())
        });
    largest
}

/// Returns a line about the memory of each master.
pub(crate) fn check(
    cluster: &mut Cluster<'_>,
    dataset: &Dataset,
    definitions: &mut Definitions,
    options: &TargetOptions,
) -> anyhow::Result<Vec<String>> {
    adapt_definitions(cluster, definitions)?;
    if definitions.libraries.is_empty() && !options.replace {
        definitions.function_dump.clear();
    }
    for Master { client, address, .. } in
        cluster.masters.iter_mut().filter(|_| cluster.topology.is_cluster)
    {
        let nodes = cluster_nodes::parse(&client.text(&["CLUSTER", "NODES"])?);
        ensure!(
            nodes.iter().all(|node| node.migrating.is_empty()),
            "{address} is migrating a slot: finish that first (redis-cli --cluster fix)"
        );
    }
    let mut per_master = Vec::new();
    let mut may_write_any_key = true;
    for index in 0..cluster.masters.len() {
        check_commands(&mut cluster.masters[index], definitions, options)?;
        let key = unused_key(cluster, index, b"");
        may_write_any_key &= check_key(&mut cluster.masters[index].client, &key).is_ok();
        per_master.push(Mutex::new(MasterStats::default()));
    }
    cluster.scan(dataset, "verifying", |index, master, db, entry| {
        let is_whole = !master.gets_pieces(entry)?;
        let payload = is_whole.then(|| dump_for(master.dialect, &entry.value.as_ref()));
        per_master[index].lock().add(db, entry, payload);
        if may_write_any_key { Ok(()) } else { check_key(&mut master.client, &entry.key) }
    })?;
    let per_master: Vec<_> = per_master.into_iter().map(Mutex::into_inner).collect();
    let mut memory = Vec::new();
    for (index, stats) in per_master.iter().enumerate() {
        check_limits(&mut cluster.masters[index], stats)?;
        check_types(cluster, index, stats)?;
        if !options.allow_eviction {
            memory.push(check_memory(&cluster.masters[index], stats, &definitions.settings)?);
        }
    }
    let rules: usize = per_master.iter().map(|stats| stats.cross_slot_rules).sum();
    if cluster.topology.is_cluster && rules > 0 {
        definitions.omitted.push(format!(
            "{rules} compaction rules (a cluster does not support cross-slot rules)"
        ));
    }
    Ok(memory)
}

/// Drops definitions that would lock out the restore or the replicas, or that cluster mode does not
/// support.
pub(crate) fn adapt_definitions(
    cluster: &mut Cluster<'_>,
    definitions: &mut Definitions,
) -> anyhow::Result<()> {
    if !definitions.users.is_empty() {
        let member = cluster.masters[0].client.call(&["CONFIG", "GET", "masteruser"]);
        let member = strings(&member.context("cannot copy the users (--skip-users)")?)
            .pop()
            .filter(|name| !name.is_empty());
        let own = cluster.access.credentials().0.map(slotward_config::bytes_of);
        let in_use = [member, own].map(|name| name.unwrap_or_else(|| b"default".to_vec()));
        for words in definitions.users.extract_if(.., |words| in_use.contains(&words[2])) {
            definitions.omitted.push(format!(
                "user {} (this command or the nodes log in as it)",
                words[2].escape_ascii()
            ));
        }
    }
    let replicas = cluster.topology.shards.iter().map(|shard| shard.replicas.len() as u64).min();
    let blocks_writes = |words: &mut Argv| {
        words[2] == b"min-replicas-to-write" && parse_size(&words[3], 0) > replicas
    };
    if definitions.settings.extract_if(.., blocks_writes).count() > 0 {
        definitions
            .omitted
            .push("min-replicas-to-write (the target has fewer replicas)".to_owned());
    }
    for words in &mut definitions.indexes {
        let is_ttl =
            |pair: &[Vec<u8>]| pair[0] == b"TEMPORARY" && pair[1].iter().all(u8::is_ascii_digit);
        if words[0] == b"FT.ALIASADD" {
            words[0] = b"FT.ALIASUPDATE".to_vec();
        } else if words[0] == b"FT.CREATE"
            && cluster.topology.is_cluster
            && let Some(at) = words.windows(2).rposition(is_ttl)
        {
            words.drain(at..at + 2);
            definitions.omitted.push(format!(
                "TEMPORARY of index {} (not supported in a cluster)",
                words[1].escape_ascii()
            ));
        }
    }
    Ok(())
}

/// Fails if the server would refuse this command with any arguments.
pub(crate) fn probe(client: &mut Client, words: &[impl AsRef<[u8]>]) -> Result<(), ClientError> {
    match client.call_bytes(words) {
        Err(ClientError::ErrorReply(_, text))
            if !FATAL_CODES.contains(&ErrorCode::of(&text))
                && !KnownError::Unsupported.matches(&text) =>
        {
            Ok(())
        }
        outcome => outcome.map(drop),
    }
}

/// Sends each needed command in a form that has no effect.
fn check_commands(
    master: &mut Master,
    definitions: &Definitions,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    if options.replace {
        master.ensure_replaceable()?;
    }
    let holds_keys = master.holds_keys();
    let client = &mut master.client;
    let needed = [
        (holds_keys && options.replace, "FLUSHALL invalid"),
        (
            !definitions.function_dump.is_empty() && !has_functions(client, definitions)?,
            "FUNCTION RESTORE invalid",
        ),
        (!definitions.users.is_empty(), "ACL LIST"),
    ];
    for (_, line) in needed.iter().filter(|(is_needed, _)| *is_needed) {
        probe(client, &Vec::from_iter(line.split(' ')))?;
    }
    let has_indexes = options.replace
        && client.call(&["FT._LIST"]).is_ok_and(|names| !strings(&names).is_empty());
    if options.skip_indexes || definitions.indexes.is_empty() && !has_indexes {
        return Ok(());
    }
    let kinds: BTreeMap<_, _> =
        definitions.indexes.iter().map(|words| (&words[0], words)).collect();
    let mut queue = || {
        client.call(&["FT._LIST"])?;
        client.call(&["MULTI"])?;
        if options.replace {
            probe(client, &["FT.DROPINDEX", "any"])?;
            probe(client, &["FT.DICTDEL", "any", "any"])?;
        }
        kinds.values().try_for_each(|words| probe(client, words))?;
        client.call(&["DISCARD"]).map(drop)
    };
    queue().context("the target cannot take the search indexes (--skip-indexes leaves them out)")
}

fn check_key(client: &mut Client, key: &[u8]) -> anyhow::Result<()> {
    probe(client, &[&b"RESTORE"[..], key, b"0", b"invalid"])
        .with_context(|| format!("cannot restore the key {}", key.escape_ascii()))
}

/// Returns an unused key served by this master. `prefix` is empty or one of its keys.
fn unused_key(cluster: &Cluster<'_>, index: usize, prefix: &[u8]) -> Vec<u8> {
    let mut names = (0..u32::MAX)
        .map(|number| [prefix, format!("\0restore probe {number}").as_bytes()].concat());
    names.find(|name| cluster.owner(name) == index).unwrap_or_default()
}

/// Probes type support by restoring already expired values, which a server parses but does not
/// store.
fn check_types(cluster: &mut Cluster<'_>, index: usize, stats: &MasterStats) -> anyhow::Result<()> {
    if let Some(key) = &stats.nan_rule {
        let info = &cluster.masters[index].info;
        let version = field(info, "redis_version")
            .unwrap_or_default()
            .split('.')
            .filter_map(|part| part.parse::<u32>().ok());
        ensure!(
            field(info, "slotward_version").is_some() || version.ge([8, 8]),
            "the target cannot take the key {}: it has a countnan or countall rule",
            key.escape_ascii()
        );
    }
    for ((name, _), (key, payload)) in &stats.samples {
        let is_common = payload[0] != MODULE_TYPE && payload[0] <= LAST_COMMON_TYPE;
        if is_common && !cluster.masters[index].is_active_region() {
            continue;
        }
        let unused = unused_key(cluster, index, key);
        let master = &mut cluster.masters[index];
        let is_slotward = field(&master.info, "slotward_version").is_some();
        let limit = master.info_number("maxmemory");
        let used = master.info_number("used_memory");
        ensure!(
            is_slotward
                || limit == 0
                || payload.len() <= PROBE_BYTES
                || used + 4 * payload.len() as u64 <= limit,
            "{} is too full to try a key of type {name} without evicting others: empty it first",
            master.address
        );
        match master.client.call_bytes(&[&b"RESTORE"[..], &unused, b"1", payload, b"ABSTTL"]) {
            Err(ClientError::ErrorReply(_, text))
                if is_slotward
                    && matches!(ErrorCode::of(&text), ErrorCode::Oom | ErrorCode::NoPerm) => {}
            outcome => drop(outcome.with_context(|| {
                let has_ttls = payload[0] == MODULE_TYPE && matches!(*name, "set" | "zset");
                let hint = if has_ttls { " (remove its member TTLs)" } else { "" };
                format!(
                    "the target cannot take the key {} of type {name}{hint}",
                    key.escape_ascii()
                )
            })?),
        }
    }
    Ok(())
}

fn check_limits(master: &mut Master, stats: &MasterStats) -> anyhow::Result<()> {
    if stats.databases.iter().any(|db| *db != 0) {
        for db in stats.databases.iter().chain([&0]) {
            master
                .client
                .call(&["SELECT", &db.to_string()])
                .with_context(|| format!("the data set has keys in database {db}"))?;
        }
    }
    for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
        let value = master
            .client
            .call(&["CONFIG", "GET", name])
            .ok()
            .and_then(|reply| strings(&reply).pop());
        let (bytes, key) = &stats.largest;
        if value.and_then(|value| parse_size(&value, 0)).is_some_and(|limit| *bytes as u64 > limit)
        {
            bail!(
                "the key {} needs a request of {bytes} bytes: raise {name} on {}",
                key.escape_ascii(),
                master.address
            );
        }
    }
    Ok(())
}

/// Parses a size such as `28mb` the way a node does. A percentage refers to `total`.
fn parse_size(text: &[u8], total: u64) -> Option<u64> {
    let mut config = slotward_config::Config::new();
    let mut shared = slotward_config::SharedSettings::parse("");
    shared.set("maxmemory", str::from_utf8(text).ok()?).ok()?;
    let _problems = config.apply_shared(&shared);
    Some(config.settings().maxmemory.to_bytes(total).unwrap_or(0))
}

fn check_memory(master: &Master, stats: &MasterStats, settings: &[Argv]) -> anyhow::Result<String> {
    let available = match master.info_number("slotward_container_memory") {
        0 => master.info_number("total_system_memory"),
        limit => limit,
    };
    let restored = settings
        .iter()
        .find(|words| words[2] == b"maxmemory")
        .and_then(|words| parse_size(&words[3], available));
    let (name, limit) = match restored.unwrap_or_else(|| master.info_number("maxmemory")) {
        0 => ("memory", available),
        limit => match master.info_number("tier_usable_bytes") {
            0 => ("maxmemory", limit),
            tier_bytes => ("maxmemory and tier", limit + tier_bytes),
        },
    };
    let entry = if field(&master.info, "slotward_version").is_some() {
        KEY_OVERHEAD_BYTES.0
    } else {
        KEY_OVERHEAD_BYTES.1
    };
    // A flush leaves the replication backlog, and the keys fill the rest of it.
    let baseline = if master.holds_keys() {
        master.info_number("used_memory_startup") + master.info_number("repl_backlog_histlen")
    } else {
        master.info_number("used_memory")
    };
    let bytes = stats.bytes + stats.keys * entry;
    let needed =
        baseline + bytes + NodeMemory::new(&master.address, &master.info).backlog_growth(bytes);
    let line = format!(
        "{} needs about {} MB for its keys, and has {} MB of {name}",
        master.address,
        needed.div_ceil(1_000_000),
        limit / 1_000_000
    );
    ensure!(limit == 0 || needed <= limit, "{line} (--allow-eviction tries anyway)");
    Ok(line)
}
