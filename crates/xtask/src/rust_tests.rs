//! Builds and tests the workspace. One build serves clippy, rustdoc, the unit tests and the process
//! tests, so all commands here select the same packages and features.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use crate::command::{cargo, output, run};
use crate::walk::root;

/// Every crate but the simulator, whose `plants` feature would otherwise reach the product.
const PRODUCT: &[&str] = &["--workspace", "--exclude", "slotward-sim"];

/// All targets, in two builds. The server is compiled once in each: without optimization for its own
/// unit tests, which takes a third of the time, and with it for the binary.
const TARGET_SETS: [&[&str]; 2] = [
    &["--lib", "--config", "profile.dev.package.slotward-server.opt-level=0"],
    &["--bins", "--test", "*", "--examples"],
];

/// Makes clippy deny warnings, as `cargo clippy -- -D warnings` would. Cargo must see this variable
/// too: it compares the value with the one that clippy saw, and would otherwise always rebuild.
const DENY_WARNINGS: (&str, &str) =
    ("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");

/// The variable from which proptest takes its seed.
const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

/// The seed of the property tests, unless the environment has one. A run that fails then fails
/// because of the change under test.
pub(crate) fn fixed_seed() -> Result<u64, String> {
    let Ok(seed) = env::var(SEED_VARIABLE) else { return Ok(1) };
    seed.parse().map_err(|error| format!("{SEED_VARIABLE}={seed}: {error}"))
}

pub(crate) fn random_seed() -> u64 {
    RandomState::new().hash_one(())
}

/// Builds the unit tests, and the binary for the process tests.
pub(crate) fn build_tests() -> Result<(), String> {
    for targets in TARGET_SETS {
        run(linted(&["test", "--no-run"]).args(PRODUCT).args(targets))?;
    }
    Ok(())
}

/// Builds only the binary. Naming a test selects the features of [`build_tests`].
pub(crate) fn build_binary() -> Result<(), String> {
    run(linted(&["build", "--bin", "slotward", "--test", "names"]).args(PRODUCT))
}

pub(crate) fn unit_tests(seed: u64) -> Result<(), String> {
    let mut result = Ok(());
    for targets in TARGET_SETS {
        let mut tests = test_runner();
        tests.args(PRODUCT).args(targets).env(SEED_VARIABLE, seed.to_string());
        result = result.and(run(&mut tests));
    }
    result
}

pub(crate) fn simulator() -> Result<(), String> {
    run(test_runner().args(["-p", "slotward-sim", "--lib", "--bins", "--tests"]))
}

/// Runs the tests that compare generated pages, and makes them write the pages instead.
pub(crate) fn update_pages() -> Result<(), String> {
    run(linted(&["test", "--test", "docs"]).args(PRODUCT).env("UPDATE", "1"))
}

/// Verifies that the compiler wrapper works, with one file that each of its tools must reject.
pub(crate) fn check_lints_enabled() -> Result<(), String> {
    let folder = root().join("target/lint-samples");
    let source = folder.join("src/lib.rs");
    for (tool, code, message) in [
        ("clippy", "pub fn sample(list: &[u8]) -> bool { list.len() == 0 }", "is_empty"),
        ("rustdoc", "/// See [`Absent`].\npub fn sample() {}", "unresolved link"),
    ] {
        fs::create_dir_all(folder.join("src"))
            .and_then(|()| fs::write(&source, code))
            .map_err(|error| format!("{}: {error}", source.display()))?;
        let mut compile = Command::new(wrapper());
        compile.envs([DENY_WARNINGS]);
        compile.args(["rustc", "--crate-type", "lib", "--emit=metadata", "--out-dir"]);
        match output(compile.arg(&folder).arg(&source)) {
            Err(error) if error.contains(message) => {}
            outcome => return Err(format!("{tool} did not reject a faulty file: {outcome:?}")),
        }
    }
    Ok(())
}

/// nextest if it is installed, because it runs the tests of all crates in parallel.
fn test_runner() -> Command {
    if output(&mut cargo(&["nextest", "--version"])).is_ok() {
        linted(&["nextest", "run", "--no-fail-fast", "--status-level", "slow"])
    } else {
        linted(&["test", "--no-fail-fast"])
    }
}

/// A Cargo command that runs clippy and rustdoc on each of our crates that it compiles.
fn linted(arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    command.arg("--locked").env("RUSTC_WORKSPACE_WRAPPER", wrapper()).envs([DENY_WARNINGS]);
    command
}

fn wrapper() -> PathBuf {
    root().join("scripts/compile-and-lint.sh")
}
