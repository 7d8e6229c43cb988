//! Commands that rewrite files: generators and automatic fixes.

use std::fs;

use crate::command::{cargo, run};
use crate::walk::{files, root};
use crate::{functions, machines, process_tests, rust_tests};

/// Regenerates the Rust code of the gRPC protocols.
pub(crate) fn proto() -> Result<(), String> {
    run(&mut cargo(&["run", "--quiet", "--locked", "-p", "slotward-proto-gen"]))
}

/// Regenerates the docs by running their tests with `UPDATE=1`.
pub(crate) fn docs() -> Result<(), String> {
    let (page, _) = machines::generate_page(&files("crates", &[".rs"])?);
    fs::write(root().join(machines::PAGE), page).map_err(|error| error.to_string())?;
    rust_tests::update_pages()?;
    // The command reference comes from a running node.
    rust_tests::build_binary()?;
    let tests = [
        "tests/docs/test_charts.py",
        "tests/docs/test_docs.py",
        "tests/scenarios/test_combinations.py::test_the_manual_has_the_table",
    ];
    run(process_tests::pytest()?.args(tests).env("UPDATE", "1"))
}

/// Applies automatic fixes for failed checks.
pub(crate) fn fix() -> Result<(), String> {
    proto()?;
    let mut clippy = cargo(&["clippy", "--workspace", "--all-targets"]);
    run(clippy.args(["--fix", "--allow-dirty", "--allow-staged"]))?;
    run(&mut cargo(&["fmt", "--all"]))?;
    docs()?;
    let list = root().join(functions::ALLOWLIST);
    let old_list = fs::read_to_string(&list).unwrap_or_default();
    let new_list = functions::tighten_allowlist(&files("crates", &[".rs"])?, &old_list);
    fs::write(&list, new_list).map_err(|error| format!("{}: {error}", list.display()))
}
