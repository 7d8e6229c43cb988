//! Runs the process tests in two passes: most of them in parallel, then those with real timing alone.

use std::process::Command;
use std::thread;

use crate::command::{failure, python_module, run_in_background, status};
use crate::stages::Stages;
use crate::walk::root;

/// pytest's exit status if its arguments select no test.
const NO_TESTS: i32 = 5;

/// The levels of the process tests that CI runs. `tests/README.md` describes them.
#[derive(Clone, Copy)]
pub(crate) enum Level {
    Quick,
    Rest,
}

/// Runs the tests of one level, of which none may skip unexpectedly.
pub(crate) fn run_level(
    stages: &mut Stages,
    level: Level,
    beside: &[Command],
) -> Result<(), String> {
    let level = match level {
        Level::Quick => "--level=quick",
        Level::Rest => "--level=rest",
    };
    run(stages, &["tests", level, "--strict-skips"], beside)
}

/// Runs both passes with these pytest arguments. A failure in the first does not skip the second.
/// The commands run `beside` the first pass, and have ended before the second.
pub(crate) fn run(
    stages: &mut Stages,
    arguments: &[&str],
    beside: &[Command],
) -> Result<(), String> {
    let (markers, arguments) = split_markers(arguments);
    let workers = worker_count(&arguments).to_string();
    let mut has_run_tests = false;
    let mut result = Ok(());
    let first = if beside.is_empty() { "process tests" } else { "process tests and compilers" };
    for (name, marker, workers, beside) in [
        (first, "not real_timing", workers.as_str(), beside),
        ("process tests with real timing", "real_timing", "0", &[]),
    ] {
        let expression = match markers {
            Some(markers) => format!("{marker} and ({markers})"),
            None => marker.to_owned(),
        };
        let mut command = pytest()?;
        // Tests of one file share fixtures, so they go to the same worker.
        command.args(["-m", &expression, "-n", workers, "--dist", "loadfile", "--durations", "20"]);
        command.args(&arguments);
        let mut run_tests = || {
            let status = status(&mut command)?;
            if status.code() == Some(NO_TESTS) {
                return Ok(());
            }
            has_run_tests = true;
            if status.success() { Ok(()) } else { Err(failure(&command, status)) }
        };
        let outcome = stages.run(name, || {
            thread::scope(|scope| {
                let background = scope.spawn(|| run_in_background(beside));
                let tests = run_tests();
                // pytest has printed its failures already.
                background.join().expect("running a command does not panic").and(tests)
            })
        });
        result = result.and(outcome);
    }
    result?;
    if has_run_tests { Ok(()) } else { Err("the arguments select no test".to_owned()) }
}

/// pytest on the dev binary, which has debug assertions.
pub(crate) fn pytest() -> Result<Command, String> {
    let mut command = python_module("pytest")?;
    command.arg("-q").env("BINARY", root().join("target/debug/slotward"));
    // `cargo xtask` would wait for a running build.
    command.env("XTASK", root().join("target/debug/xtask"));
    Ok(command)
}

/// Takes out the caller's `-m EXPRESSION`, which would otherwise replace that of a pass.
fn split_markers<'a>(arguments: &[&'a str]) -> (Option<&'a str>, Vec<&'a str>) {
    let mut rest = arguments.to_vec();
    let Some(at) = arguments.windows(2).position(|pair| pair[0] == "-m") else {
        return (None, rest);
    };
    rest.drain(at..at + 2);
    (Some(arguments[at + 1]), rest)
}

fn worker_count(arguments: &[&str]) -> usize {
    let cores = thread::available_parallelism().map_or(2, usize::from);
    // A test waits for about half of its time, which another can use if the leases are long enough.
    // With even more workers, the servers' low-priority threads would starve.
    let workers = if arguments.contains(&"--real-timing") { cores } else { cores * 2 };
    workers.min(8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_expression_is_separated_from_the_other_arguments() {
        let arguments = ["tests", "-m", "not slow", "-x"];
        assert_eq!(split_markers(&arguments), (Some("not slow"), vec!["tests", "-x"]));
        assert_eq!(split_markers(&["tests", "-m"]), (None, vec!["tests", "-m"]));
    }
}
