//! `cargo xtask`: repository checks and code generation.
//!
//! `ci` runs every check and writes only build outputs. `tidy` lints the source text. `fix` and
//! `docs` apply automatic fixes. Depends on no workspace crate, so it still works when they do not
//! build.

mod edges;
mod functions;
mod layers;
mod links;
mod machines;
mod run;
mod tidy;
mod walk;

use std::io::Write;
use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  check          format, linters and unit tests
  process-tests  build, then run pytest with the given arguments
  ci             every check, as `make test` runs it
  sim            simulate the control plane (`cargo xtask sim --help`)
  tidy           crate edges, module headers, function lengths, links
  docs           regenerate the generated pages
  fix            format, apply clippy's fixes, regenerate pages
";

fn main() -> ExitCode {
    let command = std::env::args().nth(1).unwrap_or_default();
    let result = match command.as_str() {
        "check" => run::check(),
        "process-tests" => run::process_tests(),
        "ci" => run::ci(),
        "sim" => run::sim(),
        "tidy" => tidy::tidy(),
        "docs" => run::docs(),
        "fix" => run::fix(),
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
