//! Runs the CI checks in order.

use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use crate::walk::{files, root};
use crate::{functions, tidy};

/// Every crate but the simulator, whose `plants` feature would otherwise reach the product.
const PRODUCT: &[&str] = &["--workspace", "--exclude", "slotward-sim"];

/// Runs the simulator in release mode with the remaining arguments.
pub(crate) fn sim() -> Result<(), String> {
    let arguments: Vec<String> = env::args().skip(2).collect();
    let base_args = ["run", "--quiet", "--release", "--locked", "-p", "slotward-sim", "--"];
    cargo(
        &[&base_args[..], &arguments.iter().map(String::as_str).collect::<Vec<_>>()].concat(),
        &[],
    )
}

/// Checks that no dependency of the product enables the `plants` feature.
fn check_no_plants() -> Result<(), String> {
    let tree = ["tree", "--locked", "-p", "slotward", "-e", "normal,features", "-f", "{p} {f}"];
    let mut command = Command::new(env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    let output = command.args(tree).current_dir(root()).output();
    let output = output.map_err(|error| format!("cargo tree: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() || !text.contains("slotward-failover") {
        return Err(format!("cargo tree: {}", String::from_utf8_lossy(&output.stderr)));
    }
    match text.lines().find(|line| line.contains("plants")) {
        None => Ok(()),
        Some(line) => Err(format!("the product is built with planted bugs: {}", line.trim())),
    }
}

/// Runs the fast checks: format, linters and unit tests.
pub(crate) fn check() -> Result<(), String> {
    step("format", || cargo(&["fmt", "--all", "--check"], &[]))?;
    step("tidy", tidy::tidy)?;
    step("ruff, mypy and shellcheck", lint_scripts)?;
    step("console", page)?;
    step("clippy and unit tests", || unit_tests(PRODUCT))
}

/// Every check. The process tests come last, so that their summary ends the output.
pub(crate) fn ci() -> Result<(), String> {
    step("licences, bans and sources", check_dependencies)?;
    step("no planted bugs in the product", check_no_plants)?;
    step("clippy is in effect", check_clippy_enabled)?;
    check()?;
    step("simulator", || unit_tests(&["-p", "slotward-sim"]))?;
    std::thread::scope(|scope| {
        let rustdoc = scope.spawn(rustdoc);
        let tests = step("process tests and rustdoc", || {
            run_command(pytest(&["tests", "--strict-skips"])?)
        });
        tests.and(rustdoc.join().expect("the thread does not panic"))
    })
}

/// Runs at the lowest priority, in the CPU time that the process tests leave.
fn rustdoc() -> Result<(), String> {
    let mut command = Command::new("nice");
    command.args(["-n", "19", "cargo", "doc", "--quiet", "--locked", "--workspace", "--no-deps"]);
    command.args(["--document-private-items", "--keep-going"]).env("RUSTDOCFLAGS", "-D warnings");
    run_command(command)
}

/// Lints the Python files selected by `ruff.toml`, and the shell scripts.
fn lint_scripts() -> Result<(), String> {
    let mut ruff = Command::new(python()?);
    ruff.args(["-m", "ruff", "check", "--quiet"]);
    run_command(ruff)?;
    check_python_types()?;
    let mut shellcheck = Command::new("shellcheck");
    for folder in ["scripts", "deploy"] {
        shellcheck.args(files(folder, &[".sh"])?.iter().map(|file| &file.path));
    }
    run_command(shellcheck)
}

/// Type-checks the Python files outside `tests/` that are not on ruff's exception list.
fn check_python_types() -> Result<(), String> {
    let mut list = Command::new(python()?);
    list.args(["-m", "ruff", "check", "--show-files", "--extend-exclude", "tests"]);
    let list = list.current_dir(root()).output().map_err(|error| format!("ruff: {error}"))?;
    let list = String::from_utf8_lossy(&list.stdout);
    let mut mypy = Command::new(python()?);
    mypy.args(["-m", "mypy"]).args(list.lines().filter(|path| path.ends_with(".py")));
    run_command(mypy)
}

/// Checks the dependencies against `deny.toml`.
fn check_dependencies() -> Result<(), String> {
    let mut deny = Command::new(root().join(".venv/deny/bin/cargo-deny"));
    deny.args(["--locked", "check", "licenses", "bans", "sources"]);
    run_command(deny)
}

/// Checks the console's frontend: types, lints, and that vendored libraries match upstream.
fn page() -> Result<(), String> {
    let mut install = Command::new(root().join("scripts/install.sh"));
    install.arg("page");
    run_command(install)?;
    let mut check = Command::new("npm");
    check.args(["run", "--silent", "--prefix", "crates/console", "check"]);
    run_command(check)
}

/// Regenerates the docs by running their tests with `UPDATE=1`.
pub(crate) fn docs() -> Result<(), String> {
    let (page, _) = crate::machines::generate_page(&files("crates", &[".rs"])?);
    std::fs::write(root().join(crate::machines::PAGE), page).map_err(|error| error.to_string())?;
    let environment = [&WITH_CLIPPY[..], &[("UPDATE", "1")]].concat();
    cargo(&[&["test", "--test", "docs"], PRODUCT].concat(), &environment)?;
    // The command reference comes from a running node.
    build_binary()?;
    let mut command = pytest(&["tests/docs/test_docs.py"])?;
    command.env("UPDATE", "1");
    run_command(command)
}

/// Applies automatic fixes for `ci` failures.
pub(crate) fn fix() -> Result<(), String> {
    cargo(
        &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"],
        &[],
    )?;
    cargo(&["fmt", "--all"], &[])?;
    docs()?;
    let list = root().join(functions::ALLOWLIST);
    let old_list = fs::read_to_string(&list).unwrap_or_default();
    let new_list = functions::tighten_allowlist(&files("crates", &[".rs"])?, &old_list);
    fs::write(&list, new_list).map_err(|error| format!("{}: {error}", list.display()))
}

/// Compiles workspace crates with the clippy driver, denying warnings. `cargo clippy` passes the
/// same variables but produces no binaries, so everything would be compiled twice.
const WITH_CLIPPY: [(&str, &str); 2] = [
    ("RUSTC_WORKSPACE_WRAPPER", "clippy-driver"),
    ("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__"),
];

/// Verifies that [`WITH_CLIPPY`] works, by compiling a file that must fail a lint.
fn check_clippy_enabled() -> Result<(), String> {
    let folder = root().join("target/clippy-refuses");
    let source = folder.join("poor.rs");
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(&source, "pub fn poor(list: &[u8]) -> bool { list.len() == 0 }"))
        .map_err(|error| format!("{}: {error}", source.display()))?;
    let mut command = Command::new("clippy-driver");
    command.args(["--crate-type", "lib", "--emit", "metadata", "poor.rs"]).current_dir(&folder);
    let output = command.envs(WITH_CLIPPY).output().map_err(|error| format!("clippy: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    match !output.status.success() && stderr.contains("is_empty") {
        true => Ok(()),
        false => Err(format!("clippy accepted a file with a lint violation: {stderr}")),
    }
}

/// Compiles with clippy and runs the unit tests. This also builds the binary for the process tests.
fn unit_tests(packages: &[&str]) -> Result<(), String> {
    let nextest = Command::new("cargo").args(["nextest", "--version"]).output();
    let runner: &[&str] = match nextest {
        Ok(output) if output.status.success() => &["nextest", "run", "--status-level", "slow"],
        _ => &["test"],
    };
    let targets = ["--lib", "--bins", "--tests", "--examples", "--locked", "--no-fail-fast"];
    cargo(&[runner, packages, &targets].concat(), &WITH_CLIPPY)
}

/// Builds the dev binary. Naming a test selects the features of [`unit_tests`], so both share a build.
fn build_binary() -> Result<(), String> {
    cargo(
        &[&["build", "--locked", "--bin", "slotward", "--test", "names"], PRODUCT].concat(),
        &WITH_CLIPPY,
    )
}

/// Builds, then runs pytest with the remaining command-line arguments.
pub(crate) fn process_tests() -> Result<(), String> {
    build_binary()?;
    run_command(pytest(&[])?)
}

/// Pytest on the dev binary, which has debug assertions.
fn pytest(arguments: &[&str]) -> Result<Command, String> {
    let mut command = Command::new(python()?);
    command.env("BINARY", root().join("target/debug/slotward"));
    // One worker per core: with less, a cluster spends most of its CPU time on heartbeats.
    // Tests of one file share fixtures.
    let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().min(4));
    command.args(["-m", "pytest", "-q", "-n", &workers.to_string(), "--dist", "loadfile"]);
    command.args(arguments).args(env::args().skip(2));
    Ok(command)
}

/// The virtualenv's Python, which has the test dependencies.
fn python() -> Result<PathBuf, String> {
    let python = root().join(".venv/bin/python");
    if python.exists() {
        Ok(python)
    } else {
        Err("there is no .venv; `make test` creates it".to_owned())
    }
}

fn cargo(arguments: &[&str], environment: &[(&str, &str)]) -> Result<(), String> {
    let mut command = Command::new(env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    command.args(arguments).envs(environment.iter().copied());
    run_command(command)
}

fn run_command(mut command: Command) -> Result<(), String> {
    let command_line = format!("{command:?}").replace('"', "");
    let status =
        command.current_dir(root()).status().map_err(|error| format!("{command_line}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("failed ({status}): {command_line}")) }
}

fn step(name: &str, run: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let _ = writeln!(std::io::stderr(), "== {name}");
    let started = Instant::now();
    let result = run();
    if name != "process tests" {
        let seconds = started.elapsed().as_secs();
        let outcome = if result.is_ok() { "ok" } else { "FAILED" };
        let _ = writeln!(std::io::stderr(), "== {name}: {outcome} ({seconds} s)");
    }
    result
}
