//! Fencing tokens of `MIGRATE`: a request that the network has delayed must not overwrite what was written since.
//!
//! The source sends `SLOTWARD FENCE <node> <epoch> <attempt>` before its keys. The target rejects
//! the keys if it has seen a later epoch or attempt from the source's shard.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_topology::{ShardId, Topology};
use slotward_types::{Epoch, NodeId};

/// The error for keys with an outdated token.
pub const STALE_TOKEN_ERROR: &str =
    "TRYAGAIN the source has failed over or timed out since it sent this key";

/// A fencing token: the source node, epoch and attempt of a `MIGRATE` request.
#[derive(Debug, Clone, Copy)]
pub struct Token {
    /// The master that sends the keys.
    pub source: NodeId,
    /// Its epoch.
    pub epoch: Epoch,
    /// The number of the source's requests that had failed without a reply.
    pub attempt: u64,
}

/// A node's fencing state, both as migration source and as target.
#[derive(Debug, Default)]
pub struct Fencing {
    attempt: AtomicU64,
    latest_tokens: Mutex<BTreeMap<ShardId, (Epoch, u64)>>,
}

impl Fencing {
    /// The attempt in this node's next token.
    pub fn attempt(&self) -> u64 {
        self.attempt.load(Ordering::Relaxed)
    }

    /// Records that a request got no reply and may still arrive.
    pub fn on_timeout(&self) {
        self.attempt.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether keys with this token may be stored. Tokens from another cluster are always accepted.
    pub fn accepts(&self, topology: &Topology, token: Token) -> bool {
        let Some(shard) = topology.shard_of(token.source) else { return true };
        let mut by_shard = self.latest_tokens.lock();
        let latest_tokens = by_shard.entry(shard.id).or_default();
        let offered = (token.epoch, token.attempt);
        *latest_tokens = offered.max(*latest_tokens).max((shard.epoch, 0));
        *latest_tokens == offered
    }
}
