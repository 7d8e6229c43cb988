//! Enforces the crate dependency order of docs/internals/crates.md.

use crate::walk::SourceFile;

/// A workspace crate.
pub(crate) struct Crate {
    /// Its directory under `crates/`.
    pub(crate) name: &'static str,
    /// The workspace crates that it may depend on.
    pub(crate) may_use: &'static [&'static str],
    /// Whether it is pure: no sockets, files, clocks, threads or ambient randomness.
    pub(crate) pure: bool,
}

const fn pure(name: &'static str, may_use: &'static [&'static str]) -> Crate {
    Crate { name, may_use, pure: true }
}

const fn shell(name: &'static str, may_use: &'static [&'static str]) -> Crate {
    Crate { name, may_use, pure: false }
}

/// All crates, lowest layer first.
pub(crate) const CRATES: &[Crate] = &[
    pure("types", &[]),
    pure("resp", &["types"]),
    pure("config", &["types"]),
    pure("json", &["types"]),
    pure("timeseries", &["types"]),
    pure("sketch", &["types"]),
    pure("suggest", &["types"]),
    pure("hnsw", &[]),
    pure("keyspace", &["types", "hnsw", "json", "timeseries", "sketch", "suggest"]),
    pure("search", &["types", "hnsw"]),
    pure("rdb", &["types", "json", "timeseries", "sketch", "suggest", "keyspace"]),
    pure(
        "commands",
        &["types", "resp", "config", "json", "timeseries", "sketch", "suggest", "keyspace", "rdb"],
    ),
    pure("acl", &["types", "resp", "commands"]),
    pure("script", &["types", "resp", "commands"]),
    pure("replication", &["types", "resp", "keyspace", "rdb"]),
    pure("persistence", &["types", "resp", "config", "keyspace", "rdb", "replication"]),
    pure("topology", &["types", "resp"]),
    pure("failover", &["types", "topology"]),
    pure("redis-sentinel", &["types", "resp"]),
    pure("metrics", &["resp"]),
    shell("proto", &["types", "topology", "failover"]),
    pure("sim", &["types", "resp", "topology", "failover", "replication", "proto"]),
    shell("slab", &[]),
    shell("uring", &[]),
    shell("system", &["persistence"]),
    shell("tls", &["config"]),
    shell("auth", &["system", "tls"]),
    shell("http", &["types", "system", "tls"]),
    shell("client", &["resp", "config", "tls"]),
    shell("console", &["topology", "types", "resp", "config", "system", "tls", "http", "client"]),
    shell(
        "server",
        &[
            "types",
            "resp",
            "config",
            "json",
            "keyspace",
            "search",
            "rdb",
            "commands",
            "acl",
            "script",
            "replication",
            "persistence",
            "topology",
            "failover",
            "metrics",
            "proto",
            "slab",
            "uring",
            "system",
            "tls",
            "auth",
            "http",
            "client",
            "console",
        ],
    ),
    shell(
        "sentinel",
        &[
            "types",
            "resp",
            "config",
            "commands",
            "acl",
            "topology",
            "failover",
            "redis-sentinel",
            "metrics",
            "proto",
            "system",
            "tls",
            "auth",
            "client",
            "http",
            "console",
        ],
    ),
    shell(
        "admin",
        &[
            "client",
            "config",
            "console",
            "keyspace",
            "persistence",
            "rdb",
            "replication",
            "resp",
            "server",
            "system",
            "tls",
            "topology",
            "types",
        ],
    ),
    shell(
        "cli",
        &["client", "config", "resp", "sentinel", "server", "system", "tls", "types", "admin"],
    ),
    shell("xtask", &[]),
];

/// Returns the dependency violations in a crate's manifest.
pub(crate) fn check_manifest(manifest: &SourceFile) -> Vec<String> {
    let Some(name) = crate_of(&manifest.path) else { return Vec::new() };
    let Some(known) = CRATES.iter().find(|known| known.name == name) else {
        return vec![format!("{}: '{name}' is missing in the table of crates", manifest.path)];
    };
    ordinary_dependencies(&manifest.text)
        .filter_map(|line| line.strip_prefix("slotward-"))
        .map(|rest| rest.split(['.', ' ', '=']).next().unwrap_or_default())
        .filter(|used| !known.may_use.contains(used))
        .map(|used| format!("{}: '{name}' may not depend on '{used}'", manifest.path))
        .collect()
}

/// The crate that contains this file.
pub(crate) fn crate_of(path: &str) -> Option<&str> {
    path.strip_prefix("crates/")?.split('/').next()
}

/// The lines of `[dependencies]`. Dev and build dependencies are unrestricted.
fn ordinary_dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    manifest.lines().map(str::trim).filter(move |line| {
        if line.starts_with('[') {
            inside = *line == "[dependencies]";
        }
        inside
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(text: &str) -> SourceFile {
        SourceFile { path: "crates/resp/Cargo.toml".to_owned(), text: text.to_owned() }
    }

    #[test]
    fn an_edge_upwards_is_found() {
        let bad = "[dependencies]\nbytes.workspace = true\nslotward-server.workspace = true\n";
        assert_eq!(check_manifest(&manifest(bad)).len(), 1);
        let fine = "[dependencies]\nslotward-types = { workspace = true }\n\
                    [dev-dependencies]\nslotward-server.workspace = true\n";
        assert_eq!(check_manifest(&manifest(fine)), Vec::<String>::new());
    }

    #[test]
    fn the_table_has_no_edge_upwards() {
        for (index, owner) in CRATES.iter().enumerate() {
            for used in owner.may_use {
                let lower = CRATES[..index].iter().any(|lower| lower.name == *used);
                assert!(lower, "{} uses {used}, which is not below it", owner.name);
            }
        }
    }
}
