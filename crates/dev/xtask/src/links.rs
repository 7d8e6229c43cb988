//! Checks Markdown links and the doc paths mentioned in other files, including anchors.

use std::fs;
use std::path::Path;

use crate::walk::{SourceFile, root};

/// Returns one message per broken link.
pub(crate) fn check(files: &[SourceFile]) -> Vec<String> {
    let mut broken = Vec::new();
    for file in files {
        for target in targets(file).into_iter().filter(|target| !resolves(target)) {
            broken.push(format!("{}: broken link to {target}", file.path));
        }
    }
    broken
}

/// The targets of a file's links, relative to the repository's root.
fn targets(file: &SourceFile) -> Vec<String> {
    if !file.path.ends_with(".md") {
        let words = file.text.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
        let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
        return pages.map(|page| page.trim_end_matches('.').to_owned()).collect();
    }
    let links = file.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    links
        .filter(|link| !link.contains("://") && !link.contains(' '))
        .map(|link| {
            if link.starts_with('#') {
                format!("{}{link}", file.path)
            } else {
                Path::new(&file.path).with_file_name(link).display().to_string()
            }
        })
        .collect()
}

fn resolves(target: &str) -> bool {
    match target.split_once('#') {
        None => root().join(target).exists(),
        Some((path, fragment)) => fs::read_to_string(root().join(path)).is_ok_and(|page| {
            page.lines().any(|line| line.starts_with('#') && anchor(line) == fragment)
        }),
    }
}

/// A heading's anchor, as GitHub derives it.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_and_anchors_are_reported() {
        for (path, text, broken) in [
            ("README.md", "[a](Cargo.toml) [b](#limits) [c](https://x/y)", 0),
            ("README.md", "[a](no.md) [b](#no-such-heading)", 2),
            ("tests/README.md", "[a](../README.md#limits) [b](Cargo.toml)", 1),
            ("a.rs", concat!("// See docs/", "no.md."), 1),
        ] {
            let file = SourceFile { path: path.to_owned(), text: text.to_owned() };
            assert_eq!(check(&[file]).len(), broken, "{text}");
        }
        assert_eq!(anchor("### Add an `INFO` field…"), "add-an-info-field");
    }
}
