//! Enforces the layers inside `node-base` and `node`: a module may import only from its own or a
//! lower one. Between crates, `edges.rs` and the compiler do that.
//!
//! The remaining upward imports are allowlisted with a reason. New ones are errors, and so are
//! unused entries.

use std::collections::{BTreeMap, BTreeSet};

use crate::walk::SourceFile;

/// The directories that contain the layers.
const SOURCES: [&str; 2] = ["crates/node-base/src/", "crates/node/src/"];

/// The layers, lowest first.
const LAYERS: &[&str] = &[
    "platform",
    "services",
    "node",
    "execution",
    "persistence",
    "replication",
    "cluster",
    "proxy",
    "settings",
];

/// The allowlist's path, relative to the repository root.
pub(crate) const ALLOWLIST: &str = "crates/xtask/upward.txt";

/// Reports unlisted upward imports and unused allowlist entries.
pub(crate) fn check(files: &[SourceFile], list: &str) -> Vec<String> {
    let found = upward_imports(files);
    let mut listed = BTreeMap::new();
    let mut errors = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(": ") {
            Some((import, reason)) if !reason.trim().is_empty() => {
                _ = listed.insert(import, reason)
            }
            _ => errors.push(format!("{ALLOWLIST}: '{line}' gives no reason")),
        }
    }
    for import in &found {
        if !listed.contains_key(import.as_str()) {
            errors.push(format!("{import} runs up: see docs/internals/crates.md"));
        }
    }
    for import in listed.keys().filter(|import| !found.contains(**import)) {
        errors.push(format!("{ALLOWLIST}: nothing needs '{import}' any more: remove the line"));
    }
    errors
}

/// Returns the upward imports, as `module -> module`.
fn upward_imports(files: &[SourceFile]) -> BTreeSet<String> {
    let modules: BTreeSet<&str> = files.iter().filter_map(|file| module_of(&file.path)).collect();
    let mut found = BTreeSet::new();
    for file in files {
        let is_test = file.path.ends_with("/tests.rs") || file.path.ends_with("/testing.rs");
        let Some(module) = module_of(&file.path).filter(|_| !is_test) else { continue };
        let layer = layer_of(module);
        let used = imports(&file.text, &modules);
        let upward = used.iter().filter(|used| layer_of(used) > layer);
        found.extend(upward.map(|used| format!("{module} -> {used}")));
    }
    found
}

/// A file's module: `node` for `node/mod.rs`, and `node/live` for `node/live.rs` and its
/// submodules.
fn module_of(path: &str) -> Option<&str> {
    let path =
        SOURCES.iter().find_map(|sources| path.strip_prefix(sources))?.strip_suffix(".rs")?;
    let Some((folder, rest)) = path.split_once('/') else {
        return (path != "lib").then_some(path);
    };
    let first = rest.split('/').next().unwrap_or_default();
    Some(if first == "mod" { folder } else { &path[..folder.len() + 1 + first.len()] })
}

/// A module's layer index.
fn layer_of(module: &str) -> usize {
    let folder = module.split('/').next().unwrap_or_default();
    LAYERS.iter().position(|known| *known == folder).unwrap_or(LAYERS.len())
}

/// The modules referenced through `crate::`, ignoring comments and tests.
fn imports(text: &str, modules: &BTreeSet<&str>) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: Vec<&str> =
        code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let code = code.join("\n");
    let mut found = BTreeSet::new();
    for tree in code.split("crate::").skip(1) {
        parse_use_tree(tree, None, &mut |folder, word| {
            let module = format!("{folder}/{word}");
            if modules.contains(module.as_str()) {
                found.insert(module);
            } else if modules.contains(folder) {
                found.insert(folder.to_owned());
            }
        });
    }
    found
}

/// Parses a path or use group, calls `on_path` with each path's first two segments, and returns the
/// remaining text.
fn parse_use_tree<'t>(
    text: &'t str,
    folder: Option<&'t str>,
    on_path: &mut impl FnMut(&'t str, &'t str),
) -> &'t str {
    let text = text.trim_start();
    if let Some(mut group) = text.strip_prefix('{') {
        while !group.trim_start().starts_with('}') && !group.is_empty() {
            let rest = parse_use_tree(group, folder, &mut *on_path);
            group = rest.strip_prefix(',').unwrap_or(rest);
        }
        return group.trim_start().strip_prefix('}').unwrap_or_default().trim_start();
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    match (folder, rest.strip_prefix("::")) {
        (None, Some(rest)) => return parse_use_tree(rest, Some(word), on_path),
        (None, None) => on_path(word, ""),
        (Some(folder), _) => on_path(folder, word),
    }
    skip_path(rest)
}

/// Skips the rest of a path, up to the group's next item or its end.
fn skip_path(text: &str) -> &str {
    let mut depth = 0;
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            '}' | ',' if depth == 0 => return &text[at..],
            ';' => return "",
            _ => {}
        }
    }
    ""
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(path: &str, code: &str) -> Vec<SourceFile> {
        let file = |path: &str, text: &str| SourceFile {
            path: format!("{}{path}", SOURCES[1]),
            text: text.to_owned(),
        };
        vec![
            file("lib.rs", "//! A.\nuse crate::run;\n"),
            file("run.rs", "//! A.\nuse crate::node::Node;\n"),
            file("platform/clock.rs", "//! A.\n"),
            file("node/mod.rs", "//! A.\nuse crate::platform::clock;\n"),
            file("node/live.rs", "//! A.\n"),
            file("proxy/relay.rs", "//! A.\nuse crate::node::{Node, live::Live};\n"),
            file(path, code),
        ]
    }

    #[test]
    fn new_upward_import_is_rejected() {
        let planted = "//! A.\nuse crate::platform::clock;\nuse crate::node::Node;\n";
        let planted = sources("services/acl/draft.rs", planted);
        let errors = check(&planted, "");
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("services/acl -> node runs up"), "{errors:?}");
        assert_eq!(check(&planted, "services/acl -> node: so far\n"), [""; 0]);
    }

    #[test]
    fn unused_or_unexplained_entry_is_rejected() {
        let fine = "//! See crate::node::Node.\nuse crate::platform::clock;\n";
        let fine = sources("services/acl/mod.rs", fine);
        assert_eq!(check(&fine, "# nothing\n"), [""; 0]);
        assert_eq!(check(&fine, "services/acl -> node: so far\n").len(), 1);
        let planted = sources("services/acl/mod.rs", "//! A.\nuse crate::node::Node;\n");
        assert_eq!(check(&planted, "services/acl -> node\n").len(), 2);
    }

    #[test]
    fn only_the_top_folder_decides_the_layer() {
        let code = "//! A.\nuse crate::proxy::relay;\n";
        let errors = check(&sources("services/acl/commands.rs", code), "");
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("services/acl -> proxy/relay runs up"), "{errors:?}");
    }

    #[test]
    fn parses_use_groups_and_inline_paths() {
        let code = "//! A.\nuse crate::{platform::clock, node::{live::{Live, A}, Node}, \
                    proxy::relay, VERSION};\nfn a() { crate::node::live::b(); }\n\
                    #[cfg(test)]\nmod tests {\n    use crate::run;\n}\n";
        let found: Vec<String> =
            upward_imports(&sources("services/acl/mod.rs", code)).into_iter().collect();
        let wanted = ["node", "node/live", "proxy/relay"];
        assert_eq!(found, wanted.map(|to| format!("services/acl -> {to}")));
    }
}
