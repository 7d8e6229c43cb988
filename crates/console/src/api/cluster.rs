//! The cluster overview: topology and per-node `INFO`.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;

use super::{Asked, known};
use crate::cluster::{Cluster, Mode, Node};
use crate::fault::{Fault, answer};
use crate::info::Info;
use crate::live::pairs;
use crate::visitor::{Answers, Visitor};

/// Returns the overview.
pub(super) async fn show(asked: &Asked<'_>) -> Result<Response, Fault> {
    let cluster = asked.visitor.cluster().await?;
    let told = asked.visitor.of_each(cluster.nodes.clone(), ask).await;
    let moves: Vec<Value> =
        told.iter().filter_map(|(_, told)| told.as_ref().ok()).map(|it| it.1.clone()).collect();
    let infos = told.into_iter().map(|(node, told)| (node, told.map(|(info, _)| info))).collect();
    Ok(answer(&document(&cluster, &infos, &moves)))
}

/// Fetches a node's `INFO` and, from a master, its slot moves.
async fn ask(visitor: Visitor, node: Node) -> Result<(Info, Value), Fault> {
    let commands: [Vec<&[u8]>; 2] = [vec![b"INFO"], vec![b"CLUSTER", b"GETSLOTMIGRATIONS"]];
    let count = if node.is_master { 2 } else { 1 };
    let mut told = visitor.pipeline(&node.address, &commands[..count]).await?.into_iter();
    match told.next() {
        Some(Value::Error(text)) => Err(Fault::of_reply(text)),
        info => {
            let info = info.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned();
            // Servers without slot moves return an error, which counts as no moves.
            Ok((Info(info), told.next().unwrap_or(Value::Null)))
        }
    }
}

/// Parses a master's running outgoing moves from `CLUSTER GETSLOTMIGRATIONS`.
fn moves(cluster: &Cluster, told: &Value) -> Vec<Json> {
    let of_one = |entry: &Value| {
        let fields = pairs(entry);
        let field = |wanted: &str| {
            fields.iter().find(|(name, _)| name.as_str() == Some(wanted)).map(|(_, value)| *value)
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
        // Valkey does not count them.
        let keys = |name| field(name).and_then(Value::as_integer);
        Some(known(json!({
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
    told.as_array().unwrap_or_default().iter().filter_map(of_one).collect()
}

fn document(cluster: &Cluster, told: &Answers<Info>, moving: &[Value]) -> Json {
    let mode = match cluster.mode {
        Mode::Cluster => "cluster",
        Mode::Group => "group",
        Mode::Single => "single",
    };
    let shards = cluster.shards.iter().map(|shard| {
        known(json!({
            "id": shard.id, "epoch": shard.epoch, "master": shard.master, "slots": shard.slots,
            "serving": shard.serving, "takeovers": shard.takeovers,
        }))
    });
    let mut moving: Vec<Json> = moving.iter().flat_map(|told| moves(cluster, told)).collect();
    if moving.is_empty() {
        // Sentinels know of them as soon as they are decided.
        let decided = cluster.moves.iter().enumerate().map(|(index, one)| {
            json!({"id": index, "from": one.from, "to": one.to, "slots": one.slots, "state": "begins"})
        });
        moving.extend(decided);
    }
    let name = cluster.shards.first().filter(|_| cluster.mode != Mode::Cluster);
    known(json!({
        "mode": mode,
        "name": name.map(|shard| &shard.id),
        "state": cluster.state(),
        "version": cluster.version,
        "nodes": told.iter().map(|(one, info)| node(one, info, told)).collect::<Vec<_>>(),
        "shards": shards.collect::<Vec<_>>(),
        "sentinels": cluster.sentinels,
        "moves": moving,
    }))
}

fn node(node: &Node, info: &Result<Info, Fault>, all: &Answers<Info>) -> Json {
    let mut document = json!({
        "id": node.id,
        "address": node.address.to_string(),
        "shard": node.shard,
        "role": if node.is_master { "master" } else { "replica" },
        "link": node.link,
        "lagBytes": node.lag_bytes,
        "leaseLeftMs": node.lease_ms_left,
        "inSync": node.in_sync,
        "reachable": info.is_ok(),
    });
    let info = match info {
        Ok(info) => info,
        Err(fault) => {
            document["error"] = fault.text().into();
            return known(document);
        }
    };
    let (_, version) = super::session::product(info);
    let told = [
        ("loading", info.get("loading").map(|word| (word == "1").into())),
        ("memory", info.number("used_memory").map(Json::from)),
        ("maxmemory", info.number("maxmemory").map(Json::from)),
        ("keys", Some(info.keys().into())),
        ("opsPerSecond", info.number("instantaneous_ops_per_sec").map(Json::from)),
        ("clients", info.number("connected_clients").map(Json::from)),
        ("version", version.map(Json::from)),
        ("uptimeS", info.number("uptime_in_seconds").map(Json::from)),
    ];
    for (name, value) in told {
        document[name] = value.into();
    }
    if !node.is_master && node.link.is_none() {
        document["link"] = info.get("master_link_status").into();
        document["lagBytes"] = lag(node, info, all).into();
    }
    known(document)
}

/// Computes a replica's lag if no sentinel reports it.
fn lag(node: &Node, info: &Info, all: &Answers<Info>) -> Option<u64> {
    let master = all.iter().find(|(one, _)| one.is_master && one.shard == node.shard)?;
    let end = master.1.as_ref().ok()?.number("master_repl_offset")?;
    Some(end.saturating_sub(info.number("slave_repl_offset")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Address;

    #[test]
    fn slots_on_their_way_are_told_by_those_who_give_them() {
        let lines =
            "aa h:1@1 master - 0 0 1 connected 0-99\nbb h:2@2 master - 0 0 1 connected 100-16383\n";
        let cluster = Cluster::of_nodes(lines, &Address { host: "h".to_owned(), port: 1 });
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let told = |operation: &str, state: &str| {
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
            told("EXPORT", "migrating"),
            told("EXPORT", "success"),
            told("IMPORT", "migrating"),
        ]);
        let want = json!({
            "id": "m1", "from": "aa", "to": "bb", "slots": [[0, 9], [12, 12]], "state": "migrating",
            "startedMs": 7000,
        });
        assert_eq!(moves(&cluster, &reply), [want]);
        assert!(moves(&cluster, &Value::Error("ERR unknown subcommand".to_owned())).is_empty());
    }

    #[test]
    fn a_node_that_is_silent_is_named() {
        let master = "role:master\r\nslave0:ip=h,port=2,state=online\r\nmaster_repl_offset:100\r\n";
        let address = Address { host: "h".to_owned(), port: 1 };
        let cluster = Cluster::of_master(&Info(master.to_owned()), &address);
        let replica = "master_link_status:up\r\nslave_repl_offset:90\r\nused_memory:7\r\n";
        let infos = [Ok(Info(master.to_owned())), Ok(Info(replica.to_owned()))];
        let told: Answers<Info> = cluster.nodes.iter().cloned().zip(infos).collect();
        let all = document(&cluster, &told, &[]);
        assert_eq!((&all["mode"], &all["state"]), (&json!("group"), &json!("ok")));
        assert_eq!(all["nodes"][1]["lagBytes"], 10);
        assert_eq!(all["nodes"][1]["memory"], 7);
        assert!(all["nodes"][0].get("memory").is_none(), "what nobody tells is absent");
        let infos = [Ok(Info(master.to_owned())), Err(Fault::Node("gone".to_owned()))];
        let told: Answers<Info> = cluster.nodes.iter().cloned().zip(infos).collect();
        let silent = &document(&cluster, &told, &[])["nodes"][1];
        assert_eq!((&silent["reachable"], &silent["error"]), (&json!(false), &json!("gone")));
    }
}
