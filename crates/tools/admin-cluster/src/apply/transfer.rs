//! Completes key-by-key migrations.

use anyhow::Context;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_types::host_port;

use crate::status::NodeReport;

const KEYS_PER_BATCH: &str = "100";
const MIGRATE_TIMEOUT_MS: &str = "60000";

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
            slotward_admin_client::stop::check()?;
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
