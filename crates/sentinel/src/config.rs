//! A sentinel's startup configuration and its validation.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use slotward_auth::{Connector, Keyring};
use slotward_config::Settings;
use slotward_tls::Tls;
use slotward_topology::{InvalidTiming, Timing};
use slotward_types::host_port;
use slotward_types::{GRPC_PORT_OFFSET, Millis};

/// A sentinel's address: `host:port` or `host:port@grpcport`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SentinelAddress {
    /// Name or address of the host; an IPv6 address in brackets.
    pub host: String,
    /// The RESP port.
    pub port: u16,
    /// The gRPC port.
    pub grpc_port: u16,
}

impl SentinelAddress {
    /// The RESP address.
    pub fn resp(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The gRPC address.
    pub fn grpc(&self) -> String {
        format!("{}:{}", self.host, self.grpc_port)
    }

    /// Whether the host is local, tested by binding to it.
    fn is_local(&self) -> bool {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        let Ok(addresses) = (host, 0).to_socket_addrs() else { return false };
        addresses.into_iter().any(|address| TcpListener::bind(address).is_ok())
    }
}

impl fmt::Display for SentinelAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)?;
        if self.port.checked_add(GRPC_PORT_OFFSET) == Some(self.grpc_port) {
            return Ok(());
        }
        write!(f, "@{}", self.grpc_port)
    }
}

impl FromStr for SentinelAddress {
    type Err = InvalidConfig;

    fn from_str(text: &str) -> Result<Self, InvalidConfig> {
        let invalid = || InvalidConfig::Address(text.to_owned());
        let (address, grpc) = match text.split_once('@') {
            Some((address, grpc)) => (address, Some(grpc)),
            None => (text, None),
        };
        let (host, port) = host_port::split(address).ok_or_else(invalid)?;
        let port: u16 = port.parse().map_err(|_| invalid())?;
        let grpc_port = match grpc {
            Some(grpc) => grpc.parse().map_err(|_| invalid())?,
            None => port.checked_add(GRPC_PORT_OFFSET).ok_or_else(invalid)?,
        };
        if host.is_empty() || port == 0 || grpc_port == 0 || host.contains(char::is_whitespace) {
            return Err(invalid());
        }
        Ok(SentinelAddress { host: host.to_owned(), port, grpc_port })
    }
}

/// A sentinel's TLS configuration.
#[derive(Debug, Clone)]
pub struct Security {
    /// The certificates and trust roots.
    pub tls: Arc<Tls>,
    /// The TLS client port; 0 disables it. If it equals [`SentinelConfig::port`], plaintext clients
    /// are not served.
    pub port: u16,
    /// Whether links to and from nodes and other sentinels require TLS.
    pub secures_links: bool,
}

/// A monitored master.
#[derive(Debug, Clone)]
pub struct Monitor {
    /// The name that clients query.
    pub name: String,
    /// The initial hostname or IP address of the master or one of its replicas.
    pub host: String,
    /// The initial port.
    pub port: u16,
    /// Minimum number of sentinels needed to form a group.
    pub quorum: u32,
    /// The user to authenticate as; empty means the default user.
    pub user: Vec<u8>,
    /// The password; empty means none.
    pub password: Vec<u8>,
    /// The TLS configuration, if the master uses TLS.
    pub tls: Option<Arc<Tls>>,
}

impl Monitor {
    /// Builds a monitor from its settings.
    pub fn from_settings(configured: &slotward_config::Monitor, tls: Option<Arc<Tls>>) -> Monitor {
        Monitor {
            name: configured.name.clone(),
            host: configured.host.clone(),
            port: configured.port,
            quorum: configured.quorum,
            user: configured.user.clone(),
            password: configured.password.clone(),
            tls,
        }
    }
}

/// How an embedded sentinel gets its Raft group. Membership is automatic: every cluster node runs a
/// sentinel, and a few of them are voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmbeddedMode {
    /// Bootstraps a single-member group.
    Bootstrap,
    /// Joins the seeds' group.
    Join,
}

/// A sentinel's startup configuration.
#[derive(Debug, Clone)]
pub struct SentinelConfig {
    /// The settings that the other fields derive from. Clients may change some at runtime.
    pub settings: slotward_config::Config,
    /// The config file, if any.
    pub file: Option<PathBuf>,
    /// The TLS configuration for monitored servers, if they use TLS.
    pub servers_tls: Option<Arc<Tls>>,
    /// Sets the log level.
    pub set_log_level: fn(&str),
    /// The addresses to listen on.
    pub bind: Vec<IpAddr>,
    /// The RESP port.
    pub port: u16,
    /// The gRPC port. Defaults to the RESP port plus 1000.
    pub grpc_port: Option<u16>,
    /// The directory for the log, the snapshots and the id. Created if missing.
    pub dir: PathBuf,
    /// The sentinels that form the group. Later they are only seeds, and one that is not listed
    /// joins through them.
    pub peers: Vec<SentinelAddress>,
    /// Some other sentinels, through which this one finds the rest.
    pub seeds: Vec<SentinelAddress>,
    /// Set if the sentinel is embedded in a data node. It then serves no clients itself.
    pub embedded: Option<EmbeddedMode>,
    /// The masters to adopt if they are Slotward nodes. Sentinels discover each other through a
    /// master they share.
    pub monitors: Vec<Monitor>,
    /// Whether masters are announced by their configured hostnames.
    pub announce_hostnames: bool,
    /// Identifies this sentinel among the peers if the port is ambiguous. Without peers, its
    /// announced address.
    pub announce: Option<SentinelAddress>,
    /// Per-client overrides of the announced hosts.
    pub announce_to: slotward_config::ClientHosts,
    /// The TLS configuration, if enabled for any port.
    pub security: Option<Security>,
    /// The keys for member authentication. A sentinel inside a node shares those of the node.
    pub keyring: Arc<Keyring>,
    /// Maximum number of concurrent RESP clients.
    pub clients_max: usize,
    /// Milliseconds between heartbeats of the group's leader.
    pub raft_heartbeat_ms: u64,
    /// Minimum and maximum election timeout in milliseconds, on top of the leader's lease.
    pub raft_election_ms: (u64, u64),
    /// Timing settings for nodes and sentinels. As leader, this sentinel proposes them if they
    /// differ from those in effect.
    pub timing: Option<Timing>,
}

impl Default for SentinelConfig {
    /// The configuration of a single-member group.
    fn default() -> Self {
        SentinelConfig {
            settings: slotward_config::Config::for_sentinel(),
            file: None,
            servers_tls: None,
            set_log_level: |_| {},
            bind: vec![IpAddr::from([0, 0, 0, 0])],
            port: 26_379,
            grpc_port: None,
            dir: PathBuf::from("."),
            peers: Vec::new(),
            seeds: Vec::new(),
            embedded: None,
            monitors: Vec::new(),
            announce_hostnames: false,
            announce: None,
            announce_to: slotward_config::ClientHosts::default(),
            security: None,
            keyring: Arc::default(),
            clients_max: 10_000,
            raft_heartbeat_ms: 100,
            raft_election_ms: (150, 300),
            timing: None,
        }
    }
}

/// A configuration error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum InvalidConfig {
    #[error("'{0}' is not an address: expected host:port or host:port@grpcport")]
    Address(String),
    #[error(
        "port {0} is too high for the gRPC port offset of {GRPC_PORT_OFFSET}; set the gRPC port explicitly"
    )]
    NoGrpcPort(u16),
    #[error("several peers have port {0} and could be this sentinel; set its announce address")]
    Ambiguous(u16),
    #[error("two peers have the gRPC address {0}")]
    DuplicatePeer(String),
    #[error("the peer list has {0} sentinels; a group has at most 7")]
    InvalidGroupSize(usize),
    #[error("no address to listen on")]
    NoBind,
    #[error(
        "expected 0 < heartbeat and 1 < minimum < maximum election timeout, got {0} ms heartbeat, {1} to {2} ms"
    )]
    Election(u64, u64, u64),
    #[error("{0} of '{1}' cannot be run: {2} is missing or not executable")]
    Script(&'static str, String, String),
    #[error(transparent)]
    Timing(#[from] InvalidTiming),
}

impl SentinelConfig {
    /// Validates the configuration without side effects, and returns this sentinel's address.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn check(&self) -> Result<SentinelAddress, InvalidConfig> {
        if self.bind.is_empty() {
            return Err(InvalidConfig::NoBind);
        }
        let (min, max) = self.raft_election_ms;
        if !(self.raft_heartbeat_ms > 0 && 1 < min && min < max) {
            return Err(InvalidConfig::Election(self.raft_heartbeat_ms, min, max));
        }
        if let Some(timing) = &self.timing {
            timing.check()?;
        }
        self.check_scripts()?;
        let mut seen = BTreeSet::new();
        for peer in &self.peers {
            if !seen.insert(peer.grpc()) {
                return Err(InvalidConfig::DuplicatePeer(peer.grpc()));
            }
        }
        let me = self.find_own_address(SentinelAddress::is_local)?;
        if self.peers.len() > 7 {
            return Err(InvalidConfig::InvalidGroupSize(self.peers.len()));
        }
        Ok(me)
    }

    /// Detects a missing script at startup rather than during a failover.
    fn check_scripts(&self) -> Result<(), InvalidConfig> {
        for monitor in &self.settings.settings().sentinel.monitors {
            for (kind, path) in [
                ("notification-script", &monitor.notification_script),
                ("client-reconfig-script", &monitor.reconfig_script),
            ] {
                if !path.is_empty() && !is_executable(path) {
                    return Err(InvalidConfig::Script(kind, monitor.name.clone(), path.clone()));
                }
            }
        }
        Ok(())
    }

    fn find_own_address(
        &self,
        is_local: impl Fn(&SentinelAddress) -> bool,
    ) -> Result<SentinelAddress, InvalidConfig> {
        let grpc_port = match self.grpc_port {
            Some(port) => port,
            None => self
                .port
                .checked_add(GRPC_PORT_OFFSET)
                .ok_or(InvalidConfig::NoGrpcPort(self.port))?,
        };
        if let Some(me) = &self.announce {
            return Ok(me.clone());
        }
        let mut own: Vec<&SentinelAddress> =
            self.peers.iter().filter(|peer| peer.port == self.port).collect();
        if own.len() > 1 {
            own.retain(|peer| is_local(peer));
        }
        match own[..] {
            [] => Ok(SentinelAddress { host: self.default_host(), port: self.port, grpc_port }),
            [me] => Ok(me.clone()),
            _ => Err(InvalidConfig::Ambiguous(self.port)),
        }
    }

    /// Whether sentinels that are not in `peers` may take part in forming the group.
    pub(crate) fn has_open_formation(&self) -> bool {
        !self.monitors.is_empty() || !self.seeds.is_empty() || self.embedded.is_some()
    }

    /// Minimum number of sentinels needed to form the group: the configured quorum, and a majority
    /// of the listed sentinels.
    pub(crate) fn quorum(&self, me: &SentinelAddress) -> usize {
        let configured =
            self.monitors.iter().map(|monitor| monitor.quorum as usize).max().unwrap_or(1);
        let others = self.seeds.iter().filter(|seed| seed.grpc() != me.grpc()).count();
        let seed_majority = if self.monitors.is_empty() { others.div_ceil(2) + 1 } else { 1 };
        configured.max(seed_majority).max(self.peers.len() / 2 + 1)
    }

    /// The default announced host: the bind address, or the source address of outgoing connections.
    fn default_host(&self) -> String {
        let bracketed = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        if !self.has_open_formation() && self.peers.is_empty() {
            return "127.0.0.1".to_owned();
        }
        if let Some(ip) = self.bind.first().filter(|ip| !ip.is_unspecified()) {
            return bracketed(*ip);
        }
        let monitors = self.monitors.iter().map(|monitor| (monitor.host.as_str(), monitor.port));
        let seeds =
            self.seeds.iter().chain(&self.peers).map(|seed| (seed.host.as_str(), seed.port));
        // The last target is a documentation address, which selects the default route.
        let mut targets = monitors.chain(seeds).chain([("192.0.2.1", 9)]);
        let found = targets.find_map(|(host, port)| {
            let host = host_port::unbracket(host);
            let target = (host, port).to_socket_addrs().ok()?.next()?;
            let any = if target.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" };
            // Nothing is sent: the kernel only chooses the source.
            let socket = UdpSocket::bind(any).ok()?;
            socket.connect(target).ok()?;
            Some(socket.local_addr().ok()?.ip())
        });
        found.map_or_else(|| "127.0.0.1".to_owned(), bracketed)
    }

    /// The TLS configuration for links to nodes and other sentinels, if enabled.
    pub(crate) fn links_tls(&self) -> Option<Arc<Tls>> {
        self.security
            .as_ref()
            .filter(|security| security.secures_links)
            .map(|security| security.tls.clone())
    }

    /// Returns the connector for gRPC connections.
    pub(crate) fn connector(&self) -> Connector {
        let optional_tls = self.security.as_ref().map(|security| Arc::clone(&security.tls));
        Connector { tls: self.links_tls(), optional_tls, keyring: Arc::clone(&self.keyring) }
    }

    /// The TLS client port, if any.
    pub(crate) fn tls_port(&self) -> Option<u16> {
        self.security.as_ref().map(|security| security.port).filter(|port| *port != 0)
    }

    /// The port to announce to TLS clients, if there is a TLS port.
    pub(crate) fn announced_tls_port(&self, me: &SentinelAddress) -> Option<u16> {
        let tls_port = self.tls_port()?;
        // As in Redis, `announce-port` stands for the port that other sentinels connect to.
        let is_announced =
            tls_port == self.port || (self.servers_tls.is_some() && me.port != self.port);
        Some(match self.settings.settings().cluster_announce_tls_port {
            0 if is_announced => me.port,
            0 => tls_port,
            announced => announced,
        })
    }

    /// The gRPC port.
    pub(crate) fn grpc_port(&self, me: &SentinelAddress) -> u16 {
        self.grpc_port.unwrap_or(me.grpc_port)
    }
}

/// Whether a script can be run.
pub(crate) fn is_executable(path: &str) -> bool {
    std::fs::metadata(path)
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Builds the timing from the settings. `down-after-milliseconds` in a `sentinel.conf` takes
/// precedence, and caps the lease.
pub fn timing(settings: &Settings, down_after_ms: Option<u64>) -> Timing {
    let down_after = down_after_ms.unwrap_or(settings.down_after_ms);
    let lease_max = down_after * 100 / (100 + settings.drift_margin_percent);
    let lease = settings.lease_ms.min(lease_max);
    Timing {
        heartbeat: Millis(settings.heartbeat_ms.min(lease / 4)),
        lease: Millis(lease),
        drift_percent: u32::try_from(settings.drift_margin_percent).unwrap_or(u32::MAX),
        down_after: Millis(down_after),
        reconnect_wait: Millis(settings.reconnect_wait_ms),
        fencing_strict: settings.fencing == "strict",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for (why, text, want) in [
            ("the usual", "10.0.0.1:26379", Some(("10.0.0.1", 26_379, 27_379))),
            ("its own gRPC port", "a.b:1@2", Some(("a.b", 1, 2))),
            ("IPv6", "[::1]:7", Some(("[::1]", 7, 1_007))),
            ("no port", "10.0.0.1", None),
            ("no host", ":7", None),
            ("too high for the gRPC port", "h:65000", None),
            ("two words", "a b:7", None),
        ] {
            let address = text.parse::<SentinelAddress>().ok();
            let got = address.as_ref().map(|a| (a.host.as_str(), a.port, a.grpc_port));
            assert_eq!(got, want, "{why}");
            if let Some(address) = address {
                assert_eq!(address.to_string(), text, "{why}");
            }
        }
    }

    #[test]
    fn formation_quorum_follows_the_settings() {
        let monitor = |quorum| Monitor {
            name: "mymaster".into(),
            host: "127.0.0.1".into(),
            port: 1,
            quorum,
            user: Vec::new(),
            password: Vec::new(),
            tls: None,
        };
        let address = |text: &str| text.parse::<SentinelAddress>().unwrap();
        let me = address("127.0.0.1:26379");
        for (why, quorums, seeds, want) in [
            ("alone", &[][..], &[][..], 1),
            ("as configured", &[2], &[], 2),
            ("the largest", &[1, 3], &[], 3),
            ("one seed and itself", &[], &["s:1"], 2),
            ("itself among the seeds", &[], &["s:1", "t:1", "127.0.0.1:26379"], 2),
            ("four seeds", &[], &["s:1", "t:1", "u:1", "v:1"], 3),
            ("configured, with possibly stale seeds", &[2], &["s:1", "t:1", "u:1", "v:1"], 2),
        ] {
            let config = SentinelConfig {
                monitors: quorums.iter().map(|quorum| monitor(*quorum)).collect(),
                seeds: seeds.iter().map(|seed| address(seed)).collect(),
                ..SentinelConfig::default()
            };
            assert_eq!(config.quorum(&me), want, "{why}");
            assert_eq!(config.has_open_formation(), why != "alone", "{why}");
        }
    }

    #[test]
    fn without_peers_the_bind_or_source_address_is_announced() {
        let seeds = vec!["127.0.0.1:1".parse::<SentinelAddress>().unwrap()];
        let config = SentinelConfig { seeds, ..SentinelConfig::default() };
        assert_eq!(config.check().unwrap().resp(), "127.0.0.1:26379", "the route to the seed");
        let bind = vec![IpAddr::from([10, 1, 2, 3])];
        let config = SentinelConfig { bind, ..config };
        assert_eq!(config.check().unwrap().grpc(), "10.1.2.3:27379", "the address it listens on");
        let announce = Some("sentinel-1:5@6".parse().unwrap());
        let config = SentinelConfig { announce, ..config };
        assert_eq!(config.check().unwrap().grpc(), "sentinel-1:6", "as configured");
    }

    #[test]
    fn a_sentinel_finds_itself_among_its_peers() {
        let config = |port, peers: &[&str]| SentinelConfig {
            port,
            peers: peers.iter().map(|peer| peer.parse().unwrap()).collect(),
            ..SentinelConfig::default()
        };
        let three = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"];
        assert_eq!(config(2, &three).check().unwrap().resp(), "127.0.0.1:2");
        assert_eq!(config(4, &three).check().unwrap().resp(), "127.0.0.1:4", "it joins them");
        let peers = |config: &SentinelConfig| config.quorum(&config.peers[0]);
        assert_eq!(peers(&config(2, &three)), 2, "more than half of the list");
        let hosts = config(9, &["10.0.0.1:9", "10.0.0.2:9", "10.0.0.3:9"]);
        let found = |local_peers: &[&str]| {
            hosts.find_own_address(|peer| local_peers.contains(&peer.host.as_str()))
        };
        assert_eq!(found(&["10.0.0.2"]).unwrap().host, "10.0.0.2");
        assert_eq!(found(&["10.0.0.2", "10.0.0.3"]), Err(InvalidConfig::Ambiguous(9)));
        assert!(!hosts.peers.contains(&found(&[]).unwrap()), "a replacement with their file");
    }
}
