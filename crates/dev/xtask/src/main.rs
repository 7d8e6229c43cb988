//! `cargo xtask`: repository checks and code generation.
//!
//! `test` and `test-rest` run every check and write only build outputs. `tidy` lints the source text.
//! `fix`, `docs` and `proto` rewrite files. Depends on no workspace crate, so it still works when they
//! do not build.

mod ci;
mod command;
mod coverage;
mod edges;
mod fix;
mod functions;
mod linearizability;
mod links;
mod lints;
mod machines;
mod process_tests;
mod rust_lints;
mod rust_tests;
mod stages;
mod tidy;
mod walk;

use std::io::Write;
use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  check          format, linters and unit tests
  process-tests  build, then run pytest with the given arguments
  test           unit tests and the quick process tests
  test-rest      every other check: linters, simulator, remaining process tests
  coverage       line coverage of all levels of tests
  soak           every test, with random seeds and real timing
  sim            simulate the control plane (`cargo xtask sim --help`)
  sim --raft N   simulate the real Raft with N seeds
  linearizability  check the history on stdin
  tidy           crate edges, module headers, function lengths, links
  docs           regenerate the generated pages
  proto          regenerate the code of the gRPC protocols
  fix            format, apply clippy's fixes, regenerate code and pages
";

fn main() -> ExitCode {
    let command = std::env::args().nth(1).unwrap_or_default();
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match command.as_str() {
        "check" => ci::check(),
        "process-tests" => ci::process_tests(&arguments),
        "test" => ci::test(),
        "test-rest" => ci::test_rest(),
        "coverage" => coverage::coverage(),
        "soak" => ci::soak(&arguments),
        "sim" => simulate(&arguments),
        "linearizability" => linearizability::check_stdin(),
        "tidy" => tidy::tidy(),
        "docs" => fix::docs(),
        "proto" => fix::proto(),
        "fix" => fix::fix(),
        _ => Err(USAGE.to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            let _ = writeln!(std::io::stderr(), "{}", text.trim_end());
            ExitCode::FAILURE
        }
    }
}

/// Runs the simulator in release mode.
fn simulate(arguments: &[&str]) -> Result<(), String> {
    if let ["--raft", seeds @ ..] = arguments {
        return rust_tests::simulate_raft(&seeds.join(" "));
    }
    let mut run =
        command::cargo(&["run", "--quiet", "--release", "--locked", "-p", "slotward-sim"]);
    command::run(run.arg("--").args(arguments))
}
