//! The roles in which this binary can run.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use slotward_config::{Config, Role, Settings};
use slotward_sentinel::{EmbeddedMode, Monitor, Security, SentinelConfig};
use slotward_server::{EmbeddedSentinel, EmbeddedSentinelConfig, Host};
use slotward_tls::Tls;
use slotward_types::GRPC_PORT_OFFSET;

use crate::log::set_log_level;
use crate::supervisor;

/// Runs until stopped. `config_file` is the path of the configuration file, or empty.
pub(crate) fn serve(role: Role, config: Config, config_file: &str) -> anyhow::Result<()> {
    slotward_system::probe_syscall_filter();
    let supervised = config.settings().supervised;
    match role {
        Role::Server => {
            ensure!(
                config.settings().sentinel.is_empty(),
                "lines that begin with 'sentinel' are for a sentinel: start it with \
                     `slotward sentinel` or with --sentinel"
            );
            let host = Host {
                sentinel: Some(Arc::new(start_embedded_sentinel)),
                sentinel_files: slotward_sentinel::encrypted_files,
                set_log_level,
            };
            slotward_server::run(config, config_file, host, || supervisor::notify_ready(supervised))
        }
        Role::Sentinel => {
            // Script paths may be relative to `dir`.
            let dir = &config.settings().dir;
            std::env::set_current_dir(dir).with_context(|| format!("Can't chdir to '{dir}'"))?;
            let file = (!config_file.is_empty()).then(|| PathBuf::from(config_file));
            let config = SentinelConfig { file, ..sentinel_config(config)? };
            Ok(slotward_sentinel::run(config, || supervisor::notify_ready(supervised))?)
        }
    }
}

/// Starts a sentinel embedded in a data node with these settings.
fn start_embedded_sentinel(
    settings: &Settings,
    embedded: EmbeddedSentinelConfig,
) -> anyhow::Result<EmbeddedSentinel> {
    let EmbeddedSentinelConfig { dir, host, port, grpc_port, seeds, on_group, connector } =
        embedded;
    let announced_port = match settings.cluster_announce_bus_port {
        0 => grpc_port,
        announced => announced,
    };
    let announced =
        address(&slotward_config::SentinelAddress { host, port, grpc_port: announced_port });
    let secures_links = connector.tls.is_some();
    let config = SentinelConfig {
        bind: bound_addresses(&settings.bind)?,
        port,
        grpc_port: Some(grpc_port),
        dir,
        embedded: Some(if seeds.is_empty() { EmbeddedMode::Bootstrap } else { EmbeddedMode::Join }),
        seeds: seeds.iter().map(address).collect(),
        announce: Some(announced),
        security: connector.optional_tls.map(|tls| Security { tls, port: 0, secures_links }),
        keyring: connector.keyring,
        raft_heartbeat_ms: settings.raft_heartbeat_ms,
        raft_election_ms: (settings.raft_election_min_ms, settings.raft_election_max_ms),
        timing: Some(slotward_sentinel::timing(settings, None)),
        ..SentinelConfig::default()
    };
    let sentinel = slotward_sentinel::Embedded::start(config, on_group)?;
    Ok(EmbeddedSentinel {
        add_peer_hint: Box::new(sentinel.peer_hint_callback()),
        request_metrics: Box::new(sentinel.metrics_callback()),
        stop: Box::new(move || sentinel.stop()),
    })
}

/// Converts the settings to a `SentinelConfig`.
fn sentinel_config(config: Config) -> anyhow::Result<SentinelConfig> {
    let settings = &Arc::clone(config.settings());
    let peers: Vec<_> = settings.peers.iter().map(address).collect();
    let lines = &settings.sentinel;
    let seeds = settings.seeds.iter().chain(&lines.known_sentinels).map(address).collect();
    let tls = Tls::new(settings)?;
    let has_tls = tls.configs().is_some();
    let servers_tls = settings.tls_replication.then(|| tls.clone());
    let to_adopt = lines.monitors.iter().filter(|monitor| monitor.adopt);
    let monitors =
        to_adopt.map(|monitor| Monitor::from_settings(monitor, servers_tls.clone())).collect();
    let down_after = lines.monitors.iter().filter_map(|monitor| monitor.down_after_ms).max();
    let has_timing =
        down_after.is_some() || TIMING_SETTINGS.iter().any(|name| config.is_explicit(name));
    Ok(SentinelConfig {
        bind: bound_addresses(&settings.bind)?,
        port: settings.own_port(),
        grpc_port: (settings.grpc_port != 0).then_some(settings.grpc_port),
        dir: PathBuf::from(&settings.dir),
        announce: announced(settings, &peers)?,
        peers,
        embedded: None,
        keyring: Arc::default(),
        announce_to: settings.announce_to.clone(),
        seeds,
        monitors,
        announce_hostnames: lines.announce_hostnames,
        security: has_tls.then(|| Security {
            tls: tls.clone(),
            port: settings.tls_port,
            secures_links: settings.tls_cluster,
        }),
        clients_max: settings.maxclients as usize,
        raft_heartbeat_ms: settings.raft_heartbeat_ms,
        raft_election_ms: (settings.raft_election_min_ms, settings.raft_election_max_ms),
        timing: has_timing.then(|| slotward_sentinel::timing(settings, down_after)),
        settings: config,
        file: None,
        servers_tls,
        set_log_level,
    })
}

/// Setting any of these explicitly changes the timing of the whole group.
const TIMING_SETTINGS: &[&str] = &[
    "heartbeat-ms",
    "lease-ms",
    "drift-margin-percent",
    "down-after-ms",
    "reconnect-wait-ms",
    "fencing",
];

/// The sentinel's announced address, if configured.
fn announced(
    settings: &Settings,
    peers: &[slotward_sentinel::SentinelAddress],
) -> anyhow::Result<Option<slotward_sentinel::SentinelAddress>> {
    let lines = &settings.sentinel;
    let hosts = [&settings.sentinel_announce_ip, &lines.announce_ip, &settings.announce_ip];
    let Some(host) = hosts.into_iter().find(|host| !host.is_empty()) else { return Ok(None) };
    let ports = [lines.announce_port, settings.announce_port];
    let port = ports.into_iter().find(|port| *port > 0).unwrap_or(settings.own_port());
    if let Some(listed) = peers.iter().find(|peer| peer.host == *host && peer.port == port) {
        return Ok(Some(listed.clone()));
    }
    let grpc_port = match settings.grpc_port {
        0 => {
            port.checked_add(GRPC_PORT_OFFSET).context("the gRPC port has to be set (grpc-port)")?
        }
        configured => configured,
    };
    let host = host.clone();
    Ok(Some(address(&slotward_config::SentinelAddress { host, port, grpc_port })))
}

fn address(setting: &slotward_config::SentinelAddress) -> slotward_sentinel::SentinelAddress {
    let host = if setting.host.contains(':') {
        format!("[{}]", setting.host)
    } else {
        setting.host.clone()
    };
    slotward_sentinel::SentinelAddress { host, port: setting.port, grpc_port: setting.grpc_port }
}

/// `*` is every IPv4 address and `::*` every IPv6 one. An optional address (`-` prefix) is skipped if
/// this machine lacks it.
fn bound_addresses(bind: &[String]) -> anyhow::Result<Vec<IpAddr>> {
    let resolve = |word: &str| match word {
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        name => Some((name, 0).to_socket_addrs().ok()?.next()?.ip()),
    };
    bind.iter()
        .filter_map(|word| match word.strip_prefix('-') {
            Some(optional) => resolve(optional).filter(|ip| slotward_net::is_local(*ip)).map(Ok),
            None => Some(resolve(word).with_context(|| {
                format!("'{word}' (option 'bind') is not an IP address or a known host")
            })),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentinel(lines: &[&str]) -> SentinelConfig {
        let text = lines.join("\n");
        let read = &mut |path: &str| Ok(vec![(path.to_owned(), text.clone().into_bytes())]);
        let sources = slotward_config::Sources {
            file: Some("sentinel.conf"),
            stdin: None,
            environment: &[],
            directives: &[],
            read,
        };
        let config = slotward_config::load(Role::Sentinel.defaults(), sources).unwrap();
        sentinel_config(config).unwrap()
    }

    #[test]
    fn down_after_milliseconds_caps_the_lease() {
        for (configured, down_after, lease, heartbeat) in
            [(5000, 5000, 1000, 100), (550, 550, 500, 100), (110, 110, 100, 25)]
        {
            let line = format!("sentinel down-after-milliseconds m {configured}");
            let config = sentinel(&["sentinel monitor m h 1 2", &line]);
            let timing = config.timing.expect("the timing is configured");
            let got = (timing.down_after.0, timing.lease.0, timing.heartbeat.0);
            assert_eq!(got, (down_after, lease, heartbeat), "{configured}");
            assert!(timing.check().is_ok(), "{configured}");
        }
        assert_eq!(sentinel(&["sentinel monitor m h 1 2"]).timing, None);
    }

    #[test]
    fn sentinel_announces_its_configured_address() {
        let announced = |lines: &[&str]| sentinel(lines).announce.map(|me| me.to_string());
        assert_eq!(announced(&["port 5"]), None);
        assert_eq!(announced(&["sentinel announce-ip s1"]), Some("s1:26379".into()));
        let lines = ["sentinel announce-ip s1", "sentinel announce-port 7", "grpc-port 9"];
        assert_eq!(announced(&lines), Some("s1:7@9".into()));
        assert_eq!(announced(&["announce-ip ::1", "port 5"]), Some("[::1]:5".into()));
        let lines = ["peers a:5 b:5 c:5", "announce-ip b", "port 5"];
        assert_eq!(announced(&lines), Some("b:5".into()));
    }
}
