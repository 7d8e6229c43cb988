//! ACL rules must not cause a panic, and a user's description must parse back to the same user.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use slotward_acl::{AclRequest, Defaults, User, Users};
use slotward_commands::{CommandLookup, Registry};
use slotward_resp::OwnedArgs;

static REGISTRY: LazyLock<Registry> = LazyLock::new(|| Registry::new([]));

fuzz_target!(|bytes: &[u8]| {
    let defaults = Defaults { all_channels: bytes.len() % 2 == 1 };
    let new = || User::new(&REGISTRY, defaults);
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let mut user = new();
    for rule in lines.next().unwrap_or_default().split(|byte| *byte == b'\t') {
        // A rejected rule leaves the user unchanged, so continue with the next.
        let _refused = user.apply(&REGISTRY, defaults, rule);
    }
    let line = user.to_acl_line(b"name");
    let users = Users::parse(&REGISTRY, defaults, new(), &line, "").expect("it was just written");
    assert_eq!(users.get(b"name"), Some(&user), "{}", String::from_utf8_lossy(&line));
    assert_eq!(users.get(b"default"), Some(&new()));
    for command in lines.next().unwrap_or_default().split(|byte| *byte == b'\t') {
        let args: OwnedArgs = command.split(|byte| *byte == b' ').collect();
        let argv = args.as_args();
        if let CommandLookup::Command(id) = REGISTRY.find(argv) {
            let asked = AclRequest { registry: &REGISTRY, id, argv, db: 0, databases: 16 };
            let allowed = user.check(&asked).is_ok();
            assert!(allowed || !user.is_unlimited());
        }
    }
    // Arbitrary text.
    let _wrong = Users::parse(&REGISTRY, defaults, new(), bytes, "");
    Users::parse_lenient(&REGISTRY, new(), bytes);
});
