//! Refuses a takeover that could leave the shard with two masters.
//!
//! The sentinels' leader makes the same check, but only after the client has been told `OK`.

use std::time::Duration;

use slotward_failover::FailoverMode;
use slotward_topology::{Member, ShardId, Topology};
use tokio::time::{Instant, sleep};

use super::streams::{self, Sentinel};

/// Time for the sentinels to agree that a master has just crashed.
const AGREEMENT_TIMEOUT: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The master that a node outside the in-sync set is to replace.
pub(super) struct Deposed {
    shard: ShardId,
    host: String,
    port: u16,
}

impl Deposed {
    /// `None` if the master's lease depends on `me`.
    pub(super) fn by(me: Member, topology: &Topology) -> Option<Deposed> {
        let shard = topology.shard_of(me.node).filter(|it| !it.in_sync.members.contains(&me))?;
        let master = topology.nodes.get(&shard.master.node)?;
        Some(Deposed { shard: shard.id, host: master.host.clone(), port: master.port })
    }

    /// Returns the mode in which to request the takeover, or the error reply.
    pub(super) async fn check(&self, sentinels: &[Sentinel]) -> Result<FailoverMode, String> {
        let Deposed { host, port, .. } = self;
        let deadline = Instant::now() + AGREEMENT_TIMEOUT;
        loop {
            match self.fencing(sentinels).await.as_deref() {
                // Older sentinels do not say.
                None | Some("possible") => return Ok(FailoverMode::Takeover),
                // Sentinels that have started since the crash have not seen it.
                Some("unknown") if slotward_net::is_vacant(host, *port, PROBE_TIMEOUT).await => {
                    return Ok(FailoverMode::UnfencedTakeover);
                }
                Some(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Some(_) => {
                    return Err(format!(
                        "ERR the master {host}:{port} may still serve, and the sentinels cannot stop it. \
                         Make sure that it is down, then use SLOTWARD TAKEOVER ACCEPT-SPLIT-BRAIN"
                    ));
                }
            }
        }
    }

    async fn fencing(&self, sentinels: &[Sentinel]) -> Option<String> {
        let status = streams::status(sentinels).await?.document;
        let shard = status["shards"].as_array()?.iter().find(|it| it["id"] == self.shard.0)?;
        shard["fencing"].as_str().map(str::to_owned)
    }
}
