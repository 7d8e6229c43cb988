//! The memory limit of this process's control group, as set by a container runtime or systemd.

use std::path::Path;

/// The lowest memory limit of this process's cgroup and its visible ancestors, with cgroup v1 or
/// v2. In v1, "unlimited" is a very large number. `memory.high` counts, since the kernel throttles a
/// process above it.
pub fn cgroup_memory_limit() -> Option<u64> {
    let read = |path: &Path| Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned());
    memory_limit(read)
}

fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let limit_in = |mount: &str| {
        let (location, source) = mount.split_once(" - ")?;
        let mut paths = location
            .split(' ')
            .skip(3)
            .map(|path| path.replace(r"\040", " ").replace(r"\134", r"\"));
        let root = paths.next()?;
        let mount_point = paths.next()?;
        let (controller, names): (_, &[_]) = match source.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => ("", &["memory.max", "memory.high"]),
            ["cgroup", _, options] if has(options, "memory") => {
                ("memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let group = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            has(controllers, controller).then_some(path)
        })?;
        // A container without a cgroup namespace has its own group as the root of the mount.
        let directories = Path::new(group).strip_prefix(root).ok()?.ancestors();
        let directories = directories.map(|directory| Path::new(&mount_point).join(directory));
        let files =
            directories.flat_map(|directory| names.iter().map(move |name| directory.join(name)));
        files.filter_map(|file| read(&file)?.trim().parse::<u64>().ok()).min()
    };
    mounts.lines().filter_map(limit_in).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all =
            [&[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        memory_limit(|path| {
            Some(all.iter().find(|(name, _)| Path::new(name) == path)?.1.to_owned())
        })
    }

    const V2: &str = "46 36 0:42 / /cg rw,relatime shared:9 - cgroup2 cgroup2 rw\n";

    #[test]
    fn v2_takes_the_lowest_limit_of_all_ancestors() {
        assert_eq!(limit("0::/\n", V2, &[("/cg/memory.max", "512\n")]), Some(512));
        assert_eq!(limit("0::/\n", V2, &[("/cg/memory.max", "max\n")]), None);
        let files = [
            ("/cg/a/b:c/d/memory.max", "max\n"),
            ("/cg/a/b:c/memory.max", "9\n"),
            ("/cg/a/memory.max", "7\n"),
        ];
        assert_eq!(limit("0::/a/b:c/d\n", V2, &files), Some(7));
        let files = [("/cg/memory.max", "9\n"), ("/cg/memory.high", "6\n")];
        assert_eq!(limit("0::/\n", V2, &files), Some(6));
    }

    #[test]
    fn v1_follows_the_root_of_the_mount() {
        let groups = "5:cpu:/other\n4:memory:/docker/id\n0::/\n";
        for (root, file) in [
            ("/docker/id", "/v 1/memory.limit_in_bytes"),
            ("/", "/v 1/docker/id/memory.limit_in_bytes"),
        ] {
            let mounts = format!("{V2}40 36 0:36 {root} /v\\0401 rw - cgroup cgroup rw,memory\n");
            assert_eq!(limit(groups, &mounts, &[(file, "300\n")]), Some(300));
        }
    }

    #[test]
    fn malformed_files_mean_no_limit() {
        for (groups, mounts) in [("", ""), ("0", V2), ("0::/", " - "), ("0::/", "1 2 - cgroup2")] {
            assert_eq!(limit(groups, mounts, &[("/cg/memory.max", "5")]), None);
        }
    }
}
