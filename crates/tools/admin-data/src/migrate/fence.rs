//! Makes a deployment refuse writes, by requiring more replicas than it can have.

use anyhow::bail;
use slotward_resp::info::field;

use super::side::{Side, is_transient};

pub(super) const SETTING: &str = "min-replicas-to-write";
/// Zero disables the requirement.
pub(super) const MAX_LAG: &str = "min-replicas-max-lag";
/// Added to the setting, so that its previous value needs no other storage. It is added twice if
/// [`MAX_LAG`] was zero.
pub(super) const FENCE: u64 = 1_000_000;

/// Whether the node with this `INFO` keeps a fence in its data directory by itself.
fn stores_fence(info: &str) -> bool {
    let Some(version) = field(info, "slotward_version") else { return false };
    version.split('.').filter_map(|part| part.parse::<u32>().ok()).ge([0, 5])
}

impl Side {
    /// The masters, then the reachable replicas, which may become masters.
    pub(super) fn nodes(&mut self) -> Vec<String> {
        let mut replicas: Vec<_> =
            self.masters.iter().flat_map(|master| master.shard.replicas.clone()).collect();
        if !self.is_cluster {
            // The master lists only the replicas that are connected.
            let mut others = self.members.clone();
            others.retain(|other| {
                !replicas.contains(other)
                    && self
                        .with_client(other, |client| Ok(client.text(&["INFO", "replication"])?))
                        .is_ok_and(|info| {
                            field(&info, "role") == Some("slave")
                                && field(&info, "master_replid")
                                    .is_some_and(|id| self.masters[0].ids().any(|own| own == id))
                        })
            });
            replicas.extend(others);
        }
        replicas.retain(|replica| {
            !self.setting(replica, SETTING).is_err_and(|error| is_transient(&error))
        });
        [self.addresses(), replicas].concat()
    }

    pub(super) fn is_fenced(&mut self) -> anyhow::Result<bool> {
        for master in self.addresses() {
            match self.setting(&master, SETTING) {
                Ok(FENCE..) => return Ok(true),
                Err(error) if is_transient(&error) => return Err(error),
                // Without `CONFIG`, no cutover can have set it.
                _ => {}
            }
        }
        Ok(false)
    }

    /// Fails if a reachable master has lost its fence, as in a restart, and fences it again.
    pub(super) fn ensure_still_fenced(&mut self) -> anyhow::Result<()> {
        let mut writable = self.addresses();
        writable.retain(|master| self.setting(master, SETTING).is_ok_and(|value| value < FENCE));
        if writable.is_empty() {
            return Ok(());
        }
        self.set_fence(&writable, true)?;
        bail!(
            "{} became writable, as after a restart. It refuses writes again, but may have some that the target lacks",
            writable.join(", ")
        )
    }

    /// Makes the current state of the fence outlast a restart. Returns the nodes where that fails,
    /// with the reasons.
    pub(super) fn save_fence(&mut self, nodes: &[String]) -> Vec<String> {
        let mut failures = Vec::new();
        for node in nodes {
            let saved = self.with_client(node, |client| {
                let info = client.text(&["INFO", "server"])?;
                if !stores_fence(&info) {
                    client.call(&["CONFIG", "REWRITE"])?;
                }
                Ok(())
            });
            failures.extend(saved.err().map(|error| format!("{error:#}")));
        }
        failures
    }

    /// Tries every node, and returns the first error.
    pub(super) fn set_fence(&mut self, nodes: &[String], is_on: bool) -> anyhow::Result<()> {
        let outcomes: Vec<_> = nodes
            .iter()
            .map(|node| if is_on { self.fence(node) } else { self.unfence(node) })
            .collect();
        outcomes.into_iter().collect()
    }

    fn fence(&mut self, node: &str) -> anyhow::Result<()> {
        let value = self.setting(node, SETTING)?;
        let is_disabled = self.setting(node, MAX_LAG)? == 0;
        if value < FENCE {
            self.configure(node, SETTING, value + FENCE * (1 + u64::from(is_disabled)))?;
        }
        if is_disabled { self.configure(node, MAX_LAG, 10) } else { Ok(()) }
    }

    fn unfence(&mut self, node: &str) -> anyhow::Result<()> {
        let value = self.setting(node, SETTING)?;
        if value >= 2 * FENCE {
            self.configure(node, MAX_LAG, 0)?;
        }
        self.configure(node, SETTING, value % FENCE)
    }

    fn configure(&mut self, node: &str, name: &str, value: u64) -> anyhow::Result<()> {
        self.call(node, &["CONFIG", "SET", name, &value.to_string()]).map(drop)
    }
}
