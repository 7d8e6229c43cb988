//! Each rule detects its own fault and no other; a healthy cluster has no findings.

use super::facts::{Diagnostics, Facts, LatencyEvent, NoStatus, Node, Sentinel, SlowlogEntry};
use super::render_findings;
use super::rules::{Level, evaluate};
use crate::status::{NodeReport, Report, SentinelReport, ShardReport};

const NOW: i64 = 1_800_000_000;
const GIB: u64 = 1 << 30;

fn healthy_diagnostics(master: Option<&str>) -> Diagnostics {
    let mut diagnostics = Diagnostics::default();
    for (name, value) in [
        ("slotward_version", "1.0.0"),
        ("used_memory", "1000000000"),
        ("used_memory_rss", "1100000000"),
        ("used_memory_dataset", "900000000"),
        ("total_system_memory", "16000000000"),
        ("maxmemory", "4000000000"),
        ("maxmemory_policy", "noeviction"),
        ("maxclients", "10000"),
        ("connected_clients", "50"),
        ("master_repl_offset", "5000"),
        ("rdb_last_bgsave_status", "ok"),
        ("aof_last_write_status", "ok"),
        ("slotward_transparent_huge_pages", "always"),
        ("slotward_overcommit_memory", "0"),
    ] {
        diagnostics.info.insert(name.to_owned(), value.to_owned());
    }
    if master.is_some() {
        for (name, value) in [("master_link_status", "up"), ("slave_repl_offset", "4000")] {
            diagnostics.info.insert(name.to_owned(), value.to_owned());
        }
    }
    for (name, value) in [("appendonly", "no"), ("save", "3600 1"), ("maxmemory", "4000000000")] {
        diagnostics.settings.insert(name.to_owned(), value.to_owned());
    }
    diagnostics
}

fn node(address: &str, master: Option<&str>, slots: &[(u16, u16)]) -> Node {
    Node {
        address: address.to_owned(),
        master: master.map(str::to_owned),
        slots: slots.to_vec(),
        reply: Ok(healthy_diagnostics(master)),
    }
}

/// Two masters and their replicas on separate hosts, and three sentinels.
fn healthy() -> Facts {
    let member = |number| SentinelReport {
        address: format!("s{number}:1"),
        grpc_address: format!("s{number}:2"),
        down: false,
        voter: true,
        ..SentinelReport::default()
    };
    let in_sync = |address: &str, role: &str| NodeReport {
        address: address.to_owned(),
        role: role.to_owned(),
        state: "online".to_owned(),
        link: Some("up".to_owned()),
        promotable: true,
        ..NodeReport::default()
    };
    let shard = |master: &str, replica| ShardReport {
        name: master.to_owned(),
        state: "ok".to_owned(),
        members: vec![in_sync(master, "master"), in_sync(replica, "replica")],
        ..ShardReport::default()
    };
    let group = Report {
        authentication: "enforced".to_owned(),
        leader: Some("s1:1".to_owned()),
        sentinels: (1..=3).map(member).collect(),
        shards: vec![shard("a:1", "c:1"), shard("b:1", "d:1")],
        ..Report::default()
    };
    let sentinel = |number| Sentinel { address: format!("s{number}:1"), reply: Ok(group.clone()) };
    Facts {
        is_cluster: true,
        nodes: vec![
            node("a:1", None, &[(0, 8191)]),
            node("b:1", None, &[(8192, 16383)]),
            node("c:1", Some("a:1"), &[]),
            node("d:1", Some("b:1"), &[]),
        ],
        sentinels: (1..=3).map(sentinel).collect(),
        status: Some(group),
        now_s: NOW,
        ..Facts::default()
    }
}

/// The diagnostics of the node at this index.
fn at(facts: &mut Facts, index: usize) -> &mut Diagnostics {
    facts.nodes[index].reply.as_mut().expect("all nodes answer")
}

fn status(facts: &mut Facts) -> &mut Report {
    facts.status.as_mut().expect("there are sentinels")
}

fn set(facts: &mut Facts, index: usize, name: &str, value: impl ToString) {
    at(facts, index).info.insert(name.to_owned(), value.to_string());
}

fn setting(facts: &mut Facts, index: usize, name: &str, value: &str) {
    at(facts, index).settings.insert(name.to_owned(), value.to_owned());
}

/// A move that has been sending for a long time.
fn add_slot_move(facts: &mut Facts, is_falling_behind: bool) {
    at(facts, 1).moves = vec![("9-10".to_owned(), NOW - 1000)];
    let copy = "kind=slot-move,peer=a:1,phase=changes,sent_bytes=1,left_bytes=1,spooled_bytes=0,\
                send_rate=1,write_rate=1,seconds_left=-1,falling_behind=";
    set(facts, 1, "slotward_copy0", format!("{copy}{}", u8::from(is_falling_behind)));
}

fn add_tier(facts: &mut Facts, index: usize) {
    for name in ["tier_enabled", "tier_can_offload", "tier_direct_io"] {
        set(facts, index, name, 1);
    }
    set(facts, index, "tier_usable_bytes", 1000);
}

fn all(facts: &mut Facts, plant: impl Fn(&mut Facts, usize)) {
    (0..facts.nodes.len()).for_each(|index| plant(facts, index));
}

type Plant = fn(&mut Facts);

const FAULTS: &[(&str, Level, Plant)] = &[
    ("slots-without-master", Level::Serious, |it| it.nodes[0].slots[0].1 = 8190),
    ("unreachable", Level::Warning, |it| {
        // Its master has another replica.
        it.nodes.push(node("e:1", Some("b:1"), &[]));
        it.nodes[4].reply = Err("connection refused".to_owned());
    }),
    ("no-replica", Level::Serious, |it| _ = it.nodes.pop()),
    ("shard-without-master", Level::Serious, |it| status(it).shards[0].state = "down".to_owned()),
    ("sentinels-behind", Level::Serious, |it| status(it).shards[0].members[0].ahead = Some(true)),
    ("sentinels-behind", Level::Serious, |it| status(it).sentinels_empty = true),
    ("rollback-files", Level::Warning, |it| {
        status(it).shards[0].members[0].rollback_files = Some(1)
    }),
    ("sentinels", Level::Warning, |it| status(it).sentinels.truncate(1)),
    ("sentinels", Level::Serious, |it| status(it).leader = None),
    ("sentinels", Level::Warning, |it| it.sentinels[1].reply = Ok(Report::default())),
    ("sentinels", Level::Warning, |it| it.sentinels[1].reply = Err(NoStatus::Down)),
    ("sentinels", Level::Hint, |it| it.sentinels[1].reply = Err(NoStatus::LoginRefused)),
    ("masterauth", Level::Serious, |it| it.ports.refused_replicas.push("c:1".to_owned())),
    ("link-refused", Level::Serious, |it| {
        set(it, 1, "slotward_refused_link0", "link=pubsub,peer=a:1,age=0,error=NOPERM No");
    }),
    ("disk-unhealthy", Level::Serious, |it| set(it, 1, "slotward_disk_status", "hung")),
    ("encryption", Level::Warning, |it| set(it, 1, "encryption_enabled", 1)),
    ("encryption", Level::Warning, |it| set(it, 1, "encryption_pending_files", 2)),
    ("encryption", Level::Serious, |it| set(it, 1, "encryption_key_file_ok", 0)),
    ("encryption", Level::Warning, |it| {
        all(it, |it, index| set(it, index, "encryption_enabled", 1));
        it.ports.sentinels.push(("s1:1".to_owned(), healthy_diagnostics(None)));
    }),
    ("disk-full", Level::Serious, |it| set(it, 1, "slotward_disk_free_bytes", 0)),
    ("save-failed", Level::Serious, |it| set(it, 1, "rdb_last_bgsave_status", "err")),
    ("tier", Level::Warning, |it| add_tier(it, 1)),
    ("tier", Level::Warning, |it| {
        all(it, add_tier);
        set(it, 1, "tier_data_bytes", 950);
    }),
    ("tier", Level::Hint, |it| {
        all(it, add_tier);
        set(it, 1, "tier_direct_io", 0);
        // This is normal while values are offloaded.
        set(it, 1, "used_memory", 3_600_000_000u64);
    }),
    ("memory-full", Level::Serious, |it| set(it, 1, "used_memory", 3_900_000_000u64)),
    ("memory-full", Level::Serious, |it| {
        set(it, 1, "used_memory", 3_900_000_000u64);
        set(it, 1, "maxmemory_policy", "volatile-lru");
        set(it, 1, "db0", "keys=9,expires=0,avg_ttl=0");
    }),
    ("memory-full", Level::Warning, |it| set(it, 1, "used_memory", 3_600_000_000u64)),
    ("memory-promised", Level::Serious, |it| set(it, 1, "total_system_memory", 3_000_000_000u64)),
    ("memory-promised", Level::Serious, |it| {
        set(it, 1, "maxmemory", 0);
        set(it, 1, "total_system_memory", 1_900_000_000u64);
    }),
    ("container-memory", Level::Warning, |it| set(it, 1, "slotward_container_memory", 4 * GIB)),
    ("container-memory", Level::Warning, |it| set(it, 1, "slotward_container_memory", 5 * GIB)),
    ("open-control-plane", Level::Serious, |it| status(it).authentication = "open".to_owned()),
    ("open-control-plane", Level::Serious, |it| status(it).authentication = "pending".to_owned()),
    ("open-control-plane", Level::Serious, |it| it.ports.open_sentinels.push("s1:1".to_owned())),
    ("certificate", Level::Serious, |it| it.ports.certificates.push(("s1:2".to_owned(), NOW - 1))),
    ("certificate", Level::Serious, |it| {
        set(it, 1, "slotward_tls_certificate_expires", NOW + 3 * 86_400);
    }),
    ("certificate", Level::Warning, |it| {
        set(it, 1, "slotward_tls_certificate_expires", NOW + 20 * 86_400);
    }),
    ("survival", Level::Serious, |it| status(it).shards[0].members[1].address = "a:2".to_owned()),
    ("survival", Level::Serious, |it| status(it).shards[0].members[1].priority = Some(0)),
    ("survival", Level::Serious, |it| {
        status(it).shards[0].members[1].unreached.push("s1:1".to_owned())
    }),
    ("survival", Level::Warning, |it| status(it).sentinels[2].address = "s2:3".to_owned()),
    ("not-adopted", Level::Warning, |it| {
        (it.status, it.sentinels) = (None, Vec::new());
        at(it, 0).is_watched = true;
    }),
    ("survival", Level::Warning, |it| {
        (it.status, it.sentinels) = (None, Vec::new());
        for (index, zone) in ["x", "y", "x", "z"].into_iter().enumerate() {
            set(it, index, "availability_zone", zone);
        }
    }),
    ("link-down", Level::Warning, |it| {
        it.nodes.push(node("e:1", Some("b:1"), &[]));
        set(it, 4, "master_link_status", "down");
    }),
    ("replica-behind", Level::Warning, |it| set(it, 1, "master_repl_offset", GIB)),
    ("replica-behind", Level::Warning, |it| set(it, 3, "slotward_staleness_ms", 20_000)),
    ("not-saved", Level::Warning, |it| all(it, |it, index| setting(it, index, "save", ""))),
    ("no-fsync", Level::Warning, |it| {
        all(it, |it, index| {
            setting(it, index, "appendonly", "yes");
            setting(it, index, "appendfsync", "no");
        });
    }),
    ("policy-without-limit", Level::Warning, |it| {
        set(it, 1, "maxmemory", 0);
        set(it, 1, "maxmemory_policy", "allkeys-lru");
    }),
    ("clients", Level::Warning, |it| set(it, 1, "connected_clients", 8000)),
    ("open-slots", Level::Warning, |it| at(it, 1).open_slots = vec!["9000".to_owned()]),
    ("slow-move", Level::Warning, |it| at(it, 1).moves = vec![("9-10".to_owned(), NOW - 1000)]),
    ("copy-falls-behind", Level::Warning, |it| add_slot_move(it, true)),
    ("copy-running", Level::Hint, |it| add_slot_move(it, false)),
    ("backup", Level::Warning, |it| it.backup_age_s = Some(None)),
    ("backup", Level::Warning, |it| it.backup_age_s = Some(Some(100_000))),
    ("backup", Level::Warning, |it| set(it, 1, "slotward_last_backup_time", NOW - 9 * 86_400)),
    ("slow-commands", Level::Warning, |it| {
        at(it, 1).slowlog =
            vec![SlowlogEntry { at_s: NOW - 60, micros: 220_000, command: "keys".to_owned() }];
    }),
    ("delays", Level::Warning, |it| {
        let event = "eviction-storm".to_owned();
        at(it, 1).latency_events = vec![LatencyEvent { event, at_s: NOW - 60, ms: 400 }];
    }),
    ("hot-keys", Level::Warning, |it| at(it, 1).hot_keys = vec![("k".to_owned(), 60)]),
    ("large-keys", Level::Warning, |it| at(it, 1).large_keys = vec![("k".to_owned(), GIB)]),
    ("settings-differ", Level::Warning, |it| setting(it, 1, "maxmemory", "5000000000")),
    ("versions-differ", Level::Warning, |it| set(it, 1, "slotward_version", "1.1.0")),
    ("modules-differ", Level::Warning, |it| set(it, 1, "slotward_loaded_modules", "tally/1")),
    ("clocks", Level::Warning, |it| at(it, 1).clock_offset = (900, 3)),
    ("unequal", Level::Hint, |it| {
        it.nodes.extend([node("e:1", None, &[]), node("f:1", Some("e:1"), &[])]);
        it.nodes[0].slots = vec![(0, 8000)];
        it.nodes[4].slots = vec![(8001, 8191)];
        set(it, 1, "used_memory_dataset", 9 * GIB);
    }),
    ("idle-master", Level::Hint, |it| it.nodes.push(node("e:1", None, &[]))),
    ("system", Level::Hint, |it| set(it, 1, "used_memory_rss", 3_000_000_000u64)),
    ("system", Level::Hint, |it| set(it, 1, "slotward_overcommit_memory", 2)),
    ("not-told", Level::Hint, |it| at(it, 1).permission_errors = vec!["NOPERM".to_owned()]),
];

#[test]
fn healthy_cluster_has_no_findings() {
    assert_eq!(evaluate(&healthy()), []);
    assert!(render_findings(4, &[], false).contains("nothing is wrong"));
}

#[test]
fn benign_states_are_not_reported() {
    let harmless: &[(&str, Plant)] = &[
        ("all on one machine", |it| {
            it.nodes
                .iter_mut()
                .enumerate()
                .for_each(|(port, node)| node.address = format!("a:{port}"));
            it.nodes[2].master = Some("a:0".to_owned());
            it.nodes[3].master = Some("a:1".to_owned());
        }),
        ("a full cache", |it| {
            set(it, 1, "used_memory", 3_999_999_999u64);
            set(it, 1, "maxmemory_policy", "allkeys-lru");
            set(it, 1, "db0", "keys=9,expires=0,avg_ttl=0");
        }),
        ("a cache that saves nothing", |it| {
            all(it, |it, index| {
                setting(it, index, "save", "");
                set(it, index, "maxmemory_policy", "allkeys-lfu");
            });
        }),
        ("what was slow yesterday", |it| {
            let command = "keys".to_owned();
            at(it, 1).slowlog =
                vec![SlowlogEntry { at_s: NOW - 86_400, micros: 9_000_000, command }];
        }),
        ("a cluster that was just formed", |it| {
            let command = "cluster".to_owned();
            at(it, 1).slowlog = vec![SlowlogEntry { at_s: NOW - 60, micros: 426_000, command }];
        }),
        ("what every slow log has", |it| {
            let slow = SlowlogEntry { at_s: NOW - 60, micros: 20_000, command: "keys".to_owned() };
            all(it, |it, index| at(it, index).slowlog = vec![slow.clone(); 64]);
        }),
        ("a clock that was read over a slow link", |it| at(it, 1).clock_offset = (900, 600)),
        ("a backup of tonight", |it| it.backup_age_s = Some(Some(40_000))),
    ];
    for (why, plant) in harmless {
        let mut facts = healthy();
        plant(&mut facts);
        assert_eq!(evaluate(&facts), [], "{why}");
    }
}

#[test]
fn each_fault_is_found_and_no_other() {
    for (rule, level, plant) in FAULTS {
        let mut facts = healthy();
        plant(&mut facts);
        let found: Vec<(&str, Level)> =
            evaluate(&facts).iter().map(|finding| (finding.rule, finding.level)).collect();
        assert_eq!(found, [(*rule, *level)]);
    }
}

#[test]
fn no_advice_loses_data() {
    for (rule, _, plant) in FAULTS {
        let mut facts = healthy();
        plant(&mut facts);
        let advice = evaluate(&facts).remove(0).advice;
        for step in
            ["FLUSH", "RESET", "FORCE", "TAKEOVER", "cluster create", "cluster form", "Empty "]
        {
            assert!(!advice.contains(step), "{rule}: {advice}");
        }
    }
}

#[test]
fn never_advises_removing_the_only_copy() {
    let mut facts = healthy();
    for index in [0, 2] {
        facts.nodes[index].reply = Err("connection refused".to_owned());
    }
    let found = evaluate(&facts);
    assert_eq!(found.len(), 2);
    for finding in found {
        assert!(finding.advice.contains("cluster recover") && !finding.advice.contains("remove"));
    }
}

#[test]
fn findings_are_sorted_and_node_lists_truncated() {
    let mut facts = healthy();
    set(&mut facts, 1, "slotward_overcommit_memory", 2);
    set(&mut facts, 1, "connected_clients", 9000);
    set(&mut facts, 1, "rdb_last_bgsave_status", "err");
    let mut found = evaluate(&facts);
    let levels: Vec<Level> = found.iter().map(|finding| finding.level).collect();
    assert_eq!(levels, [Level::Serious, Level::Warning, Level::Hint]);
    found[0].nodes = (0..100).map(|number| format!("n{number}:1")).collect();
    let text = render_findings(100, &found, false);
    assert!(text.starts_with("SERIOUS  the last snapshot failed\n"), "{text}");
    assert!(text.contains("on n0:1 n1:1 n2:1 n3:1 n4:1 n5:1 and 94 more\n"), "{text}");
    assert!(text.ends_with("1 serious, 1 warning, 1 hint."), "{text}");
}

#[test]
fn standalone_server_gets_a_warning() {
    let mut facts = healthy();
    facts.is_cluster = false;
    facts.sentinels.clear();
    facts.status = None;
    facts.nodes.truncate(1);
    let found = evaluate(&facts);
    assert_eq!(
        found.iter().map(|one| (one.rule, one.level)).collect::<Vec<_>>(),
        [("no-replica", Level::Warning)]
    );
}
