//! The `sentinel` directives of `sentinel.conf`.

use std::collections::BTreeMap;

use slotward_types::{Levenshtein, NodeId};

use crate::Kind;
use crate::field::{BadValue, Field};
use crate::text::bytes_of;
use crate::values::SentinelAddress;

/// A monitored master, configured by `sentinel monitor` and related directives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Monitor {
    /// The name that clients query.
    pub name: String,
    /// The master's initial host.
    pub host: String,
    /// The master's initial port.
    pub port: u16,
    /// Minimum number of sentinels to form a group, or to agree that the master is down.
    pub quorum: u32,
    /// The user to authenticate as; empty means the default user.
    pub user: Vec<u8>,
    /// The password to authenticate with; empty means none.
    pub password: Vec<u8>,
    /// Milliseconds without a reply after which the master is considered down.
    pub down_after_ms: Option<u64>,
    /// Milliseconds that a step of a failover may take.
    pub failover_timeout_ms: Option<u64>,
    /// Number of replicas reconfigured to a new master concurrently.
    pub parallel_syncs: Option<u32>,
    /// Milliseconds that a restarted master may spend loading; `None` means no limit.
    pub reboot_down_after_ms: Option<u64>,
    /// The script to run on events.
    pub notification_script: String,
    /// The script to run when the master changes.
    pub reconfig_script: String,
    /// Maps uppercase command names to their names on the servers.
    pub renamed_commands: BTreeMap<String, String>,
    /// Whether to manage the group through the sentinels' Raft log if its servers are Slotward
    /// nodes.
    pub adopt: bool,
    /// The master's configuration epoch, as recorded by Redis Sentinel.
    pub config_epoch: u64,
    /// The epoch of the last leader vote.
    pub leader_epoch: u64,
    /// Last known replica addresses.
    pub replicas: Vec<(String, u16)>,
    /// IDs and last known addresses of the other sentinels.
    pub sentinels: Vec<(NodeId, String, u16)>,
}

/// All `sentinel` directives of a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SentinelLines {
    /// The masters, in the order of the file.
    pub monitors: Vec<Monitor>,
    /// Known sentinels, current or former.
    pub known_sentinels: Vec<SentinelAddress>,
    /// This sentinel's announced host; empty means autodetect.
    pub announce_ip: String,
    /// This sentinel's announced port; 0 means the listening port.
    pub announce_port: u16,
    /// Whether masters are announced by their configured host names.
    pub announce_hostnames: bool,
    /// Accepted and shown, without effect: names are resolved whenever a connection is made.
    pub resolve_hostnames: bool,
    /// Whether clients may change the script paths.
    pub allow_scripts_reconfig: bool,
    /// The user for authenticating to other sentinels; empty means the default user.
    pub user: Vec<u8>,
    /// The password for other sentinels; empty means this sentinel's own.
    pub password: Vec<u8>,
    /// The ID of the Redis Sentinel that wrote this file.
    pub id: Option<NodeId>,
    /// That sentinel's current epoch.
    pub current_epoch: u64,
    lines: Vec<Vec<String>>,
    /// Directives that precede their master's `monitor` line.
    deferred: Vec<Vec<String>>,
}

type ApplyFn = fn(&mut SentinelLines, &[String]) -> Result<(), BadValue>;

/// A directive's keyword, argument count and handler.
struct Row(&'static str, std::ops::RangeInclusive<usize>, ApplyFn);

const ROWS: &[Row] = &[
    Row("monitor", 4..=4, monitor),
    Row("announce-ip", 1..=1, |lines, words| {
        lines.announce_ip.clone_from(&words[0]);
        Ok(())
    }),
    Row("announce-port", 1..=1, |lines, words| {
        lines.announce_port =
            words[0].parse().map_err(|_| BadValue::other("Invalid port number"))?;
        Ok(())
    }),
    Row("announce-hostnames", 1..=1, |lines, words| {
        lines.announce_hostnames = parse_yes_no(&words[0])?;
        Ok(())
    }),
    Row("resolve-hostnames", 1..=1, |lines, words| {
        lines.resolve_hostnames = parse_yes_no(&words[0])?;
        Ok(())
    }),
    Row("deny-scripts-reconfig", 1..=1, |lines, words| {
        lines.allow_scripts_reconfig = !parse_yes_no(&words[0])?;
        Ok(())
    }),
    Row("sentinel-user", 1..=1, |lines, words| {
        lines.user = bytes_of(&words[0]);
        Ok(())
    }),
    Row("sentinel-pass", 1..=1, |lines, words| {
        lines.password = bytes_of(&words[0]);
        Ok(())
    }),
    // State that Redis Sentinel persists in the file. Slotward uses it as the initial state, and
    // persists later changes in `dir`.
    Row("myid", 1..=1, |lines, words| {
        lines.id = Some(words[0].parse().map_err(|_| BadValue::other("Malformed Sentinel id"))?);
        Ok(())
    }),
    Row("current-epoch", 1..=1, |lines, words| {
        lines.current_epoch = number(&words[0])?;
        Ok(())
    }),
];

/// Per-master directives, whose first argument is the master's name.
const MASTER_ROWS: &[Row] = &[
    Row("down-after-milliseconds", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.down_after_ms = Some(parse_positive(&words[1])?);
        Ok(())
    }),
    Row("auth-pass", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.password = bytes_of(&words[1]);
        Ok(())
    }),
    Row("auth-user", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.user = bytes_of(&words[1]);
        Ok(())
    }),
    Row("known-sentinel", 3..=4, |lines, words| {
        let address = SentinelAddress::parse(&format!("{}:{}", words[1], words[2]))?;
        if let Some(id) = words.get(3).and_then(|id| id.parse().ok()) {
            let known = (id, address.host.clone(), address.port);
            lines.monitor_mut(&words[0])?.sentinels.push(known);
        }
        if !lines.known_sentinels.contains(&address) {
            lines.known_sentinels.push(address);
        }
        Ok(())
    }),
    Row("failover-timeout", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.failover_timeout_ms = Some(parse_positive(&words[1])?);
        Ok(())
    }),
    Row("parallel-syncs", 2..=2, |lines, words| {
        let count = u32::try_from(parse_positive(&words[1])?).unwrap_or(u32::MAX);
        lines.monitor_mut(&words[0])?.parallel_syncs = Some(count);
        Ok(())
    }),
    Row("master-reboot-down-after-period", 2..=2, reboot_down_after),
    // Valkey's alias.
    Row("primary-reboot-down-after-period", 2..=2, reboot_down_after),
    Row("notification-script", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.notification_script.clone_from(&words[1]);
        Ok(())
    }),
    Row("client-reconfig-script", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.reconfig_script.clone_from(&words[1]);
        Ok(())
    }),
    Row("rename-command", 3..=3, |lines, words| {
        let command = words[1].to_ascii_uppercase();
        let alias = words[2].clone();
        lines.monitor_mut(&words[0])?.renamed_commands.insert(command, alias);
        Ok(())
    }),
    Row("adopt", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.adopt = parse_yes_no(&words[1])?;
        Ok(())
    }),
    Row("config-epoch", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.config_epoch = number(&words[1])?;
        Ok(())
    }),
    Row("leader-epoch", 2..=2, |lines, words| {
        lines.monitor_mut(&words[0])?.leader_epoch = number(&words[1])?;
        Ok(())
    }),
    Row("known-replica", 3..=3, known_replica),
    Row("known-slave", 3..=3, known_replica),
];

fn reboot_down_after(lines: &mut SentinelLines, words: &[String]) -> Result<(), BadValue> {
    let limit = number(&words[1])?;
    lines.monitor_mut(&words[0])?.reboot_down_after_ms = (limit > 0).then_some(limit);
    Ok(())
}

fn known_replica(lines: &mut SentinelLines, words: &[String]) -> Result<(), BadValue> {
    // Redis Sentinel records every replication link, also that of a tool which listens on no port.
    if words[2] == "0" {
        return Ok(());
    }
    let replica = (words[1].clone(), port(&words[2])?);
    lines.monitor_mut(&words[0])?.replicas.push(replica);
    Ok(())
}

fn monitor(lines: &mut SentinelLines, words: &[String]) -> Result<(), BadValue> {
    let [name, host, port_word, quorum] = words else { return Err(BadValue::WrongCount) };
    if lines.monitors.iter().any(|known| known.name == *name) {
        return Err(BadValue::other("Duplicate master name."));
    }
    let port = port(port_word)?;
    let quorum = match quorum.parse() {
        Ok(quorum @ 1..) => quorum,
        _ => return Err(BadValue::other("Quorum must be 1 or greater.")),
    };
    let name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || !name.bytes().all(name_byte) {
        return Err(BadValue::other("a master's name may contain only letters, digits and .-_"));
    }
    let name = name.clone();
    let host = host.clone();
    let deferred = lines.deferred.extract_if(.., |words| words[1] == name).collect::<Vec<_>>();
    lines.monitors.push(Monitor { name, host, port, quorum, adopt: true, ..Monitor::default() });
    deferred.iter().try_for_each(|words| lines.apply(words))
}

fn port(word: &str) -> Result<u16, BadValue> {
    match word.parse() {
        Ok(port @ 1..) => Ok(port),
        _ => Err(BadValue::other("Invalid port number")),
    }
}

fn number(word: &str) -> Result<u64, BadValue> {
    word.parse().map_err(|_| BadValue::NotInteger)
}

fn parse_positive(word: &str) -> Result<u64, BadValue> {
    match word.parse() {
        Ok(number @ 1..) => Ok(number),
        _ => Err(BadValue::other("negative or zero time parameter.")),
    }
}

fn parse_yes_no(word: &str) -> Result<bool, BadValue> {
    match word {
        _ if word.eq_ignore_ascii_case("yes") => Ok(true),
        _ if word.eq_ignore_ascii_case("no") => Ok(false),
        _ => Err(BadValue::NotBool),
    }
}

fn find(rows: &'static [Row], kind: &str) -> Option<&'static Row> {
    rows.iter().find(|Row(name, ..)| name.eq_ignore_ascii_case(kind))
}

/// Returns a directive's canonical name.
fn canonical(kind: &str) -> String {
    match kind.to_ascii_lowercase().as_str() {
        "primary-reboot-down-after-period" => "master-reboot-down-after-period".to_owned(),
        "known-slave" => "known-replica".to_owned(),
        kind => kind.to_owned(),
    }
}

/// Whether two lines configure the same item, so that one replaces the other.
pub(crate) fn sets_same_item(line: &[String], other: &[String]) -> bool {
    let kind = canonical(&line[0]);
    let key_len = match kind.as_str() {
        "rename-command" => 3,
        "known-replica" | "known-sentinel" => line.len(),
        "monitor" => 2,
        kind if find(MASTER_ROWS, kind).is_some() => 2,
        _ => 1,
    };
    kind == canonical(&other[0]) && line.get(1..key_len) == other.get(1..key_len)
}

/// Returns the number of arguments before any password.
pub(crate) fn public_arg_count(line: &[String]) -> usize {
    const PASSWORD_INDEXES: &[(&str, usize)] = &[("auth-pass", 2), ("sentinel-pass", 1)];
    let kind = line.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    let is_known = find(ROWS, &kind).or_else(|| find(MASTER_ROWS, &kind)).is_some();
    // A misspelled directive may also contain a password.
    let typos_max = if is_known { 0 } else { 3 };
    let is_match = |(name, _): &&(&str, usize)| {
        kind.len() < 64 && Levenshtein::between(&kind, name) <= typos_max
    };
    PASSWORD_INDEXES.iter().find(is_match).map_or(line.len(), |(_, words)| *words).min(line.len())
}

impl SentinelLines {
    /// Whether there are no directives.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns the monitored master with this name.
    pub fn monitor(&self, name: &str) -> Option<&Monitor> {
        self.monitors.iter().find(|monitor| monitor.name == name)
    }

    /// Returns a copy with this line added, replacing any line for the same item.
    ///
    /// # Errors
    /// If the line is invalid.
    pub fn with_line(&self, line: &[&str]) -> Result<SentinelLines, BadValue> {
        let line: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        let mut lines = self.lines.clone();
        match lines.iter_mut().find(|existing| sets_same_item(existing, &line)) {
            Some(existing) => *existing = line,
            None => lines.push(line),
        }
        SentinelLines::from_lines(lines)
    }

    /// Returns a copy without this master's lines.
    pub fn without_master(&self, name: &str) -> SentinelLines {
        let belongs_to_master = |line: &Vec<String>| {
            let is_monitor = line[0].eq_ignore_ascii_case("monitor");
            let is_per_master = is_monitor || find(MASTER_ROWS, &line[0]).is_some();
            is_per_master && line.get(1).is_some_and(|word| word == name)
        };
        let lines = self.lines.iter().filter(|line| !belongs_to_master(line)).cloned().collect();
        SentinelLines::from_lines(lines).expect("removing a master keeps the lines valid")
    }

    /// Parses lines without their leading `sentinel`.
    ///
    /// # Errors
    /// If a line is invalid.
    pub fn from_lines(lines: Vec<Vec<String>>) -> Result<SentinelLines, BadValue> {
        let mut parsed = SentinelLines::default();
        lines.iter().try_for_each(|line| parsed.apply(line))?;
        parsed.lines = lines;
        Ok(parsed)
    }

    /// The lines, each without the word `sentinel`.
    pub fn lines(&self) -> &[Vec<String>] {
        &self.lines
    }

    /// Returns a line that refers to an unmonitored master, if any.
    pub(crate) fn orphaned_line(&self) -> Option<&[String]> {
        self.deferred.first().map(Vec::as_slice)
    }

    /// Applies a directive, or defers it until its master is declared.
    fn apply(&mut self, words: &[String]) -> Result<(), BadValue> {
        let [kind, rest @ ..] = words else { return Err(BadValue::WrongCount) };
        let master_row = find(MASTER_ROWS, kind);
        let Row(_, count, apply) = master_row
            .or_else(|| find(ROWS, kind))
            .ok_or_else(|| BadValue::other("Unrecognized sentinel configuration statement."))?;
        if !count.contains(&rest.len()) {
            return Err(BadValue::WrongCount);
        }
        if master_row.is_some() && self.monitor_mut(&rest[0]).is_err() {
            self.deferred.push(words.to_vec());
            return Ok(());
        }
        apply(self, rest)
    }

    fn monitor_mut(&mut self, name: &str) -> Result<&mut Monitor, BadValue> {
        let found = self.monitors.iter_mut().find(|monitor| monitor.name == name);
        found.ok_or_else(|| BadValue::other("No such master with specified name."))
    }
}

impl Field for SentinelLines {
    fn update(&mut self, _: Kind, words: &[String], _: bool) -> Result<(), BadValue> {
        if words.len() == 1 && words[0].is_empty() {
            *self = SentinelLines::default();
            return Ok(());
        }
        self.apply(words)?;
        self.lines.push(words.to_vec());
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        let lines: Vec<String> = self.lines.iter().map(|line| line.join(" ")).collect();
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Result<SentinelLines, BadValue> {
        let mut read = SentinelLines::default();
        for line in lines {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            read.update(Kind::Lines, &words, false)?;
        }
        Ok(read)
    }

    #[test]
    fn parses_a_typical_file() {
        let lines = read(&[
            "monitor mymaster redis-master 6379 2",
            "resolve-hostnames yes",
            "announce-hostnames yes",
            "down-after-milliseconds mymaster 5000",
            "auth-pass mymaster secret",
            "PRIMARY-reboot-down-after-period mymaster 7",
            "failover-timeout mymaster 60000",
            "known-sentinel mymaster 10.0.0.2 26379 0123456789012345678901234567890123456789",
        ])
        .unwrap();
        let [monitor] = &lines.monitors[..] else { panic!("{lines:?}") };
        assert_eq!(
            (monitor.host.as_str(), monitor.port, monitor.quorum),
            ("redis-master", 6379, 2)
        );
        assert_eq!((monitor.down_after_ms, &monitor.password[..]), (Some(5000), &b"secret"[..]));
        assert_eq!(monitor.reboot_down_after_ms, Some(7), "as Valkey writes it");
        let again = lines.with_line(&["master-reboot-down-after-period", "mymaster", "0"]).unwrap();
        assert_eq!(again.monitors[0].reboot_down_after_ms, None);
        assert_eq!(again.lines().len(), lines.lines().len(), "it is the same under both names");
        assert!(lines.announce_hostnames);
        assert_eq!(lines.known_sentinels[0].grpc_port, 27_379);
    }

    #[test]
    fn the_order_does_not_matter() {
        let deferred = ["down-after-milliseconds m 5000", "auth-pass m x", "auth-pass other y"];
        let mut lines = read(&deferred).unwrap();
        assert!(lines.orphaned_line().is_some());
        for monitor in ["monitor m h 1 1", "monitor other h 2 1"] {
            let words: Vec<String> = monitor.split(' ').map(str::to_owned).collect();
            lines.update(Kind::Lines, &words, false).unwrap();
        }
        assert!(lines.orphaned_line().is_none());
        let passwords: Vec<_> = lines.monitors.iter().map(|line| &line.password[..]).collect();
        assert_eq!(
            (lines.monitors[0].down_after_ms, passwords),
            (Some(5000), vec![&b"x"[..], b"y"])
        );
    }

    #[test]
    fn a_line_replaces_one_for_the_same_item() {
        let lines = read(&["monitor m h 1 1", "auth-pass m x", "monitor n h 2 1"]).unwrap();
        assert!(read(&["MONITOR m h 1 1"]).unwrap().without_master("m").is_empty());
        let lines = lines.with_line(&["auth-pass", "m", "y z"]).unwrap();
        let lines = lines.with_line(&["monitor", "m", "h", "1", "3"]).unwrap();
        let lines = lines.with_line(&["rename-command", "m", "ping", "pong"]).unwrap();
        let [m, _] = &lines.monitors[..] else { panic!("{lines:?}") };
        assert_eq!(
            (&m.password[..], m.quorum, m.renamed_commands["PING"].as_str()),
            (&b"y z"[..], 3, "pong")
        );
        assert!(lines.with_line(&["auth-pass", "m"]).is_err());
        let left = lines.without_master("m");
        assert_eq!(left.render(Kind::Lines), "monitor n h 2 1");
    }

    #[test]
    fn invalid_lines_are_reported() {
        for (why, lines, want) in [
            ("no quorum", &["monitor m h 1 0"][..], "Quorum must be 1 or greater."),
            ("no port", &["monitor m h x 1"], "Invalid port number"),
            ("twice", &["monitor m h 1 1", "monitor m g 1 1"], "Duplicate master name."),
            (
                "a name",
                &["monitor a/b h 1 1"],
                "a master's name may contain only letters, digits and .-_",
            ),
            ("unknown", &["frobnicate 1"], "Unrecognized sentinel configuration statement."),
            ("too few arguments", &["monitor m h 1"], "wrong number of arguments"),
            (
                "no time",
                &["monitor m h 1 1", "down-after-milliseconds m 0"],
                "negative or zero time parameter.",
            ),
        ] {
            assert_eq!(read(lines).unwrap_err().to_string(), want, "{why}");
        }
    }
}
