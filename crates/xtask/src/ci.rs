//! The order of the checks in `make check` and `make test`.

use crate::stages::Stages;
use crate::{lints, process_tests, rust_tests, tidy};

/// Runs the fast checks: format, linters and unit tests.
pub(crate) fn check() -> Result<(), String> {
    Stages::record(fast_checks)
}

/// Runs every check.
pub(crate) fn ci() -> Result<(), String> {
    Stages::record(|stages| {
        stages.run("licenses, bans and sources", lints::dependencies)?;
        stages.run("no planted bugs in the product", lints::no_plants)?;
        stages.run("clippy and rustdoc are in effect", rust_tests::check_lints_enabled)?;
        fast_checks(stages)?;
        stages.run("simulator", rust_tests::simulator)?;
        process_tests::run(stages, &["tests", "--strict-skips"])
    })
}

/// Builds, then runs the process tests with these pytest arguments.
pub(crate) fn process_tests(arguments: &[&str]) -> Result<(), String> {
    Stages::record(|stages| {
        stages.run("build, clippy and rustdoc", rust_tests::build_binary)?;
        process_tests::run(stages, arguments)
    })
}

/// Runs every test with what CI holds constant set free: random seeds, and the product's own timing.
pub(crate) fn soak(arguments: &[&str]) -> Result<(), String> {
    Stages::record(|stages| {
        let seed = rust_tests::random_seed();
        stages.run(&format!("unit tests with seed {seed}"), || rust_tests::unit_tests(seed))?;
        let options = ["tests", "--real-timing", "--random-seeds"];
        process_tests::run(stages, &[&options, arguments].concat())
    })
}

fn fast_checks(stages: &mut Stages) -> Result<(), String> {
    stages.run("format", lints::format)?;
    stages.run("tidy", tidy::tidy)?;
    stages.run("ruff, mypy and shellcheck", lints::scripts)?;
    stages.run("console", lints::console)?;
    stages.run("build, clippy and rustdoc", rust_tests::build_tests)?;
    stages.run("unit tests", || rust_tests::unit_tests(rust_tests::fixed_seed()?))
}
