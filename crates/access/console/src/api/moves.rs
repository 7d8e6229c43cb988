//! Slot moves and manual failovers, using the same commands as `slotward cluster`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::{KnownError, Value};
use slotward_topology::rebalance::{self, Owner, Transfer};
use slotward_topology::to_ranges;
use slotward_transfer::NodeMemory;
use slotward_types::Slot;

use super::RequestContext;
use crate::cluster::{Cluster, Mode, Node, Shard};
use crate::fault::{ApiError, json_response};
use crate::user_client::UserClient;

/// Starts a slot move, rebalance or failover. An unconfirmed request is a dry run.
pub(super) async fn begin(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let body = &ctx.body;
    let is_confirmed = body["confirm"] == true;
    if is_confirmed && client.session.is_read_only() {
        return Err(ApiError::ReadOnly("this session is read-only".to_owned()));
    }
    let cluster = client.refresh_cluster().await?;
    if let Some(id) = body["failover"].as_str() {
        return fail_over(client, &cluster, id, (is_confirmed, body["force"] == true)).await;
    }
    if cluster.mode != Mode::Cluster {
        return Err(ApiError::BadRequest("only the nodes of a cluster share slots".to_owned()));
    }
    let steps = match (&body["rebalance"], body["to"].as_str()) {
        (Json::Bool(true), _) => plan_rebalance(&cluster.shards),
        (_, Some(to)) => plan_move(&cluster.shards, &slots(&body["slots"])?, to)?,
        _ => {
            return Err(ApiError::BadRequest(
                "specify 'slots' and 'to', or 'rebalance', or 'failover'".to_owned(),
            ));
        }
    };
    check_memory(client, &cluster, &steps).await?;
    if !is_confirmed {
        let count: usize = steps.iter().map(|step| step.slots.len()).sum();
        let description = match count {
            0 => "Nothing to do.".to_owned(),
            1 => "1 slot moves to another shard, with its keys. Clients are not interrupted."
                .to_owned(),
            _ => {
                format!(
                    "{count} slots move to other shards, with their keys. Clients are not interrupted."
                )
            }
        };
        let steps: Vec<String> = steps.iter().map(describe).collect();
        return Ok(json_response(&json!({"what": description, "steps": steps})));
    }
    for step in &steps {
        start_move(client, &cluster, step).await?;
    }
    let reply = if steps.is_empty() { "Nothing to do." } else { "The slots are being moved." };
    Ok(json_response(&json!({"reply": reply})))
}

fn master_of<'c>(cluster: &'c Cluster, shard_id: &str) -> Result<&'c Node, ApiError> {
    let shard = cluster.shards.iter().find(|shard| shard.id == shard_id);
    let node = shard.and_then(|shard| cluster.node(&shard.master));
    node.ok_or_else(|| ApiError::NotFound(format!("shard {shard_id} has no master")))
}

async fn memory(client: &UserClient, node: &Node) -> Result<NodeMemory, ApiError> {
    Ok(NodeMemory::new(&node.address.to_string(), &client.info(node, "default").await?.0))
}

/// Refuses moves whose keys do not fit into their targets' `maxmemory`.
async fn check_memory(
    client: &UserClient,
    cluster: &Cluster,
    steps: &[Transfer],
) -> Result<(), ApiError> {
    // `memory-bytes` is more exact, but takes longer than a request may.
    const METRIC: &str = "key-count";
    let mut sizes = vec![0; Slot::COUNT.into()];
    let mut measured = BTreeSet::new();
    let mut incoming = BTreeMap::<&str, u64>::new();
    for step in steps {
        let target = memory(client, master_of(cluster, &step.to)?).await?;
        if target.is_limited() && measured.insert(&step.from) {
            let source = master_of(cluster, &step.from)?;
            // A server without this metric replies with an error, which adds no sizes.
            let stats = client
                .reply(&source.address, &["CLUSTER", "SLOT-STATS", "ORDERBY", METRIC])
                .await?;
            memory(client, source).await?.add_slot_sizes(&stats, METRIC, &mut sizes);
        }
        let bytes = incoming.entry(&step.to).or_default();
        *bytes += step.slots.iter().map(|slot| sizes[usize::from(*slot)]).sum::<u64>();
        target.check(*bytes).map_err(|no_room| {
            ApiError::BadRequest(format!(
                "{no_room}: raise it, or use slotward cluster with --allow-eviction"
            ))
        })?;
    }
    Ok(())
}

fn describe(step: &Transfer) -> String {
    let count = step.slots.len();
    let plural = if count == 1 { "slot" } else { "slots" };
    format!("{} gives {count} {plural} to {}", step.from, step.to)
}

/// Fails over to a replica.
async fn fail_over(
    client: &UserClient,
    cluster: &Cluster,
    id: &str,
    (is_confirmed, is_forced): (bool, bool),
) -> Result<Response, ApiError> {
    let node =
        cluster.node(id).ok_or_else(|| ApiError::NotFound(format!("there is no node {id}")))?;
    if node.is_master {
        return Err(ApiError::BadRequest(
            "it is a master already: choose one of its replicas".to_owned(),
        ));
    }
    if !is_confirmed {
        let consequence = if !is_forced {
            "The handover is coordinated, so nothing is lost; clients pause briefly."
        } else {
            "Its master is not consulted: unreplicated writes may be lost."
        };
        let description = format!("{} takes over from its master. {consequence}", node.address);
        return Ok(json_response(&json!({"what": description})));
    }
    if cluster.mode == Mode::Cluster {
        let words = ["CLUSTER", "FAILOVER", "FORCE"];
        client.query(node, &words[..if is_forced { 3 } else { 2 }]).await?;
    } else {
        // In a group, the master coordinates the failover. Only the sentinels can fail over without
        // it.
        let master = cluster.masters().next().filter(|_| !is_forced);
        let why =
            "only the sentinels of a group can fail over without its master: SENTINEL FAILOVER";
        let master = master.ok_or_else(|| ApiError::BadRequest(why.to_owned()))?;
        let host = &node.address.host;
        let port = node.address.port.to_string();
        client.query(master, &["FAILOVER", "TO", host, &port]).await?;
    }
    Ok(json_response(&json!({"reply": format!("{} is taking over.", node.address)})))
}

async fn start_move(
    client: &UserClient,
    cluster: &Cluster,
    step: &Transfer,
) -> Result<(), ApiError> {
    let from = master_of(cluster, &step.from)?;
    let to = master_of(cluster, &step.to)?;
    let ranges = to_ranges(step.slots.iter().copied());
    let numbers = ranges.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]);
    let numbers: Vec<String> = numbers.collect();
    let numbers = || numbers.iter().map(String::as_str);
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].into_iter().chain(numbers());
    let words: Vec<&str> = words.chain(["NODE", &to.id]).collect();
    let value = client.reply(&from.address, &words).await?;
    let Value::Error(text) = value else { return Ok(()) };
    if !KnownError::UnknownSubcommand.matches(&text) {
        return Err(ApiError::from_reply(text));
    }
    // Redis 8.4 and later use a different command.
    let words: Vec<&str> =
        ["CLUSTER", "MIGRATION", "IMPORT"].into_iter().chain(numbers()).collect();
    client.query(to, &words).await.map(drop)
}

/// Parses `0-99,200`.
fn slots(value: &Json) -> Result<Vec<u16>, ApiError> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first = first.trim().parse().ok()?;
        let last = last.trim().parse().ok()?;
        (first <= last && last < Slot::COUNT).then_some(first..=last)
    };
    let text = value.as_str().unwrap_or_default();
    let ranges: Option<Vec<_>> = text.split(',').map(range).collect();
    let invalid =
        || ApiError::BadRequest("'slots' has to be like 0-99,200, and below 16384".to_owned());
    let mut slots: Vec<u16> = ranges.ok_or_else(invalid)?.into_iter().flatten().collect();
    slots.sort_unstable();
    slots.dedup();
    Ok(slots)
}

fn numbers(shard: &Shard) -> impl DoubleEndedIterator<Item = u16> {
    shard.slots.iter().flat_map(|(first, last)| *first..=*last)
}

/// Plans moving these slots to one shard from their current owners.
fn plan_move(shards: &[Shard], slots: &[u16], to: &str) -> Result<Vec<Transfer>, ApiError> {
    if !shards.iter().any(|shard| shard.id == to) {
        return Err(ApiError::NotFound(format!("there is no shard {to}")));
    }
    let sources = shards.iter().filter(|shard| shard.id != to);
    let steps = sources.map(|shard| Transfer {
        from: shard.id.clone(),
        to: to.to_owned(),
        slots: numbers(shard).filter(|slot| slots.binary_search(slot).is_ok()).collect(),
    });
    Ok(steps.filter(|step| !step.slots.is_empty()).collect())
}

/// Plans an even slot distribution with as few moves as possible.
fn plan_rebalance(shards: &[Shard]) -> Vec<Transfer> {
    let owner = |shard: &Shard| Owner {
        address: shard.id.clone(),
        weight: 1.0,
        slots: numbers(shard).collect(),
        can_donate: true,
        can_receive: true,
    };
    let mut owners: Vec<Owner> = shards.iter().map(owner).collect();
    // With equal weights, balancing fails only if there are no shards.
    rebalance::balance(&mut owners, &vec![1.0; Slot::COUNT.into()], 0.0).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shards(owned: &[(u16, u16)]) -> Vec<Shard> {
        let shard = |(index, slots): (usize, &(u16, u16))| Shard {
            id: format!("s{index}"),
            epoch: None,
            master: String::new(),
            slots: vec![*slots],
            serving: true,
            failovers: Json::Null,
        };
        owned.iter().enumerate().map(shard).collect()
    }

    #[test]
    fn rebalance_is_even_and_moves_no_slot_twice() {
        for owned in [
            vec![(0, 16383)],
            vec![(0, 8191), (8192, 16383)],
            vec![(0, 9999), (10_000, 10_001), (10_002, 16383)],
            vec![(0, 0), (1, 1), (2, 16383), (0, 0)],
            vec![(0, 5460), (5461, 10_922), (10_923, 16383)],
        ] {
            let shards = shards(&owned);
            let mut sizes: Vec<i64> = shards.iter().map(|it| numbers(it).count() as i64).collect();
            let steps = plan_rebalance(&shards);
            let mut moved: Vec<u16> = steps.iter().flat_map(|step| step.slots.clone()).collect();
            let index = |id: &str| id[1..].parse::<usize>().expect("a number");
            for step in &steps {
                sizes[index(&step.from)] -= step.slots.len() as i64;
                sizes[index(&step.to)] += step.slots.len() as i64;
            }
            let (least, most) = (sizes.iter().min(), sizes.iter().max());
            assert!(most.zip(least).is_some_and(|(most, least)| most - least <= 1), "{sizes:?}");
            let count = moved.len();
            moved.sort_unstable();
            moved.dedup();
            assert_eq!(moved.len(), count);
        }
        let even = shards(&[(0, 5460), (5461, 10_922), (10_923, 16383)]);
        assert_eq!(plan_rebalance(&even), [], "one more or less is no reason");
    }

    #[test]
    fn given_slots_move_from_their_owners() {
        let shards = shards(&[(0, 9), (10, 19), (20, 29)]);
        let wanted = slots(&json!("8-11, 25,9")).expect("slots");
        let steps = plan_move(&shards, &wanted, "s1").expect("steps");
        let value: Vec<String> = steps.iter().map(describe).collect();
        assert_eq!(value, ["s0 gives 2 slots to s1", "s2 gives 1 slot to s1"]);
        assert_eq!(to_ranges(wanted.iter().copied()), [(8, 11), (25, 25)]);
        assert!(plan_move(&shards, &wanted, "s9").is_err());
        for invalid in [json!("5-4"), json!("16384"), json!(""), json!(null), json!("a")] {
            assert!(slots(&invalid).is_err(), "{invalid}");
        }
    }
}
