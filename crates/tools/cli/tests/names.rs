//! Tests the binary under each of its names. This file also makes `cargo test` build the binary.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

/// Runs the binary under another name.
fn run_as(name: &str, arguments: &[&str]) -> Output {
    let link = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    // The link may be left over from an earlier run.
    let _there = symlink(env!("CARGO_BIN_EXE_slotward"), &link);
    Command::new(link).args(arguments).output().expect("the binary is there")
}

#[test]
fn redis_names_select_the_redis_command_line() {
    for (name, arguments, code, wanted) in [
        ("slotward", &["--version"][..], 0, "slotward 0."),
        ("redis-server", &["--version"], 0, "Slotward server v="),
        ("valkey-server", &["--version"], 0, "Slotward server v="),
        ("redis-server", &["--no-such-setting", "1"], 1, "there is no option 'no-such-setting'"),
        ("redis-sentinel", &["--version"], 0, "Slotward sentinel v="),
    ] {
        let output = run_as(name, arguments);
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert_eq!(output.status.code(), Some(code), "{name} {arguments:?}: {printed}");
        assert!(printed.contains(wanted), "{name} {arguments:?}: {printed}");
    }
}

#[test]
fn packages_get_man_pages_and_completions_of_every_command() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("man");
    std::fs::create_dir_all(&directory).expect("a directory for the pages");
    let written = run_as("slotward", &["man-pages", directory.to_str().expect("a path in UTF-8")]);
    assert!(written.status.success(), "{written:?}");
    for name in ["slotward", "slotward-server", "slotward-cluster-form", "slotward-backup"] {
        let page = std::fs::read_to_string(directory.join(name).with_extension("1"));
        assert!(page.is_ok_and(|page| page.contains(".SH OPTIONS")), "{name}");
    }
    let missing = run_as("slotward", &["man-pages", "/no/such/directory"]);
    assert!(
        String::from_utf8_lossy(&missing.stderr).contains("/no/such/directory cannot be written")
    );
    for shell in ["bash", "zsh", "fish"] {
        let script = run_as("slotward", &["completions", shell]);
        assert!(String::from_utf8_lossy(&script.stdout).contains("rebalance"), "{shell}");
    }
}
