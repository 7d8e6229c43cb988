//! Prints results, warnings and errors. They may quote names that a server's clients have chosen, so
//! control characters are escaped before they reach the terminal.

use std::io::Write;
use std::process::ExitCode;

/// Escapes control characters, in a form that is also valid inside a JSON string.
pub fn escape_line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c != '\t' {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Like [`escape_line`], but keeps the line breaks.
pub fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape_line).collect::<Vec<_>>().join("\n")
}

/// Prints a line.
pub fn print_line(text: &str) -> anyhow::Result<()> {
    print_styled(&escape_lines(text))
}

/// Prints a line with colours. The caller escapes what it quotes.
pub fn print_styled(text: &str) -> anyhow::Result<()> {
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
    let _ = writeln!(std::io::stderr(), "{}", escape_lines(text));
}

/// Prints a warning to stderr.
pub fn warn(text: &str) {
    note(&format!("Warning: {text}"));
}

/// Prints the error, if any.
pub fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    note(&format!("Error: {error:#}"));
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

/// Formats a duration in its largest unit.
pub fn format_duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
