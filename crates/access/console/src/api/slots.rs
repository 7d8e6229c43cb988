//! Per-slot ownership and statistics.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;
use slotward_types::Slot;

use super::{RequestContext, without_nulls};
use crate::cluster::{Cluster, Node};
use crate::fault::{ApiError, json_response};
use crate::live::pairs;
use crate::user_client::{NodeResults, UserClient};

const SLOT_COUNT: usize = Slot::COUNT as usize;

/// Returns one value per slot.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let cluster = ctx.client.cluster().await?;
    let by = ctx.request.query_param("by").unwrap_or("shard");
    let metric = match by {
        "shard" => None,
        "keys" => Some("key-count"),
        "memory" => Some("memory-bytes"),
        "load" => Some("cpu-usec"),
        _ => {
            return Err(ApiError::BadRequest(
                "'by' must be shard, keys, memory or load".to_owned(),
            ));
        }
    };
    let (slots, missing) = match metric {
        None => (owners(&cluster), Json::Null),
        Some(metric) => fetch_metric(&ctx.client, &cluster, metric).await?,
    };
    let shards: Vec<&str> = cluster.shards.iter().map(|shard| shard.id.as_str()).collect();
    Ok(json_response(&without_nulls(json!({"slots": slots, "shards": shards, "missing": missing}))))
}

fn owners(cluster: &Cluster) -> Vec<i64> {
    let mut slots = vec![-1; SLOT_COUNT];
    for (index, shard) in cluster.shards.iter().enumerate() {
        for (first, last) in &shard.slots {
            slots[usize::from(*first)..=usize::from(*last)].fill(index as i64);
        }
    }
    slots
}

async fn fetch_metric(
    client: &UserClient,
    cluster: &Cluster,
    metric: &'static str,
) -> Result<(Vec<i64>, Json), ApiError> {
    let query = move |client: UserClient, node: Node| async move {
        let words = ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"];
        match client.reply(&node.address, &words).await? {
            Value::Error(_) if metric == "key-count" => count_keys(&client, &node).await,
            Value::Error(text) => Err(ApiError::from_reply(text)),
            result => Ok(parse_slot_stats(&result, metric)),
        }
    };
    let result: NodeResults<Vec<(usize, i64)>> =
        client.fan_out(cluster.masters().cloned().collect(), query).await;
    if let (Some(Err(error)), true) =
        (result.first().map(|(_, result)| result), result.iter().all(|(_, result)| result.is_err()))
    {
        return Err(ApiError::Node(format!("no master reports slot statistics: {}", error.text())));
    }
    let mut slots = vec![0; SLOT_COUNT];
    for (slot, amount) in result.iter().filter_map(|(_, result)| result.as_ref().ok()).flatten() {
        if let Some(value) = slots.get_mut(*slot) {
            *value = *amount;
        }
    }
    Ok((slots, super::nodes::failed_nodes(&result)))
}

/// Parses one metric per slot from a `CLUSTER SLOT-STATS` reply.
fn parse_slot_stats(result: &Value, metric: &str) -> Vec<(usize, i64)> {
    let parse_entry = |entry: &Value| {
        let [slot, metrics] = entry.as_array()? else { return None };
        let metrics = pairs(metrics);
        let (_, amount) = metrics.iter().find(|(name, _)| name.as_str() == Some(metric))?;
        Some((usize::try_from(slot.as_integer()?).ok()?, amount.as_integer()?))
    };
    result.as_array().unwrap_or_default().iter().filter_map(parse_entry).collect()
}

/// Counts keys slot by slot, for masters without `CLUSTER SLOT-STATS`.
async fn count_keys(client: &UserClient, node: &Node) -> Result<Vec<(usize, i64)>, ApiError> {
    let numbers: Vec<String> = (0..SLOT_COUNT).map(|slot| slot.to_string()).collect();
    let commands: Vec<Vec<&[u8]>> = numbers
        .iter()
        .map(|slot| vec![&b"CLUSTER"[..], b"COUNTKEYSINSLOT", slot.as_bytes()])
        .collect();
    let replies = client.pipeline(&node.address, &commands).await?;
    if let Some(Value::Error(text)) = replies.first() {
        return Err(ApiError::from_reply(text.clone()));
    }
    let counts = replies.iter().enumerate();
    let counts = counts.filter_map(|(slot, count)| Some((slot, count.as_integer()?)));
    Ok(counts.filter(|(_, count)| *count > 0).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Address;

    #[test]
    fn slots_map_to_their_owners() {
        let lines = "aa h:1@1 master - 0 0 1 connected 0-1\nbb h:2@2 master - 0 0 1 connected 3\n";
        let address = Address { host: "h".to_owned(), port: 1 };
        assert_eq!(owners(&Cluster::from_cluster_nodes(lines, &address))[..5], [0, 0, -1, 1, -1]);
    }

    #[test]
    fn slot_stats_are_parsed() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let metrics = Value::Map(vec![
            (text("key-count"), Value::Integer(2)),
            (text("cpu-usec"), Value::Integer(9)),
        ]);
        let result = Value::Array(vec![Value::Array(vec![Value::Integer(7), metrics])]);
        assert_eq!(parse_slot_stats(&result, "cpu-usec"), [(7, 9)]);
        assert_eq!(parse_slot_stats(&result, "memory-bytes"), []);
    }
}
