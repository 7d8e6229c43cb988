//! Safety invariants, checked at every step that could violate them.

use std::collections::BTreeMap;

use slotward_topology::Topology;
use slotward_types::Epoch;

use crate::history::{KEYS, LogMark};
use crate::register;
use crate::world::{Proc, World};

/// The guarantees given to one shard's clients.
#[derive(Debug, Default, Clone)]
struct Guarantees {
    /// The longest log prefix acknowledged in in-sync mode.
    acknowledged: LogMark,
    /// The highest epoch in which a client request was acknowledged.
    epoch: Epoch,
    /// When the guarantees were last reset, because all in-sync data was lost.
    reset_at: u64,
}

/// The invariant checker's state.
#[derive(Debug)]
pub(crate) struct Checker {
    /// The first invariant violation.
    pub(crate) violation: Option<String>,
    shards: Vec<Guarantees>,
    /// The highest epoch of each node so far.
    pub(crate) highest_epochs: BTreeMap<Proc, Epoch>,
    /// (time, node, epoch) whenever a node began to accept writes.
    pub(crate) serving_starts: Vec<(u64, Proc, Epoch)>,
    pub(crate) replies: u64,
    pub(crate) partial_syncs: u64,
    pub(crate) full_syncs: u64,
}

impl Checker {
    pub(crate) fn new(shards: usize) -> Checker {
        Checker {
            violation: None,
            shards: vec![Guarantees::default(); shards],
            highest_epochs: BTreeMap::new(),
            serving_starts: Vec::new(),
            replies: 0,
            partial_syncs: 0,
            full_syncs: 0,
        }
    }

    pub(crate) fn report_violation(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    /// The last position acknowledged in in-sync mode.
    pub(crate) fn acknowledged(&self, shard: usize) -> LogMark {
        self.shards[shard].acknowledged
    }

    /// Checks on a role change that the node's epoch never decreases, even across restarts.
    pub(crate) fn on_role(&mut self, proc: Proc, shard: usize, epoch: Epoch) {
        if epoch == Epoch(0) {
            return;
        }
        let highest = self.highest_epochs.entry(proc).or_default();
        if epoch < *highest {
            let text =
                format!("node {proc} of shard {shard} fell from {highest} to {epoch} (rule 1)");
            self.violation.get_or_insert(text);
        }
        *highest = epoch.max(*highest);
    }

    pub(crate) fn on_topology(&mut self, before: &Topology, after: &Topology) {
        for (id, shard) in &after.shards {
            if before.shards.get(id).is_some_and(|old| old.epoch > shard.epoch) {
                self.report_violation(format!("the log lowers the epoch of shard {id}"));
            }
        }
    }

    pub(crate) fn reset_guarantees(&mut self, shard: usize, now: u64) {
        let epoch = self.shards[shard].epoch;
        self.shards[shard] = Guarantees { acknowledged: LogMark::default(), epoch, reset_at: now };
    }
}

impl World {
    pub(crate) fn report_violation(&mut self, text: String) {
        if self.checker.violation.is_none() {
            self.checker.report_violation(format!("at {} ms: {text}", self.now_ms()));
            let text = text.clone();
            self.trace_text(&format!("*** {text}"));
        }
    }

    /// Checks a new lease: no other node of the shard holds one, even if frozen, and the holder has
    /// every write acknowledged in in-sync mode.
    pub(crate) fn check_lease(&mut self, proc: Proc) {
        let shard = self.shard_index(proc);
        if !self.has_lease(proc) {
            return;
        }
        let holders: Vec<Proc> =
            self.shard_nodes(shard).filter(|&node| self.has_lease(node)).collect();
        if holders.len() > 1 {
            let names: Vec<String> = holders.iter().map(|&node| self.name(node)).collect();
            self.report_violation(format!("{} hold leases at once", names.join(" and ")));
        }
        let guarantees = self.checker.shards[shard].clone();
        if !self.log_includes(proc, guarantees.acknowledged) {
            let text = format!(
                "{} serves without {} acknowledged writes",
                self.name(proc),
                guarantees.acknowledged.len()
            );
            self.report_violation(text);
        }
        if self.role_epoch(proc) < guarantees.epoch {
            let text = format!(
                "{} serves in epoch {}, after epoch {} has acknowledged",
                self.name(proc),
                self.role_epoch(proc),
                guarantees.epoch
            );
            self.report_violation(text);
        }
    }

    /// Records a reply to a client. `replicated` is the fully replicated position, if the reply
    /// waited for the replicas.
    pub(crate) fn on_acknowledged(
        &mut self,
        shard: usize,
        epoch: Epoch,
        replicated: Option<LogMark>,
    ) {
        let guarantees = &mut self.checker.shards[shard];
        if epoch < guarantees.epoch {
            // The lease check passed earlier; the reply may have been delayed.
            return;
        }
        guarantees.epoch = epoch;
        if let Some(mark) = replicated.filter(|mark| mark.len() > guarantees.acknowledged.len()) {
            guarantees.acknowledged = mark;
            let holders: Vec<Proc> =
                self.shard_nodes(shard).filter(|&node| self.has_lease(node)).collect();
            holders.into_iter().for_each(|node| self.check_lease(node));
        }
    }

    /// Checks that each key's client history is linearizable.
    pub(crate) fn check_registers(&mut self) {
        for shard in 0..self.shard_count() {
            let since = self.checker.shards[shard].reset_at;
            for key in 0..KEYS {
                if let Err(why) = register::check(&self.key_history(shard, key, since)) {
                    self.report_violation(format!("key {key} of shard {shard}: {why}"));
                }
            }
        }
    }
}
