//! The sentinel group that a node joined by discovery rather than configuration, and the hello
//! exchange through which this node's sentinels find each other before forming a group.
//!
//! ```text
//! slotward-sentinels-PORT   group G / name N / host H / sentinel host:port@grpcport …   (a line each)
//! ```
//!
//! A released node stores a different format in this file: see `release`.
//!
//! **Invariant:** a node belongs to one group as long as this file exists. The file is durable
//! before the node joins, so after a restart the node waits for its sentinels instead of serving as
//! a standalone master.

use std::fmt::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_config::{SentinelAddress, Settings};
use slotward_engine::node::Node;
use slotward_engine::state::release_marker::{is_release_marker, path};

use super::DIR;

/// Maximum number of announced sentinels; more than any real group has.
const SENTINELS_MAX: usize = 16;
/// Limits on stored hellos. Dropping one is harmless, since sentinels resend them periodically.
const HELLOS_MAX: usize = 64;
const HELLO_BYTES_MAX: usize = 1024;
const HELLO_AGE_MAX: Duration = Duration::from_secs(15);

/// The sentinels of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelGroup {
    /// The name of the sentinels' group.
    pub group: String,
    /// The name under which the sentinels monitor this node's shard.
    pub name: String,
    /// This node's host as known to the sentinels. If empty, the node chooses it.
    pub host: String,
    /// The sentinels' addresses.
    pub(crate) sentinels: Vec<SentinelAddress>,
}

/// The group name used for statically configured sentinels.
const STATIC_GROUP: &str = "settings";
/// The monitored name used by cluster nodes, in place of a shard name.
const CLUSTER: &str = "cluster";

impl SentinelGroup {
    /// Creates the group of a cluster's embedded sentinels.
    ///
    /// # Errors
    /// Returns the error reply if an address is invalid.
    pub(super) fn of_cluster(group: String, sentinels: &[String]) -> Result<SentinelGroup, String> {
        let mut words = vec![group, CLUSTER.to_owned(), String::new()];
        words.extend_from_slice(sentinels);
        SentinelGroup::from_args(&words)
    }

    /// Whether the group manages cluster nodes.
    pub(super) fn is_cluster(&self) -> bool {
        // Only cluster nodes inherit another node's configured sentinels.
        self.name == CLUSTER || self.group == STATIC_GROUP
    }

    /// Whether each cluster node runs an embedded sentinel.
    pub(super) fn is_embedded(&self) -> bool {
        self.group != STATIC_GROUP
    }

    /// The arguments that lead another node to this group, as [`SentinelGroup::from_args`] reads
    /// them. The seeds of `node` may all be gone, so they have the sentinels that it knows now.
    pub(super) fn to_args(&self, node: &Node) -> Vec<String> {
        let mut sentinels = node.cluster.directory.sentinels();
        if self.is_embedded() || sentinels.is_empty() {
            sentinels.clone_from(&self.sentinels);
        }
        let mut words = vec![self.group.clone(), self.name.clone(), self.host.clone()];
        words.extend(sentinels.iter().take(SENTINELS_MAX).map(SentinelAddress::to_string));
        words
    }

    /// Parses and validates command arguments.
    ///
    /// # Errors
    /// Returns the error reply.
    pub fn from_args(words: &[String]) -> Result<SentinelGroup, String> {
        let [group, name, host, sentinels @ ..] = words else {
            return Err("ERR wrong number of arguments".to_owned());
        };
        let is_valid_name = |text: &str, min_len: usize, bytes: &[u8]| {
            (min_len..=256).contains(&text.len())
                && text.bytes().all(|b| b.is_ascii_alphanumeric() || bytes.contains(&b))
        };
        if !is_valid_name(group, 1, b"")
            || !is_valid_name(name, 1, b"-_.")
            || !is_valid_name(host, 0, b"-_.:[]%")
        {
            return Err("ERR not a valid group, shard or host name".to_owned());
        }
        if sentinels.is_empty() || sentinels.len() > SENTINELS_MAX {
            return Err(format!("ERR a group has from 1 to {SENTINELS_MAX} sentinels"));
        }
        let sentinels = sentinels
            .iter()
            .map(|text| SentinelAddress::parse(text).map_err(|error| format!("ERR {error}")))
            .collect::<Result<_, _>>()?;
        let [group, name, host] = [group, name, host].map(Clone::clone);
        Ok(SentinelGroup { group, name, host, sentinels })
    }

    /// The statically configured group, if any.
    pub(super) fn from_settings(settings: &Settings) -> Option<SentinelGroup> {
        (!settings.sentinels.is_empty()).then(|| SentinelGroup {
            group: STATIC_GROUP.to_owned(),
            name: settings.shard_name.clone(),
            host: String::new(),
            sentinels: settings.sentinels.clone(),
        })
    }

    /// Loads the saved group of the node at `port` in `dir`.
    ///
    /// # Errors
    /// If the file is unreadable or corrupt.
    pub(crate) fn read(dir: &Path, port: u16) -> anyhow::Result<Option<SentinelGroup>> {
        let path = path(dir, port);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        if is_release_marker(&text) {
            return Ok(None);
        }
        let value = |name: &str| {
            let found = text.lines().find_map(|line| line.strip_prefix(name));
            found.map(|rest| rest.trim().to_owned()).unwrap_or_default()
        };
        let mut words = vec![value("group "), value("name "), value("host")];
        words.extend(text.lines().filter_map(|l| l.strip_prefix("sentinel ")).map(str::to_owned));
        let damaged =
            |why| anyhow::anyhow!("{} is damaged ({why}): restore it or remove it", path.display());
        SentinelGroup::from_args(&words).map(Some).map_err(damaged)
    }

    /// Persists this as the group of `node`.
    pub(super) async fn persist(&self, node: &Node) -> std::io::Result<()> {
        let group = self.clone();
        let port = node.live.load().settings.own_port();
        let task = slotward_tasks::spawn_blocking(move || group.write(Path::new(DIR), port));
        task.await.map_err(std::io::Error::other).flatten()
    }

    fn write(&self, dir: &Path, port: u16) -> std::io::Result<()> {
        let mut text = format!("group {}\nname {}\nhost {}\n", self.group, self.name, self.host);
        for sentinel in &self.sentinels {
            writeln!(text, "sentinel {sentinel}").expect("writing to a String cannot fail");
        }
        slotward_system::replace(&path(dir, port), text.as_bytes())
    }
}

/// The latest hello from each sentinel, used for peer discovery.
#[derive(Debug, Default)]
pub struct SentinelHellos(Mutex<Vec<(String, Instant)>>);

impl SentinelHellos {
    /// Stores a hello, replacing the sender's previous one, and returns the other sentinels' recent
    /// hellos.
    ///
    /// # Errors
    /// Returns the error reply.
    pub fn exchange(&self, text: &str) -> Result<Vec<String>, String> {
        let sender_id = sender_id(text).filter(|_| text.len() <= HELLO_BYTES_MAX);
        let Some(sender_id) = sender_id else {
            return Err("ERR not a sentinel's hello".to_owned());
        };
        let mut hellos = self.0.lock();
        hellos.retain(|(other, at)| {
            at.elapsed() < HELLO_AGE_MAX && self::sender_id(other) != Some(sender_id)
        });
        if hellos.len() >= HELLOS_MAX {
            hellos.remove(0);
        }
        let others = hellos.iter().map(|(text, _)| text.clone()).collect();
        hellos.push((text.to_owned(), Instant::now()));
        Ok(others)
    }
}

/// The id in a hello: `host,port,id,…`.
fn sender_id(text: &str) -> Option<&str> {
    let mut fields = text.split(',').skip(2);
    let id = fields.next()?;
    (id.len() == 40 && fields.count() >= 5).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split('|').map(str::to_owned).collect()
    }

    #[test]
    fn sentinel_group_is_persisted() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        assert_eq!(SentinelGroup::read(dir, 7).unwrap(), None);
        for host in ["redis-master", ""] {
            let text = format!("0a|mymaster|{host}|s1:26379|[::1]:5@9");
            let sentinel_group = SentinelGroup::from_args(&words(&text)).unwrap();
            sentinel_group.write(dir, 7).unwrap();
            assert_eq!(SentinelGroup::read(dir, 7).unwrap(), Some(sentinel_group));
        }
        std::fs::write(path(dir, 7), "group x\n").unwrap();
        let error = SentinelGroup::read(dir, 7).unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{error}");
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for (why, text) in [
            ("no sentinel", "0a|m|"),
            ("no group", "|m||s:1"),
            ("no address", "0a|m||s"),
            ("a line break", "0a|m\nx||s:1"),
            ("a space in the host", "0a|m|a b|s:1"),
        ] {
            assert!(SentinelGroup::from_args(&words(text)).is_err(), "{why}");
        }
        let many = format!("0a|m|{}", "|s:1".repeat(SENTINELS_MAX + 1));
        assert!(SentinelGroup::from_args(&words(&many)).is_err(), "too many");
    }

    #[test]
    fn hello_returns_the_other_sentinels() {
        let meeting = SentinelHellos::default();
        let hello = |id: usize, port| format!("10.0.0.1,{port},{id:040},0,m,h,1,0,10.0.0.1:5,-");
        assert_eq!(meeting.exchange(&hello(1, 26379)).unwrap(), [""; 0]);
        assert_eq!(meeting.exchange(&hello(2, 26380)).unwrap(), [hello(1, 26379)]);
        assert_eq!(meeting.exchange(&hello(2, 26381)).unwrap(), [hello(1, 26379)], "not of itself");
        assert_eq!(meeting.exchange(&hello(1, 26379)).unwrap(), [hello(2, 26381)], "the newest");
        assert!(meeting.exchange("hello").is_err());
        assert!(meeting.exchange(&hello(3, 1).replace(",h,", &"x".repeat(2000))).is_err());
        for id in 10..200 {
            assert!(meeting.exchange(&hello(id, 1)).unwrap().len() < HELLOS_MAX);
        }
    }
}
