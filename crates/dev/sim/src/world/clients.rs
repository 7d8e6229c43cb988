//! Clients and their request path: check role and lease, execute, recheck the lease, reply. Each
//! step is a separate event, so that a freeze, a demotion or lease expiry can occur between any
//! two.

use super::plane::WorkerRole;
use super::{Event, MS, Proc, World};
use crate::history::{KEYS, LogMark, Write};
use crate::register::Call;
use slotward_failover::{Plant, planted};

/// A shard's client, with many operations in flight.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The presumed master.
    target: Option<Proc>,
}

/// An operation of a client.
#[derive(Debug)]
pub(super) struct Op {
    shard: usize,
    key: usize,
    is_write: bool,
    /// Whether the reply waits until every in-sync member has the data read or written.
    in_sync: bool,
    started_at: u64,
    ended_at: u64,
    stage: Stage,
    value: u64,
    mark: LogMark,
    /// Whether the lease was actually held at the check after execution.
    lease_held: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Sent,
    /// Role and lease were checked.
    Admitted(WorkerRole),
    /// Executed in this role; the lease must be rechecked.
    Executed(WorkerRole),
    /// The recheck passed; the reply is pending.
    Rechecked(WorkerRole),
    Done,
}

impl World {
    /// Issues new operations.
    pub(super) fn issue_client_ops(&mut self) {
        if self.clients_paused {
            return;
        }
        for shard in 0..self.plan.shards.len() {
            let nodes = self.shard_nodes(shard);
            let count = nodes.len() as u64;
            let target = match self.clients[shard].target {
                Some(target) if !self.random.chance(30) => target,
                _ => nodes.start + self.random.below(count) as usize,
            };
            if !self.is_alive(target) {
                self.clients[shard].target = None;
                continue;
            }
            let id = self.ops.len() as u64 + 1;
            let is_write = self.random.chance(600);
            let in_sync = self.random.chance(600);
            let key = self.random.below(KEYS as u64) as usize;
            self.ops.push(Op {
                shard,
                key,
                is_write,
                in_sync,
                started_at: self.now,
                ended_at: u64::MAX,
                stage: Stage::Sent,
                value: id,
                mark: LogMark::default(),
                lease_held: false,
            });
            let delay = 50 + self.random.below(MS);
            self.schedule_local(delay, target, Event::Op(id));
        }
    }

    fn op(&mut self, id: u64) -> &mut Op {
        &mut self.ops[id as usize - 1]
    }

    /// Runs an operation's next step.
    pub(super) fn advance_op(&mut self, proc: Proc, id: u64) {
        let role = self.procs[proc].plane.role;
        let stage = self.op(id).stage;
        match stage {
            Stage::Sent if role.is_master && self.holds_lease(proc) => {
                self.op(id).stage = Stage::Admitted(role);
                self.schedule_op(proc, id);
            }
            Stage::Sent => {
                self.op(id).stage = Stage::Done;
                let shard = self.op(id).shard;
                self.clients[shard].target = None;
            }
            // The role changed before the slot lock was taken, so start over.
            Stage::Admitted(old_role) if old_role != role => {
                self.op(id).stage = Stage::Sent;
                self.schedule_op(proc, id);
            }
            Stage::Admitted(_) => self.execute(proc, id, role),
            Stage::Executed(old_role) => {
                let has_lease = old_role == role && self.holds_lease(proc);
                if has_lease || planted(Plant::ReplyWithoutLeaseCheck) {
                    self.op(id).lease_held = has_lease;
                    self.op(id).stage = Stage::Rechecked(old_role);
                    self.schedule_op(proc, id);
                } else {
                    // The connection is closed without a reply.
                    self.op(id).stage = Stage::Done;
                }
            }
            Stage::Rechecked(role) => self.reply(proc, id, role),
            Stage::Done => {}
        }
    }

    fn schedule_op(&mut self, proc: Proc, id: u64) {
        let delay_max = if self.random.chance(self.faults.stall) { 1500 * MS } else { 300 };
        let delay = 1 + self.random.below(delay_max);
        self.schedule_local(delay, proc, Event::Op(id));
    }

    fn execute(&mut self, proc: Proc, id: u64, role: WorkerRole) {
        let (is_write, in_sync, key) = {
            let op = self.op(id);
            (op.is_write, op.in_sync, op.key)
        };
        if is_write {
            self.execute_write(proc, Write { epoch: role.epoch, op: id, key });
        }
        let history = &self.procs[proc].plane.history;
        let value = history.value(key);
        let mark = history.mark();
        let op = self.op(id);
        op.value = value;
        op.mark = mark;
        op.stage = Stage::Executed(role);
        if in_sync {
            self.procs[proc].plane.held_replies.push(id);
            self.release_held_replies(proc);
        } else {
            self.schedule_op(proc, id);
        }
    }

    /// Releases the held replies that the replicas have acknowledged.
    pub(super) fn release_held_replies(&mut self, proc: Proc) {
        let role = self.procs[proc].plane.role;
        let replicated = self.procs[proc].plane.high_water.mark();
        let waiting = std::mem::take(&mut self.procs[proc].plane.held_replies);
        for id in waiting {
            let op = &mut self.ops[id as usize - 1];
            let required = op.mark.len() as u64 * crate::history::WRITE_BYTES;
            match op.stage {
                // Demotion drops all pending replies.
                Stage::Executed(old_role) if old_role != role => op.stage = Stage::Done,
                Stage::Executed(_) if replicated.0 >= required => self.schedule_op(proc, id),
                Stage::Executed(_) => self.procs[proc].plane.held_replies.push(id),
                _ => {}
            }
        }
    }

    fn reply(&mut self, proc: Proc, id: u64, role: WorkerRole) {
        let now = self.now;
        let op = self.op(id);
        op.ended_at = now;
        op.stage = Stage::Done;
        let shard = op.shard;
        let mark = op.mark;
        let in_sync = op.in_sync;
        let lease_held = op.lease_held;
        self.clients[shard].target = Some(proc);
        self.checker.replies += 1;
        if !lease_held {
            let text = format!(
                "{} acknowledges an operation of epoch {} without holding its lease (rule 10)",
                self.name(proc),
                role.epoch
            );
            self.report_violation(text);
        }
        self.on_acknowledged(shard, role.epoch, in_sync.then_some(mark));
    }

    /// Aborts the in-flight operations after all in-sync data was lost.
    pub(super) fn abandon_ops(&mut self, shard: usize) {
        for op in self.ops.iter_mut().filter(|op| op.shard == shard && op.stage != Stage::Done) {
            op.stage = Stage::Done;
        }
    }

    /// Returns one key's client history. Values written before `since` count as the initial value.
    pub(crate) fn key_history(&self, shard: usize, key: usize, since: u64) -> Vec<Call> {
        let ops = &self.ops;
        let value = |of: u64| match of {
            0 => 0,
            id if ops[id as usize - 1].started_at < since => 0,
            id => id,
        };
        let relevant = ops.iter().filter(|op| op.shard == shard && op.key == key);
        relevant
            .filter(|op| op.started_at >= since)
            .filter(|op| op.is_write || (op.in_sync && op.ended_at < u64::MAX))
            .map(|op| Call {
                value: value(op.value),
                is_write: op.is_write,
                started_at: op.started_at,
                ended_at: if op.in_sync { op.ended_at } else { u64::MAX },
            })
            .collect()
    }

    /// Whether a recent operation is between its execution and the lease recheck.
    pub(crate) fn has_op_awaiting_lease_check(&self) -> bool {
        let recent = self.ops.iter().rev().take(20);
        recent.filter(|op| !op.in_sync).any(|op| matches!(op.stage, Stage::Executed(_)))
    }
}
