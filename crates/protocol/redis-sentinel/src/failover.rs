//! The failover state machine, run by the leading sentinel.

use std::cmp::Reverse;

use slotward_types::Millis;

use crate::group::{FailoverRefused, Group};
use crate::info::{Report, Role};
use crate::monitor::{Effect, MonitorShared};
use crate::server::{Reconf, Server, ServerId};

/// Maximum wait for the replicas' offsets before a replica is selected.
const SELECT_TIMEOUT: Millis = Millis(1000);
/// Maximum wait for votes in a manual failover, after which the failover proceeds unless another
/// candidate has a vote.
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
    /// `SLAVEOF NO ONE` was sent to it, or `FAILOVER` to the master.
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

/// What started a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The master is objectively down.
    Down,
    /// `SENTINEL FAILOVER`.
    Manual,
    /// `SENTINEL FAILOVER … COORDINATED`.
    Coordinated,
}

/// A failover for which this sentinel is the leader or a candidate.
#[derive(Debug)]
pub(crate) struct Failover {
    pub(crate) epoch: u64,
    pub(crate) step: Step,
    /// When the step began.
    since: Millis,
    pub(crate) trigger: Trigger,
    selected: Option<ServerId>,
}

impl Group {
    /// Returns the promoted replica while the others are being reconfigured.
    pub(crate) fn promoted_replica(&self) -> Option<ServerId> {
        let failover = self.failover.as_ref().filter(|failover| failover.step == Step::Reconf)?;
        failover.selected
    }

    /// Whether the master has been asked to hand over, and the promotion has not been seen yet.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.failover.as_ref().is_some_and(|failover| {
            failover.trigger == Trigger::Coordinated && failover.step == Step::WaitPromotion
        })
    }

    /// Whether a failover has chosen this server.
    pub(crate) fn is_selected(&self, id: ServerId) -> bool {
        self.failover.as_ref().is_some_and(|failover| failover.selected == Some(id))
    }

    /// Starts a failover if the master is objectively down.
    pub(crate) fn start_failover_if_needed(&mut self, shared: &mut MonitorShared) {
        let may_begin = self.failover.is_none() && !self.suspended;
        if may_begin && self.odown_since.is_some() && shared.now >= self.next_attempt_at {
            self.start_failover(shared, Trigger::Down);
        }
    }

    /// Starts a manual failover.
    pub(crate) fn start_manual_failover(
        &mut self,
        shared: &mut MonitorShared,
        trigger: Trigger,
    ) -> Result<(), FailoverRefused> {
        if self.failover.is_some() || self.suspended {
            return Err(FailoverRefused::InProgress);
        }
        if self.best_replica(shared).is_none() {
            return Err(FailoverRefused::NoReplica);
        }
        if trigger == Trigger::Coordinated && !self.can_hand_over() {
            return Err(FailoverRefused::NoMaster);
        }
        self.start_failover(shared, trigger);
        self.drive_failover(shared);
        Ok(())
    }

    fn start_failover(&mut self, shared: &mut MonitorShared, trigger: Trigger) {
        let epoch = shared.epoch + 1;
        self.next_attempt_at = shared.now + self.retry_delay(shared);
        self.failover = Some(Failover {
            epoch,
            step: Step::Candidate,
            since: shared.now,
            trigger,
            selected: None,
        });
        self.sentinels.values_mut().for_each(|other| other.queried_at = None);
        self.vote_for(shared, shared.me.id, epoch);
        self.emit(shared, "+try-failover", self.master, &[]);
    }

    /// Advances by one step if possible. Returns whether it did.
    pub(crate) fn advance_failover(&mut self, shared: &mut MonitorShared) -> bool {
        let Some(failover) = &self.failover else { return false };
        let since = failover.since;
        let selected = failover.selected;
        let master_recovered =
            failover.trigger == Trigger::Down && self.servers[&self.master].down_since.is_none();
        match failover.step {
            // No server has been reconfigured yet.
            Step::Candidate | Step::Select if master_recovered => {
                self.next_attempt_at = shared.now;
                self.abort(shared, "-failover-abort-master-is-back")
            }
            Step::Candidate | Step::Select if self.suspended => {
                self.abort(shared, "-failover-abort-not-elected")
            }
            Step::Candidate => self.count_votes(shared, since),
            Step::Select => self.select(shared, since),
            Step::Promote => self.promote(shared, since, selected),
            Step::WaitPromotion if self.is_handing_over() => {
                shared.now.since(since) > self.handover_timeout()
                    && self.abort_handover(shared, "-failover-abort-master-timeout")
            }
            Step::WaitPromotion => {
                self.has_timed_out(shared, since)
                    && self.abort(shared, "-failover-abort-slave-timeout")
            }
            Step::Reconf => self.reconfigure_replicas(shared, since, selected),
        }
    }

    fn enter_step(
        &mut self,
        shared: &mut MonitorShared,
        step: Step,
        channel: &'static str,
    ) -> bool {
        let Some(failover) = &mut self.failover else { return false };
        failover.step = step;
        failover.since = shared.now;
        let replica = failover.selected.filter(|_| step != Step::Reconf);
        self.emit(shared, channel, replica.unwrap_or(self.master), &[]);
        true
    }

    fn has_timed_out(&self, shared: &MonitorShared, since: Millis) -> bool {
        shared.now.since(since) > self.settings.failover_timeout
    }

    pub(crate) fn abort(&mut self, shared: &mut MonitorShared, channel: &'static str) -> bool {
        self.emit(shared, channel, self.master, &[]);
        self.failover = None;
        true
    }

    fn count_votes(&mut self, shared: &mut MonitorShared, since: Millis) -> bool {
        let Some(Failover { epoch, trigger, .. }) = self.failover else { return false };
        if self.election_winner(epoch) != Some(shared.me.id) {
            let timeout = shared.periods.election.min(self.settings.failover_timeout);
            let elapsed = shared.now.since(since);
            let is_rival_vote =
                |(leader, vote_epoch)| vote_epoch == epoch && leader != shared.me.id;
            let has_rival =
                self.sentinels.values().filter_map(|other| other.vote).any(is_rival_vote);
            if trigger == Trigger::Down || elapsed <= MANUAL_VOTE_TIMEOUT || has_rival {
                return elapsed > timeout && self.abort(shared, "-failover-abort-not-elected");
            }
        }
        self.emit(shared, "+elected-leader", self.master, &[]);
        if shared.crashes.after_election {
            shared.effects.push(Effect::Crash);
        }
        for server in self.servers.values_mut() {
            server.request_info(shared, &self.settings);
        }
        self.enter_step(shared, Step::Select, "+failover-state-select-slave")
    }

    fn select(&mut self, shared: &mut MonitorShared, since: Millis) -> bool {
        let awaits_info = |(_, server): (ServerId, &Server)| {
            let reachable = server.commands.link.is_open() && server.down_since.is_none();
            reachable && server.info_at.is_none_or(|at| at < since)
        };
        if self.replicas().any(awaits_info) && shared.now.since(since) < SELECT_TIMEOUT {
            return false;
        }
        let Some(selected) = self.best_replica(shared) else {
            // No other sentinel has led a failover since our election, so we may retry early.
            let wait = Millis(NO_REPLICA_BACKOFF.0 << self.failed_selections.min(20));
            self.next_attempt_at = shared.now + wait.min(self.retry_delay(shared));
            self.failed_selections += 1;
            return self.abort(shared, "-failover-abort-no-good-slave");
        };
        if let Some(failover) = &mut self.failover {
            failover.selected = Some(selected);
        }
        self.emit(shared, "+selected-slave", selected, &[]);
        self.enter_step(shared, Step::Promote, "+failover-state-send-slaveof-noone")
    }

    /// Returns the eligible replica with the lowest priority number, then the highest offset.
    fn best_replica(&self, shared: &MonitorShared) -> Option<ServerId> {
        let eligible = self.replicas().filter(|(_, server)| self.is_eligible(shared, server));
        let rank = |server: &Server| {
            let report = server.report.as_ref();
            let report = report.expect("an eligible replica has an INFO report");
            (report.priority, Reverse(report.offset), report.run_id.clone())
        };
        eligible.min_by_key(|(_, server)| rank(server)).map(|(id, _)| id)
    }

    fn is_eligible(&self, shared: &MonitorShared, server: &Server) -> bool {
        let now = shared.now;
        let Some(report) = &server.report else { return false };
        let master_downtime = self.servers[&self.master].down_since.map(|at| now.since(at));
        let info_age_max = match master_downtime {
            Some(_) => Millis(shared.periods.ping.0 * 5),
            None => Millis(shared.periods.info.0 * 3),
        };
        let link_down_max = master_downtime.unwrap_or_default().0 + self.settings.down_after.0 * 10;
        server.down_since.is_none()
            && server.commands.link.is_open()
            && now.since(server.commands.last_valid_reply) <= Millis(shared.periods.ping.0 * 5)
            && server.info_at.is_some_and(|at| now.since(at) <= info_age_max)
            && report.priority > 0
            && report.link_down_seconds * 1000 <= link_down_max
    }

    fn promote(
        &mut self,
        shared: &mut MonitorShared,
        since: Millis,
        selected: Option<ServerId>,
    ) -> bool {
        let is_connected = |id: &ServerId| self.servers[id].commands.link.is_open();
        let Some(selected) = selected.filter(is_connected) else {
            return self.has_timed_out(shared, since)
                && self.abort(shared, "-failover-abort-slave-timeout");
        };
        if self.failover.as_ref().is_some_and(|run| run.trigger == Trigger::Coordinated) {
            self.start_handover(shared, selected);
        } else {
            let server = self.servers.get_mut(&selected).expect("the server exists");
            server.send_replicaof(shared, &self.settings, None);
        }
        self.enter_step(shared, Step::WaitPromotion, "+failover-state-wait-promotion")
    }

    /// Handles a replica's `INFO` report during a failover.
    pub(crate) fn on_failover_report(
        &mut self,
        shared: &mut MonitorShared,
        id: ServerId,
        report: &Report,
    ) {
        let Some(failover) = &self.failover else { return };
        match failover.step {
            Step::WaitPromotion if failover.selected == Some(id) && report.role == Role::Master => {
                self.on_promoted(shared, id);
            }
            Step::Reconf => {
                let Some(promoted_replica) = failover.selected else { return };
                let reported_master = report.master.as_ref();
                let switched = report.role == Role::Replica
                    && reported_master
                        .is_some_and(|master| self.servers[&promoted_replica].has_address(master));
                let server = self.servers.get_mut(&id).expect("the server exists");
                let (next, channel) = match server.reconf {
                    Reconf::Sent(_) if switched => (Reconf::InProgress, "+slave-reconf-inprog"),
                    Reconf::InProgress if switched && report.link_is_up => {
                        (Reconf::Done, "+slave-reconf-done")
                    }
                    _ => return,
                };
                server.reconf = next;
                self.emit(shared, channel, id, &[]);
            }
            _ => {}
        }
    }

    fn on_promoted(&mut self, shared: &mut MonitorShared, id: ServerId) {
        let Some(failover) = &self.failover else { return };
        self.config_epoch = failover.epoch;
        if self.is_handing_over() {
            self.finish_handover(shared, id);
        }
        let from = self.announced_address(shared, self.master);
        let to = self.announced_address(shared, id);
        self.emit(shared, "+promoted-slave", id, &[]);
        if shared.crashes.after_promotion {
            shared.effects.push(Effect::Crash);
        }
        self.enter_step(shared, Step::Reconf, "+failover-state-reconf-slaves");
        shared.persist();
        let group = self.name.clone();
        shared.effects.push(Effect::MasterChanged { group, is_leader: true, from, to });
        self.force_hello(shared);
    }

    /// Points the other replicas at the new master, `parallel-syncs` at a time. Ends the failover
    /// when all are done.
    fn reconfigure_replicas(
        &mut self,
        shared: &mut MonitorShared,
        since: Millis,
        selected: Option<ServerId>,
    ) -> bool {
        let Some(promoted_replica) = selected else { return false };
        let now = shared.now;
        let to = self.announced_address(shared, promoted_replica);
        let timed_out = self.has_timed_out(shared, since);
        let is_busy = |(_, server): &(ServerId, &Server)| {
            matches!(server.reconf, Reconf::Sent(_) | Reconf::InProgress)
        };
        let mut busy = self.replicas().filter(is_busy).count();
        let mut sent_ids = Vec::new();
        let mut timed_out_ids = Vec::new();
        let mut pending = 0;
        for (id, server) in self.servers.iter_mut().filter(|(id, _)| **id != promoted_replica) {
            if let Reconf::Sent(at) = server.reconf
                && now.since(at) > shared.periods.replica_reconf
            {
                server.reconf = Reconf::Done;
                timed_out_ids.push(*id);
            }
            let reachable = server.is_reachable();
            let may_start = busy < self.settings.parallel_syncs as usize || timed_out;
            // An old master that is still reachable must stop accepting writes.
            if server.reconf == Reconf::None && reachable && (may_start || *id == self.master) {
                server.send_replicaof(shared, &self.settings, Some(&to));
                server.reconf = Reconf::Sent(now);
                busy += 1;
                sent_ids.push(*id);
            }
            pending +=
                usize::from(server.reconf != Reconf::Done && reachable && *id != self.master);
        }
        for id in sent_ids {
            self.emit(shared, "+slave-reconf-sent", id, &[]);
        }
        for id in timed_out_ids {
            self.emit(shared, "-slave-reconf-sent-timeout", id, &[]);
        }
        if pending > 0 && !timed_out {
            return false;
        }
        if pending > 0 {
            self.emit(shared, "+failover-end-for-timeout", self.master, &[]);
        }
        self.emit(shared, "+failover-end", self.master, &[]);
        let to = self.servers[&promoted_replica].address.clone();
        self.switch_master(shared, &to);
        true
    }
}
