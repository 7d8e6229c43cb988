//! Prints results, warnings and errors.

use std::io::Write;
use std::process::ExitCode;

/// Prints a line.
pub fn print_line(text: &str) -> anyhow::Result<()> {
    // A closed pipe (`| head`) is not an error.
    let _ = writeln!(std::io::stdout(), "{text}");
    Ok(())
}

/// Prints progress. A closed stdout does not abort the command.
pub fn report(line: &str) {
    let _ignored = print_line(line);
}

/// Prints a line that is not part of the result.
pub fn note(text: &str) {
    // A closed stderr is not an error.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints a warning to stderr.
pub fn warn(text: &str) {
    let _ignored = writeln!(std::io::stderr(), "Warning: {text}");
}

/// Prints the error, if any.
pub fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    let _ = writeln!(std::io::stderr(), "Error: {error:#}");
    ExitCode::FAILURE
}

/// Formats a byte count for a table.
pub fn short_bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let decimals = usize::from(unit > 0 && value < 10.0);
    format!("{value:.decimals$}{}", UNITS[unit])
}
