//! Checks that moved keys fit, and completes key-by-key migrations.

use anyhow::{Context, ensure};
use slotward_resp::info::field;
use slotward_types::{Slot, host_port};

use super::{DesiredState, Refused, Sharding};
use crate::access::Access;
use crate::client::Client;
use crate::cluster::status::{NodeReport, Report};

const KEYS_PER_BATCH: &str = "100";
const MIGRATE_TIMEOUT_MS: &str = "60000";

/// Refuses a scale-in after which the target would reject writes. A cache evicts keys instead, as
/// configured. Assumes that the target's remaining share is as dense as the source's slots.
pub(super) fn check_memory(
    report: &Report,
    desired: &DesiredState,
    (from, mut source): (&NodeReport, Client),
    (to, mut target): (&NodeReport, Client),
) -> anyhow::Result<()> {
    let Sharding::Cluster(masters) = desired.sharding else { return Ok(()) };
    let owners = || report.shards.iter().filter(|shard| !shard.slots.is_empty());
    if owners().count() <= masters {
        return Ok(());
    }
    let source = source.text(&["INFO", "memory", "tier"])?;
    let target = target.text(&["INFO", "memory", "tier"])?;
    let number = |info: &str, name| {
        field(info, name).and_then(|text| text.parse::<usize>().ok()).unwrap_or(0)
    };
    let slots = |node: &NodeReport| {
        owners().find(|shard| shard.members[0].id == node.id).map_or(0, |shard| shard.slot_count())
    };
    let missing = (usize::from(Slot::COUNT) / masters).saturating_sub(slots(to));
    // The last slots of a source are too small a sample.
    let sample = slots(from).max(usize::from(Slot::COUNT) / owners().count());
    let used =
        number(&target, "used_memory").saturating_sub(number(&target, "mem_not_counted_for_evict"));
    let source_bytes = number(&source, "used_memory_dataset") + number(&source, "tier_data_bytes");
    let tier_room =
        number(&target, "tier_usable_bytes").saturating_sub(number(&target, "tier_data_bytes"));
    let needed = used + (source_bytes / sample * missing).saturating_sub(tier_room);
    let limit = number(&target, "maxmemory");
    let is_cache = field(&target, "maxmemory_policy").is_some_and(|policy| policy != "noeviction");
    let why = format!(
        "{} would need about {} MiB, but its maxmemory is {} MiB",
        to.address,
        needed >> 20,
        limit >> 20
    );
    ensure!(limit == 0 || needed <= limit || is_cache, Refused(why));
    Ok(())
}

/// Moves the remaining keys of a slot to the importing node, and assigns the slot to it.
pub(super) fn migrate(
    access: &Access,
    mut source: Client,
    (to, mut target): (&NodeReport, Client),
    slot: u16,
) -> anyhow::Result<()> {
    let slot = &slot.to_string();
    let (host, port) = host_port::split(&to.address).context("the target has no port")?;
    source.call(&["CLUSTER", "SETSLOT", slot, "MIGRATING", &to.id])?;
    let keyspace = source.text(&["INFO", "keyspace"])?;
    for (db, _) in keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
        source.call(&["SELECT", db])?;
        // While the source has a key, its copy is the one that clients use.
        let mut head = vec![
            "MIGRATE",
            host_port::unbracket(host),
            port,
            "",
            db,
            MIGRATE_TIMEOUT_MS,
            "REPLACE",
        ];
        if let (user, Some(password)) = access.credentials() {
            head.extend(["AUTH2", user.unwrap_or("default"), password]);
        }
        head.push("KEYS");
        while let Some(keys @ [_, ..]) =
            source.call(&["CLUSTER", "GETKEYSINSLOT", slot, KEYS_PER_BATCH])?.as_array()
        {
            crate::stop::check()?;
            let head = head.iter().map(|word| slotward_config::bytes_of(word).to_vec());
            let keys = keys.iter().filter_map(|key| Some(key.as_bytes()?.to_vec()));
            source.call_bytes(&Vec::from_iter(head.chain(keys)))?;
        }
    }
    for client in [&mut target, &mut source] {
        client.call(&["CLUSTER", "SETSLOT", slot, "NODE", &to.id])?;
    }
    Ok(())
}
