//! Man pages and shell completions, generated from the help texts. Packages ship them; after
//! `cargo install` users generate their own.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap_complete::Shell;

use crate::start::print_stdout;

/// The options of `completions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Completions {
    /// The shell
    shell: Shell,
}

/// The options of `man-pages`.
#[derive(Debug, clap::Args)]
pub(crate) struct ManPages {
    /// An existing output directory
    directory: PathBuf,
}

/// Prints the shell completion script.
pub(crate) fn completions(mut program: clap::Command, options: &Completions) -> ExitCode {
    let mut script = Vec::new();
    let name = program.get_name().to_owned();
    clap_complete::generate(options.shell, &mut program, name, &mut script);
    report(print_stdout(String::from_utf8_lossy(&script).trim_end()))
}

/// Writes a page for the program and for each of its commands.
pub(crate) fn man_pages(program: clap::Command, options: &ManPages) -> ExitCode {
    let result = clap_mangen::generate_to(program, &options.directory);
    report(result.with_context(|| format!("{} cannot be written to", options.directory.display())))
}

fn report(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    // There is nowhere to report a failure to write to stderr.
    let _ = writeln!(std::io::stderr(), "Error: {error:#}");
    ExitCode::FAILURE
}
