//! Builds and tests the workspace. One build serves the unit tests and the process tests, so all
//! commands here select the same packages and features.

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::process::Command;

use crate::command::{cargo, output, run};
use crate::rust_lints::with_lints;

/// Every crate but the simulator, whose `plants` feature would otherwise reach the product.
pub(crate) const PRODUCT: &[&str] = &["--workspace", "--exclude", "slotward-sim"];

/// The simulator's tests.
pub(crate) const SIMULATOR: &[&str] = &["-p", "slotward-sim", "--lib", "--bins", "--tests"];

/// All tests, in two builds. The node's crates and the sentinel are compiled in each: without optimization
/// for their own unit tests, which takes a third of the time, and with it for the binary.
pub(crate) const TARGET_SETS: [&[&str]; 2] = [
    &[
        "--lib",
        "--config=profile.dev.package.slotward-sentinel.opt-level=0",
        "--config=profile.dev.package.slotward-runtime.opt-level=0",
        "--config=profile.dev.package.slotward-clients.opt-level=0",
        "--config=profile.dev.package.slotward-indexer.opt-level=0",
        "--config=profile.dev.package.slotward-engine.opt-level=0",
        "--config=profile.dev.package.slotward-storage.opt-level=0",
        "--config=profile.dev.package.slotward-replica.opt-level=0",
        "--config=profile.dev.package.slotward-cluster.opt-level=0",
        "--config=profile.dev.package.slotward-settings.opt-level=0",
        "--config=profile.dev.package.slotward-tiering.opt-level=0",
        "--config=profile.dev.package.slotward-node-search.opt-level=0",
        "--config=profile.dev.package.slotward-node-regions.opt-level=0",
        "--config=profile.dev.package.slotward-server.opt-level=0",
    ],
    &["--bins", "--test", "*"],
];

/// The variable from which proptest takes its seed.
pub(crate) const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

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
        run(cargo(&["test", "--locked", "--no-run"]).args(PRODUCT).args(targets))?;
    }
    Ok(())
}

/// Builds only the binary. Naming a test selects the features of [`build_tests`].
pub(crate) fn build_binary() -> Result<(), String> {
    run(cargo(&["build", "--locked", "--bin", "slotward", "--test", "names"]).args(PRODUCT))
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

/// No other build has the `plants` feature, so this one also lints the code behind it.
pub(crate) fn simulator_build() -> Command {
    let mut build = cargo(&["test", "--locked", "--no-run"]);
    with_lints(&mut build).args(SIMULATOR);
    build
}

/// Compiles nothing after [`simulator_build`].
pub(crate) fn simulator() -> Result<(), String> {
    run(with_lints(&mut test_runner()).args(SIMULATOR))
}

/// Runs the real Raft under simulation. `seeds` is a count, and optionally the first seed.
pub(crate) fn simulate_raft(seeds: &str) -> Result<(), String> {
    let mut test = cargo(&["test", "--locked", "-p", "slotward-sentinel", "--lib"]);
    test.args(["--", "--nocapture", "raft::simulation::random_faults"]);
    run(test.env("SLOTWARD_RAFT_SEEDS", seeds))
}

/// Runs the tests that compare generated pages, and makes them write the pages instead.
pub(crate) fn update_pages() -> Result<(), String> {
    run(cargo(&["test", "--locked", "--test", "docs"]).args(PRODUCT).env("UPDATE", "1"))
}

/// nextest if it is installed, because it runs the tests of all crates in parallel.
pub(crate) fn test_runner() -> Command {
    if output(&mut cargo(&["nextest", "--version"])).is_ok() {
        cargo(&["nextest", "run", "--locked", "--no-fail-fast", "--status-level", "slow"])
    } else {
        cargo(&["test", "--locked", "--no-fail-fast"])
    }
}
