//! The cluster overview: topology and per-node `INFO`.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;

use super::{RequestContext, without_nulls};
use crate::cluster::{Cluster, Mode, Node};
use crate::fault::{ApiError, json_response};
use crate::info::Info;
use crate::live::pairs;
use crate::user_client::{NodeResults, UserClient};

/// Returns the overview.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let cluster = ctx.client.cluster().await?;
    let results = ctx.client.fan_out(cluster.nodes.clone(), query_node).await;
    let moves: Vec<Value> = results
        .iter()
        .filter_map(|(_, results)| results.as_ref().ok())
        .map(|replies| replies.1.clone())
        .collect();
    let infos =
        results.into_iter().map(|(node, results)| (node, results.map(|(info, _)| info))).collect();
    Ok(json_response(&document(&cluster, &infos, &moves)))
}

/// Fetches a node's `INFO` and, from a master, its slot moves.
async fn query_node(client: UserClient, node: Node) -> Result<(Info, Value), ApiError> {
    let commands: [Vec<&[u8]>; 2] = [vec![b"INFO"], vec![b"CLUSTER", b"GETSLOTMIGRATIONS"]];
    let count = if node.is_master { 2 } else { 1 };
    let mut replies = client.pipeline(&node.address, &commands[..count]).await?.into_iter();
    match replies.next() {
        Some(Value::Error(text)) => Err(ApiError::from_reply(text)),
        info => {
            let info = info.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned();
            // Servers without slot moves return an error, which counts as no moves.
            Ok((Info(info), replies.next().unwrap_or(Value::Null)))
        }
    }
}

/// Parses a master's running outgoing moves from `CLUSTER GETSLOTMIGRATIONS`.
fn moves(cluster: &Cluster, reply: &Value) -> Vec<Json> {
    let parse_move = |entry: &Value| {
        let fields = pairs(entry);
        let field = |key: &str| {
            fields.iter().find(|(name, _)| name.as_str() == Some(key)).map(|(_, value)| *value)
        };
        let text = |name| field(name).and_then(Value::as_str);
        let has_ended = ["success", "failed", "cancelled"].contains(&text("state")?);
        let shard = |name| cluster.node(text(name)?)?.shard.clone();
        let range = |word: &str| {
            let (first, last) = word.split_once('-')?;
            Some((first.parse::<u16>().ok()?, last.parse::<u16>().ok()?))
        };
        let slots: Vec<(u16, u16)> = text("slot_ranges")?.split(' ').filter_map(range).collect();
        (text("operation")? == "EXPORT" && !has_ended).then_some(())?;
        // Valkey does not report key counts.
        let keys = |name| field(name).and_then(Value::as_integer);
        Some(without_nulls(json!({
            "id": text("name")?,
            "from": shard("source_node"),
            "to": shard("target_node"),
            "slots": slots,
            "state": text("state")?,
            "startedMs": field("create_time")?.as_integer()? * 1000,
            "keysDone": keys("keys_done"),
            "keysTotal": keys("keys_total"),
        })))
    };
    reply.as_array().unwrap_or_default().iter().filter_map(parse_move).collect()
}

fn document(cluster: &Cluster, results: &NodeResults<Info>, slot_moves: &[Value]) -> Json {
    let mode = match cluster.mode {
        Mode::Cluster => "cluster",
        Mode::Group => "group",
        Mode::Single => "single",
    };
    let shards = cluster.shards.iter().map(|shard| {
        without_nulls(json!({
            "id": shard.id, "epoch": shard.epoch, "master": shard.master, "slots": shard.slots,
            "serving": shard.serving, "takeovers": shard.failovers,
        }))
    });
    let mut slot_moves: Vec<Json> =
        slot_moves.iter().flat_map(|results| moves(cluster, results)).collect();
    if slot_moves.is_empty() {
        // The sentinels know of a move as soon as it is committed.
        let committed = cluster.moves.iter().enumerate().map(|(index, entry)| {
            json!({"id": index, "from": entry.from, "to": entry.to, "slots": entry.slots, "state": "begins"})
        });
        slot_moves.extend(committed);
    }
    let name = cluster.shards.first().filter(|_| cluster.mode != Mode::Cluster);
    without_nulls(json!({
        "mode": mode,
        "name": name.map(|shard| &shard.id),
        "state": cluster.state(),
        "mastersOnly": cluster.is_probed,
        "version": cluster.version,
        "nodes": results.iter().map(|(entry, info)| node(entry, info, results)).collect::<Vec<_>>(),
        "shards": shards.collect::<Vec<_>>(),
        "sentinels": cluster.sentinels,
        "survival": cluster.survival,
        "moves": slot_moves,
    }))
}

fn node(node: &Node, info: &Result<Info, ApiError>, all: &NodeResults<Info>) -> Json {
    let mut document = json!({
        "id": node.id,
        "address": node.address.to_string(),
        "shard": node.shard,
        "role": if node.is_master { "master" } else { "replica" },
        "link": node.link,
        "lagBytes": node.lag_bytes,
        "leaseLeftMs": node.lease_ms_left,
        "inSync": node.in_sync,
        "reachable": matches!(info, Ok(_) | Err(ApiError::Forbidden(_))),
    });
    let info = match info {
        Ok(info) => info,
        Err(error) => {
            document["error"] = error.text().into();
            return without_nulls(document);
        }
    };
    let (_, version) = super::session::product(info);
    let reported = [
        ("loading", info.get("loading").map(|word| (word == "1").into())),
        ("memory", info.number("used_memory").map(Json::from)),
        ("maxmemory", info.number("maxmemory").map(Json::from)),
        ("tierStatus", info.get("tier_status").map(Json::from)),
        ("tierBytes", info.number("tier_data_bytes").map(Json::from)),
        ("tierLimit", info.number("tier_usable_bytes").map(Json::from)),
        ("keys", Some(info.key_count().into())),
        ("opsPerSecond", info.number("instantaneous_ops_per_sec").map(Json::from)),
        ("clients", info.number("connected_clients").map(Json::from)),
        ("version", version.map(Json::from)),
        ("uptimeS", info.number("uptime_in_seconds").map(Json::from)),
    ];
    for (name, value) in reported {
        document[name] = value.into();
    }
    if !node.is_master && node.link.is_none() {
        document["link"] = info.get("master_link_status").into();
        document["lagBytes"] = lag(node, info, all).into();
    }
    without_nulls(document)
}

/// Computes a replica's lag if no sentinel reports it.
fn lag(node: &Node, info: &Info, infos: &NodeResults<Info>) -> Option<u64> {
    let master = infos.iter().find(|(entry, _)| entry.is_master && entry.shard == node.shard)?;
    let master_offset = master.1.as_ref().ok()?.number("master_repl_offset")?;
    Some(master_offset.saturating_sub(info.number("slave_repl_offset")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Address;

    #[test]
    fn moves_are_reported_by_their_source() {
        let lines =
            "aa h:1@1 master - 0 0 1 connected 0-99\nbb h:2@2 master - 0 0 1 connected 100-16383\n";
        let cluster =
            Cluster::from_cluster_nodes(lines, &Address { host: "h".to_owned(), port: 1 });
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let reported = |operation: &str, state: &str| {
            let fields = [
                ("name", "m1"),
                ("operation", operation),
                ("slot_ranges", "0-9 12-12"),
                ("source_node", "aa"),
                ("target_node", "bb"),
                ("state", state),
            ];
            let mut fields: Vec<_> = fields.map(|(name, value)| (text(name), text(value))).to_vec();
            fields.push((text("create_time"), Value::Integer(7)));
            Value::Map(fields)
        };
        let reply = Value::Array(vec![
            reported("EXPORT", "migrating"),
            reported("EXPORT", "success"),
            reported("IMPORT", "migrating"),
        ]);
        let want = json!({
            "id": "m1", "from": "aa", "to": "bb", "slots": [[0, 9], [12, 12]], "state": "migrating",
            "startedMs": 7000,
        });
        assert_eq!(moves(&cluster, &reply), [want]);
        assert!(moves(&cluster, &Value::Error("ERR unknown subcommand".to_owned())).is_empty());
    }

    #[test]
    fn unreachable_node_is_listed() {
        let master = "role:master\r\nslave0:ip=h,port=2,state=online\r\nmaster_repl_offset:100\r\n";
        let address = Address { host: "h".to_owned(), port: 1 };
        let cluster = Cluster::from_master_info(&Info(master.to_owned()), &address);
        let replica = "master_link_status:up\r\nslave_repl_offset:90\r\nused_memory:7\r\n";
        let infos = [Ok(Info(master.to_owned())), Ok(Info(replica.to_owned()))];
        let reported: NodeResults<Info> = cluster.nodes.iter().cloned().zip(infos).collect();
        let all = document(&cluster, &reported, &[]);
        assert_eq!((&all["mode"], &all["state"]), (&json!("group"), &json!("ok")));
        assert_eq!(all["nodes"][1]["lagBytes"], 10);
        assert_eq!(all["nodes"][1]["memory"], 7);
        assert!(all["nodes"][0].get("memory").is_none(), "unreported fields are absent");
        let infos = [Ok(Info(master.to_owned())), Err(ApiError::Node("gone".to_owned()))];
        let reported: NodeResults<Info> = cluster.nodes.iter().cloned().zip(infos).collect();
        let silent = &document(&cluster, &reported, &[])["nodes"][1];
        assert_eq!((&silent["reachable"], &silent["error"]), (&json!(false), &json!("gone")));
    }
}
