//! Lists every process of a cluster or group, for work that must not miss one.

use anyhow::{bail, ensure};
use slotward_admin_client::access::Access;
use slotward_resp::{ErrorCode, info};

use super::collect::{REPLY_TIMEOUT, facts};
use crate::status::{NodeReport, SentinelOptions};

/// The addresses of all nodes, replicas first, and of all sentinels with a process of their own.
/// Includes those that are down. A process may appear under several addresses.
pub(crate) fn members(
    access: &Access,
    options: &SentinelOptions,
) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let mut facts = facts(access, options)?;
    ensure!(
        facts.reachable().all(|(_, reply)| reply.text("redis_mode") != "sentinel")
            && !facts.nodes.is_empty(),
        "--cluster must name a data node. Sentinels go in --sentinels"
    );
    facts.nodes.sort_by_key(|node| node.master.is_none());
    let mut nodes: Vec<String> = facts.nodes.into_iter().map(|node| node.address).collect();
    let mut sentinels: Vec<String> = facts.sentinels.into_iter().map(|one| one.address).collect();
    if !facts.is_cluster {
        add_chained_nodes(access, &mut nodes);
    }
    let Some(status) = facts.status.filter(|status| !status.sentinels.is_empty()) else {
        ensure_no_sentinels(access, &nodes)?;
        return Ok((nodes, sentinels));
    };
    // The master of a group does not list a replica that is loading or reconnecting.
    let endpoint = |node: &NodeReport| node.endpoint(access.uses_tls());
    let group = status.shards.iter().filter(|_| !facts.is_cluster).find(|shard| {
        status.shards.len() == 1 || shard.members.iter().any(|it| nodes.contains(&endpoint(it)))
    });
    // Spare nodes have the cluster's users and settings too.
    let spares = status.unassigned.iter().filter(|_| facts.is_cluster);
    for address in group.into_iter().flat_map(|shard| &shard.members).chain(spares).map(endpoint) {
        if !nodes.contains(&address) {
            nodes.push(address);
        }
    }
    // Neither the nodes' settings nor the options need name all sentinels. If the options do, they
    // may be the only addresses that this host can reach.
    if options.addresses().len() < status.sentinels.len() {
        sentinels = status.sentinels.iter().map(|sentinel| sentinel.address.clone()).collect();
        sentinels.extend_from_slice(options.addresses());
        sentinels.sort();
        sentinels.dedup();
    }
    sentinels.retain(|address| {
        !nodes.contains(address) && status.nodes().all(|node| node.address != *address)
    });
    Ok((nodes, sentinels))
}

/// Without a status, the list of members is complete only if the nodes have no sentinels.
fn ensure_no_sentinels(access: &Access, nodes: &[String]) -> anyhow::Result<()> {
    for address in nodes {
        let client = access.connect_with_timeout(address, REPLY_TIMEOUT);
        match client.and_then(|mut client| client.text(&["SLOTWARD", "GROUP"])) {
            Ok(group) => ensure!(
                group.is_empty(),
                "cannot list the members: no sentinel answers, or this user may not run SLOTWARD STATUS"
            ),
            Err(error) if error.has_code(ErrorCode::NoPerm) => {
                bail!("cannot list the members: {error}")
            }
            // The caller finds out that this node is down.
            Err(_) => {}
        }
    }
    Ok(())
}

/// Follows replication in both directions: without sentinels, a replica may have replicas.
fn add_chained_nodes(access: &Access, nodes: &mut Vec<String>) {
    let mut next = 0;
    while let Some(address) = nodes.get(next) {
        next += 1;
        let client = access.connect_with_timeout(address, REPLY_TIMEOUT);
        let Ok(info) = client.and_then(|mut it| it.text(&["INFO", "replication"])) else {
            continue;
        };
        let master = info::field(&info, "master_host").zip(info::field(&info, "master_port"));
        let replicas = info::fields(&info).filter_map(|(_, value)| {
            info::subfield(value, "ip").zip(info::subfield(value, "port"))
        });
        // Tools that follow the stream have no port.
        for (host, port) in replicas.chain(master).filter(|(_, port)| *port != "0") {
            let address = format!("{host}:{port}");
            if !nodes.contains(&address) {
                nodes.push(address);
            }
        }
    }
}
