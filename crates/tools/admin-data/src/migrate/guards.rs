//! Detects what would make a migration lose writes: another migration, or a running failover.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use slotward_resp::Value;
use slotward_resp::info::{field, subfield};

use super::method::Method;
use super::side::{Side, Unavailable};

pub(super) const SOURCE: &str = "source";
pub(super) const TARGET: &str = "target";
const REACH_TIMEOUT: Duration = Duration::from_millis(500);
const NAME_PREFIX: &str = "slotward-migrate-";

/// A unique name for the connections to one side.
pub(super) fn client_name(side: &str) -> anyhow::Result<String> {
    Ok(format!("{NAME_PREFIX}{side}-{:08x}", u32::from_le_bytes(slotward_system::random_bytes()?)))
}

/// A migration undoes all other writes to its target, including those of a second migration.
pub(super) fn ensure_no_other_migration(
    source: &mut Side,
    target: &mut Side,
) -> anyhow::Result<()> {
    for (side, conflicting) in [(source, &[TARGET][..]), (target, &[SOURCE, TARGET])] {
        let address = side.masters[0].address().to_owned();
        // The user may lack the permission.
        let clients =
            side.call(&address, &["CLIENT", "LIST", "TYPE", "normal"]).unwrap_or(Value::Null);
        for line in clients
            .as_str()
            .unwrap_or_default()
            .lines()
            .filter(|line| !line.contains(&side.deployment.connector.client_name))
        {
            if let Some(role) = conflicting
                .iter()
                .find(|role| line.contains(&format!(" name={NAME_PREFIX}{role}-")))
            {
                let client =
                    line.split(' ').find_map(|word| word.strip_prefix("addr=")).unwrap_or_default();
                bail!(
                    "{address} is the {role} of another migration, which is connected from {client}. Stop that one, or cut over with exactly its --from, --to and --scratch"
                );
            }
        }
    }
    Ok(())
}

fn property<'v>(instance: &'v Value, name: &str) -> &'v str {
    let mut pairs = instance.as_array().unwrap_or_default().as_chunks::<2>().0.iter();
    pairs
        .find(|pair| pair[0].as_str() == Some(name))
        .and_then(|pair| pair[1].as_str())
        .unwrap_or_default()
}

impl Side {
    /// How often each master has run `FLUSHALL`, by run ID, as far as they report it.
    pub(super) fn flush_counts(&mut self) -> BTreeMap<String, u64> {
        let counts = self.masters.clone().into_iter().filter_map(|master| {
            let info = self.call(master.address(), &["INFO", "commandstats"]).ok()?;
            let line = field(info.as_str()?, "cmdstat_flushall").unwrap_or_default();
            let count =
                |name| subfield(line, name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            Some((
                master.field("run_id").to_owned(),
                count("calls").saturating_sub(count("failed_calls")),
            ))
        });
        counts.collect()
    }

    /// Fails during a group's failover, in which the old master goes on accepting writes for some
    /// seconds. Returns the reachable members, for [`Side::ensure_one_master`].
    pub(super) fn ensure_no_failover(&mut self) -> anyhow::Result<Vec<String>> {
        // A managed service lists its replicas under addresses that only it can reach. A promoted
        // replica leaves that list, so the others need not be tried.
        if self.method == Method::Scan && self.group.is_none() {
            let shard = &self.masters[0].shard;
            let departed = self.members.iter().filter(|member| {
                !self.is_cluster
                    && **member != shard.master
                    && !shard.replicas.contains(member)
                    && self.access.connect_with_timeout(member, REACH_TIMEOUT).is_ok()
            });
            return self.ensure_one_master(departed.cloned().collect());
        }
        if let Some(group) = self.group.clone() {
            for sentinel in self.seeds.clone() {
                let Ok(master) = self.call(&sentinel, &["SENTINEL", "MASTER", &group]) else {
                    continue;
                };
                ensure!(
                    !property(&master, "flags").contains("failover_in_progress"),
                    Unavailable(format!("{sentinel} is failing over the group {group}"))
                );
                let replicas =
                    self.call(&sentinel, &["SENTINEL", "REPLICAS", &group]).unwrap_or(Value::Null);
                // A sentinel may list the link of a tool as a replica without a port.
                self.members.extend(
                    replicas
                        .as_array()
                        .unwrap_or_default()
                        .iter()
                        .filter(|replica| property(replica, "port") != "0")
                        .map(|replica| {
                            format!("{}:{}", property(replica, "ip"), property(replica, "port"))
                        }),
                );
            }
        }
        self.ensure_one_master(Vec::from_iter(self.members.clone()))
    }

    /// Fails if one of these members of a group has become a second master. Returns those that reply.
    pub(super) fn ensure_one_master(
        &mut self,
        mut members: Vec<String>,
    ) -> anyhow::Result<Vec<String>> {
        let master = self.masters[0].clone();
        let mut second = None;
        members.retain(|member| {
            !self.is_cluster
                && self
                    .with_client(member, |client| Ok(client.text(&["INFO", "replication"])?))
                    .is_ok_and(|info| {
                        if field(&info, "role") == Some("master")
                            && field(&info, "master_replid") != Some(master.field("master_replid"))
                        {
                            second = Some(member.clone());
                        }
                        true
                    })
        });
        match second {
            None => Ok(members),
            Some(second) => bail!(Unavailable(format!(
                "both {} and {second} act as masters. If this is no failover, restart the migration",
                master.address()
            ))),
        }
    }
}
