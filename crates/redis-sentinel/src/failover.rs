//! The failover state machine, run by the leading sentinel.

use std::cmp::Reverse;

use slotward_types::Millis;

use crate::group::{FailoverRefused, Group};
use crate::info::{Report, Role};
use crate::monitor::{Effect, MonitorShared};
use crate::server::{Reconf, Server, ServerId};

/// Maximum wait for the replicas' offsets before one is selected.
const SELECT_TIMEOUT: Millis = Millis(1000);
/// Maximum wait for votes in a manual failover. It then proceeds unless another candidate has a
/// vote.
const MANUAL_VOTE_TIMEOUT: Millis = Millis(300);
/// Initial retry delay after an attempt found no eligible replica. Doubles each time.
const NO_REPLICA_BACKOFF: Millis = Millis(1000);

/// The state of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Requesting votes.
    Candidate,
    /// Querying the replicas' offsets.
    Select,
    /// About to promote the selected replica.
    Promote,
    /// `SLAVEOF NO ONE` was sent.
    WaitPromotion,
    /// The replica is promoted; the others are being reconfigured.
    Reconf,
}

impl Step {
    /// The state's name in `SENTINEL MASTER`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Step::Candidate => "wait_start",
            Step::Select => "select_slave",
            Step::Promote => "send_slaveof_noone",
            Step::WaitPromotion => "wait_promotion",
            Step::Reconf => "reconf_slaves",
        }
    }
}

/// A failover for which this sentinel is the leader or a candidate.
#[derive(Debug)]
pub(crate) struct Failover {
    pub(crate) epoch: u64,
    pub(crate) step: Step,
    /// When the step began.
    since: Millis,
    pub(crate) manual: bool,
    selected: Option<ServerId>,
}

impl Group {
    /// Returns the promoted replica while the others are being reconfigured.
    pub(crate) fn promoted(&self) -> Option<ServerId> {
        let failover = self.failover.as_ref().filter(|failover| failover.step == Step::Reconf)?;
        failover.selected
    }

    /// Whether a failover has chosen this server.
    pub(crate) fn is_selected(&self, id: ServerId) -> bool {
        self.failover.as_ref().is_some_and(|failover| failover.selected == Some(id))
    }

    /// Starts a failover if the master is objectively down.
    pub(crate) fn begin_if_needed(&mut self, common: &mut MonitorShared) {
        let may_begin = self.failover.is_none() && !self.held;
        if may_begin && self.objectively_down.is_some() && common.now >= self.next_try {
            self.begin(common, false);
        }
    }

    /// Starts a manual failover.
    pub(crate) fn start_manual_failover(
        &mut self,
        common: &mut MonitorShared,
    ) -> Result<(), FailoverRefused> {
        if self.failover.is_some() || self.held {
            return Err(FailoverRefused::InProgress);
        }
        if self.best_replica(common).is_none() {
            return Err(FailoverRefused::NoReplica);
        }
        self.begin(common, true);
        self.act(common);
        Ok(())
    }

    fn begin(&mut self, common: &mut MonitorShared, manual: bool) {
        let epoch = common.epoch + 1;
        self.next_try = common.now + self.retry_delay(common);
        self.failover = Some(Failover {
            epoch,
            step: Step::Candidate,
            since: common.now,
            manual,
            selected: None,
        });
        self.others.values_mut().for_each(|other| other.queried_at = None);
        self.vote_for(common, common.me.id, epoch);
        self.emit(common, "+try-failover", self.master, &[]);
    }

    /// Advances by one step if possible. Returns whether it did.
    pub(crate) fn advance(&mut self, common: &mut MonitorShared) -> bool {
        let Some(failover) = &self.failover else { return false };
        let (since, selected) = (failover.since, failover.selected);
        let is_back = !failover.manual && self.servers[&self.master].down_since.is_none();
        match failover.step {
            // No server has been reconfigured yet.
            Step::Candidate | Step::Select if is_back => {
                self.next_try = common.now;
                self.abort(common, "-failover-abort-master-is-back")
            }
            Step::Candidate | Step::Select if self.held => {
                self.abort(common, "-failover-abort-not-elected")
            }
            Step::Candidate => self.count_votes(common, since),
            Step::Select => self.select(common, since),
            Step::Promote => self.promote(common, since, selected),
            Step::WaitPromotion => {
                self.has_timed_out(common, since)
                    && self.abort(common, "-failover-abort-slave-timeout")
            }
            Step::Reconf => self.reconfigure_replicas(common, since, selected),
        }
    }

    fn go_to(&mut self, common: &mut MonitorShared, step: Step, channel: &'static str) -> bool {
        if let Some(failover) = &mut self.failover {
            (failover.step, failover.since) = (step, common.now);
        }
        self.emit(common, channel, self.master, &[]);
        true
    }

    fn has_timed_out(&self, common: &MonitorShared, since: Millis) -> bool {
        common.now.since(since) > self.settings.failover_timeout
    }

    fn abort(&mut self, common: &mut MonitorShared, channel: &'static str) -> bool {
        self.emit(common, channel, self.master, &[]);
        self.failover = None;
        true
    }

    fn count_votes(&mut self, common: &mut MonitorShared, since: Millis) -> bool {
        let Some(Failover { epoch, manual, .. }) = self.failover else { return false };
        if self.elected(epoch) != Some(common.me.id) {
            let timeout = common.periods.election.min(self.settings.failover_timeout);
            let waited = common.now.since(since);
            let for_others = |(leader, of)| of == epoch && leader != common.me.id;
            let others_lead = self.others.values().filter_map(|other| other.vote).any(for_others);
            if !manual || waited <= MANUAL_VOTE_TIMEOUT || others_lead {
                return waited > timeout && self.abort(common, "-failover-abort-not-elected");
            }
        }
        self.emit(common, "+elected-leader", self.master, &[]);
        if common.crashes.after_election {
            common.effects.push(Effect::Crash);
        }
        for server in self.servers.values_mut() {
            server.request_info(common, &self.settings);
        }
        self.go_to(common, Step::Select, "+failover-state-select-slave")
    }

    fn select(&mut self, common: &mut MonitorShared, since: Millis) -> bool {
        let silent = |(_, server): (ServerId, &Server)| {
            let reachable = server.commands.link.is_open() && server.down_since.is_none();
            reachable && server.info_at.is_none_or(|at| at < since)
        };
        if self.replicas().any(silent) && common.now.since(since) < SELECT_TIMEOUT {
            return false;
        }
        let Some(selected) = self.best_replica(common) else {
            // No other sentinel has led since, so we may retry early.
            let wait = Millis(NO_REPLICA_BACKOFF.0 << self.failed_selections.min(20));
            self.next_try = common.now + wait.min(self.retry_delay(common));
            self.failed_selections += 1;
            return self.abort(common, "-failover-abort-no-good-slave");
        };
        if let Some(failover) = &mut self.failover {
            failover.selected = Some(selected);
        }
        self.emit(common, "+selected-slave", selected, &[]);
        self.go_to(common, Step::Promote, "+failover-state-send-slaveof-noone")
    }

    /// Returns the eligible replica with the lowest priority number, then the highest offset.
    fn best_replica(&self, common: &MonitorShared) -> Option<ServerId> {
        let eligible = self.replicas().filter(|(_, server)| self.is_eligible(common, server));
        let rank = |server: &Server| {
            let report = server.report.as_ref();
            let report = report.expect("an eligible replica has an INFO report");
            (report.priority, Reverse(report.offset), report.run_id.clone())
        };
        eligible.min_by_key(|(_, server)| rank(server)).map(|(id, _)| id)
    }

    fn is_eligible(&self, common: &MonitorShared, server: &Server) -> bool {
        let now = common.now;
        let Some(report) = &server.report else { return false };
        let silence = self.servers[&self.master].down_since.map(|at| now.since(at));
        let info_age_max = match silence {
            Some(_) => Millis(common.periods.ping.0 * 5),
            None => Millis(common.periods.info.0 * 3),
        };
        let cut_off_max = silence.unwrap_or_default().0 + self.settings.down_after.0 * 10;
        server.down_since.is_none()
            && server.commands.link.is_open()
            && now.since(server.commands.last_valid_reply) <= Millis(common.periods.ping.0 * 5)
            && server.info_at.is_some_and(|at| now.since(at) <= info_age_max)
            && report.priority > 0
            && report.link_down_seconds * 1000 <= cut_off_max
    }

    fn promote(
        &mut self,
        common: &mut MonitorShared,
        since: Millis,
        selected: Option<ServerId>,
    ) -> bool {
        let selected = selected.and_then(|id| self.servers.get_mut(&id));
        let Some(server) = selected.filter(|server| server.commands.link.is_open()) else {
            return self.has_timed_out(common, since)
                && self.abort(common, "-failover-abort-slave-timeout");
        };
        server.send_replicaof(common, &self.settings, None);
        self.go_to(common, Step::WaitPromotion, "+failover-state-wait-promotion")
    }

    /// Handles a replica's `INFO` report during a failover.
    pub(crate) fn on_progress(
        &mut self,
        common: &mut MonitorShared,
        id: ServerId,
        report: &Report,
    ) {
        let Some(failover) = &self.failover else { return };
        match failover.step {
            Step::WaitPromotion if failover.selected == Some(id) && report.role == Role::Master => {
                self.on_promoted(common, id);
            }
            Step::Reconf => {
                let Some(promoted) = failover.selected else { return };
                let follows = report.master.as_ref();
                let switched = report.role == Role::Replica
                    && follows.is_some_and(|master| self.servers[&promoted].is_at(master));
                let server = self.servers.get_mut(&id).expect("the server exists");
                let (next, channel) = match server.reconf {
                    Reconf::Sent(_) if switched => (Reconf::InProgress, "+slave-reconf-inprog"),
                    Reconf::InProgress if switched && report.link_is_up => {
                        (Reconf::Done, "+slave-reconf-done")
                    }
                    _ => return,
                };
                server.reconf = next;
                self.emit(common, channel, id, &[]);
            }
            _ => {}
        }
    }

    fn on_promoted(&mut self, common: &mut MonitorShared, id: ServerId) {
        let Some(failover) = &self.failover else { return };
        self.config_epoch = failover.epoch;
        let (from, to) =
            (self.announced_address(common, self.master), self.announced_address(common, id));
        self.emit(common, "+promoted-slave", id, &[]);
        if common.crashes.after_promotion {
            common.effects.push(Effect::Crash);
        }
        self.go_to(common, Step::Reconf, "+failover-state-reconf-slaves");
        common.persist();
        let group = self.name.clone();
        common.effects.push(Effect::MasterChanged { group, leads: true, from, to });
        self.force_hello(common);
    }

    /// Points the other replicas at the new master, `parallel-syncs` at a time. Ends the failover
    /// when all are done.
    fn reconfigure_replicas(
        &mut self,
        common: &mut MonitorShared,
        since: Millis,
        selected: Option<ServerId>,
    ) -> bool {
        let Some(promoted) = selected else { return false };
        let (now, to) = (common.now, self.announced_address(common, promoted));
        let out_of_time = self.has_timed_out(common, since);
        let is_busy = |(_, server): &(ServerId, &Server)| {
            matches!(server.reconf, Reconf::Sent(_) | Reconf::InProgress)
        };
        let mut busy = self.replicas().filter(is_busy).count();
        let (mut sent, mut late, mut left) = (Vec::new(), Vec::new(), 0);
        for (id, server) in self.servers.iter_mut().filter(|(id, _)| **id != promoted) {
            if let Reconf::Sent(at) = server.reconf
                && now.since(at) > common.periods.replica_reconf
            {
                server.reconf = Reconf::Done;
                late.push(*id);
            }
            let reached = server.is_reachable();
            let has_turn = busy < self.settings.parallel_syncs as usize || out_of_time;
            // An old master that is still reachable must stop accepting writes.
            if server.reconf == Reconf::None && reached && (has_turn || *id == self.master) {
                server.send_replicaof(common, &self.settings, Some(&to));
                server.reconf = Reconf::Sent(now);
                busy += 1;
                sent.push(*id);
            }
            left += usize::from(server.reconf != Reconf::Done && reached && *id != self.master);
        }
        for id in sent {
            self.emit(common, "+slave-reconf-sent", id, &[]);
        }
        for id in late {
            self.emit(common, "-slave-reconf-sent-timeout", id, &[]);
        }
        if left > 0 && !out_of_time {
            return false;
        }
        if left > 0 {
            self.emit(common, "+failover-end-for-timeout", self.master, &[]);
        }
        self.emit(common, "+failover-end", self.master, &[]);
        let to = self.servers[&promoted].address.clone();
        self.switch_master(common, &to);
        true
    }
}
