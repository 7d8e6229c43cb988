//! Enforces the direction of dependencies between the directories of docs/internals/crates.md.
//! Within a directory, Cargo's ban on cycles is enough.

use crate::walk::SourceFile;

/// The directories whose crates have no side effects.
const PURE: &[&str] = &["data", "protocol"];

/// The directories that the crates in this one may depend on.
fn allowed_groups(group: &str) -> &'static [&'static str] {
    match group {
        "data" | "protocol" => PURE,
        "platform" => &["data", "protocol", "platform"],
        "access" | "sentinel" => &["data", "protocol", "platform", "access"],
        "node" => &["data", "protocol", "platform", "access", "node"],
        _ => &["data", "protocol", "platform", "access", "node", "sentinel", "tools", "dev"],
    }
}

/// The operator's crates, which must build without the server.
const WITHOUT_SERVER: &[&str] = &["operator", "admin-cluster", "admin-client"];

/// Returns the dependencies that point the wrong way.
pub(crate) fn check(manifests: &[SourceFile]) -> Vec<String> {
    let group_named = |name: &str| {
        let line = format!("name = \"slotward-{name}\"");
        let manifest = manifests.iter().find(|it| it.text.lines().any(|it| it == line))?;
        group_of(&manifest.path)
    };
    let mut errors = Vec::new();
    for manifest in manifests {
        let Some(group) = group_of(&manifest.path) else { continue };
        let is_operator = WITHOUT_SERVER.iter().any(|name| is_in_crate(&manifest.path, name));
        let own = normal_dependencies(&manifest.text).filter_map(|it| it.strip_prefix("slotward-"));
        for name in own.filter_map(|rest| rest.split(['.', ' ', '=']).next()) {
            let Some(used) = group_named(name) else { continue };
            let needs_server = matches!(used, "node" | "sentinel")
                || (used == "tools" && !WITHOUT_SERVER.contains(&name));
            if !allowed_groups(group).contains(&used) || (is_operator && needs_server) {
                errors.push(format!("{}: may not depend on '{name}' in {used}", manifest.path));
            }
        }
    }
    errors
}

/// The directory under `crates/` that contains this file.
fn group_of(path: &str) -> Option<&str> {
    path.strip_prefix("crates/")?.split('/').next()
}

/// Whether the file belongs to the crate in a directory of this name.
pub(crate) fn is_in_crate(path: &str, name: &str) -> bool {
    path.split('/').nth(2) == Some(name)
}

/// Whether the file's crate may use no sockets, files, clocks, threads or ambient randomness.
pub(crate) fn is_pure(path: &str) -> bool {
    group_of(path).is_some_and(|group| PURE.contains(&group)) || is_in_crate(path, "sim")
}

/// The lines of `[dependencies]`. Dev and build dependencies are unrestricted.
fn normal_dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    let mut in_section = false;
    manifest.lines().map(str::trim).filter(move |line| {
        if line.starts_with('[') {
            in_section = *line == "[dependencies]";
        }
        in_section
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(user: &str, text: &str) -> usize {
        let manifest = |path: &str, text: &str| SourceFile {
            path: format!("crates/{path}/Cargo.toml"),
            text: text.to_owned(),
        };
        check(&[manifest(user, text), manifest("node/server", "name = \"slotward-server\"")]).len()
    }

    #[test]
    fn upward_dependency_is_reported() {
        let uses_server = "[dependencies]\nslotward-server.workspace = true\n";
        for (user, count) in [("data/resp", 1), ("tools/operator", 1), ("tools/cli", 0)] {
            assert_eq!(errors(user, uses_server), count, "{user}");
        }
        assert_eq!(
            errors("data/resp", "[dev-dependencies]\nslotward-server.workspace = true\n"),
            0
        );
    }
}
