//! Runs all tests on an instrumented build, and reports the lines that each level covers.
//!
//! Each process counts into a file under [`DIRECTORY`] that belongs to its test file.
//! `scripts/coverage.py` turns these profiles into the report.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::command::{cargo, output, python, run};
use crate::process_tests;
use crate::rust_tests::{self, PRODUCT, SEED_VARIABLE, SIMULATOR, TARGET_SETS};
use crate::stages::Stages;
use crate::walk::root;

const DIRECTORY: &str = "target/coverage";

/// `%c` maps the counters into the file, so that they survive `kill -9`. With `%m`, all processes of
/// one program share a file.
const PROFILE_NAME: &str = "%c%m.profraw";

/// Runs every test, also after a failure: the lines that it has reached still count.
pub(crate) fn coverage() -> Result<(), String> {
    let directory = root().join(DIRECTORY);
    if directory.exists() {
        fs::remove_dir_all(&directory).map_err(|error| format!("{DIRECTORY}: {error}"))?;
    }
    Stages::record(|stages| {
        stages.run("instrumented build", build)?;
        let unit = stages.run("unit tests", unit_tests);
        let simulator = stages.run("simulator", simulator);
        let option = format!("--coverage={}", directory.display());
        let process = process_tests::run(stages, &["tests", &option], &[]);
        stages.run("report", || run(python()?.args(["scripts/coverage.py", DIRECTORY])))?;
        unit.and(simulator).and(process)
    })
}

/// Builds the tests, and saves Cargo's messages, which name the programs.
fn build() -> Result<(), String> {
    for targets in TARGET_SETS {
        build_and_list("unit", &[PRODUCT, targets].concat())?;
    }
    build_and_list("simulator", SIMULATOR)
}

fn build_and_list(part: &str, selection: &[&str]) -> Result<(), String> {
    let mut build = cargo(&["test", "--locked", "--no-run"]);
    run(instrumented(&mut build, "build").args(selection))?;
    // The second run compiles nothing.
    let messages = output(build.args(["--message-format", "json"]))?;
    let list = profiles_of(part).join("artifacts.jsonl");
    let earlier = fs::read_to_string(&list).unwrap_or_default();
    fs::create_dir_all(profiles_of(part))
        .and_then(|()| fs::write(&list, earlier + &messages))
        .map_err(|error| format!("{}: {error}", list.display()))
}

fn unit_tests() -> Result<(), String> {
    let seed = rust_tests::fixed_seed()?.to_string();
    let mut result = Ok(());
    for targets in TARGET_SETS {
        let mut tests = rust_tests::test_runner();
        instrumented(&mut tests, "unit").args(PRODUCT).args(targets).env(SEED_VARIABLE, &seed);
        result = result.and(run(&mut tests));
    }
    result
}

fn simulator() -> Result<(), String> {
    run(instrumented(&mut rust_tests::test_runner(), "simulator").args(SIMULATOR))
}

/// The wrapper applies only to our crates, so the dependencies are those of `make test`.
fn instrumented<'a>(command: &'a mut Command, part: &str) -> &'a mut Command {
    command
        .env("RUSTC_WORKSPACE_WRAPPER", root().join("scripts/compile-with-coverage.sh"))
        .env("LLVM_PROFILE_FILE", profiles_of(part).join(PROFILE_NAME))
}

fn profiles_of(part: &str) -> PathBuf {
    root().join(DIRECTORY).join(part)
}
