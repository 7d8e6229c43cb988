//! Builds the status of servers without Slotward sentinels by querying each node: standalone nodes,
//! and Redis or Valkey clusters and groups.

use std::time::Duration;

use serde_json::{Value, json};
use slotward_admin_client::access::Access;
use slotward_resp::info::field;

/// Timeout for one reply.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Builds a status document in the sentinels' format from the nodes' own state.
pub(super) fn document(access: &Access) -> anyhow::Result<Value> {
    let mut topology = access.partial_topology()?;
    if topology.is_cluster {
        // The topology leaves out replicas that have failed.
        let lines = access.nodes()?;
        for shard in &mut topology.shards {
            let master = lines.iter().filter(|line| line.has_address(&shard.master));
            let replicas = master.flat_map(|master| master.replicas(&lines));
            shard.replicas = replicas.map(|line| line.address.clone()).collect();
        }
    }
    let shards = topology.shards.iter().enumerate().map(|(index, shard)| {
        let members = [&shard.master].into_iter().chain(&shard.replicas);
        let members: Vec<Value> = members.map(|address| member(access, address)).collect();
        let master_offset = members[0]["offset"].as_u64();
        let with_lag = members.into_iter().map(|mut member| {
            member["lag"] = master_offset
                .zip(member["offset"].as_u64())
                .map(|(a, b)| a.saturating_sub(b))
                .into();
            member
        });
        let members: Vec<Value> = with_lag.collect();
        let is_serving = members[0]["serving"] == true;
        json!({
            "name": format!("shard-{}", index + 1),
            "state": if is_serving { "ok" } else { "down" },
            "epoch": 0,
            "slots": if topology.is_cluster { shard.slots.clone() } else { Vec::new() },
            "members": members,
        })
    });
    let shards: Vec<Value> = shards.collect();
    let count = |(first, last): &(u16, u16)| usize::from(last - first) + 1;
    let slot_count =
        topology.shards.iter().flat_map(|shard| &shard.slots).map(count).sum::<usize>();
    let slots = if topology.is_cluster { slot_count } else { 0 };
    Ok(json!({
        "leader": null, "term": 0, "version": 0, "slots_assigned": slots,
        "sentinels": [], "shards": shards, "unassigned": [],
    }))
}

fn member(access: &Access, address: &str) -> Value {
    let reply = access.connect_with_timeout(address, TIMEOUT).and_then(|mut node| {
        Ok((
            node.text(&["INFO", "replication"])?,
            node.text(&["CLUSTER", "MYID"]).unwrap_or_default(),
        ))
    });
    let Ok((info, id)) = reply else {
        return json!({
            "id": "", "address": address, "role": "", "state": "failed", "link": null, "offset": null,
            "serving": false, "lease_ms_left": 0, "promotable": false,
        });
    };
    let is_master = field(&info, "role") == Some("master");
    let link = match (is_master, field(&info, "master_link_status")) {
        (true, _) => "none",
        (false, Some("up")) => "up",
        (false, _) if field(&info, "master_sync_in_progress") == Some("1") => "syncing",
        (false, _) => "down",
    };
    let offset = if is_master { "master_repl_offset" } else { "slave_repl_offset" };
    json!({
        "id": id,
        "address": address,
        "role": if is_master { "master" } else { "replica" },
        "state": "online",
        "link": link,
        "offset": field(&info, offset).and_then(|text| text.parse::<u64>().ok()),
        "serving": is_master,
        "lease_ms_left": 0,
        "promotable": is_master || link == "up",
    })
}

/// Merges a node's view of the shards into a sentinel status that lists no shards.
pub(super) fn add_shards(document: &mut Value, mut node_view: Value) {
    let mut unassigned = document["unassigned"].as_array().cloned().unwrap_or_default();
    let shards = node_view["shards"].as_array_mut().into_iter().flatten();
    for member in shards.filter_map(|shard| shard["members"].as_array_mut()).flatten() {
        let Some(at) = unassigned.iter().position(|node| node["id"] == member["id"]) else {
            continue;
        };
        let registered = unassigned.remove(at);
        for name in ["ahead", "rollback_files", "indexing", "disk"] {
            if let Some(value) = registered.get(name) {
                member[name] = value.clone();
            }
        }
    }
    document["unassigned"] = unassigned.into();
    document["shards"] = node_view["shards"].take();
    document["slots_assigned"] = node_view["slots_assigned"].take();
    document["sentinels_empty"] = true.into();
}
