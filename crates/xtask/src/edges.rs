//! Enforces the crate dependency order of docs/internals/crates.md.

use crate::walk::SourceFile;

/// A workspace crate.
pub(crate) struct Crate {
    /// The crate's directory under `crates/`.
    pub(crate) name: &'static str,
    /// The workspace crates that this crate may depend on.
    pub(crate) allowed_deps: &'static [&'static str],
    /// Whether the crate is pure: no sockets, files, clocks, threads or ambient randomness.
    pub(crate) pure: bool,
}

const fn pure(name: &'static str, allowed_deps: &'static [&'static str]) -> Crate {
    Crate { name, allowed_deps, pure: true }
}

const fn impure(name: &'static str, allowed_deps: &'static [&'static str]) -> Crate {
    Crate { name, allowed_deps, pure: false }
}

/// All crates, lowest layer first.
pub(crate) const CRATES: &[Crate] = &[
    pure("types", &[]),
    pure("resp", &["types"]),
    pure("config", &["types"]),
    pure("topology", &["types", "resp"]),
    pure("crdt", &["types", "topology"]),
    pure("json", &["types"]),
    pure("timeseries", &["types"]),
    pure("sketch", &["types"]),
    pure("suggest", &["types"]),
    pure("hnsw", &[]),
    pure("tier", &["types"]),
    pure("keyspace", &["types", "hnsw", "json", "timeseries", "sketch", "suggest", "tier"]),
    pure("rdb", &["types", "json", "timeseries", "sketch", "suggest", "keyspace"]),
    pure("search", &["types", "hnsw", "rdb"]),
    pure(
        "commands",
        &[
            "types",
            "resp",
            "config",
            "json",
            "timeseries",
            "sketch",
            "suggest",
            "keyspace",
            "rdb",
            "crdt",
        ],
    ),
    pure("acl", &["types", "resp", "commands"]),
    pure("script", &["types", "resp", "commands"]),
    pure("replication", &["types", "resp", "keyspace", "rdb"]),
    pure("persistence", &["types", "resp", "config", "keyspace", "rdb", "replication"]),
    pure("regions", &["types", "resp", "topology", "crdt"]),
    pure("verify", &["types", "keyspace", "commands", "topology", "regions"]),
    pure("failover", &["types", "topology", "regions"]),
    pure("proxy", &["types", "resp", "commands", "topology"]),
    pure("redis-sentinel", &["types", "resp"]),
    pure("metrics", &["resp"]),
    impure("proto", &["types", "topology", "failover"]),
    pure(
        "sim",
        &["types", "resp", "topology", "regions", "crdt", "failover", "replication", "proto"],
    ),
    impure("allocator", &[]),
    impure("uring", &[]),
    impure("system", &["persistence"]),
    impure("encryption", &["tier", "persistence", "system"]),
    impure(
        "modules",
        &["types", "resp", "config", "keyspace", "rdb", "commands", "allocator", "system"],
    ),
    impure("net", &[]),
    impure("tasks", &[]),
    impure("tls", &["config", "net"]),
    impure("auth", &["net", "encryption", "tls"]),
    impure("http", &["types", "system", "tls"]),
    impure("client", &["types", "net", "resp", "config", "tls", "topology"]),
    impure("deployment", &["client", "resp", "tls", "topology", "types"]),
    impure(
        "transfer",
        &["config", "deployment", "client", "rdb", "resp", "tls", "topology", "types"],
    ),
    impure(
        "console",
        &[
            "deployment",
            "metrics",
            "transfer",
            "topology",
            "types",
            "resp",
            "config",
            "system",
            "tls",
            "http",
            "client",
        ],
    ),
    impure(
        "node-base",
        &[
            "types",
            "resp",
            "config",
            "topology",
            "crdt",
            "tier",
            "keyspace",
            "commands",
            "acl",
            "replication",
            "persistence",
            "regions",
            "verify",
            "failover",
            "proxy",
            "metrics",
            "allocator",
            "uring",
            "system",
            "encryption",
            "net",
            "tasks",
            "tls",
            "auth",
            "http",
        ],
    ),
    impure(
        "indexer",
        &[
            "types",
            "resp",
            "json",
            "tier",
            "keyspace",
            "rdb",
            "search",
            "commands",
            "proxy",
            "allocator",
            "node-base",
        ],
    ),
    impure(
        "node",
        &[
            "types",
            "resp",
            "config",
            "topology",
            "crdt",
            "tier",
            "keyspace",
            "rdb",
            "search",
            "commands",
            "acl",
            "script",
            "replication",
            "persistence",
            "regions",
            "verify",
            "failover",
            "proxy",
            "proto",
            "allocator",
            "system",
            "encryption",
            "modules",
            "net",
            "tasks",
            "tls",
            "auth",
            "client",
            "node-base",
            "indexer",
        ],
    ),
    impure(
        "node-regions",
        &[
            "types",
            "resp",
            "config",
            "topology",
            "crdt",
            "keyspace",
            "rdb",
            "commands",
            "replication",
            "regions",
            "verify",
            "allocator",
            "encryption",
            "tasks",
            "tls",
            "client",
            "node-base",
            "indexer",
            "node",
        ],
    ),
    impure(
        "node-search",
        &[
            "types",
            "resp",
            "topology",
            "crdt",
            "json",
            "keyspace",
            "search",
            "commands",
            "proxy",
            "node-base",
            "indexer",
            "node",
        ],
    ),
    impure(
        "node-commands",
        &[
            "types",
            "resp",
            "config",
            "topology",
            "keyspace",
            "rdb",
            "commands",
            "acl",
            "script",
            "replication",
            "persistence",
            "failover",
            "proxy",
            "metrics",
            "allocator",
            "system",
            "encryption",
            "modules",
            "tasks",
            "tls",
            "auth",
            "client",
            "node-base",
            "node",
        ],
    ),
    impure(
        "server",
        &[
            "types",
            "resp",
            "config",
            "tier",
            "keyspace",
            "topology",
            "commands",
            "acl",
            "metrics",
            "allocator",
            "uring",
            "system",
            "modules",
            "tasks",
            "tls",
            "http",
            "console",
            "node-base",
            "indexer",
            "node",
            "node-regions",
            "node-search",
            "node-commands",
        ],
    ),
    impure(
        "sentinel",
        &[
            "types",
            "resp",
            "config",
            "commands",
            "acl",
            "topology",
            "regions",
            "failover",
            "redis-sentinel",
            "metrics",
            "proto",
            "net",
            "tasks",
            "system",
            "encryption",
            "persistence",
            "tls",
            "auth",
            "client",
            "http",
            "console",
        ],
    ),
    impure(
        "admin-client",
        &["deployment", "client", "config", "resp", "system", "tls", "topology", "types"],
    ),
    impure(
        "admin-cluster",
        &[
            "admin-client",
            "client",
            "config",
            "console",
            "encryption",
            "regions",
            "resp",
            "system",
            "tls",
            "topology",
            "transfer",
            "types",
            "verify",
        ],
    ),
    impure("backup-store", &["admin-client", "persistence", "system", "tls", "types"]),
    impure(
        "admin-data",
        &[
            "deployment",
            "admin-client",
            "admin-cluster",
            "backup-store",
            "client",
            "commands",
            "config",
            "encryption",
            "keyspace",
            "persistence",
            "rdb",
            "regions",
            "replication",
            "resp",
            "search",
            "sketch",
            "system",
            "timeseries",
            "topology",
            "transfer",
            "types",
        ],
    ),
    impure(
        "admin",
        &[
            "deployment",
            "admin-client",
            "admin-cluster",
            "admin-data",
            "backup-store",
            "client",
            "config",
            "console",
            "resp",
            "types",
        ],
    ),
    impure(
        "cli",
        &[
            "client", "config", "net", "resp", "sentinel", "server", "system", "tls", "types",
            "admin",
        ],
    ),
    impure("operator", &["config", "encryption", "net", "tls", "admin-cluster"]),
    impure("models", &[]),
    impure("proto-gen", &[]),
    impure("xtask", &[]),
];

/// Returns the dependency violations in a crate's manifest.
pub(crate) fn check_manifest(manifest: &SourceFile) -> Vec<String> {
    let Some(name) = crate_of(&manifest.path) else { return Vec::new() };
    let Some(entry) = CRATES.iter().find(|entry| entry.name == name) else {
        return vec![format!("{}: '{name}' is missing in the table of crates", manifest.path)];
    };
    normal_dependencies(&manifest.text)
        .filter_map(|line| line.strip_prefix("slotward-"))
        .map(|rest| rest.split(['.', ' ', '=']).next().unwrap_or_default())
        .filter(|dependency| !entry.allowed_deps.contains(dependency))
        .map(|dependency| format!("{}: '{name}' may not depend on '{dependency}'", manifest.path))
        .collect()
}

/// The crate that contains this file.
pub(crate) fn crate_of(path: &str) -> Option<&str> {
    path.strip_prefix("crates/")?.split('/').next()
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

    fn manifest(text: &str) -> SourceFile {
        SourceFile { path: "crates/resp/Cargo.toml".to_owned(), text: text.to_owned() }
    }

    #[test]
    fn upward_dependency_is_reported() {
        let bad = "[dependencies]\nbytes.workspace = true\nslotward-server.workspace = true\n";
        assert_eq!(check_manifest(&manifest(bad)).len(), 1);
        let fine = "[dependencies]\nslotward-types = { workspace = true }\n\
                    [dev-dependencies]\nslotward-server.workspace = true\n";
        assert_eq!(check_manifest(&manifest(fine)), Vec::<String>::new());
    }

    #[test]
    fn table_has_no_upward_dependencies() {
        for (index, owner) in CRATES.iter().enumerate() {
            for dependency in owner.allowed_deps {
                let lower = CRATES[..index].iter().any(|lower| lower.name == *dependency);
                assert!(lower, "{} uses {dependency}, which is not below it", owner.name);
            }
        }
    }
}
