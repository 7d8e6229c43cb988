//! Compares replies with those of Redis Stack 7.4.

use slotward_resp::Protocol;

use crate::testing::{Node, assert_propagation};

const DOCUMENT: &str = r#"{"a":1,"f":1.5,"b":[1,2,{"a":2.5,"s":"foo"},"x",[5,6,7],null,true],"s":"foo","o":{"a":"q","b":{"a":7}},"t":true,"e":[],"u":18446744073709551615}"#;

fn node(protocol: Protocol) -> Node {
    let mut node = Node::new(1, 1_700_000_000_000);
    node.protocol = protocol;
    node.run(&format!("JSON.SET d $ '{DOCUMENT}'"));
    node.run("SET str x");
    node
}

/// Returns the reply with quotes unescaped.
fn reply_to(node: &mut Node, command: &str) -> String {
    node.run(command).replace("\\\"", "\"")
}

fn check(protocol: Protocol, table: &[(&str, &str)]) {
    for (command, want) in table {
        // Use a fresh node so that cases are independent.
        assert_eq!(reply_to(&mut node(protocol), command), *want, "{command}");
    }
}

const NO_KEY: &str = "(error) ERR could not perform this operation on a key that doesn't exist";
const WRONG_TYPE: &str = "(error) Existing key has wrong Redis type";

#[test]
fn missing_or_wrong_type_key() {
    check(
        Protocol::Resp2,
        &[
            ("JSON.GET no", "(nil)"),
            ("JSON.TYPE no $", "(nil)"),
            ("JSON.STRLEN no", "(nil)"),
            ("JSON.STRLEN no $", NO_KEY),
            ("JSON.ARRLEN no $.a", NO_KEY),
            ("JSON.OBJLEN no o", "(nil)"),
            ("JSON.OBJLEN no $", "(error) ERR Path '$' does not exist or not an object"),
            ("JSON.OBJKEYS no $", NO_KEY),
            ("JSON.RESP no $", "(nil)"),
            ("JSON.ARRINDEX no b 1", "(error) ERR Path 'b' does not exist"),
            ("JSON.DEL no $.a", "0"),
            ("JSON.CLEAR no", NO_KEY),
            ("JSON.TOGGLE no t", NO_KEY),
            ("JSON.NUMINCRBY no a 1", NO_KEY),
            ("JSON.STRAPPEND no '\"x\"'", NO_KEY),
            ("JSON.ARRAPPEND no $.b 1", NO_KEY),
            ("JSON.ARRPOP no", NO_KEY),
            ("JSON.SET no $.a 1 XX", "(nil)"),
            ("JSON.SET no $.a 1 NX", "(error) ERR new objects must be created at the root"),
            ("JSON.GET str", WRONG_TYPE),
            ("JSON.SET str $ {bad", WRONG_TYPE),
            ("JSON.MSET d $ 1 str $ 1", WRONG_TYPE),
            ("JSON.DEL str", WRONG_TYPE),
            ("JSON.MGET d str no a", "1) 1\n2) (nil)\n3) (nil)"),
            ("GET d", "(error) WRONGTYPE Operation against a key holding the wrong kind of value"),
        ],
    );
}

#[test]
fn format_requires_resp3_and_applies_to_arrpop() {
    const NEEDS_RESP3: &str = "(error) ERR FORMAT argument is not supported on RESP2";
    const UNKNOWN: &str = "(error) ERR wrong reply format";
    check(
        Protocol::Resp2,
        &[
            ("JSON.GET d FORMAT EXPAND $.a", NEEDS_RESP3),
            ("JSON.GET d $.a FORMAT EXPAND", "[1]"),
            (
                "JSON.GET d $.a FORMAT",
                "(error) ERR wrong number of arguments for 'json.get' command",
            ),
            ("JSON.GET d $.a FORMAT X", UNKNOWN),
            ("JSON.ARRPOP d FORMAT STRINGS $.b", NEEDS_RESP3),
            ("JSON.ARRPOP d FORMAT $.b", UNKNOWN),
            ("JSON.ARRPOP d FORMAT", "(error) ERR Path '$.FORMAT' does not exist or not an array"),
        ],
    );
    check(
        Protocol::Resp3,
        &[
            ("JSON.ARRPOP d FORMAT STRINGS $.b 4", "1) [5,6,7]"),
            ("JSON.ARRPOP d FORMAT EXPAND1 $.b 4", "1) [5,6,7]"),
            ("JSON.ARRPOP d FORMAT EXPAND $.b 4", "1) 1) 5\n   2) 6\n   3) 7"),
            ("JSON.ARRPOP d FORMAT STRINGS b 0", "1"),
            (
                "JSON.ARRPOP d FORMAT EXPAND b",
                "(error) Legacy paths are supported only with FORMAT STRINGS",
            ),
        ],
    );
    let mut master = node(Protocol::Resp3);
    master.run("JSON.ARRPOP d FORMAT EXPAND $.b 0");
    assert_eq!(master.replica().digest(master.now), master.digest(master.now));
    assert!(master.run("JSON.GET d $.b").starts_with("[[2,"));
}

#[test]
fn errors_match_redisjson() {
    let path = "(error) Error occurred on position 4, \"$.a[ <<<<----\", expected one of the following: \
                '<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'.";
    check(
        Protocol::Resp2,
        &[
            ("JSON.SET d $.a[ 1", path),
            ("JSON.GET d a[", path),
            ("JSON.SET d $.a {bad", "(error) key must be a string at line 1 column 2"),
            ("JSON.SET d $.a 1 NX XX", "(error) ERR syntax error"),
            ("JSON.SET d $.a 1 FPHA FP8", "(error) ERR syntax error"),
            ("JSON.SET d $.a \"\\xff\"", "(error) Couldn't parse as UTF-8 string"),
            (
                "JSON.MSET d $ 1 d $",
                "(error) ERR wrong number of arguments for 'json.mset' command",
            ),
            ("JSON.GET d a nope", "(error) ERR Path 'nope' does not exist"),
            ("JSON.GET d SPACE", "(error) ERR wrong number of arguments for 'json.get' command"),
            ("JSON.GET d FORMAT EXPAND", "(error) ERR FORMAT argument is not supported on RESP2"),
            ("JSON.NUMINCRBY d a x", "(error) ERR expected value at line 1 column 1"),
            ("JSON.NUMINCRBY d a '\"x\"'", "(error) bad input number"),
            (
                "JSON.NUMINCRBY d s 1",
                "(error) ERR Path '$.s' does not exist or does not contains a number",
            ),
            ("JSON.STRAPPEND d a '\"x\"'", "(error) ERR Path '$.a' does not exist or not a string"),
            ("JSON.TOGGLE d a", "(error) ERR Path '$.a' does not exist or not a bool"),
            ("JSON.ARRPOP d a", "(error) ERR Path '$.a' does not exist or not an array"),
            ("JSON.ARRLEN d", "(error) ERR Path '.' does not exist or not an array"),
            ("JSON.ARRTRIM d b x 1", "(error) Couldn't parse as integer"),
            ("JSON.ARRINSERT d $.b 9 1", "(error) ERR index out of bounds"),
            (
                "JSON.ARRINDEX d a 1",
                "(error) WRONGTYPE wrong type of path value - expected array but found integer",
            ),
        ],
    );
}

#[test]
fn legacy_path_updates_all_matches_but_returns_one() {
    let mut node = node(Protocol::Resp2);
    for (command, want) in [
        ("JSON.GET d ..a", "1"),
        ("JSON.NUMINCRBY d ..a 1", "8"),
        ("JSON.NUMINCRBY d $..a 1", "[3,4.5,null,9]"),
        ("JSON.STRAPPEND d ..s '\"bar\"'", "6"),
        ("JSON.GET d $..s", "[\"foobar\",\"foobar\"]"),
        ("JSON.ARRPOP d $.b 0", "1) 1"),
        ("JSON.SET d ..a 5", "OK"),
        ("JSON.GET d $..a", "[5,5,5,5]"),
    ] {
        assert_eq!(reply_to(&mut node, command), want, "{command}");
    }
}

#[test]
fn resp3_replies_use_native_types() {
    check(
        Protocol::Resp3,
        &[
            ("JSON.TYPE d a", "1) integer"),
            ("JSON.TYPE d $.a", "1) 1) integer"),
            ("JSON.TYPE no", "1) (nil)"),
            ("JSON.NUMINCRBY d a 1", "1) 2"),
            ("JSON.NUMINCRBY d s 1", "1) (nil)"),
            ("JSON.NUMINCRBY d nope x", "(empty array)"),
            ("JSON.GET d a", "1"),
            ("JSON.GET d FORMAT EXPAND .a $.nope", "1) 1) 1\n2) (empty array)"),
            ("JSON.GET d FORMAT EXPAND1 $.e .s", "1) 1) []\n2) 1) \"foo\""),
            ("JSON.GET d FORMAT BSON", "(error) ERR wrong reply format"),
        ],
    );
}

#[test]
fn get_honors_formatting_options() {
    check(
        Protocol::Resp2,
        &[
            ("JSON.GET d INDENT . NEWLINE n SPACE s .o", r#"{n."a":s"q",n."b":s{n.."a":s7n.}n}"#),
            ("JSON.GET d INDENT . NEWLINE n SPACE s $.a", "[n.1n]"),
            ("JSON.GET d $.nope INDENT . NEWLINE n", "[]"),
            (
                "JSON.GET d INDENT . NEWLINE n SPACE s $.a $.no",
                r#"{n."$.a":s[n..1n.],n."$.no":s[]n}"#,
            ),
            ("JSON.GET d a s a", r#"{"a":1,"s":"foo"}"#),
            ("JSON.GET d $.a s", r#"{"$.a":[1],"s":["foo"]}"#),
        ],
    );
}

#[test]
fn commands_are_atomic() {
    for (why, command) in [
        ("a later key", "JSON.MSET d $.a 5 no $.a 1"),
        ("a later path", "JSON.MSET d $.a 5 d $..new 1"),
        ("a later value", "JSON.MSET d $.a 5 d $ {"),
        ("one number of several", "JSON.NUMMULTBY d $..* 1e308"),
        ("one array of several", "JSON.ARRINSERT d $..* 2 0"),
    ] {
        let mut node = node(Protocol::Resp2);
        assert!(node.run(command).starts_with("(error)"), "{why}");
        assert_eq!(reply_to(&mut node, "JSON.GET d"), DOCUMENT, "{why}");
    }
}

#[test]
fn merge_matches_redis() {
    let mut node = node(Protocol::Resp2);
    for (command, want) in [
        ("JSON.MERGE n $ '{\"a\":null,\"b\":{\"c\":null}}'", r#"{"a":null,"b":{"c":null}}"#),
        ("JSON.MERGE n $.new '{\"a\":null}'", r#"{"a":null,"b":{"c":null},"new":{"a":null}}"#),
        ("JSON.MERGE n $.b null", r#"{"a":null,"b":null,"new":{"a":null}}"#),
        ("JSON.MERGE n $ '{\"b\":null}'", r#"{"a":null,"new":{"a":null}}"#),
    ] {
        assert_eq!(reply_to(&mut node, command), "OK");
        assert_eq!(reply_to(&mut node, "JSON.GET n"), want, "{command}");
    }
}

#[test]
fn updates_keep_the_ttl_and_deleting_the_root_deletes_the_key() {
    let mut node = node(Protocol::Resp2);
    node.run("PEXPIRE d 5000");
    for command in ["JSON.SET d $ 5", "JSON.MERGE d $ 6", "JSON.MSET d $ 7"] {
        assert_eq!(reply_to(&mut node, command), "OK");
        assert_eq!(reply_to(&mut node, "PTTL d"), "5000", "{command}");
    }
    assert_eq!(reply_to(&mut node, "JSON.DEL d $[?(@==7)]"), "0", "a filter finds members only");
    assert_eq!(reply_to(&mut node, "JSON.DEL d ."), "1");
    assert_eq!(reply_to(&mut node, "EXISTS d"), "0");
}

#[test]
fn only_changes_emit_events() {
    let mut node = node(Protocol::Resp2);
    node.events.clear();
    for command in [
        "JSON.SET d $.a 2",
        "JSON.SET d $.a 2 NX",
        "JSON.MSET d $.a 5 d $.q.x 1 e $ 1",
        "JSON.NUMINCRBY d $.s 1",
        "JSON.NUMPOWBY d a 1",
        "JSON.CLEAR d $.e",
        "JSON.ARRPOP d $.e",
        "JSON.FORGET d $.e",
        "JSON.DEL e",
    ] {
        node.run(command);
    }
    let names: Vec<_> = node.events.iter().map(|event| event.name).collect();
    let want = ["json.set", "json.mset", "json.mset", "json.numpowby", "json.del", "json.del"];
    assert_eq!(names, want);
}

#[test]
fn numpowby_propagates_its_result() {
    assert_propagation(
        "one number, then several",
        &["JSON.SET d $ [2,4.0]", "JSON.NUMPOWBY d [0] 3", "JSON.NUMPOWBY d $[*] 0.5"],
        &["JSON.SET d $ [2,4.0]", "JSON.SET d [0] 8", "JSON.SET d $ [2.8284271247461903,2.0]"],
    );
}

#[test]
fn text_size_is_limited() {
    let mut node = node(Protocol::Resp2);
    node.run("JSON.SET d $ '{\"a\":[false,false,false]}'");
    node.settings.string_bytes_max = 30;
    let too_long = "(error) ERR the text of the document would be longer than 30 bytes";
    assert_eq!(reply_to(&mut node, "JSON.ARRAPPEND d $.a false"), too_long);
    assert_eq!(reply_to(&mut node, "JSON.SET e $ [1e9,1e9,1e9]"), too_long);
    let reply = "(error) ERR reply exceeds maximum allowed size (proto-max-bulk-len)";
    assert_eq!(reply_to(&mut node, "JSON.GET d '$[\"a\",\"a\"]'"), reply);
    assert_eq!(reply_to(&mut node, "JSON.GET d"), "{\"a\":[false,false,false]}");
}
