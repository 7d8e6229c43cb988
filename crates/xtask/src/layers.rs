//! Enforces the layers inside `node-base` and `node`: a module may use only its own or a lower one, by
//! import or by method. Between crates, `edges.rs` and the compiler do that.

use std::collections::BTreeSet;

use crate::walk::SourceFile;

/// The directories that contain the layers.
const SOURCES: [&str; 2] = ["crates/node-base/src/", "crates/node/src/"];

/// The layers, lowest first. The path of a command is one layer: the node holds the command table and
/// the workers, handlers take the node, and a connection holds its proxy state.
const LAYERS: &[&[&str]] = &[
    &["platform"],
    &["services"],
    &["state"],
    &["node", "execution", "proxy"],
    &["persistence"],
    &["replication"],
    &["cluster"],
    &["settings"],
];

/// A source file in a layer, without its comments and tests.
struct Source<'f> {
    module: &'f str,
    layer: usize,
    code: String,
}

/// Reports the imports and calls that point up.
pub(crate) fn check(files: &[SourceFile]) -> Vec<String> {
    let sources: Vec<Source<'_>> = files.iter().filter_map(source_of).collect();
    let found = upward_imports(&sources).into_iter().chain(upward_calls(&sources));
    found.map(|edge| format!("{edge} points up: see docs/internals/crates.md")).collect()
}

fn source_of(file: &SourceFile) -> Option<Source<'_>> {
    let is_test = file.path.ends_with("/tests.rs") || file.path.ends_with("/testing.rs");
    let module = module_of(&file.path).filter(|_| !is_test)?;
    let code = file.text.split("#[cfg(test)]\nmod tests {").next()?;
    let lines: Vec<&str> = code.lines().filter_map(|line| line.split("//").next()).collect();
    Some(Source { module, layer: layer_of(module), code: lines.join("\n") })
}

/// Returns the upward imports, as `module -> module`.
fn upward_imports(sources: &[Source<'_>]) -> BTreeSet<String> {
    let modules: BTreeSet<&str> = sources.iter().map(|source| source.module).collect();
    let mut found = BTreeSet::new();
    for Source { module, layer, code } in sources {
        let used = imports(code, &modules);
        let upward = used.iter().filter(|used| layer_of(used) > *layer);
        found.extend(upward.map(|used| format!("{module} -> {used}")));
    }
    found
}

/// Returns the calls of methods that a higher layer adds to a lower layer's type, which need no
/// import. Calls are matched by name, so such a method needs a distinctive one.
fn upward_calls(sources: &[Source<'_>]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for upper in sources {
        let lower = || sources.iter().filter(|source| source.layer < upper.layer);
        for block in upper.code.split("\nimpl ").skip(1) {
            let declares = |source: &Source<'_>| {
                words_after(&source.code, "struct ").any(|name| name == first_word(block))
            };
            if declares(upper) || !lower().any(declares) {
                continue;
            }
            for method in visible_methods(block) {
                let call = format!(".{method}(");
                for caller in lower().filter(|source| source.code.contains(&call)) {
                    found.insert(format!("{} -> {}::{method}", caller.module, upper.module));
                }
            }
        }
    }
    found
}

/// The methods that other layers can call, of the `impl` block at the start of `code`.
fn visible_methods(code: &str) -> impl Iterator<Item = &str> {
    let lines = code.lines().take_while(|line| *line != "}");
    lines.filter(|line| line.starts_with("    pub")).flat_map(|line| words_after(line, "fn "))
}

fn words_after<'c>(code: &'c str, keyword: &'c str) -> impl Iterator<Item = &'c str> {
    code.split(keyword).skip(1).map(first_word)
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// A file's module: `node` for `node/mod.rs`, and `node/live` for `node/live.rs` and its
/// submodules.
fn module_of(path: &str) -> Option<&str> {
    let path =
        SOURCES.iter().find_map(|sources| path.strip_prefix(sources))?.strip_suffix(".rs")?;
    let Some((directory, rest)) = path.split_once('/') else {
        return (path != "lib").then_some(path);
    };
    let first = rest.split('/').next().unwrap_or_default();
    Some(if first == "mod" { directory } else { &path[..directory.len() + 1 + first.len()] })
}

/// A module's layer index.
fn layer_of(module: &str) -> usize {
    let directory = module.split('/').next().unwrap_or_default();
    LAYERS.iter().position(|known| known.contains(&directory)).unwrap_or(LAYERS.len())
}

/// The modules referenced through `crate::`.
fn imports(code: &str, modules: &BTreeSet<&str>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for tree in code.split("crate::").skip(1) {
        parse_use_tree(tree, None, &mut |directory, word| {
            let module = format!("{directory}/{word}");
            if modules.contains(module.as_str()) {
                found.insert(module);
            } else if modules.contains(directory) {
                found.insert(directory.to_owned());
            }
        });
    }
    found
}

/// Parses a path or use group, calls `on_path` with each path's first two segments, and returns the
/// remaining text.
fn parse_use_tree<'t>(
    text: &'t str,
    directory: Option<&'t str>,
    on_path: &mut impl FnMut(&'t str, &'t str),
) -> &'t str {
    let text = text.trim_start();
    if let Some(mut group) = text.strip_prefix('{') {
        while !group.trim_start().starts_with('}') && !group.is_empty() {
            let rest = parse_use_tree(group, directory, &mut *on_path);
            group = rest.strip_prefix(',').unwrap_or(rest);
        }
        return group.trim_start().strip_prefix('}').unwrap_or_default().trim_start();
    }
    let (word, rest) = text.split_at(first_word(text).len());
    match (directory, rest.strip_prefix("::")) {
        (None, Some(rest)) => return parse_use_tree(rest, Some(word), on_path),
        (None, None) => on_path(word, ""),
        (Some(directory), _) => on_path(directory, word),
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
            file("node/live.rs", "//! See crate::cluster.\npub struct Live;\n"),
            file("cluster/mod.rs", "//! A.\nimpl Live {\n    pub fn refresh(&self) {}\n}\n"),
            file("proxy/relay.rs", "//! A.\nuse crate::node::{Node, live::Live};\n"),
            file(path, code),
        ]
    }

    #[test]
    fn new_upward_import_is_rejected() {
        let planted = "//! A.\nuse crate::platform::clock;\nuse crate::node::Node;\n";
        let planted = sources("services/acl/draft.rs", planted);
        let errors = check(&planted);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("services/acl -> node points up"), "{errors:?}");
    }

    #[test]
    fn call_of_a_method_from_a_higher_layer_is_rejected() {
        let errors = |caller| check(&sources(caller, "fn a(live: &Live) { live.refresh(); }"));
        assert_eq!(errors("settings/mod.rs"), [""; 0]);
        let upward = errors("execution/batch.rs");
        assert_eq!(upward.len(), 1, "{upward:?}");
        assert!(upward[0].starts_with("execution/batch -> cluster::refresh "), "{upward:?}");
    }

    #[test]
    fn only_the_top_directory_decides_the_layer() {
        let code = "//! A.\nuse crate::proxy::relay;\n";
        let errors = check(&sources("services/acl/commands.rs", code));
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].contains("services/acl -> proxy/relay points up"), "{errors:?}");
    }

    #[test]
    fn parses_use_groups_and_inline_paths() {
        let code = "//! A.\nuse crate::{platform::clock, node::{live::{Live, A}, Node}, \
                    proxy::relay, VERSION};\nfn a() { crate::node::live::b(); }\n\
                    #[cfg(test)]\nmod tests {\n    use crate::run;\n}\n";
        let files = sources("services/acl/mod.rs", code);
        let sources: Vec<_> = files.iter().filter_map(source_of).collect();
        let found = Vec::from_iter(upward_imports(&sources));
        let wanted = ["node", "node/live", "proxy/relay"];
        assert_eq!(found, wanted.map(|to| format!("services/acl -> {to}")));
    }
}
