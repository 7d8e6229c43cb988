//! Length limits for functions and files, with an allowlist that may only shrink.
//!
//! Comments and blank lines do not count, so that a limit is never a reason to omit them.

use std::collections::BTreeMap;

use crate::walk::SourceFile;

/// Functions of at least this many lines must be in the allowlist.
const FUNCTION_LINES: usize = 100;
/// Files of at least this many lines must be in the allowlist.
const FILE_LINES: usize = 1000;

/// The allowlist's path, relative to the repository root.
pub(crate) const ALLOWLIST: &str = "crates/dev/xtask/long.txt";

/// Returns the line counts of overlong items, keyed by `path` or `path function`.
pub(crate) fn overlong_items(files: &[SourceFile]) -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for file in files {
        let lines = file.text.lines().filter(|line| is_code(line)).count();
        if lines >= FILE_LINES {
            found.insert(file.path.clone(), lines);
        }
        // Test functions are exempt: they are mostly data.
        if file.path.ends_with("/tests.rs") || file.path.contains("/tests/") {
            continue;
        }
        let code = file.text.split("#[cfg(test)]").next().unwrap_or_default();
        for (name, lines) in functions(code) {
            if lines >= FUNCTION_LINES {
                let longest = found.entry(format!("{} {name}", file.path)).or_insert(0);
                *longest = lines.max(*longest);
            }
        }
    }
    found
}

/// Returns each function's name and line count. Assumes rustfmt formatting.
fn functions(text: &str) -> Vec<(&str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        let indent = line.len() - line.trim_start().len();
        let is_closing_line = |line: &&str| {
            line.len() - line.trim_start().len() == indent
                && (line.trim_start().starts_with('}') || line.trim_end().ends_with([';', '}']))
        };
        let length = lines[index..].iter().position(is_closing_line).unwrap_or(0) + 1;
        let body = &lines[index..index + length];
        found.push((name, body.iter().filter(|line| is_code(line)).count()));
    }
    found
}

fn is_code(line: &str) -> bool {
    let line = line.trim_start();
    !line.is_empty() && !line.starts_with("//")
}

fn function_name(line: &str) -> Option<&str> {
    let mut rest = line.trim_start();
    loop {
        let word = rest.split([' ', '(']).next()?;
        match word {
            "fn" => return rest["fn ".len()..].split(['(', '<']).next(),
            "pub" | "const" | "async" | "unsafe" | "extern" | "\"C\"" | "" | "crate)"
            | "super)" => {
                rest = rest.get(word.len().max(1)..)?.trim_start_matches(' ');
            }
            _ => return None,
        }
    }
}

/// Reports overlong items that are unlisted, have grown, or are shorter than listed.
pub(crate) fn check(files: &[SourceFile], list: &str) -> Vec<String> {
    let current = overlong_items(files);
    let listed: BTreeMap<&str, usize> = list
        .lines()
        .filter_map(|line| line.rsplit_once(' '))
        .filter_map(|(item, lines)| Some((item, lines.parse().ok()?)))
        .collect();
    let mut errors = Vec::new();
    for (item, lines) in &current {
        match listed.get(item.as_str()) {
            Some(allowed) if lines <= allowed => {}
            Some(allowed) => {
                errors.push(format!("{item}: grew from {allowed} to {lines} lines"));
            }
            None => errors.push(format!("{item}: {lines} lines; split it up")),
        }
    }
    for (item, allowed) in listed {
        let lines = current.get(item).copied().unwrap_or(0);
        if lines < allowed {
            errors.push(format!("{item}: is shorter now; `cargo xtask fix` lowers its entry"));
        }
    }
    errors
}

/// Returns the updated allowlist. Entries are lowered or removed, never raised.
pub(crate) fn tighten_allowlist(files: &[SourceFile], list: &str) -> String {
    let current = overlong_items(files);
    let mut out = String::new();
    for line in list.lines() {
        let Some((item, lines)) = line.rsplit_once(' ') else { continue };
        let Ok(allowed) = lines.parse::<usize>() else { continue };
        if let Some(lines) = current.get(item) {
            out.push_str(&format!("{item} {}\n", lines.min(&allowed)));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(body_lines: usize) -> Vec<SourceFile> {
        let body = "        // Why.\n        x();\n\n".repeat(body_lines);
        let text = format!(
            "impl X {{\n    pub(crate) fn long(&self) {{\n{body}    }}\n\n    fn one() {{}}\n}}\n"
        );
        vec![SourceFile { path: "a.rs".to_owned(), text }]
    }

    #[test]
    fn functions_are_measured() {
        let files = file(10);
        assert_eq!(functions(&files[0].text), [("long", 12), ("one", 1)]);
        assert_eq!(function_name("pub async unsafe fn a<T>(x: T)"), Some("a"));
        assert_eq!(function_name("    let fn_like = 1;"), None);
    }

    #[test]
    fn allowlist_only_shrinks() {
        assert_eq!(check(&file(180), "").len(), 1, "new");
        assert_eq!(check(&file(180), "a.rs long 182").len(), 0, "as listed");
        assert_eq!(check(&file(180), "a.rs long 181").len(), 1, "grown");
        assert_eq!(check(&file(180), "a.rs long 190").len(), 1, "shrunk");
        assert_eq!(check(&file(1), "a.rs long 190").len(), 1, "gone");
        assert_eq!(tighten_allowlist(&file(180), "a.rs long 190\nb.rs x 180\n"), "a.rs long 182\n");
    }
}
