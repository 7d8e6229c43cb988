//! Sentinel metrics: monitored masters, and the shards in the Raft log.

use crate::text::{Exposition, Kind, Metric};

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, labels, help }
}

const MASTER: &[&str] = &["master_name", "master_address"];
const SHARD: &[&str] = &["shard"];

/// Defines a constant for each row, and the list of all rows.
macro_rules! metrics {
    ($( $(#[$doc:meta])* $name:ident = $metric:expr; )*) => {
        $( $(#[$doc])* pub const $name: Metric = $metric; )*
        /// All metrics of this module.
        pub(crate) static ALL: &[Metric] = &[$( $name, )*];
    };
}

metrics! {
    /// Replicas of a master.
    MASTER_SLAVES = gauge("redis_sentinel_master_slaves", MASTER, "Replicas of a monitored master.");
    /// Reachable replicas.
    MASTER_OK_SLAVES = gauge(
        "redis_sentinel_master_ok_slaves", MASTER, "Reachable replicas of a monitored master.");
    /// Sentinels monitoring a master.
    MASTER_SENTINELS = gauge(
        "redis_sentinel_master_sentinels", MASTER, "Sentinels monitoring a master.");
    /// Reachable sentinels.
    MASTER_OK_SENTINELS = gauge(
        "redis_sentinel_master_ok_sentinels", MASTER, "Reachable sentinels monitoring a master.");
    /// The master's configuration epoch.
    MASTER_EPOCH = gauge(
        "redis_sentinel_master_config_epoch", MASTER, "Configuration epoch; increases with every failover.");
    /// Time since the master last responded.
    MASTER_LAST_OK_PING = gauge(
        "redis_sentinel_master_last_ok_ping_reply_seconds", MASTER,
        "Seconds since a master last responded.");
    /// The master's status.
    MASTER_STATUS = gauge(
        "redis_sentinel_master_status", &["master_name", "master_address", "master_status"],
        "A master's status as seen by this sentinel; always 1.");
    /// Alias of [`MASTER_STATUS`] that some dashboards use.
    MASTER_STATUS_ALIAS = gauge(
        "redis_master_status", &["master_name", "master_address", "master_status"],
        "Alias of redis_sentinel_master_status.");
    /// Whether a failover is possible.
    MASTER_QUORUM = gauge(
        "redis_sentinel_master_ckquorum_status", &["master_name", "message"],
        "Whether enough sentinels are reachable for a failover.");
    /// The configured quorum.
    SETTING_QUORUM = gauge(
        "redis_sentinel_master_setting_ckquorum", MASTER,
        "Sentinels that have to agree that a master is down.");
    /// The failover timeout.
    SETTING_TIMEOUT = gauge(
        "redis_sentinel_master_setting_failover_timeout", MASTER,
        "Milliseconds after which a failover is retried.");
    /// The `parallel-syncs` setting.
    SETTING_SYNCS = gauge(
        "redis_sentinel_master_setting_parallel_syncs", MASTER,
        "Replicas that sync with a new master in parallel.");
    /// The `down-after-milliseconds` setting.
    SETTING_DOWN_AFTER = gauge(
        "redis_sentinel_master_setting_down_after_milliseconds", MASTER,
        "Milliseconds without a reply before a master is considered down.");
    /// Whether clients are served.
    SHARD_SERVING = gauge(
        "slotward_shard_serving", SHARD, "Whether the shard has a master that accepts writes.");
    /// All replicas.
    SHARD_REPLICAS = gauge(
        "slotward_shard_replicas", SHARD, "Replicas of the shard, reachable or not.");
    /// Replicas that can take over if the master fails.
    SHARD_PROMOTABLE = gauge(
        "slotward_shard_promotable_replicas", SHARD,
        "Reachable replicas that are eligible for promotion.");
    /// The shard's epoch.
    SHARD_EPOCH = gauge(
        "slotward_shard_epoch", SHARD, "Shard epoch; increases when the shard's master changes.");
    /// Number of slots owned.
    SHARD_SLOTS = gauge("slotward_shard_slots", SHARD, "Slots owned by the shard.");
    /// Data lost in failovers.
    LOST_BYTES = Metric {
        name: "slotward_failover_lost_bytes_total",
        kind: Kind::Counter,
        labels: SHARD,
        help: "Bytes of the replication log lost in failovers since this sentinel started.",
    };
    /// Whether the Raft group can commit.
    HAS_LEADER = gauge(
        "slotward_sentinel_has_leader", &[], "Whether the sentinels have a leader in contact with a majority.");
    /// Whether the deployment survives a failure.
    SURVIVES_LOSS = gauge(
        "slotward_survives_loss", &["kind", "name"],
        "Whether all shards and the sentinels' majority would survive the loss of this process, host or zone.");
    /// Whether a node is online.
    NODE_ONLINE = gauge(
        "slotward_node_online", &["node", "shard"], "Whether this sentinel sees a node as online.");
}

/// A master as `SENTINEL MASTER` describes it.
#[derive(Debug, Clone, Copy)]
pub struct Master<'a> {
    /// Names and values.
    pub fields: &'a [(String, String)],
    /// Number of reachable replicas.
    pub ok_replicas: usize,
    /// Number of other reachable sentinels.
    pub ok_sentinels: usize,
    /// The reply to `SENTINEL CKQUORUM`, success or error.
    pub quorum: Result<&'a str, &'a str>,
}

impl Master<'_> {
    fn text(&self, name: &str) -> &str {
        let found = self.fields.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }

    /// Adds this master's metrics to `out`.
    pub fn add_to(&self, out: &mut Exposition) {
        let name = self.text("name");
        let address = format!("{}:{}", self.text("ip"), self.text("port"));
        for (metric, field, divisor) in [
            (&MASTER_SLAVES, "num-slaves", 1.0),
            (&MASTER_EPOCH, "config-epoch", 1.0),
            (&MASTER_LAST_OK_PING, "last-ok-ping-reply", 1e3),
            (&SETTING_QUORUM, "quorum", 1.0),
            (&SETTING_TIMEOUT, "failover-timeout", 1.0),
            (&SETTING_SYNCS, "parallel-syncs", 1.0),
            (&SETTING_DOWN_AFTER, "down-after-milliseconds", 1.0),
        ] {
            if let Ok(value) = self.text(field).parse::<f64>() {
                out.add(metric, &[name, &address], value / divisor);
            }
        }
        // Add one for this sentinel.
        if let Ok(others) = self.text("num-other-sentinels").parse::<f64>() {
            out.add(&MASTER_SENTINELS, &[name, &address], others + 1.0);
        }
        out.add(&MASTER_OK_SENTINELS, &[name, &address], self.ok_sentinels as f64 + 1.0);
        out.add(&MASTER_OK_SLAVES, &[name, &address], self.ok_replicas as f64);
        let has_flag = |flag| self.text("flags").split(',').any(|known| known == flag);
        let status = match (has_flag("o_down"), has_flag("s_down")) {
            (true, _) => "odown",
            (_, true) => "sdown",
            _ => "ok",
        };
        for metric in [&MASTER_STATUS, &MASTER_STATUS_ALIAS] {
            out.add(metric, &[name, &address, status], 1.0);
        }
        let (Ok(message) | Err(message)) = self.quorum;
        out.add(&MASTER_QUORUM, &[name, message], f64::from(u8::from(self.quorum.is_ok())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_is_labelled_with_its_name_and_address() {
        let fields = [
            ("name", "m"),
            ("ip", "h"),
            ("port", "7"),
            ("flags", "s_down,master"),
            ("num-slaves", "2"),
            ("num-other-sentinels", "2"),
            ("last-ok-ping-reply", "1500"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut out = Exposition::default();
        let quorum = Err("NOQUORUM");
        Master { fields: &fields, ok_replicas: 1, ok_sentinels: 0, quorum }.add_to(&mut out);
        let text = out.render();
        for line in [
            "redis_sentinel_master_slaves{master_name=\"m\",master_address=\"h:7\"} 2",
            "redis_sentinel_master_sentinels{master_name=\"m\",master_address=\"h:7\"} 3",
            "redis_sentinel_master_ok_sentinels{master_name=\"m\",master_address=\"h:7\"} 1",
            "redis_sentinel_master_last_ok_ping_reply_seconds{master_name=\"m\",master_address=\"h:7\"} 1.5",
            "redis_sentinel_master_status{master_name=\"m\",master_address=\"h:7\",master_status=\"sdown\"} 1",
            "redis_sentinel_master_ckquorum_status{master_name=\"m\",message=\"NOQUORUM\"} 0",
        ] {
            assert!(text.lines().any(|known| known == line), "{line}\n{text}");
        }
        assert!(!text.contains("config_epoch"), "it was not reported");
    }
}
