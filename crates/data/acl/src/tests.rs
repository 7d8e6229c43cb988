//! Unit and property tests of ACL rules.

use proptest::prelude::*;
use slotward_commands::{
    AccessScope, Arity, Channels, Command, CommandLookup, Databases, Flags, Group, Registry, Run,
};
use slotward_resp::OwnedArgs;
use slotward_types::UnixMillis;

use crate::{AclRequest, Context, Defaults, Denied, Event, Log, User, Users, merge_selector_args};

const NODE: Command =
    Command { arity: Arity::AtLeast(1), run: Run::Node, group: Group::Server, ..Command::BLANK };

/// A registry with stubs of some server commands.
static ROWS: &[Command] = &[
    Command {
        name: "config",
        run: Run::Container,
        subcommands: &[
            Command { name: "get", flags: Flags::ADMIN, ..NODE },
            Command { name: "set", flags: Flags::ADMIN, ..NODE },
        ],
        ..NODE
    },
    Command {
        name: "client",
        run: Run::Container,
        group: Group::Connection,
        subcommands: &[
            Command { name: "id", group: Group::Connection, ..NODE },
            Command { name: "list", group: Group::Connection, flags: Flags::ADMIN, ..NODE },
        ],
        ..NODE
    },
    Command { name: "debug", flags: Flags::ADMIN, ..NODE },
    Command { name: "auth", flags: Flags::NO_AUTH.union(Flags::FAST), ..NODE },
    Command { name: "select", scope: AccessScope::databases(Databases::At(&[1])), ..NODE },
    Command { name: "flushall", scope: AccessScope::databases(Databases::All), ..NODE },
    Command { name: "publish", scope: AccessScope::channels(Channels::At(1)), ..NODE },
    Command { name: "subscribe", scope: AccessScope::channels(Channels::From(1)), ..NODE },
    Command { name: "psubscribe", scope: AccessScope::channels(Channels::Patterns(1)), ..NODE },
];

fn registry() -> Registry {
    Registry::new(ROWS)
}

fn user(registry: &Registry, rules: &str) -> User {
    let words = rules.split(' ').map(str::as_bytes);
    let defaults = Defaults::default();
    User::new(registry, defaults).with_rules(registry, defaults, words).expect(rules)
}

fn check(registry: &Registry, user: &User, command: &str) -> Result<(), Denied> {
    let args: OwnedArgs = command.split(' ').map(str::as_bytes).collect();
    let argv = args.as_args();
    let CommandLookup::Command(id) = registry.find(argv) else {
        panic!("{command}: no such command")
    };
    let request = AclRequest { registry, id, argv, db: 0, databases: 16 };
    let result =
        user.denied_option(&request).map_or_else(|| user.check(&request), |_| Err(Denied::Key(99)));
    let sure = user.fast_path(registry).allows(id, argv);
    assert!(!sure || result.is_ok(), "{command}: expected to be allowed, got {result:?}");
    result
}

#[test]
fn rules_grant_and_deny_access() {
    use Denied::{Channel, Command, Database, Key};
    let registry = registry();
    for (rules, command, want) in [
        ("", "get k", Err(Command)),
        ("", "auth x", Ok(())),
        ("+get", "get k", Err(Key(1))),
        ("+get ~a*", "get ab", Ok(())),
        ("+get ~a*", "get b", Err(Key(1))),
        ("+GET allkeys", "get b", Ok(())),
        ("+@string ~*", "get b", Ok(())),
        ("+@all -@string ~*", "get b", Err(Command)),
        ("+@all -@string +get ~*", "get b", Ok(())),
        ("+@all %R~r* %W~w*", "get r", Ok(())),
        ("+@all %R~r* %W~w*", "set r 1", Err(Key(1))),
        ("+@all %R~r* %W~w*", "set w 1", Ok(())),
        ("+@all %R~r* %W~w*", "set w 1 get", Err(Key(1))),
        ("+@all %R~r* %W~w*", "bitfield r get u4 0", Ok(())),
        ("+@all %R~r* %W~w*", "bitfield r set u4 0 1", Err(Key(1))),
        ("+@all %R~r* %W~w*", "copy r w", Ok(())),
        ("+@all %R~r* %W~w*", "copy w r", Err(Key(1))),
        ("+@all %R~r* %W~w*", "strlen w", Ok(())),
        ("+@all %R~r* %W~w*", "strlen x", Err(Key(1))),
        ("+@all %R~x %W~x", "incr x", Ok(())),
        ("+@all (%R~r*) ~r", "get r2", Err(Key(1))),
        ("+mget ~key (+mget ~key ~other)", "mget other none", Err(Key(2))),
        ("+client|id", "client id", Ok(())),
        ("+client|id", "client list", Err(Command)),
        ("+client -client|list", "client id", Ok(())),
        ("+client -client|list", "client list", Err(Command)),
        ("+select|1", "select 1", Ok(())),
        ("+select|1", "select 2", Err(Command)),
        ("+select|1 -select", "select 1", Err(Command)),
        ("+debug|sleep", "debug SLEEP 0", Ok(())),
        ("+publish &a", "publish a m", Ok(())),
        ("+publish &a", "publish b m", Err(Channel(1))),
        ("+@all &a* &b", "subscribe a1 b c", Err(Channel(3))),
        ("+@all &a*", "psubscribe a*", Ok(())),
        ("+@all &a*", "psubscribe a1*", Err(Channel(1))),
        ("+@all ~* db=0,2", "get k", Ok(())),
        ("+@all ~* db=1,2", "get k", Err(Database(0))),
        ("+@all ~* db=1,2", "select 2", Ok(())),
        ("+@all ~* db=0,2", "select 1", Err(Database(1))),
        ("+@all ~* db=0,2", "move k 1", Err(Database(1))),
        ("+@all ~* db=0,2", "copy a b db 2", Ok(())),
        ("+@all ~* db=0,2", "copy a b replace db 3", Err(Database(3))),
        ("+@all ~* db=0,2", "flushall", Err(Database(1))),
        ("+@all ~* db=0,2 alldbs", "flushall", Ok(())),
        ("+@all ~* resetdbs", "get k", Err(Database(0))),
        ("+sort ~l", "sort l", Ok(())),
        ("+sort ~l", "sort l by nosort", Ok(())),
        ("+sort ~l", "sort l by w*", Err(Key(99))),
        ("+sort ~l %W~*", "sort l get w*", Err(Key(99))),
        ("+sort ~l %R~*", "sort l get w* by w*", Ok(())),
        ("+sort ~l", "sort l store m", Err(Key(3))),
    ] {
        let user = user(&registry, rules);
        assert_eq!(check(&registry, &user, command), want, "{rules}: {command}");
        assert!(!user.is_unlimited(), "{rules}");
    }
}

#[test]
fn common_commands_take_the_fast_path() {
    let registry = registry();
    for (rules, command, want) in [
        ("+@all -debug ~a* ~b", "get a1", true),
        ("+@all -debug ~a* ~b", "set b 1 get", true),
        ("+@all %R~a*", "get a1", true),
        ("+@all %R~a*", "strlen a1", true),
        ("+@all -debug ~*", "mget a b", true),
        ("+@all ~a*", "client id", true),
        ("", "auth x", true),
        ("+@all ~a*", "mget a1 a2", true),
        ("+@all ~a*", "mget a1 b2", false),
        ("+@all ~a*", "mset a1 b2 a2 b3", true),
        ("+@all ~a*", "mset a1 b2 b2 b3", false),
        ("+get ~a* (+set ~b*)", "get a1", false),
        ("+@all ~a* db=0", "get a1", false),
        ("+@all ~a*", "publish c m", false),
        ("+select|0", "select 0", false),
    ] {
        let args: OwnedArgs = command.split(' ').map(str::as_bytes).collect();
        let argv = args.as_args();
        let CommandLookup::Command(id) = registry.find(argv) else {
            panic!("{command}: no such command")
        };
        let shortcuts = user(&registry, rules).fast_path(&registry);
        assert_eq!(shortcuts.allows(id, argv), want, "{rules}: {command}");
    }
}

#[test]
fn descriptions_match_redis() {
    let registry = registry();
    let hash = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    for (rules, want) in [
        ("", "off sanitize-payload resetchannels -@all"),
        ("on >x", &format!("on sanitize-payload #{hash} resetchannels -@all")),
        ("on >x nopass +@all ~* &*", "on nopass sanitize-payload ~* &* +@all"),
        ("%R~a %W~b %RW~c %W~a", "off sanitize-payload ~a %W~b ~c resetchannels -@all"),
        (
            "+@all -@hash -@slow +hget",
            "off sanitize-payload resetchannels +@all -@hash -@slow +hget",
        ),
        (
            "+@all -@hash -@slow +hget -@hash",
            "off sanitize-payload resetchannels +@all -@slow +hget -@hash",
        ),
        (
            "+client|list +client|list +config|get +config +client|id -client",
            "off sanitize-payload resetchannels -@all +config -client",
        ),
        ("+select|0 +SELECT|0", "off sanitize-payload resetchannels -@all +select|0"),
        (
            "~a &c +get (~b* db=3,1 +set)",
            "off sanitize-payload ~a resetchannels &c -@all +get (~b* resetchannels db=1,3 -@all +set)",
        ),
        ("resetdbs (+get) clearselectors", "off sanitize-payload resetchannels resetdbs -@all"),
        ("on >x +get ~a reset", "off sanitize-payload resetchannels -@all"),
    ] {
        let described = user(&registry, rules).describe();
        assert_eq!(String::from_utf8_lossy(&described), want, "{rules}");
    }
}

#[test]
fn errors_name_the_invalid_rule() {
    let registry = registry();
    for (rules, want) in [
        ("what", "Syntax error"),
        ("+none", "Unknown command or category name in ACL"),
        ("+@none", "Unknown command"),
        ("+config|none", "Unknown command"),
        ("-select|1", "Unknown command"),
        ("+get|a|b", "Unknown command"),
        ("+config|get|port", "Allowing first-arg of a subcommand"),
        ("+select|", "Syntax error"),
        ("~* ~a", "Try 'resetkeys'"),
        ("&* &a", "Try 'resetchannels'"),
        ("%~a", "Syntax error"),
        ("%RR~a", "Syntax error"),
        ("%Ra", "Syntax error"),
        ("<x", "does not exist"),
        ("#12", "exactly 64 characters"),
        ("db=", "Syntax error"),
        ("db=1,,2", "Syntax error"),
        ("db=-1", "out of range"),
        ("(+get", "Unmatched parenthesis in acl selector starting at '(+get'"),
        ("(+get (+set )", "modifier '(+get (+set )': Syntax error"),
        (")", "Syntax error"),
        ("(on)", "Syntax error"),
    ] {
        let new = User::new(&registry, Defaults::default());
        let words = rules.split(' ').map(str::as_bytes);
        let error = new.with_rules(&registry, Defaults::default(), words).unwrap_err().to_string();
        assert!(error.contains(want), "{rules}: {error}");
    }
}

#[test]
fn passwords_authenticate() {
    let registry = registry();
    let one = user(&registry, "on >a >b <a");
    assert!(
        one.accepts_password(b"b") && !one.accepts_password(b"a") && !one.accepts_password(b"")
    );
    assert!(!user(&registry, ">a").accepts_password(b"a"), "the user is disabled");
    assert!(user(&registry, "on nopass").accepts_password(b"anything"));
    assert!(!user(&registry, "on nopass resetpass").accepts_password(b""));
}

#[test]
fn acl_files_are_parsed() {
    let registry = registry();
    let default = User::unlimited(&registry);
    let read = |text: &str| {
        Users::parse(&registry, Defaults::default(), default.clone(), text.as_bytes(), "u.acl")
    };
    let text = "# who\nuser bob on nopass ~a resetchannels -@all +get\n\n  # what\n user  eve  on ( ~b  +set ) \r\n";
    let users = read(text).unwrap();
    assert_eq!(users.iter().len(), 3, "and the default user");
    assert_eq!(read(std::str::from_utf8(&users.to_acl_file()).unwrap()).unwrap(), users);
    let newer = "user bob on nopass ~a +get +unheard\nuser eve on nopass +get what\n";
    let (known, left_out) = Users::parse_lenient(&registry, default.clone(), newer.as_bytes());
    assert_eq!((known.iter().len(), left_out), (3, 1));
    assert_eq!(known.get(b"bob"), Some(&user(&registry, "on nopass ~a +get")));
    assert_eq!(known.get(b"eve"), Some(&user(&registry, "")));
    for (text, want) in [
        ("user a on\nuser a off", "Duplicate user 'a' found on line 2"),
        ("# comment\nbob on", "u.acl:2 should start with user keyword"),
        ("user", "should start with user keyword"),
        ("user a +none\nuser b what", "u.acl:2: Error in"),
    ] {
        assert!(read(text).unwrap_err().contains(want), "{text}");
    }
}

#[test]
fn identical_denials_are_grouped() {
    let mut log = Log::default();
    let event = |object: &str| Event {
        reason: "key",
        context: Context::TopLevel,
        object: object.as_bytes().into(),
        user: (*b"bob").into(),
    };
    for (now, object) in [(0, "a"), (10, "b"), (20, "a"), (90_000, "a")] {
        log.record(UnixMillis(now), event(object), String::new(), 3);
    }
    let seen: Vec<_> =
        log.entries().map(|entry| (entry.id, entry.count, entry.created_at.0)).collect();
    assert_eq!(seen, [(2, 1, 90_000), (0, 2, 0), (1, 1, 10)]);
    log.record(UnixMillis(90_001), event("c"), String::new(), 3);
    assert_eq!(log.entries().len(), 3);
}

/// Generates mostly valid rules.
fn any_rule() -> impl Strategy<Value = String> {
    let plain = prop::sample::select(vec![
        "on",
        "off",
        "nopass",
        "resetpass",
        ">pw",
        "<pw",
        "allkeys",
        "resetkeys",
        "~*",
        "~a*",
        "%R~b",
        "%W~b",
        "%RW~c)",
        "allchannels",
        "resetchannels",
        "&x",
        "&y*",
        "+@all",
        "-@all",
        "+get",
        "-get",
        "+@read",
        "-@read",
        "+@slow",
        "-@fast",
        "+client",
        "+client|id",
        "-client|id",
        "+select|0",
        "+select|1",
        "-select",
        "+debug|a",
        "alldbs",
        "resetdbs",
        "db=1",
        "db=3,2",
        "clearselectors",
        "reset",
        "skip-sanitize-payload",
        "sanitize-payload",
        "~",
        "&",
        "+config|get",
        "+",
    ]);
    let word = prop_oneof![9 => plain.prop_map(str::to_owned), 1 => "[-+~%&(]?[@a-z|()*=\"]{0,6}"];
    let group =
        prop::collection::vec(word.clone(), 0..5).prop_map(|all| format!("({})", all.join(" ")));
    prop_oneof![6 => word, 1 => group]
}

proptest! {
    /// Covers all commands; `check` compares the fast path with the full check.
    #[test]
    fn fast_path_agrees_with_full_check(
        rules in prop::collection::vec(any_rule(), 0..10),
        words in prop::collection::vec(
            prop::sample::select(vec!["a1", "b", "x", "1", "2", "get", "store", "keys", "streams"]),
            0..7,
        ),
    ) {
        let registry = registry();
        let defaults = Defaults::default();
        let mut user = User::new(&registry, defaults);
        for rule in &rules {
            // Some rules are invalid.
            let _refused = user.apply(&registry, defaults, rule.as_bytes());
        }
        for id in registry.ids() {
            let name = registry.full_name(id).replace('|', " ");
            let command = [&[name.as_str()], &words[..]].concat().join(" ");
            let args: OwnedArgs = command.split(' ').map(str::as_bytes).collect();
            let argv = args.as_args();
            // Other commands are rejected before the ACL check.
            if registry.find(argv) == CommandLookup::Command(id)
                && registry.command(id).arity.accepts(argv.len())
            {
                let _either = check(&registry, &user, &command);
            }
        }
    }

    #[test]
    fn description_round_trips(
        rules in prop::collection::vec(any_rule(), 0..20),
        all_channels in any::<bool>(),
    ) {
        let registry = registry();
        let defaults = Defaults { all_channels };
        let mut user = User::new(&registry, defaults);
        for rule in &rules {
            let before = user.clone();
            if user.apply(&registry, defaults, rule.as_bytes()).is_err() {
                prop_assert_eq!(&user, &before, "a rule that is refused changes nothing");
            }
        }
        let text = user.describe();
        let words = text.split(|byte| *byte == b' ');
        prop_assert!(merge_selector_args(words.clone()).is_ok());
        let again = User::new(&registry, defaults).with_rules(&registry, defaults, words);
        prop_assert_eq!(again.as_ref(), Ok(&user), "{}", String::from_utf8_lossy(&text));
        let line = user.to_acl_line(b"bob");
        let read = Users::parse(&registry, defaults, user.clone(), &line, "").unwrap();
        prop_assert_eq!(read.into_iter().next(), Some((b"bob".as_slice().into(), user)));
    }
}
