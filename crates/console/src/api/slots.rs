//! Per-slot ownership and statistics.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;
use slotward_types::Slot;

use super::{Asked, known};
use crate::cluster::{Cluster, Node};
use crate::fault::{Fault, answer};
use crate::live::pairs;
use crate::visitor::{Answers, Visitor};

const COUNT: usize = Slot::COUNT as usize;

/// Returns one value per slot.
pub(super) async fn show(asked: &Asked<'_>) -> Result<Response, Fault> {
    let cluster = asked.visitor.cluster().await?;
    let by = asked.request.asked("by").unwrap_or("shard");
    let metric = match by {
        "shard" => None,
        "keys" => Some("key-count"),
        "memory" => Some("memory-bytes"),
        "load" => Some("cpu-usec"),
        _ => return Err(Fault::Bad("'by' must be shard, keys, memory or load".to_owned())),
    };
    let (slots, missing) = match metric {
        None => (owners(&cluster), Json::Null),
        Some(metric) => amounts(&asked.visitor, &cluster, metric).await?,
    };
    let shards: Vec<&str> = cluster.shards.iter().map(|shard| shard.id.as_str()).collect();
    Ok(answer(&known(json!({"slots": slots, "shards": shards, "missing": missing}))))
}

fn owners(cluster: &Cluster) -> Vec<i64> {
    let mut slots = vec![-1; COUNT];
    for (index, shard) in cluster.shards.iter().enumerate() {
        for (first, last) in &shard.slots {
            slots[usize::from(*first)..=usize::from(*last)].fill(index as i64);
        }
    }
    slots
}

async fn amounts(
    visitor: &Visitor,
    cluster: &Cluster,
    metric: &'static str,
) -> Result<(Vec<i64>, Json), Fault> {
    let ask = move |visitor: Visitor, node: Node| async move {
        let words = ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"];
        match visitor.reply(&node.address, &words).await? {
            Value::Error(_) if metric == "key-count" => counted(&visitor, &node).await,
            Value::Error(text) => Err(Fault::of_reply(text)),
            told => Ok(stats(&told, metric)),
        }
    };
    let told: Answers<Vec<(usize, i64)>> =
        visitor.of_each(cluster.masters().cloned().collect(), ask).await;
    if let (Some(Err(fault)), true) =
        (told.first().map(|(_, told)| told), told.iter().all(|(_, told)| told.is_err()))
    {
        return Err(Fault::Node(format!("no master reports slot statistics: {}", fault.text())));
    }
    let mut slots = vec![0; COUNT];
    for (slot, amount) in told.iter().filter_map(|(_, told)| told.as_ref().ok()).flatten() {
        if let Some(known) = slots.get_mut(*slot) {
            *known = *amount;
        }
    }
    Ok((slots, super::nodes::missing(&told)))
}

/// Parses one metric per slot from a `CLUSTER SLOT-STATS` reply.
fn stats(told: &Value, metric: &str) -> Vec<(usize, i64)> {
    let of_slot = |entry: &Value| {
        let [slot, figures] = entry.as_array()? else { return None };
        let figures = pairs(figures);
        let (_, amount) = figures.iter().find(|(name, _)| name.as_str() == Some(metric))?;
        Some((usize::try_from(slot.as_integer()?).ok()?, amount.as_integer()?))
    };
    told.as_array().unwrap_or_default().iter().filter_map(of_slot).collect()
}

/// Counts keys slot by slot, for masters without `CLUSTER SLOT-STATS`.
async fn counted(visitor: &Visitor, node: &Node) -> Result<Vec<(usize, i64)>, Fault> {
    let numbers: Vec<String> = (0..COUNT).map(|slot| slot.to_string()).collect();
    let commands: Vec<Vec<&[u8]>> = numbers
        .iter()
        .map(|slot| vec![&b"CLUSTER"[..], b"COUNTKEYSINSLOT", slot.as_bytes()])
        .collect();
    let replies = visitor.pipeline(&node.address, &commands).await?;
    if let Some(Value::Error(text)) = replies.first() {
        return Err(Fault::of_reply(text.clone()));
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
    fn slots_are_told_by_their_owners() {
        let lines = "aa h:1@1 master - 0 0 1 connected 0-1\nbb h:2@2 master - 0 0 1 connected 3\n";
        let address = Address { host: "h".to_owned(), port: 1 };
        assert_eq!(owners(&Cluster::of_nodes(lines, &address))[..5], [0, 0, -1, 1, -1]);
    }

    #[test]
    fn figures_of_slots_are_read() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let figures = Value::Map(vec![
            (text("key-count"), Value::Integer(2)),
            (text("cpu-usec"), Value::Integer(9)),
        ]);
        let told = Value::Array(vec![Value::Array(vec![Value::Integer(7), figures])]);
        assert_eq!(stats(&told, "cpu-usec"), [(7, 9)]);
        assert_eq!(stats(&told, "memory-bytes"), []);
    }
}
