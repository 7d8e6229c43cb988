//! Checks that need no build.

use std::process::Command;

use crate::command::{cargo, output, python_module, run};
use crate::walk::{files, root};

pub(crate) fn format() -> Result<(), String> {
    run(&mut cargo(&["fmt", "--all", "--check"]))
}

/// Checks the dependencies against `deny.toml`.
pub(crate) fn dependencies() -> Result<(), String> {
    let mut deny = Command::new(root().join(".venv/deny/bin/cargo-deny"));
    run(deny.args(["--locked", "check", "licenses", "bans", "sources"]))
}

/// Checks the GitHub workflows, and the shell commands in them.
pub(crate) fn workflows() -> Result<(), String> {
    let workflows = files(".github/workflows", &[".yml"])?;
    let installed = root().join(".venv/actionlint/bin/actionlint");
    let program = if installed.exists() { installed } else { "actionlint".into() };
    run(Command::new(program).args(workflows.iter().map(|file| &file.path)))
}

/// Checks that no dependency of the product enables the `plants` feature.
pub(crate) fn no_plants() -> Result<(), String> {
    let tree = ["tree", "--locked", "-p", "slotward", "-e", "normal,features", "-f", "{p} {f}"];
    let tree = output(&mut cargo(&tree))?;
    if !tree.contains("slotward-failover") {
        return Err("cargo tree does not list slotward-failover".to_owned());
    }
    match tree.lines().find(|line| line.contains("plants")) {
        None => Ok(()),
        Some(line) => Err(format!("the product is built with planted bugs: {}", line.trim())),
    }
}

/// Lints the Python files selected by `ruff.toml`, and the shell scripts.
pub(crate) fn scripts() -> Result<(), String> {
    run(python_module("ruff")?.args(["check", "--quiet"]))?;
    python_types()?;
    let mut shellcheck = Command::new("shellcheck");
    for folder in ["scripts", "deploy"] {
        shellcheck.args(files(folder, &[".sh"])?.iter().map(|file| &file.path));
    }
    run(&mut shellcheck)
}

/// Type-checks the Python files outside `tests/` that are not on ruff's exception list.
fn python_types() -> Result<(), String> {
    let list = ["check", "--show-files", "--extend-exclude", "tests"];
    let list = output(python_module("ruff")?.args(list))?;
    run(python_module("mypy")?.args(list.lines().filter(|path| path.ends_with(".py"))))
}

/// Checks the console's frontend: types, lints, and that vendored libraries match upstream.
pub(crate) fn console() -> Result<(), String> {
    run(Command::new(root().join("scripts/install.sh")).arg("page"))?;
    run(Command::new("npm").args(["run", "--silent", "--prefix", "crates/access/console", "check"]))
}
