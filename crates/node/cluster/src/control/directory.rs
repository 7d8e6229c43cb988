//! Renames a node's per-port files when its port changes.
//!
//! A node's identity comes from its directory, not its address. If the directory holds one node's
//! files, they are renamed for the new port.
//!
//! **Invariant:** the identity file is renamed atomically. The other files follow, and an
//! interrupted rename is completed at the next start.

use std::fs::{self, File};
use std::path::Path;

use slotward_config::Settings;

use super::SentinelGroup;

/// The node's identity file and its lock file.
const STATE: (&str, &str) = ("slotward-node-", ".state");
const LOCK: (&str, &str) = ("slotward-node-", ".lock");
/// The other per-port files, such as the sentinel group, embedded sentinel, local topology and
/// cluster-wide state.
const PER_PORT_FILES: [(&str, &str); 11] = [
    ("slotward-members-", ""),
    ("slotward-last-backup-", ""),
    ("slotward-keys-", ""),
    ("slotward-password-", ""),
    ("slotward-secrets-", ""),
    ("slotward-cluster-", ".bin"),
    ("slotward-sentinels-", ""),
    ("slotward-sentinel-", ""),
    ("slotward-topology-", ".bin"),
    ("slotward-settings-", ".conf"),
    ("slotward-users-", ".acl"),
];

type FilePattern = (&'static str, &'static str);

fn name((prefix, suffix): FilePattern, port: u16) -> String {
    format!("{prefix}{port}{suffix}")
}

/// Returns the ports that have a file of this kind.
fn ports(dir: &Path, (prefix, suffix): FilePattern) -> std::io::Result<Vec<u16>> {
    let mut ports = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_suffix(suffix));
        ports.extend(number.and_then(|number| number.parse::<u16>().ok()));
    }
    ports.sort_unstable();
    Ok(ports)
}

/// Renames the node's files if its port changed, and restricts their permissions.
pub(super) fn rename_for_port(dir: &Path, settings: &Settings) -> std::io::Result<()> {
    // Restrict permissions, which version 0.2 left at the default.
    for kind in PER_PORT_FILES {
        for port in ports(dir, kind).unwrap_or_default() {
            slotward_system::make_private(&dir.join(name(kind, port)));
        }
    }
    let port = settings.own_port();
    if !dir.join(name(STATE, port)).exists() && !adopt_identity(dir, settings)? {
        return Ok(());
    }
    let states = ports(dir, STATE)?;
    for kind in PER_PORT_FILES {
        let new_path = dir.join(name(kind, port));
        if new_path.exists() {
            continue;
        }
        let orphaned: Vec<u16> =
            ports(dir, kind)?.into_iter().filter(|other| !states.contains(other)).collect();
        if let [other] = orphaned[..] {
            fs::rename(dir.join(name(kind, other)), new_path)?;
        }
    }
    Ok(())
}

/// Adopts the identity of the directory's only stopped node, if compatible. Returns false if this
/// is a new node.
fn adopt_identity(dir: &Path, settings: &Settings) -> std::io::Result<bool> {
    let port = settings.own_port();
    let mut stopped = Vec::new();
    for other in ports(dir, STATE)? {
        let lock = File::create(dir.join(name(LOCK, other)))?;
        // A running node holds the lock.
        if lock.try_lock().is_ok() {
            stopped.push((other, lock));
        }
    }
    match &stopped[..] {
        [] => Ok(false),
        [(other, _lock)]
            if has_same_mode(dir, *other, settings) && !has_other_data(dir, settings)? =>
        {
            fs::rename(dir.join(name(STATE, *other)), dir.join(name(STATE, port)))?;
            fs::remove_file(dir.join(name(LOCK, *other)))?;
            tracing::info!("this node's port changed from {other} to {port}");
            Ok(true)
        }
        _ => {
            let ports: Vec<String> = stopped.iter().map(|(port, _)| port.to_string()).collect();
            tracing::warn!(
                "this directory holds other nodes (ports {}) and none with port {port}: starting as a new node",
                ports.join(", ")
            );
            Ok(false)
        }
    }
}

/// Whether the node at port `other` had the same cluster mode. A server started in another mode to
/// inspect the data must not adopt that node's identity.
fn has_same_mode(dir: &Path, other: u16, settings: &Settings) -> bool {
    match SentinelGroup::read(dir, other) {
        Ok(Some(sentinel_group)) => sentinel_group.is_cluster() == settings.cluster_enabled,
        Ok(None) => settings.cluster_enabled || !settings.sentinels.is_empty(),
        Err(_) => false,
    }
}

/// Whether the directory has data files only under other names, which means that several nodes
/// share it.
fn has_other_data(dir: &Path, settings: &Settings) -> std::io::Result<bool> {
    let data_names = [&settings.dbfilename, &settings.appenddirname];
    if data_names.into_iter().any(|name| dir.join(name).exists()) {
        return Ok(false);
    }
    let mut names = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.file_name()));
    Ok(names.any(|name| Path::new(&name).extension().is_some_and(|end| end == "rdb")))
}

#[cfg(test)]
mod tests {

    use slotward_config::Config;

    use super::*;

    struct Directory(tempfile::TempDir);

    impl Directory {
        fn new(files: &[&str]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            files.iter().for_each(|file| fs::write(dir.path().join(file), GROUP_FILE).unwrap());
            Directory(dir)
        }

        fn start(&self, port: u16) -> Vec<String> {
            self.start_as("yes", port)
        }

        fn start_as(&self, cluster: &str, port: u16) -> Vec<String> {
            let mut config = Config::new();
            config.force_set("cluster-enabled", cluster).unwrap();
            config.force_set("port", &port.to_string()).unwrap();
            rename_for_port(self.0.path(), config.settings()).unwrap();
            let names = fs::read_dir(self.0.path()).unwrap();
            let mut names: Vec<String> =
                names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        }
    }

    const GROUP_FILE: &str = "group 0a\nname cluster\nhost \nsentinel s:1\n";
    const ALL_FILES: [&str; 7] = [
        "dump.rdb",
        "slotward-node-7000.lock",
        "slotward-node-7000.state",
        "slotward-sentinel-7000",
        "slotward-sentinels-7000",
        "slotward-settings-7000.conf",
        "slotward-users-7000.acl",
    ];

    #[test]
    fn port_change_keeps_all_files() {
        let directory = Directory::new(&ALL_FILES);
        let moved = [
            "dump.rdb",
            "slotward-node-7005.state",
            "slotward-sentinel-7005",
            "slotward-sentinels-7005",
            "slotward-settings-7005.conf",
            "slotward-users-7005.acl",
        ];
        assert_eq!(directory.start(7005), moved);
        assert_eq!(directory.start(7005), moved, "nothing is left to do");
        assert_eq!(directory.start(7000).len(), moved.len(), "and back");
    }

    #[test]
    fn interrupted_rename_is_completed() {
        let directory = Directory::new(&["slotward-node-7005.state", "slotward-sentinels-7000"]);
        assert_eq!(directory.start(7005), ["slotward-node-7005.state", "slotward-sentinels-7005"]);
    }

    #[test]
    fn another_nodes_identity_is_not_adopted() {
        for (why, more, port) in [
            ("two nodes could be meant", "slotward-node-7001.state", 7005),
            ("it has a state of its own", "slotward-node-7005.state", 7005),
        ] {
            let directory = Directory::new(&ALL_FILES);
            fs::write(directory.0.path().join(more), "").unwrap();
            let names = directory.start(port);
            assert!(names.iter().any(|name| name == "slotward-sentinels-7000"), "{why}: {names:?}");
        }
        let directory = Directory::new(&ALL_FILES);
        let lock = File::create(directory.0.path().join(ALL_FILES[1])).unwrap();
        lock.try_lock().unwrap();
        assert_eq!(directory.start(7005), ALL_FILES, "the node runs");
        drop(lock);
        assert_eq!(
            directory.start_as("no", 7005),
            ALL_FILES,
            "a non-cluster server inspects the data"
        );
        fs::rename(directory.0.path().join("dump.rdb"), directory.0.path().join("dump-7000.rdb"))
            .unwrap();
        let names = directory.start(7005);
        assert!(
            names.contains(&"slotward-node-7000.state".to_owned()),
            "its data has a name: {names:?}"
        );
    }
}
