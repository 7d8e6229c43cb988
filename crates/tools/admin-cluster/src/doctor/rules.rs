//! The doctor's rules: pure functions of the [facts](super::facts), in order of importance.
//!
//! A rule reports a problem once, however many nodes have it. States that a healthy cluster can be
//! in are not reported, because operators learn to ignore daily warnings.
//!
//! Advice must never lose data. If every remedy might, it points to `slotward cluster recover`,
//! which shows a plan first.

mod copies;
mod disks;
mod links;
mod regions;
mod survival;

use std::collections::{BTreeMap, BTreeSet};

use indicatif::HumanBytes;
use serde::Serialize;
use slotward_config::MemoryPlan;
use slotward_types::host_port;

use super::facts::{Diagnostics, Facts, NoStatus, Node};
use crate::status::Report;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    /// Data or availability is lost now, or will be with the next failure.
    Serious,
    /// Will cause problems under load or later.
    Warning,
    /// A possible improvement.
    Hint,
}

/// A detected problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// The name of its rule.
    pub(super) rule: &'static str,
    /// The severity.
    pub(super) level: Level,
    /// The description.
    pub(super) what: String,
    /// The affected nodes.
    pub(super) nodes: Vec<String>,
    /// The recommended action.
    pub(super) advice: String,
}

/// A rule's result: level, description, nodes, advice.
type RuleHit = (Level, String, Vec<String>, String);
type Rule = fn(&Facts) -> Vec<RuleHit>;

/// All rules. Findings of the same level keep this order.
const RULES: &[(&str, Rule)] = &[
    ("slots-without-master", slots_without_master),
    ("shard-without-master", shard_without_master),
    ("sentinels-behind", sentinels_behind),
    ("unreachable", unreachable),
    ("no-replica", no_replica),
    ("sentinels", sentinels),
    ("rollback-files", rollback_files),
    ("region-stopped", regions::stopped),
    ("region-link", regions::link),
    ("region-log", regions::short_log),
    ("region-port", regions::missing_port),
    ("region-metadata", regions::metadata),
    ("region-conflicts", regions::conflicts),
    ("disk-unhealthy", disks::unhealthy),
    ("disk-full", disks::disk_full),
    ("save-failed", disks::save_failed),
    ("tier", disks::tier),
    ("memory-full", memory_full),
    ("memory-promised", memory_overcommitted),
    ("container-memory", container_memory),
    ("open-control-plane", open_control_plane),
    ("masterauth", masterauth),
    ("link-refused", links::refused),
    ("certificate", certificate),
    ("encryption", disks::encryption),
    ("survival", survival::fatal_failures),
    ("not-adopted", survival::not_adopted),
    ("link-down", link_down),
    ("replica-behind", replica_behind),
    ("copy-falls-behind", copies::falling_behind),
    ("not-saved", not_saved),
    ("no-fsync", no_fsync),
    ("policy-without-limit", policy_without_limit),
    ("clients", clients),
    ("open-slots", open_slots),
    ("slow-move", copies::slow_move),
    ("copy-running", copies::running),
    ("backup", backup),
    ("slow-commands", slow_commands),
    ("delays", latency_spikes),
    ("hot-keys", hot_keys),
    ("large-keys", large_keys),
    ("settings-differ", settings_differ),
    ("versions-differ", versions_differ),
    ("modules-differ", modules_differ),
    ("clocks", clocks),
    ("unequal", memory_imbalance),
    ("idle-master", idle_master),
    ("system", system),
    ("not-told", missing_permissions),
];

/// Evaluates all rules. Returns the findings, most severe first.
pub(super) fn evaluate(facts: &Facts) -> Vec<Finding> {
    let findings = RULES.iter().flat_map(|(rule, check)| {
        let finding = |(level, what, nodes, advice)| Finding { rule, level, what, nodes, advice };
        check(facts).into_iter().map(finding)
    });
    let mut findings: Vec<Finding> = findings.collect();
    findings.sort_by_key(|finding| finding.level);
    findings
}

/// Advice for when starting the missing processes does not help.
const RECOVER_ADVICE: &str = "slotward cluster recover shows a plan, and changes nothing without --yes (docs/operate/recovery.md).";

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
const MIB: u64 = 1 << 20;

fn hit_if_any(
    level: Level,
    what: impl Into<String>,
    nodes: Vec<String>,
    advice: impl Into<String>,
) -> Option<RuleHit> {
    (!nodes.is_empty()).then(|| (level, what.into(), nodes, advice.into()))
}

/// Returns the nodes whose diagnostics match the predicate.
fn nodes_matching(facts: &Facts, predicate: impl Fn(&Diagnostics) -> bool) -> Vec<String> {
    let matching = facts.reachable().filter(|(_, reply)| predicate(reply));
    matching.map(|(node, _)| node.address.clone()).collect()
}

// --- loss of data or availability, now or with the next failure

fn slots_without_master(facts: &Facts) -> Vec<RuleHit> {
    let count = facts.slots_without_owner();
    if count == 0 {
        return Vec::new();
    }
    let what = format!("{count} slots have no master: commands on their keys fail");
    let advice = format!(
        "Start the nodes that had them, with their data directories. If these are gone for good, \
         {RECOVER_ADVICE} Slots that never had a master: CLUSTER ADDSLOTS."
    );
    vec![(Level::Serious, what, Vec::new(), advice)]
}

fn shard_without_master(facts: &Facts) -> Vec<RuleHit> {
    let shards = facts.status.iter().flat_map(Report::unavailable_shards);
    let finding = shards.map(|(shard, what)| {
        let master = shard.members.iter().take(1).map(|node| node.address.clone()).collect();
        let advice = format!(
            "Start the shard's nodes and the sentinels that are down, with their data \
             directories. If no master comes back, {RECOVER_ADVICE}"
        );
        (Level::Serious, what, master, advice)
    });
    finding.collect()
}

fn sentinels_behind(facts: &Facts) -> Vec<RuleHit> {
    let Some(status) = &facts.status else { return Vec::new() };
    let ahead = status.nodes().filter(|node| status.sentinels_empty || node.ahead == Some(true));
    let what = "nodes know a newer topology than the sentinels, whose data directories were lost \
        or restored from an old copy";
    let advice =
        format!("Leave the nodes and their data directories as they are. {RECOVER_ADVICE}");
    let mut nodes: Vec<String> = ahead.map(|node| node.address.clone()).collect();
    if status.sentinels_empty && nodes.is_empty() {
        nodes.extend(facts.nodes.iter().map(|node| node.address.clone()));
    }
    hit_if_any(Level::Serious, what, nodes, advice).into_iter().collect()
}

fn rollback_files(facts: &Facts) -> Vec<RuleHit> {
    let nodes = facts.status.iter().flat_map(Report::nodes);
    let with_files = nodes.filter(|node| node.rollback_files.is_some_and(|count| count > 0));
    let what =
        "rollback files hold data that a node has discarded, and that no other node may have";
    let advice = "slotward cluster rollback lists them (docs/operate/recovery.md).";
    let nodes = with_files.map(|node| node.address.clone()).collect();
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}

fn unreachable(facts: &Facts) -> Vec<RuleHit> {
    let down = facts.nodes.iter().filter_map(|node| Some((node, node.reply.as_ref().err()?)));
    down.map(|(node, why)| {
        let is_master = node.master.is_none() && !(facts.is_cluster && node.slots.is_empty());
        let (level, role) =
            if is_master { (Level::Serious, "master") } else { (Level::Warning, "replica") };
        let what = format!("a {role} does not answer: {why}");
        // Without a reachable master, this node's data directory may hold the only copy.
        let is_redundant = !is_master
            && node.master.as_ref().is_none_or(|master| facts.reachable().any(|(it, _)| it.address == *master));
        let start = "Start it with its data directory, or see why it cannot be reached. If it is gone for good";
        let advice = match (is_redundant, facts.status.is_some()) {
            (true, _) => format!("{start}: slotward cluster replace, or slotward cluster remove."),
            (false, true) => format!("{start}, {RECOVER_ADVICE}"),
            (false, false) => "See why it cannot be reached. Do not start a master without its data: its replicas \
                               would become empty, too. See \"Losses\" in docs/operate/troubleshooting.md."
                .to_owned(),
        };
        (level, what, vec![node.address.clone()], advice)
    })
    .collect()
}

/// Whether its replication link is up.
fn is_link_up(node: &Node) -> bool {
    node.diagnostics().is_some_and(|reply| reply.text("master_link_status") == "up")
}

fn no_replica(facts: &Facts) -> Vec<RuleHit> {
    let alone =
        facts.shards().filter(|(_, replicas)| !replicas.iter().any(|node| is_link_up(node)));
    // A master that is down is reported separately.
    let alone = alone.filter(|(master, _)| master.diagnostics().is_some());
    let alone: Vec<String> = alone.map(|(master, _)| master.address.clone()).collect();
    // A standalone server is presumably intentional.
    let level = if facts.nodes.len() > 1 { Level::Serious } else { Level::Warning };
    let what =
        "no replica follows this master: if it fails, its data is unavailable until it returns";
    let advice = "Add an empty node: slotward cluster add HOST:PORT --replica-of MASTER. If there is one, see why it \
                  does not follow.";
    hit_if_any(level, what, alone, advice).into_iter().collect()
}

fn sentinels(facts: &Facts) -> Vec<RuleHit> {
    let mut all = Vec::new();
    let members = facts.status.as_ref().map_or(&[][..], |status| &status.sentinels);
    let count = members.len();
    let is_empty = |report: &Report| report.sentinels.is_empty();
    let sentinels_matching = |predicate: &dyn Fn(&Result<Report, NoStatus>) -> bool| {
        let matching = facts.sentinels.iter().filter(|sentinel| predicate(&sentinel.reply));
        matching.map(|sentinel| sentinel.address.clone()).collect::<BTreeSet<String>>()
    };
    let empty = sentinels_matching(&|reply| reply.as_ref().is_ok_and(is_empty));
    let refusing = sentinels_matching(&|reply| matches!(reply, Err(NoStatus::LoginRefused)));
    let mut down = &sentinels_matching(&Result::is_err) - &refusing;
    let what = "a sentinel refuses the password, and was not checked";
    all.extend(hit_if_any(
        Level::Hint,
        what,
        Vec::from_iter(refusing),
        "Give its password with --sentinel-pass.",
    ));
    down.extend(members.iter().filter(|member| member.down).map(|member| member.address.clone()));
    let no_quorum = match &facts.status {
        Some(status) => status.quorum_problem(),
        None => (!facts.sentinels.is_empty()).then(|| "the sentinels have no leader".to_owned()),
    };
    if let Some(why) = no_quorum {
        let advice = format!(
            "A majority of them has to run and to reach each other. Start those that are missing, \
             with their data directories. If these are gone for good, {RECOVER_ADVICE}"
        );
        let nodes = down.union(&empty).cloned().collect();
        all.push((Level::Serious, format!("{why}: no failover is possible"), nodes, advice));
    }
    let what = "a sentinel does not answer";
    let advice = "Start it with its data directory, or run slotward cluster replace: failovers need a majority of all \
        sentinels.";
    all.extend(hit_if_any(
        Level::Warning,
        what,
        down.difference(&empty).cloned().collect(),
        advice,
    ));
    let what = "a sentinel is in no group: it is new, or has lost its data directory";
    let advice =
        "It joins by itself while a majority of the group is up. If it does not, its log says why.";
    all.extend(hit_if_any(Level::Warning, what, empty.into_iter().collect(), advice));
    if (1..3).contains(&count) {
        let what = format!("{count} sentinels: losing one makes failover impossible");
        let advice = "Run three, each on a host of its own.";
        // A single-host setup is a test or unavoidable, and more sentinels would fail together.
        let sentinel_hosts = members.iter().map(|it| host_port::host(&it.address));
        let hosts: BTreeSet<&str> =
            facts.nodes.iter().map(Node::host).chain(sentinel_hosts).collect();
        let level = if hosts.len() > 1 { Level::Warning } else { Level::Hint };
        all.push((level, what, Vec::new(), advice.to_owned()));
    }
    all
}

fn memory_full(facts: &Facts) -> Vec<RuleHit> {
    let percent = |reply: &Diagnostics| {
        let used =
            reply.number("used_memory").saturating_sub(reply.number("mem_not_counted_for_evict"));
        used.saturating_mul(100).checked_div(reply.number("maxmemory")).unwrap_or(0)
    };
    // A node is expected to be full while it has values to offload, or keys to evict.
    let refuses = |reply: &Diagnostics| {
        let mut databases = reply.info.iter().filter(|(name, _)| name.starts_with("db"));
        match reply.text("maxmemory_policy") {
            _ if reply.number("tier_can_offload") == 1 => false,
            policy if policy.starts_with("allkeys-") => databases.next().is_none(),
            policy if policy.starts_with("volatile-") => {
                databases.all(|(_, counts)| counts.contains(",expires=0,"))
            }
            _ => true,
        }
    };
    let full = nodes_matching(facts, |it| refuses(it) && percent(it) >= 95);
    let near = nodes_matching(facts, |it| refuses(it) && (85..95).contains(&percent(it)));
    let advice = "Raise maxmemory, or add masters: slotward cluster add --master. A volatile-* policy \
        evicts only keys with a TTL, and repl-backlog-size counts towards the limit.";
    let full = hit_if_any(
        Level::Serious,
        "memory is used up: writes are refused, or will be",
        full,
        advice,
    );
    let near = hit_if_any(
        Level::Warning,
        "memory is nearly used up; then writes are refused",
        near,
        advice,
    );
    full.into_iter().chain(near).collect()
}

/// Detects nodes that may exceed the memory limit of their container.
fn container_memory(facts: &Facts) -> Vec<RuleHit> {
    let mut findings: BTreeMap<(u64, u64, u64), Vec<String>> = BTreeMap::new();
    for (node, reply) in facts.reachable() {
        let container = reply.number("slotward_container_memory");
        let limit = reply.number("maxmemory");
        let plan = MemoryPlan {
            has_aof: reply.number("aof_enabled") == 1,
            has_tier: reply.number("tier_usable_bytes") > 0,
            has_region: reply.setting("region-port").is_some_and(|port| port != "0"),
        };
        let planned = plan.maxmemory(container);
        if container > 0 && limit > planned {
            findings.entry((container, limit, planned)).or_default().push(node.address.clone());
        }
    }
    let hits = findings.into_iter().map(|((container, limit, planned), nodes)| {
        let what = format!(
            "the container is limited to {}, and maxmemory is {}",
            HumanBytes(container),
            HumanBytes(limit)
        );
        let advice = format!(
            "The OOM killer may terminate a node in a snapshot or full sync. Raise the container's \
             limit, or set maxmemory {}mb. A maxmemory below used_memory may evict keys.",
            planned >> 20
        );
        (Level::Warning, what, nodes, advice)
    });
    hits.collect()
}

/// Detects hosts whose nodes' memory limits add up to more than the host has. A node without a
/// limit counts with its current usage.
fn memory_overcommitted(facts: &Facts) -> Vec<RuleHit> {
    let mut hosts: BTreeMap<&str, (u64, u64, bool, Vec<String>)> = BTreeMap::new();
    for (node, reply) in facts.reachable() {
        let host = hosts.entry(node.host()).or_default();
        let limit = reply.number("maxmemory");
        let used = reply.number("used_memory");
        host.0 += limit.max(used);
        host.1 = reply.number("total_system_memory");
        host.2 |= limit == 0;
        host.3.push(node.address.clone());
    }
    let mut all = Vec::new();
    for (host, (wanted, total, is_unlimited, nodes)) in hosts {
        let wanted_text = HumanBytes(wanted);
        let total_text = HumanBytes(total);
        if total > 0 && wanted > total {
            let what =
                format!("nodes on {host} may take {wanted_text}, and the machine has {total_text}");
            let advice = "The OOM killer terminates processes when memory runs out. Add memory, \
                move nodes to other machines, or lower maxmemory, but not below used_memory: that \
                may evict keys.";
            all.push((Level::Serious, what, nodes, advice.to_owned()));
        } else if is_unlimited && wanted > total / 2 {
            let what = format!(
                "there is no maxmemory on {host}, and {wanted_text} of {total_text} are used already"
            );
            let advice = "The OOM killer terminates the process when memory runs out. Add memory \
                or masters, and set maxmemory above used_memory, to 60% of the machine's \
                memory at most.";
            all.push((Level::Serious, what, nodes, advice.to_owned()));
        }
    }
    all
}

fn open_control_plane(facts: &Facts) -> Vec<RuleHit> {
    let Some(status) = &facts.status else { return Vec::new() };
    let direct = facts.sentinels.iter().filter_map(|sentinel| sentinel.reply.as_ref().ok());
    let states: Vec<&str> = direct
        .filter(|report| !report.sentinels.is_empty())
        .chain([status])
        .map(|report| report.authentication.as_str())
        .collect();
    let ports_if = |names: &[&str]| {
        let applies = names.iter().any(|name| states.contains(name));
        status
            .sentinels
            .iter()
            .filter(|_| applies)
            .map(|sentinel| sentinel.grpc_address.clone())
            .collect()
    };
    let has_passwords = states.contains(&"enforced") || states.contains(&"pending");
    [
        hit_if_any(
            Level::Serious,
            "the control plane is open: its gRPC ports require no password or secret",
            ports_if(&["open"]),
            "Set a password with slotward cluster password, or set cluster-secret (docs/operate/security.md).",
        ),
        hit_if_any(
            Level::Serious,
            "the control plane is open: authentication is not enforced yet",
            ports_if(&["pending", ""]),
            "Every member must be upgraded, and every configured sentinel must have joined. Nodes need masterauth or \
             cluster-secret, and cluster-auth must not be optional (docs/operate/security.md).",
        ),
        hit_if_any(
            Level::Serious,
            "the nodes have a password, but sentinels accept administrative commands without one",
            if has_passwords { facts.ports.open_sentinels.clone() } else { Vec::new() },
            "Set requirepass on the sentinels (docs/operate/security.md).",
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn masterauth(facts: &Facts) -> Vec<RuleHit> {
    let what = "masterauth is refused: replication stops at the next reconnect or failover";
    let advice =
        "Set the current password on all nodes: slotward cluster config masterauth=PASSWORD.";
    hit_if_any(Level::Serious, what, facts.ports.refused_replicas.clone(), advice)
        .into_iter()
        .collect()
}

fn certificate(facts: &Facts) -> Vec<RuleHit> {
    let left_days = |reply: &Diagnostics| {
        let end: i64 = reply.text("slotward_tls_certificate_expires").parse().ok()?;
        Some((end - facts.now_s).div_euclid(DAY_S))
    };
    let within = |days: std::ops::Range<i64>| {
        let served = facts.ports.certificates.iter();
        let served =
            served.filter(|(_, end)| days.contains(&(end - facts.now_s).div_euclid(DAY_S)));
        let mut ports =
            nodes_matching(facts, |it| left_days(it).is_some_and(|left| days.contains(&left)));
        ports.extend(served.map(|(address, _)| address.clone()));
        ports.sort();
        ports.dedup();
        ports
    };
    let advice = "Replace the certificate files; nodes and sentinels reload them, unless \
                  tls-auto-reload-interval is 0.";
    [
        hit_if_any(Level::Serious, "the TLS certificate has expired", within(i64::MIN..0), advice),
        hit_if_any(
            Level::Serious,
            "the TLS certificate expires within a week",
            within(0..7),
            advice,
        ),
        hit_if_any(
            Level::Warning,
            "the TLS certificate expires within three weeks",
            within(7..21),
            advice,
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

// --- replicas

fn link_down(facts: &Facts) -> Vec<RuleHit> {
    let down = facts.reachable().filter(|(node, _)| node.master.is_some() && !is_link_up(node));
    down.filter_map(|(node, reply)| {
        let nodes = vec![node.address.clone()];
        if reply.text("master_sync_in_progress") == "1" {
            let what = "a replica is in a full sync with its master";
            return hit_if_any(
                Level::Hint,
                what,
                nodes,
                "Wait: it cannot take over until the sync completes.",
            );
        }
        let reasons = ["slotward_master_link_refusal", "slotward_master_link_error"];
        let reason = reasons.map(|name| reply.text(name)).into_iter().find(|why| !why.is_empty());
        let why = reason.map(|why| format!(": {why}")).unwrap_or_default();
        let what = format!("a replica does not follow its master{why}");
        hit_if_any(
            Level::Warning,
            what,
            nodes,
            "Its log says why. See docs/operate/troubleshooting.md.",
        )
    })
    .collect()
}

fn replica_behind(facts: &Facts) -> Vec<RuleHit> {
    const STALE_MS: u64 = 10_000;
    const LAG_BYTES_MAX: u64 = 32 * MIB;
    let behind = facts.shards().flat_map(|(master, replicas)| {
        let end = master.diagnostics().map_or(0, |reply| reply.number("master_repl_offset"));
        let is_behind = move |node: &&Node| {
            node.diagnostics().is_some_and(|reply| {
                is_link_up(node)
                    && (end.saturating_sub(reply.number("slave_repl_offset")) > LAG_BYTES_MAX
                        || reply.number("slotward_staleness_ms") > STALE_MS)
            })
        };
        replicas.into_iter().filter(is_behind).map(|node| node.address.clone())
    });
    let what = "a replica is far behind its master: a failover would lose what it lacks";
    let advice = "Check whether its CPU, its disk or the network between them is at its limit.";
    hit_if_any(Level::Warning, what, behind.collect(), advice).into_iter().collect()
}

// --- settings

/// Whether the eviction policy marks all keys as disposable.
fn is_cache(reply: &Diagnostics) -> bool {
    reply.text("maxmemory_policy").starts_with("allkeys-")
}

fn not_saved(facts: &Facts) -> Vec<RuleHit> {
    let saves = |node: &Node| {
        node.diagnostics().is_none_or(|reply| {
            reply.setting("appendonly") != Some("no")
                || reply.setting("save").is_none_or(|points| !points.is_empty())
        })
    };
    let lost = facts.shards().filter(|(master, replicas)| {
        !saves(master)
            && !replicas.iter().any(|node| saves(node))
            && !master.diagnostics().is_some_and(is_cache)
    });
    let lost = lost.map(|(master, _)| master.address.clone()).collect();
    let what = "neither this master nor a replica saves its data: a power failure loses all of it";
    let advice = "CONFIG SET appendonly yes, or save '3600 1 300 100'; then CONFIG REWRITE.";
    hit_if_any(Level::Warning, what, lost, advice).into_iter().collect()
}

fn no_fsync(facts: &Facts) -> Vec<RuleHit> {
    let nodes = nodes_matching(facts, |reply| {
        reply.setting("appendonly") == Some("yes") && reply.setting("appendfsync") == Some("no")
    });
    let what = "appendfsync is no: a power failure loses 30 seconds of writes or more";
    let advice = "CONFIG SET appendfsync everysec costs little and loses one second at most.";
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}

fn policy_without_limit(facts: &Facts) -> Vec<RuleHit> {
    let nodes = nodes_matching(facts, |reply| {
        match reply.text("maxmemory_policy") {
            // At the limit that its container imposes, a node ignores its policy.
            "" | "noeviction" => {
                reply.setting("maxmemory-policy").is_some_and(|it| it != "noeviction")
            }
            _ => reply.number("maxmemory") == 0,
        }
    });
    let what = "maxmemory-policy is set, but no maxmemory applies: nothing is ever evicted";
    let advice = "If these keys are a cache and may be evicted, set maxmemory. If not, set maxmemory-policy noeviction.";
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}

/// Settings that should match on all nodes, since any of them may become master.
const UNIFORM_SETTINGS: &[&str] = &[
    "maxmemory",
    "maxmemory-policy",
    "appendonly",
    "appendfsync",
    "save",
    "maxclients",
    "min-replicas-to-write",
    "repl-backlog-size",
    "notify-keyspace-events",
    "cluster-require-full-coverage",
];
/// Other settings that the doctor reads.
pub(super) const SETTINGS: &[&str] = &["sentinels", "dir", "region-port"];

/// All settings to query.
pub(super) fn settings() -> impl Iterator<Item = &'static str> {
    UNIFORM_SETTINGS.iter().chain(SETTINGS).copied()
}

fn settings_differ(facts: &Facts) -> Vec<RuleHit> {
    let mut differing = Vec::new();
    let mut outliers: BTreeSet<String> = BTreeSet::new();
    for name in UNIFORM_SETTINGS {
        let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (node, reply) in facts.reachable() {
            if let Some(value) = reply.setting(name) {
                values.entry(value).or_default().push(&node.address);
            }
        }
        if values.len() > 1 {
            let max_count = values.values().map(Vec::len).max().unwrap_or(0);
            // On a tie, the first value counts as the usual one and all other nodes are listed.
            let majority =
                values.iter().find(|(_, nodes)| nodes.len() == max_count).map(|(value, _)| *value);
            let others = values.iter().filter(|(value, _)| Some(**value) != majority);
            outliers
                .extend(others.flat_map(|(_, nodes)| nodes.iter().map(|node| (*node).to_owned())));
            let shown: Vec<String> =
                values.keys().take(3).map(|value| format!("'{value}'")).collect();
            differing.push(format!("{name} ({})", shown.join(", ")));
        }
    }
    let what = format!("settings differ from the other nodes': {}", differing.join(", "));
    let advice = "Any replica may become master. slotward cluster config NAME=VALUE sets them on all nodes: choose the \
         value that keeps more data, such as the higher maxmemory.";
    hit_if_any(Level::Warning, what, outliers.into_iter().collect(), advice).into_iter().collect()
}

fn versions_differ(facts: &Facts) -> Vec<RuleHit> {
    let version = |reply: &Diagnostics| match reply.text("slotward_version") {
        "" => format!("redis {}", reply.text("redis_version")),
        version => version.to_owned(),
    };
    let versions: BTreeSet<String> = facts.reachable().map(|(_, reply)| version(reply)).collect();
    let Some(newest) = versions.last().filter(|_| versions.len() > 1) else { return Vec::new() };
    let others = nodes_matching(facts, |reply| version(reply) != *newest);
    let what =
        format!("nodes run different versions: {}", Vec::from_iter(versions.clone()).join(", "));
    let advice = "Finish the upgrade: slotward cluster upgrade.";
    hit_if_any(Level::Warning, what, others, advice).into_iter().collect()
}

fn modules_differ(facts: &Facts) -> Vec<RuleHit> {
    fn modules(reply: &Diagnostics) -> impl Iterator<Item = &str> {
        reply.text("slotward_loaded_modules").split_whitespace()
    }
    let all: BTreeSet<&str> = facts.reachable().flat_map(|(_, reply)| modules(reply)).collect();
    let hits = all.into_iter().filter_map(|module| {
        let lacking = nodes_matching(facts, |reply| !modules(reply).any(|own| own == module));
        let advice = "Load the same modules on every node, or replication and slot moves can fail.";
        hit_if_any(Level::Warning, format!("some nodes lack the module {module}"), lacking, advice)
    });
    hits.collect()
}

// --- load

fn clients(facts: &Facts) -> Vec<RuleHit> {
    let percent = |reply: &Diagnostics| {
        (reply.number("connected_clients") * 100)
            .checked_div(reply.number("maxclients"))
            .unwrap_or(0)
    };
    let nodes = nodes_matching(facts, |reply| percent(reply) >= 80);
    let what = "the number of clients is near maxclients; more will be refused";
    let advice = "CLIENT LIST shows the clients and their idle times. Close unused connections \
                  (timeout 300), or raise maxclients.";
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}

fn open_slots(facts: &Facts) -> Vec<RuleHit> {
    let open = facts.reachable().filter(|(_, reply)| !reply.open_slots.is_empty());
    let (nodes, slots): (Vec<String>, Vec<String>) =
        open.map(|(node, reply)| (node.address.clone(), reply.open_slots.join(" "))).unzip();
    let what = format!("slots are still open from a manual migration: {}", slots.join(" "));
    let advice = "Their keys may be on two nodes. If no move is running, and once all masters answer, finish it: \
                  redis-cli --cluster fix HOST:PORT.";
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}

fn backup(facts: &Facts) -> Vec<RuleHit> {
    // With `--backups`, expect daily backups. The time recorded on the nodes may come from a weekly
    // schedule.
    let last = facts.reachable().map(|(_, reply)| reply.number("slotward_last_backup_time")).max();
    let recorded_age = last.filter(|at_s| *at_s > 0).map(|at_s| facts.now_s - at_s as i64);
    let what = match (facts.backup_age_s, recorded_age) {
        (Some(None), _) => "there is no backup".to_owned(),
        (Some(Some(age)), _) if age > 25 * HOUR_S => {
            format!("the newest backup is {} hours old", age / HOUR_S)
        }
        (None, Some(age)) if age > 8 * DAY_S => {
            format!("the last backup was taken {} days ago", age / DAY_S)
        }
        _ => return Vec::new(),
    };
    vec![(
        Level::Warning,
        what,
        Vec::new(),
        "slotward backup takes one; --follow makes it continuous.".to_owned(),
    )]
}

/// Reports commands that stalled other clients in the last hour. An occasional 10 ms entry is
/// normal.
fn slow_commands(facts: &Facts) -> Vec<RuleHit> {
    const LONG_MICROS: u64 = 200_000;
    /// Admin commands wait for consensus without blocking other clients.
    const NON_BLOCKING_COMMANDS: &[&str] = &["acl", "cluster", "slotward"];
    let mut by_command: BTreeMap<&str, (u64, u64, u64, BTreeSet<String>)> = BTreeMap::new();
    for (node, reply) in facts.reachable() {
        for slow in reply.slowlog.iter().filter(|slow| facts.now_s - slow.at_s < HOUR_S) {
            let (count, sum, longest, nodes) = by_command.entry(&slow.command).or_default();
            *count += 1;
            *sum += slow.micros;
            *longest = slow.micros.max(*longest);
            nodes.insert(node.address.clone());
        }
    }
    by_command.retain(|command, (.., longest, _)| {
        *longest >= LONG_MICROS && !NON_BLOCKING_COMMANDS.contains(command)
    });
    let nodes: BTreeSet<String> =
        by_command.values().flat_map(|(.., nodes)| nodes.clone()).collect();
    let mut worst: Vec<_> = by_command.into_iter().collect();
    worst.sort_by_key(|(_, (_, sum, ..))| std::cmp::Reverse(*sum));
    let shown = worst.iter().take(5).map(|(command, (count, _, longest, _))| {
        format!("{} ({count} times, up to {} ms)", command.to_uppercase(), longest / 1000)
    });
    let what = format!("slow commands in the last hour: {}", shown.collect::<Vec<_>>().join(", "));
    let advice =
        "SLOWLOG GET shows their arguments. Read large collections in parts: SCAN, HSCAN, ranges.";
    hit_if_any(Level::Warning, what, nodes.into_iter().collect(), advice).into_iter().collect()
}

fn latency_spikes(facts: &Facts) -> Vec<RuleHit> {
    let mut events: BTreeMap<&str, u64> = BTreeMap::new();
    let mut nodes = BTreeSet::new();
    for (node, reply) in facts.reachable() {
        // Command latency is covered by the slow log.
        let is_new = |delay: &&super::facts::LatencyEvent| {
            facts.now_s - delay.at_s < HOUR_S && !delay.event.ends_with("command")
        };
        for delay in reply.latency_events.iter().filter(is_new) {
            let longest = events.entry(&delay.event).or_default();
            *longest = delay.ms.max(*longest);
            nodes.insert(node.address.clone());
        }
    }
    let shown = events.iter().map(|(event, ms)| format!("{event} ({ms} ms)"));
    let what = format!("latency spikes in the last hour: {}", shown.collect::<Vec<_>>().join(", "));
    let advice = "LATENCY DOCTOR on these nodes suggests remedies.";
    hit_if_any(Level::Warning, what, nodes.into_iter().collect(), advice).into_iter().collect()
}

fn hot_keys(facts: &Facts) -> Vec<RuleHit> {
    const HOT_PERCENT: u64 = 20;
    keys_over_threshold(
        facts,
        |reply| &reply.hot_keys,
        HOT_PERCENT,
        |percent| format!("{percent} % of CPU time"),
        "hot keys use much of a node's CPU time",
        "Cache them in the clients (CLIENT TRACKING), read them from replicas, or split them.",
    )
}

fn large_keys(facts: &Facts) -> Vec<RuleHit> {
    const LARGE_BYTES: u64 = 32 * MIB;
    keys_over_threshold(
        facts,
        |reply| &reply.large_keys,
        LARGE_BYTES,
        |bytes| HumanBytes(bytes).to_string(),
        "some keys are very large",
        "Split them: reading, moving or deleting a whole key blocks other clients.",
    )
}

/// Reports the keys whose metric reaches `threshold`.
fn keys_over_threshold(
    facts: &Facts,
    of: fn(&Diagnostics) -> &Vec<(String, u64)>,
    threshold: u64,
    show: fn(u64) -> String,
    what: &str,
    advice: &str,
) -> Vec<RuleHit> {
    const SHOWN: usize = 5;
    let all =
        facts.reachable().flat_map(|(node, reply)| of(reply).iter().map(move |key| (node, key)));
    let mut all: Vec<_> = all.filter(|(_, (_, amount))| *amount >= threshold).collect();
    all.sort_by_key(|(_, (_, amount))| std::cmp::Reverse(*amount));
    // Replicas have the same keys.
    let mut seen = BTreeSet::new();
    all.retain(|(_, (key, _))| seen.insert(key.clone()));
    all.truncate(SHOWN);
    let nodes: BTreeSet<String> = all.iter().map(|(node, _)| node.address.clone()).collect();
    let shown = all.iter().map(|(_, (key, amount))| format!("'{key}' ({})", show(*amount)));
    let what = format!("{what}: {}", shown.collect::<Vec<_>>().join(", "));
    hit_if_any(Level::Warning, what, nodes.into_iter().collect(), advice).into_iter().collect()
}

// --- cluster-wide

/// Reports clock skew beyond the measurement uncertainty and a tolerance.
fn clocks(facts: &Facts) -> Vec<RuleHit> {
    const SKEW_MS_MAX: i64 = 500;
    let earliest =
        facts.reachable().map(|(_, reply)| reply.clock_offset.0 + reply.clock_offset.1).min();
    let Some(earliest) = earliest else { return Vec::new() };
    let ahead = nodes_matching(facts, |reply| {
        reply.clock_offset.0 - reply.clock_offset.1 - earliest > SKEW_MS_MAX
    });
    let max_skew = facts
        .reachable()
        .map(|(_, reply)| reply.clock_offset.0 - reply.clock_offset.1 - earliest)
        .max();
    let what = format!("clocks differ by {} ms: these are ahead", max_skew.unwrap_or(0));
    let advice = "Synchronise them with NTP or chrony: key expiry and point-in-time restore use \
        each shard's own clock.";
    hit_if_any(Level::Warning, what, ahead, advice).into_iter().collect()
}

fn memory_imbalance(facts: &Facts) -> Vec<RuleHit> {
    const IMBALANCE_BYTES_MIN: u64 = 256 * MIB;
    let used = |node: &Node| {
        node.diagnostics()
            .map(|reply| reply.number("used_memory_dataset") + reply.number("tier_data_bytes"))
    };
    let shards: Vec<(&Node, u64)> =
        facts.shards().filter_map(|(master, _)| Some((master, used(master)?))).collect();
    let mean = shards.iter().map(|(_, bytes)| bytes).sum::<u64>() / shards.len().max(1) as u64;
    let is_large = |bytes: u64| bytes > 2 * mean && bytes - mean > IMBALANCE_BYTES_MIN;
    let large = shards.iter().filter(|(_, bytes)| is_large(*bytes));
    let what = format!(
        "this master has more than twice the data of an average one ({})",
        HumanBytes(mean)
    );
    let advice = "slotward cluster rebalance --by memory";
    hit_if_any(Level::Hint, what, large.map(|(node, _)| node.address.clone()).collect(), advice)
        .into_iter()
        .collect()
}

fn idle_master(facts: &Facts) -> Vec<RuleHit> {
    let is_idle = |node: &&Node| {
        facts.is_cluster
            && node.master.is_none()
            && node.slots.is_empty()
            && node.diagnostics().is_some()
    };
    let idle = facts.nodes.iter().filter(is_idle).map(|node| node.address.clone()).collect();
    let what = "this node has no slots and is not a replica";
    let advice = "If it has no keys (DBSIZE), slotward cluster rebalance gives it its share, or slotward cluster add \
                  makes it a replica.";
    hit_if_any(Level::Hint, what, idle, advice).into_iter().collect()
}

fn system(facts: &Facts) -> Vec<RuleHit> {
    // Huge pages matter only where much memory was used and then freed.
    let is_fragmented = |it: &Diagnostics| {
        let used = it.number("used_memory");
        let rss = it.number("used_memory_rss");
        rss > 2 * used && rss - used > 512 * MIB
    };
    let pages = nodes_matching(facts, |it| {
        is_fragmented(it) && it.text("slotward_transparent_huge_pages") == "always"
    });
    let strict = nodes_matching(facts, |it| it.text("slotward_overcommit_memory") == "2");
    let what = "transparent huge pages are always on: freed memory stays resident";
    let advice = "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled";
    let strict_what = "vm.overcommit_memory is 2: the system may refuse memory that is free";
    let strict_advice = "sysctl vm.overcommit_memory=1";
    hit_if_any(Level::Hint, what, pages, advice)
        .into_iter()
        .chain(hit_if_any(Level::Hint, strict_what, strict, strict_advice))
        .collect()
}

fn missing_permissions(facts: &Facts) -> Vec<RuleHit> {
    let refused: BTreeSet<&str> = facts
        .reachable()
        .flat_map(|(_, reply)| reply.permission_errors.iter().map(String::as_str))
        .collect();
    let nodes = nodes_matching(facts, |reply| !reply.permission_errors.is_empty());
    let what = format!("some checks were not permitted: {}", Vec::from_iter(refused).join("; "));
    let advice = "Use a user with +@read +@fast +info +cluster +config|get +slowlog|get +latency|latest +hotkeys|get.";
    hit_if_any(Level::Hint, what, nodes, advice).into_iter().collect()
}
