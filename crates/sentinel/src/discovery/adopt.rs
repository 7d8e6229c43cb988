//! Adoption: the leader invites a shard's nodes, both those in the topology and their replicas, to
//! attach to the sentinels.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use slotward_client::refusals::{self, Link};
use slotward_redis_sentinel::{Report, Role, Survey};
use slotward_resp::Value;
use slotward_topology::{Fitness, Phase, Shard, Topology};
use slotward_types::{NodeId, host_port};
use tokio::task::JoinSet;

use super::Discovery;
use crate::config::Monitor;
use crate::control::SentinelView;
use crate::link;
use crate::raft::{GroupId, Member};

/// Interval between invitations to the same node, which may have been reset.
const INVITE_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a node without a stream. If it has lost its directory, it has no role until it is
/// invited.
const REINVITE_INTERVAL: Duration = Duration::from_millis(200);
const REPLICA_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum depth of chained replication followed to find the master.
const CHAIN_MAX: usize = 4;

pub(super) type Address = (String, u16);

/// The last invitation sent to each address, and the time of the last replica scan.
#[derive(Default)]
pub(super) struct Invitations {
    sent: BTreeMap<Address, (Vec<String>, Instant)>,
    scanned_at: Option<Instant>,
}

impl Discovery {
    /// Sends the sentinel list to a shard's current and prospective nodes. `survey` is the group's
    /// state before the takeover: its replicas are invited even if their master is gone.
    pub(super) async fn invite_all(
        &self,
        monitor: &Monitor,
        view: &SentinelView,
        (shard, survey): (&Shard, Option<&Survey>),
        invitations: &mut Invitations,
    ) -> io::Result<()> {
        let Some(group) = self.group.name() else { return Ok(()) };
        let sentinels = sentinels(view);
        let nodes = nodes(monitor, &view.topology, (shard, survey), invitations).await;
        let mut addresses: Vec<(Address, &'static str)> =
            nodes.into_iter().map(|address| (address, "ATTEND")).collect();
        // A server at the configured address that is not in the shard has lost its data directory
        // or changed its address, and should rejoin as a replica. It refuses if it has data of its
        // own.
        let seed = (monitor.host.clone(), monitor.port);
        if may_lead_to_member(monitor, view, shard)
            && !addresses.iter().any(|(address, _)| *address == seed)
        {
            addresses.push((seed, "REJOIN"));
        }
        let is_due = |address: &Address| {
            let before = invitations.sent.get(address);
            let is_absent = is_absent(monitor, view, address);
            let interval = if is_absent { REINVITE_INTERVAL } else { INVITE_INTERVAL };
            before.is_none_or(|(list, at)| *list != sentinels || at.elapsed() > interval)
        };
        // Concurrently, so that an unresponsive node does not delay the others.
        let mut tasks = JoinSet::new();
        for (address, subcommand) in addresses.into_iter().filter(|(address, _)| is_due(address)) {
            let this = self.clone();
            let monitor = monitor.clone();
            let sentinels = sentinels.clone();
            tasks.spawn(async move {
                let outcome =
                    this.invite(&monitor, (subcommand, group), &address, &sentinels).await;
                (address, outcome)
            });
        }
        let mut result = Ok(());
        for (address, outcome) in tasks.join_all().await {
            match outcome {
                Ok(()) => {
                    drop(invitations.sent.insert(address, (sentinels.clone(), Instant::now())))
                }
                // A server's own refusal says more than a member that is down.
                Err(error) if result.is_ok() || error.kind() == io::ErrorKind::Other => {
                    let (host, port) = address;
                    result = Err(io::Error::new(error.kind(), format!("{host}:{port}: {error}")));
                }
                Err(_) => {}
            }
        }
        result
    }

    pub(super) async fn invite(
        &self,
        monitor: &Monitor,
        (subcommand, group): (&str, GroupId),
        (host, port): &Address,
        sentinels: &[String],
    ) -> io::Result<()> {
        let peer = (host.as_str(), *port);
        let on_error =
            |error: &io::Error| refusals::record(Link::Adoption, peer, &error.to_string());
        let mut link = link::open(host, *port, monitor).await.inspect_err(on_error)?;
        // A server without a password accepts any for a named user. It refuses the short form of AUTH.
        if monitor.user == b"default"
            && self.group.nodes_have_passwords()
            && link.log_in(b"", &monitor.password).await?.is_some()
        {
            return Err(io::Error::other("it has no password, and the other nodes have one"));
        }
        let mut denial = None;
        if !monitor.password.is_empty() {
            // The node may know only the hash of this password. Older versions reply with an error.
            let reply = link.request(&[&b"SLOTWARD"[..], b"INVITE", &monitor.password]).await?;
            denial = refusals::of_reply(&reply).map(str::to_owned);
        }
        let is_configured = (&monitor.host, monitor.port) == (host, *port);
        let announced = if is_configured && self.announce_hostnames { host.as_str() } else { "" };
        let group = group.to_string();
        let mut argv = vec!["SLOTWARD", subcommand, &group, &monitor.name, announced];
        argv.extend(sentinels.iter().map(String::as_str));
        let reply = link.request(&argv).await?;
        match refusals::of_reply(&reply).or(denial.as_deref()) {
            Some(refusal) => refusals::record(Link::Adoption, peer, refusal),
            None => refusals::clear(Link::Adoption, peer),
        }
        match reply {
            Value::Error(text) => Err(io::Error::other(text)),
            _ => Ok(()),
        }
    }
}

pub(super) fn is_ip_address(monitor: &Monitor) -> bool {
    host_port::unbracket(&monitor.host).parse::<IpAddr>().is_ok()
}

/// Whether the configured address may be that of a member without its directory. A name moves on to
/// a member's replacement. An IP address may have gone to an unrelated server, so it counts only
/// while a member is missing.
pub(super) fn may_lead_to_member(monitor: &Monitor, view: &SentinelView, shard: &Shard) -> bool {
    let is_missing = |node: &NodeId| view.fitness(*node) == Fitness::Down;
    shard.phase == Phase::Served
        && (!is_ip_address(monitor) || shard.members.iter().any(is_missing))
}

/// Whether nodes are registered at this address, and none of them is connected.
fn is_absent(monitor: &Monitor, view: &SentinelView, (host, port): &Address) -> bool {
    let nodes = view.topology.nodes.values();
    let mut here = nodes
        .filter(|node| node.host == *host && node.port_for(monitor.tls.is_some()) == *port)
        .peekable();
    here.peek().is_some()
        && here.all(|node| {
            view.nodes.get(&node.id).is_none_or(|status| status.sdown || !status.connected)
        })
}

/// Returns the group members' addresses in the format that nodes parse.
pub(super) fn sentinels(view: &SentinelView) -> Vec<String> {
    let mut sentinels: Vec<String> =
        view.group.members.values().map(Member::full_address).collect();
    sentinels.sort();
    sentinels
}

/// Returns the addresses to invite.
async fn nodes(
    monitor: &Monitor,
    topology: &Topology,
    (shard, survey): (&Shard, Option<&Survey>),
    invitations: &mut Invitations,
) -> Vec<Address> {
    let uses_tls = monitor.tls.is_some();
    let address_of =
        |node| topology.nodes.get(&node).map(|node| (node.host.clone(), node.port_for(uses_tls)));
    let mut nodes: Vec<Address> =
        shard.members.iter().filter_map(|node| address_of(*node)).collect();
    let mut add = |address: Address| {
        if !nodes.contains(&address) {
            nodes.push(address);
        }
    };
    // The surveyed replicas have the master's data. Any other replica that registered before the
    // master first served could be promoted while empty.
    let known = survey.into_iter().flat_map(|survey| &survey.replicas);
    known.for_each(|replica| add((replica.host.clone(), replica.port)));
    let is_scan_due = invitations.scanned_at.is_none_or(|at| at.elapsed() >= REPLICA_SCAN_INTERVAL);
    if is_scan_due
        && shard.phase == Phase::Served
        && let Some(master) = address_of(shard.master.node)
    {
        invitations.scanned_at = Some(Instant::now());
        let replicas = fetch_report(monitor, &master).await.map(|report| report.replicas);
        let replicas = replicas.unwrap_or_default().into_iter();
        replicas.for_each(|replica| add((replica.host, replica.port)));
    }
    nodes
}

/// Returns the master's address, following the replication chain from the monitored server.
pub(super) async fn resolve_master(monitor: &Monitor) -> io::Result<Address> {
    let mut address = (monitor.host.clone(), monitor.port);
    for _ in 0..CHAIN_MAX {
        let report = fetch_report(monitor, &address).await?;
        if report.is_managed {
            return Err(io::Error::other(format!("{} is already managed by sentinels", address.0)));
        }
        if report.role == Role::Master {
            return Ok(address);
        }
        let master =
            report.master.ok_or_else(|| io::Error::other("the replica reports no master"))?;
        address = (master.host, master.port);
    }
    Err(io::Error::other("a chain of replicas without a master"))
}

pub(super) async fn fetch_report(monitor: &Monitor, (host, port): &Address) -> io::Result<Report> {
    let info =
        link::open(host, *port, monitor).await?.request_text(&["INFO", "replication"]).await?;
    Report::parse(&info).ok_or_else(|| io::Error::other("INFO reports no role"))
}
