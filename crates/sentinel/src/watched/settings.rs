//! Converts a group's configuration to the monitor's settings and state.

use slotward_config::Monitor;
use slotward_redis_sentinel::{Address, PersistedGroup, Settings};
use slotward_types::{Millis, NodeId};

/// Redis Sentinel's defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Defaults {
    pub(crate) down_after: Millis,
    pub(crate) failover_timeout: Millis,
}

impl Default for Defaults {
    fn default() -> Self {
        Defaults { down_after: Millis(30_000), failover_timeout: Millis(180_000) }
    }
}

impl Defaults {
    /// Returns a group's settings with the defaults applied.
    pub(crate) fn settings_of(&self, monitor: &Monitor) -> Settings {
        Settings {
            quorum: monitor.quorum,
            down_after: monitor.down_after_ms.map_or(self.down_after, Millis),
            failover_timeout: monitor.failover_timeout_ms.map_or(self.failover_timeout, Millis),
            parallel_syncs: monitor.parallel_syncs.unwrap_or(1),
            reboot_down_after: monitor.reboot_down_after_ms.map(Millis),
            renamed_commands: monitor.renamed_commands.clone(),
        }
    }
}

/// Returns the group state that Redis Sentinel saved in the config file.
pub(super) fn state_from_config(monitor: &Monitor, me: NodeId) -> PersistedGroup {
    let address = |(host, port): &(String, u16)| Address::new(host, *port);
    let sentinel =
        |(id, host, port): &(NodeId, String, u16)| (*id, Address::new(host.as_str(), *port));
    PersistedGroup {
        master: Address::new(&monitor.host, monitor.port),
        config_epoch: monitor.config_epoch,
        // The file does not record the candidate. Assume a vote for ourselves, so that no other
        // candidate gets one.
        vote: (monitor.leader_epoch > 0).then_some((me, monitor.leader_epoch)),
        replicas: monitor.replicas.iter().map(address).collect(),
        slotward_masters: Vec::new(),
        sentinels: monitor.sentinels.iter().map(sentinel).collect(),
    }
}
