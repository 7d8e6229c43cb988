//! Properties of the machine and the container, which are slow to read and rarely change.

/// The machine as this process sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// The kernel's name and release, and the CPU architecture.
    pub os: String,
    /// The path of this program.
    pub executable: String,
    /// Total system memory in bytes.
    pub system_memory: u64,
    /// The cgroup's memory limit, if it is below the system memory.
    pub container_memory: Option<u64>,
    /// This process's transparent huge page mode: `always`, `madvise` or `never`.
    pub huge_pages: String,
    /// `vm.overcommit_memory`: with 2, the system may refuse memory that is free.
    pub overcommit: String,
}

impl Machine {
    /// Reads the properties. Those that are unavailable are empty.
    pub fn read() -> Machine {
        let kernel = ["ostype", "osrelease"].map(|name| read(&format!("/proc/sys/kernel/{name}")));
        let system_memory = system_memory();
        let is_limited = |limit: &u64| *limit < system_memory.unwrap_or(1 << 60);
        Machine {
            os: format!("{} {}", kernel.join(" "), std::env::consts::ARCH),
            executable: std::env::current_exe().unwrap_or_default().display().to_string(),
            system_memory: system_memory.unwrap_or(0),
            container_memory: slotward_system::cgroup_memory_limit().filter(is_limited),
            huge_pages: huge_pages().unwrap_or_default(),
            overcommit: read("/proc/sys/vm/overcommit_memory"),
        }
    }

    /// The most memory that this process can use.
    pub fn available_memory(&self) -> u64 {
        self.container_memory.unwrap_or(self.system_memory)
    }
}

/// Opts out of transparent huge pages if every process gets them, as Redis does.
pub fn disable_huge_pages() {
    if huge_pages().as_deref() == Some("always")
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!("Cannot disable transparent huge pages (disable-thp): {error}");
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

fn system_memory() -> Option<u64> {
    let text = read("/proc/meminfo");
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

fn huge_pages() -> Option<String> {
    if rustix::thread::transparent_huge_pages_are_disabled() == Ok(true) {
        return Some("never".to_owned());
    }
    let text = read("/sys/kernel/mm/transparent_hugepage/enabled");
    Some(text.split_once('[')?.1.split_once(']')?.0.to_owned())
}
