//! The stages of `make check`, `make test` and `make test-rest`, in their order.
//!
//! `test` and `test_rest` together run every check exactly once, except for `tests/extended.txt`.

use crate::process_tests::{self, Level};
use crate::stages::Stages;
use crate::{command, lints, rust_lints, rust_tests, tidy};

/// Runs the linters and the unit tests.
pub(crate) fn check() -> Result<(), String> {
    Stages::record(|stages| {
        quick_linters(stages)?;
        stages.run("clippy and rustdoc", || command::run(&mut rust_lints::of_product()))?;
        unit_tests(stages)
    })
}

/// Runs the unit tests, and the process tests that cover the most for their time.
pub(crate) fn test() -> Result<(), String> {
    Stages::record(|stages| {
        unit_tests(stages)?;
        process_tests::run_level(stages, Level::Quick, &[])
    })
}

/// Runs every check that [`test()`] leaves out.
pub(crate) fn test_rest() -> Result<(), String> {
    Stages::record(|stages| {
        stages.run("licenses, bans and sources", lints::dependencies)?;
        stages.run("no planted bugs in the product", lints::no_plants)?;
        stages.run("workflows", lints::workflows)?;
        stages.run("clippy and rustdoc are in effect", rust_lints::check_enabled)?;
        quick_linters(stages)?;
        // Compiles nothing after `make test`.
        stages.run("build", rust_tests::build_binary)?;
        // The process tests leave a third of the CPU time unused.
        let compilations = [rust_lints::of_product(), rust_tests::simulator_build()];
        process_tests::run_level(stages, Level::Rest, &compilations)?;
        stages.run("simulator", rust_tests::simulator)
    })
}

/// Builds, then runs the process tests with these pytest arguments.
pub(crate) fn process_tests(arguments: &[&str]) -> Result<(), String> {
    Stages::record(|stages| {
        stages.run("build", rust_tests::build_binary)?;
        process_tests::run(stages, arguments, &[])
    })
}

/// Runs every test with what CI holds constant set free: random seeds, and the product's own timing.
pub(crate) fn soak(arguments: &[&str]) -> Result<(), String> {
    Stages::record(|stages| {
        let seed = rust_tests::random_seed();
        stages.run(&format!("unit tests with seed {seed}"), || rust_tests::unit_tests(seed))?;
        let options = ["tests", "--real-timing", "--random-seeds"];
        process_tests::run(stages, &[&options, arguments].concat(), &[])
    })
}

fn quick_linters(stages: &mut Stages) -> Result<(), String> {
    stages.run("format", lints::format)?;
    stages.run("tidy", tidy::tidy)?;
    stages.run("ruff, mypy and shellcheck", lints::scripts)?;
    stages.run("console", lints::console)
}

fn unit_tests(stages: &mut Stages) -> Result<(), String> {
    stages.run("build", rust_tests::build_tests)?;
    stages.run("unit tests", || rust_tests::unit_tests(rust_tests::fixed_seed()?))
}
