//! Runs clippy and rustdoc in one pass over the workspace, through a compiler wrapper.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::command::{cargo, output};
use crate::rust_tests::PRODUCT;
use crate::walk::root;

/// Makes clippy deny warnings, as `cargo clippy -- -D warnings` would. Cargo must see this variable
/// too: it compares the value with the one that clippy saw, and would otherwise always rebuild.
const DENY_WARNINGS: (&str, &str) =
    ("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");

/// Lints every crate but the simulator, which is linted while its tests are built.
pub(crate) fn of_product() -> Command {
    let mut check = cargo(&["check", "--locked", "--all-targets"]);
    with_lints(&mut check).args(PRODUCT);
    check
}

/// Makes a Cargo command run clippy and rustdoc on each of our crates that it compiles.
pub(crate) fn with_lints(command: &mut Command) -> &mut Command {
    command.env("RUSTC_WORKSPACE_WRAPPER", wrapper()).envs([DENY_WARNINGS])
}

/// Verifies that the compiler wrapper works, with one file that each of its tools must reject.
pub(crate) fn check_enabled() -> Result<(), String> {
    let directory = root().join("target/lint-samples");
    let source = directory.join("src/lib.rs");
    for (tool, code, message) in [
        ("clippy", "pub fn sample(list: &[u8]) -> bool { list.len() == 0 }", "is_empty"),
        ("rustdoc", "/// See [`Absent`].\npub fn sample() {}", "unresolved link"),
    ] {
        fs::create_dir_all(directory.join("src"))
            .and_then(|()| fs::write(&source, code))
            .map_err(|error| format!("{}: {error}", source.display()))?;
        let mut compile = Command::new(wrapper());
        compile.envs([DENY_WARNINGS]);
        compile.args(["rustc", "--crate-type", "lib", "--emit=metadata", "--out-dir"]);
        match output(compile.arg(&directory).arg(&source)) {
            Err(error) if error.contains(message) => {}
            outcome => return Err(format!("{tool} did not reject a faulty file: {outcome:?}")),
        }
    }
    Ok(())
}

fn wrapper() -> PathBuf {
    root().join("scripts/compile-and-lint.sh")
}
