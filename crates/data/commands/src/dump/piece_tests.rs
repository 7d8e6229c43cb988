//! Values of every type go through `rdb::split` and the real handlers.

use std::convert::Infallible;

use proptest::prelude::*;
use slotward_keyspace::{EncodingLimits, Kind, Value};
use slotward_rdb::{ReadLimits, dump, restore, split};
use slotward_resp::OwnedArgs;
use slotward_sketch::{Bloom, ValkeyRules};

use crate::testing::Node;

const NOW: i64 = 1_700_000_000_000;

/// Commands that create the key `k`, and commands to repeat with `#` as a counter and `?` as a
/// random number.
const VALUES: &[(&[&str], &[&str])] = &[
    (&[], &["APPEND k ?"]),
    (&[], &["RPUSH k ? item#"]),
    (&[], &["HSET k f# ? g? v", "HPEXPIREAT k 1800000000? FIELDS 1 f#"]),
    (&[], &["SADD k ? m#", "SPEXPIREAT k 1800000000? MEMBERS 1 m#"]),
    (&[], &["ZADD k ?.5 m# -inf n?", "ZPEXPIREAT k 1800000000? MEMBERS 1 m#"]),
    (&[], &["ARINSERT k ? 1.5", "ARSET k ?? text# 007"]),
    (&[], &["FT.SUGADD k Word? 0.? PAYLOAD p#", "FT.SUGADD k w# #"]),
    (
        &[r#"JSON.SET k $ '{"a":[[]],"":{"x.y":{}},"s":"é"}'"#],
        &[
            r#"JSON.ARRAPPEND k $.a ?.25 '{"n":[#,null]}'"#,
            "JSON.ARRAPPEND k $.a[0] ? 1e300",
            r#"JSON.SET k '$[""]["x.y"].m?' '"\n#"'"#,
            r#"JSON.STRAPPEND k $.s '"?"'"#,
        ],
    ),
    (
        &[
            "TS.CREATE k CHUNK_SIZE 48 LABELS a b",
            "TS.CREATE d",
            "TS.CREATERULE k d AGGREGATION twa 7",
        ],
        &["TS.ADD k #000 ?", "TS.ADD k ?1 0.? ON_DUPLICATE LAST"],
    ),
    (&["TS.CREATE k CHUNK_SIZE 48 UNCOMPRESSED"], &["TS.ADD k #0 ?", "TS.DEL k ? ?"]),
    (&["BF.RESERVE k 0.01 10"], &["BF.MADD k ? a#"]),
    (&["CF.RESERVE k 16"], &["CF.INSERT k ITEMS ? a#", "CF.DEL k a#", "CF.ADD k b#"]),
    (&["CMS.INITBYDIM k 30 3"], &["CMS.INCRBY k ? #"]),
    (&["TOPK.RESERVE k 9 6 3 0.9", "TOPK.ADD k ''"], &["TOPK.INCRBY k ? #"]),
    (&["TDIGEST.CREATE k"], &["TDIGEST.ADD k ?"]),
    (
        &["VADD k VALUES 3 1 2 3 first M 4"],
        &[
            "VADD k VALUES 3 ? -? ? e# M 4",
            r#"VADD k VALUES 3 -? ? ? f? M 4 SETATTR '{"a":#}'"#,
            "VADD k VALUES 3 ? ? -? gone M 4",
            "VREM k e#",
        ],
    ),
    (&[], &["VADD k REDUCE 2 VALUES 3 ? -? ? e# NOQUANT M 100"]),
    (
        &["XGROUP CREATE k g 0 MKSTREAM", "XGROUP CREATE k h 0", "XGROUP CREATE k unused $"],
        &[
            "XADD k #-1 f ?",
            "XADD k #-2 g ?",
            "XREADGROUP GROUP g c? COUNT 1 STREAMS k >",
            "XREADGROUP GROUP h c STREAMS k >",
            "XDEL k #-2",
        ],
    ),
    (
        &["XGROUP CREATE k g 0 MKSTREAM"],
        &[
            "XADD k IDMP p? i# * f ?",
            "XREADGROUP GROUP g c STREAMS k >",
            "XNACK k g FAIL IDS 1 1700000000000-?",
            "XNACK k g FAIL IDS 1 1700000000000-1",
        ],
    ),
];

fn node() -> Node {
    let mut node = Node::new(1, NOW);
    node.settings.limits.stream_node_max_entries = 3;
    node
}

/// One value for each row of [`VALUES`], and a Bloom filter from Valkey.
fn values(rounds: usize, numbers: &[u16]) -> Vec<Value> {
    let mut source = node();
    let mut numbers = numbers.iter().cycle();
    let mut values = Vec::new();
    for (setup, repeated) in VALUES {
        source.flush();
        let repeated = (1..=rounds).flat_map(|round| repeated.iter().map(move |it| (round, it)));
        for (round, line) in setup.iter().map(|line| (0, line)).chain(repeated) {
            let mut line = line.replace('#', &round.to_string());
            while line.contains('?') {
                line = line.replacen('?', &numbers.next().unwrap().to_string(), 1);
            }
            let reply = source.run(&line);
            assert!(!reply.starts_with("(error)"), "{line}: {reply}");
        }
        values.push(source.value(b"k").unwrap());
    }
    let rules = ValkeyRules { seed: [7; 32], tightening: 0.5 };
    let mut filter = Bloom::like_valkey(10, 0.01, Some(2), rules).unwrap();
    (0..rounds).for_each(|round| _ = filter.add(&round.to_le_bytes()));
    values.push(Value::Sketch(Box::new(filter.into())));
    values
}

fn commands(value: &Value, piece_bytes: usize) -> Vec<Vec<Vec<u8>>> {
    let mut commands = Vec::new();
    let Ok(()) = split::<Infallible>(b"k", &value.as_ref(), piece_bytes, &mut |words| {
        commands.push(words.iter().map(|word| word.to_vec()).collect());
        Ok(())
    });
    commands
}

fn run(node: &mut Node, words: &[impl AsRef<[u8]>]) -> String {
    node.run_args(OwnedArgs::from_iter(words.iter().map(AsRef::as_ref)).as_args())
}

fn payload(node: &Node) -> Option<Vec<u8>> {
    node.value(b"k").map(|value| dump(&value.as_ref(), false))
}

fn store(node: &mut Node, payload: &[u8]) {
    assert_eq!(run(node, &[b"RESTORE", &b"k"[..], b"0", payload, b"REPLACE"]), "OK");
}

/// Checks that the pieces give the same value as one `RESTORE`, also across snapshots.
fn check_copy(value: &Value, piece_bytes: usize, [whole, target, reloaded]: &mut [Node; 3]) {
    let kind = value.as_ref().kind();
    let expected = dump(&value.as_ref(), false);
    store(whole, &expected);
    target.flush();
    target.run("SET k old PX 5000");
    for command in commands(value, piece_bytes) {
        for node in [&mut *target, &mut *reloaded] {
            let reply = run(node, &command);
            assert!(reply == "OK" || reply == "1", "{kind:?}: {reply}");
        }
        let saved = payload(reloaded).unwrap();
        store(reloaded, &saved);
    }
    for node in [&*target, &*reloaded] {
        assert_eq!(node.digest(node.now), whole.digest(whole.now), "{kind:?}");
        // The payloads of these depend on their layout in memory.
        if !matches!(kind, Kind::List | Kind::Hash | Kind::Set | Kind::ZSet) {
            assert!(payload(node).unwrap() == expected, "{kind:?} has another payload");
        }
    }
    target.replicate_to(reloaded);
    reloaded.now = target.now;
    assert_eq!(reloaded.digest(target.now), target.digest(target.now), "{kind:?} on a replica");
    if kind == Kind::VectorSet {
        let insert = "VADD k VALUES 3 5 6 7 later";
        assert_eq!(target.run(insert), whole.run(insert));
        assert!(payload(target) == payload(whole), "an insert gives another graph");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn pieces_rebuild_every_type(
        rounds in 1..40usize,
        numbers in prop::collection::vec(100..1000u16, 97),
        piece_bytes in 1..200usize,
    ) {
        let mut nodes = [node(), node(), node()];
        for value in values(rounds, &numbers) {
            check_copy(&value, piece_bytes, &mut nodes);
        }
    }
}

fn fixed_values(rounds: usize) -> Vec<Value> {
    values(rounds, &Vec::from_iter((0..97).map(|n| 100 + n * 211 % 900)))
}

#[test]
fn no_command_grows_with_the_value() {
    for value in fixed_values(150) {
        let largest = commands(&value, 64).iter().map(|words| words.concat().len()).max();
        let name = value.as_ref().type_name();
        assert!(largest.unwrap() < 1000 || name == "TDIS-TYPE", "{name} has {largest:?} bytes");
    }
}

#[test]
fn a_document_that_is_stored_in_chunks_is_rebuilt() {
    let members = Vec::from_iter((0..3000).map(|n| format!(r#""m{n}":[{n},"text"]"#))).join(",");
    let numbers = Vec::from_iter((0..9000).map(|n| n.to_string())).join(",");
    let text = format!(r#"{{"a":[0,{{{members}}},[{numbers}]],{members}}}"#);
    let value = Value::Json(slotward_json::Document::parse(&text).unwrap());
    let mut nodes = [node(), node(), node()];
    check_copy(&value, 8 << 10, &mut nodes);
    assert_eq!(nodes[1].run("JSON.GET k $.a[1].m2999[0]"), "[2999]");
}

#[test]
fn splitting_stops_at_the_first_error() {
    for value in fixed_values(10) {
        for accepted in 0..commands(&value, 64).len() {
            let mut calls = 0;
            let result = split(b"k", &value.as_ref(), 64, &mut |_| {
                calls += 1;
                if calls > accepted { Err(()) } else { Ok(()) }
            });
            assert_eq!((result, calls), (Err(()), accepted + 1));
        }
    }
}

#[test]
fn a_key_that_is_lost_between_pieces_does_not_return_in_part() {
    let mut target = node();
    for value in fixed_values(10) {
        for command in &commands(&value, 16)[1..] {
            assert_eq!(run(&mut target, command), "0");
        }
        assert_eq!(target.run("EXISTS k"), "0");
    }
}

#[test]
fn a_damaged_piece_changes_nothing_or_leaves_a_valid_value() {
    const FOOTER_BYTES: usize = 10;
    let mut target = node();
    target.settings.memory_limit = crate::SizeLimit::for_memory(1 << 20, None);
    for value in fixed_values(3) {
        let commands = commands(&value, 40);
        for command in &commands {
            let before = payload(&target);
            let piece = &command[2];
            let is_piece = command[0] == b"RESTORE-PIECE";
            for at in (0..piece.len().saturating_sub(FOOTER_BYTES)).filter(|_| is_piece) {
                let mut damaged = command.clone();
                damaged[2][at] ^= 1 << (at % 7);
                assert!(run(&mut target, &damaged).starts_with("(error)"), "the checksum differs");
                // A checksum of zero is not verified.
                damaged[2][piece.len() - 8..].fill(0);
                let mut truncated = damaged.clone();
                truncated[2].drain(at..piece.len() - FOOTER_BYTES);
                assert!(run(&mut target, &truncated).starts_with("(error)"), "it is truncated");
                if run(&mut target, &damaged).starts_with("(error)") {
                    assert!(payload(&target) == before, "a refused piece has changed the value");
                    continue;
                }
                let saved = payload(&target).unwrap();
                restore(&saved, &EncodingLimits::default(), ReadLimits::default()).unwrap();
                store(&mut target, before.as_ref().unwrap());
            }
            assert!(!run(&mut target, command).starts_with("(error)"));
            // Both sides of the comparison must have been loaded.
            let saved = payload(&target).unwrap();
            store(&mut target, &saved);
        }
    }
}
