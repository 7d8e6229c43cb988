//! Source text lints.

use std::fs;

use crate::walk::{SourceFile, files, root};
use crate::{edges, functions, links, machines};

/// Identifiers forbidden in pure crates, with reasons.
const IMPURE: &[(&str, &str)] = &[
    ("tokio", "execution belongs to the shells"),
    ("std::net", "sockets belong to the shells"),
    ("std::fs", "files belong to the shells"),
    ("std::thread", "threads belong to the shells"),
    ("Instant::now", "time comes in as an argument"),
    ("SystemTime", "time comes in as an argument"),
    ("collections::HashMap", "its order differs between runs"),
    ("collections::HashSet", "its order differs between runs"),
];

/// Exceptions to the purity rule.
const PURITY_EXCEPTIONS: &[(&str, &str)] = &[
    // Callers that may block (a snapshot scan) wait for a slot on their own thread.
    ("crates/data/keyspace/src/lock.rs", "std::thread"),
    // The runner parallelizes and times simulations. A simulation itself uses no threads or clocks.
    ("crates/dev/sim/src/main.rs", "std::thread"),
    ("crates/dev/sim/src/main.rs", "Instant::now"),
];

/// Runs all lints, and returns their messages as the error.
pub(crate) fn tidy() -> Result<(), String> {
    let sources = files("crates", &[".rs"])?;
    let mut errors: Vec<String> = edges::check(&files("crates", &["Cargo.toml"])?)
        .into_iter()
        .chain(sources.iter().flat_map(check_header))
        .chain(sources.iter().flat_map(check_purity))
        .collect();
    errors.extend(unread_settings(&sources));
    let (page, missing) = machines::generate_page(&sources);
    errors.extend(missing);
    if fs::read_to_string(root().join(machines::PAGE)).ok() != Some(page) {
        errors.push(format!("{} is out of date: run `cargo xtask docs`", machines::PAGE));
    }
    let rules =
        fs::read_to_string(root().join(RULES_PAGE)).map_err(|e| format!("{RULES_PAGE}: {e}"))?;
    errors.extend(missing_rule_functions(&rules, &sources));
    let list = fs::read_to_string(root().join(functions::ALLOWLIST)).unwrap_or_default();
    errors.extend(functions::check(&sources, &list));
    for folder in ["crates", "proto", "tests", "bench", "scripts", "docs"] {
        let texts = files(folder, &[".rs", ".py", ".js", ".sh", ".proto", ".toml", ".md"])?;
        errors.extend(texts.iter().flat_map(unfinished_markers));
    }
    errors.extend(links::check(&files(
        "",
        &[".md", ".rs", ".py", ".js", ".yml", ".yaml", ".toml", ".sh"],
    )?));
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// The page that lists where each failover rule is enforced.
const RULES_PAGE: &str = "docs/internals/failover.md";

/// Reports functions that the rule table names but that do not exist.
fn missing_rule_functions(page: &str, sources: &[SourceFile]) -> Vec<String> {
    let table = page.lines().take_while(|line| !line.starts_with("## "));
    let spans = table.filter(|line| line.starts_with("| ")).flat_map(|line| {
        line.split('`').skip(1).step_by(2).filter_map(|span| span.rsplit("::").next())
    });
    spans
        .filter(|name| {
            let signature = format!("fn {name}(");
            !sources.iter().any(|file| file.text.contains(&signature))
        })
        .map(|name| format!("{RULES_PAGE}: names {name}, which is not there"))
        .collect()
}

/// Requires a module-level doc comment.
fn check_header(file: &SourceFile) -> Option<String> {
    let has_header = file.text.starts_with("//! ");
    (!has_header).then(|| format!("{}: does not begin with a `//!` header", file.path))
}

fn check_purity(file: &SourceFile) -> Vec<String> {
    let in_sources = file.path.split('/').nth(3) == Some("src");
    let is_test = file.path.ends_with("/tests.rs") || file.path.ends_with("/testing.rs");
    if !in_sources || is_test || !edges::is_pure(&file.path) {
        return Vec::new();
    }
    // Tests are exempt.
    let code = file.text.split("#[cfg(test)]").next().unwrap_or_default();
    let mut errors = Vec::new();
    for (number, line) in code.lines().enumerate() {
        let line = line.split("//").next().unwrap_or_default();
        for (word, reason) in IMPURE {
            let allowed = PURITY_EXCEPTIONS.contains(&(file.path.as_str(), *word));
            if line.contains(word) && !allowed {
                errors.push(format!("{}:{}: names {word}: {reason}", file.path, number + 1));
            }
        }
    }
    errors
}

/// Reports settings that are declared active but never read.
fn unread_settings(sources: &[SourceFile]) -> Vec<String> {
    const TABLE: &str = "crates/data/config/src/table.rs";
    let Some(table) = sources.iter().find(|file| file.path == TABLE) else { return Vec::new() };
    let readers: Vec<&SourceFile> =
        sources.iter().filter(|file| !edges::is_in_crate(&file.path, "config")).collect();
    active_settings(&table.text)
        .into_iter()
        .filter(|field| {
            let read = format!(".{field}");
            !readers.iter().any(|file| references_field(&file.text, &read))
        })
        .map(|field| format!("{TABLE}: nothing reads {field}: use it, or mark it stored()"))
        .collect()
}

/// The fields of the rows that are not marked as stored.
fn active_settings(table: &str) -> Vec<&str> {
    let rows = table.split("    /// ").skip(1).filter_map(|part| part.split_once('\n'));
    rows.map(|(_, row)| row.split(";\n").next().unwrap_or_default())
        .filter(|row| row.contains("=> row(") || row.contains("=>\n") && row.contains("row("))
        .filter(|row| !row.contains(".stored()"))
        .filter_map(|row| row.trim_start().split(':').next())
        .collect()
}

/// Whether the text references exactly this field, rather than one with the same prefix.
fn references_field(text: &str, field: &str) -> bool {
    text.match_indices(field).any(|(at, _)| {
        let next = text[at + field.len()..].chars().next();
        !next.is_some_and(|c| c.is_ascii_alphanumeric() || c == '_')
    })
}

/// Reports unfinished-work markers. They are split here so that this file does not match itself.
fn unfinished_markers(file: &SourceFile) -> Vec<String> {
    let words = [concat!("FIX", "ME"), concat!("TO", "DO"), concat!("XX", "X")];
    let has_marker = |line: &str| {
        words
            .iter()
            .any(|word| line.split(|c: char| !c.is_ascii_alphanumeric()).any(|w| w == *word))
    };
    file.text
        .lines()
        .enumerate()
        .filter(|(_, line)| has_marker(line))
        .map(|(number, line)| format!("{}:{}: unfinished: {}", file.path, number + 1, line.trim()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn unread_setting_is_reported() {
        let table = "    /// A.\n    port: u16 = \"port\", \"1\" => row(X);\n    /// B.\n    \
                     hz: u16 = \"hz\", \"1\" =>\n        row(X).stored();\n";
        assert_eq!(active_settings(table), ["port"]);
        let read = |code| {
            unread_settings(&[
                text("crates/data/config/src/table.rs", table),
                text("crates/tools/cli/a.rs", code),
            ])
        };
        assert_eq!(read("settings.port + 1").len(), 0);
        assert_eq!(read("settings.port_two").len(), 1);
    }

    #[test]
    fn missing_rule_function_is_reported() {
        let page = "| 1 | a rule | `A::kept`, `lost` | |\n## later\n| `other` |\n";
        let sources = [text("crates/x/src/a.rs", "fn kept(&self) {}")];
        assert_eq!(missing_rule_functions(page, &sources).len(), 1);
    }

    #[test]
    fn lints_detect_violations() {
        assert!(check_header(&text("crates/x/src/a.rs", "use x;\n")).is_some());
        assert!(check_header(&text("crates/x/src/a.rs", "//! A.\n")).is_none());
        let clock = "//! A.\nlet now = Instant::now();\n#[cfg(test)]\nuse std::fs;\n";
        assert_eq!(check_purity(&text("crates/data/keyspace/src/a.rs", clock)).len(), 1);
        assert_eq!(check_purity(&text("crates/node/server/src/a.rs", clock)).len(), 0);
        assert_eq!(
            unfinished_markers(&text("a.rs", concat!("// TO", "DO: later\nTODOS\n"))).len(),
            1
        );
    }
}
