//! The source of a slot move: streams, catches up, pauses, then waits for a commit or cancel.

use slotward_topology::{Member, Move, MoveId};
use slotward_types::{Millis, ReplOffset};

use super::stages::StageKey;
use super::{MoveConfig, MoveEffect, MoveOffsets};
use crate::entry::Entry;
use crate::plant::{Plant, planted};

/// How far the source has come. No phase leads back from a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// No connection to the target's master.
    Waiting { retry_at: Millis },
    /// Sending the snapshot and subsequent writes.
    Streaming,
    /// The pause was requested. The final offset is unknown until it takes effect.
    Pausing { since: Millis },
    /// Nothing touches the slots after `end`. Only a decision in the sentinels' log ends this
    /// phase.
    Paused { since: Millis, end: ReplOffset },
}

/// What the target reports about the copy of one connection attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct StagedReport {
    pub(super) attempt: u32,
    /// The offset in the source's log up to which the target has the slots' changes.
    pub(super) staged_offset: ReplOffset,
    /// Whether the snapshot is on the target's disk and on its whole in-sync set.
    pub(super) replicated: bool,
}

/// Measures the time that the target takes to stage a write.
#[derive(Debug, Default)]
struct Delay {
    /// An end of the log that the target has not reported yet, and its time.
    mark: Option<(Millis, ReplOffset)>,
    short_since: Option<Millis>,
}

impl Delay {
    /// Returns whether the delay has been below `delay_max` for four times as long. A target that is
    /// still gaining gets that time to make the pause shorter.
    fn on_staged(
        &mut self,
        now: Millis,
        staged: ReplOffset,
        end: ReplOffset,
        delay_max: Millis,
    ) -> bool {
        let (marked_at, mark) = *self.mark.get_or_insert((now, end));
        let is_short = now.since(marked_at) < delay_max;
        if staged >= mark {
            self.mark = Some((now, end));
            self.short_since.get_or_insert(now);
        }
        self.short_since = self.short_since.filter(|_| is_short);
        self.short_since.is_some_and(|since| now.since(since).0 >= 4 * delay_max.0)
    }
}

/// The state of one move on the source's master.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) id: MoveId,
    pub(super) slot_move: Move,
    target_master: Member,
    pub(super) phase: Phase,
    attempt: u32,
    /// When the target last showed progress.
    last_progress: Millis,
    staged_offset: Option<ReplOffset>,
    delay: Delay,
    /// When a cancel was last proposed.
    cancel_proposed_at: Option<Millis>,
}

impl Source {
    pub(super) fn new(now: Millis, id: MoveId, slot_move: Move, target_master: Member) -> Self {
        let phase = Phase::Waiting { retry_at: now };
        Source {
            id,
            slot_move,
            target_master,
            phase,
            attempt: 0,
            last_progress: now,
            staged_offset: None,
            delay: Delay::default(),
            cancel_proposed_at: None,
        }
    }

    /// Whether no command may touch the slots.
    pub(super) fn is_paused(&self) -> bool {
        matches!(self.phase, Phase::Pausing { .. } | Phase::Paused { .. })
    }

    fn key(&self) -> StageKey {
        StageKey { id: self.id, source_epoch: self.slot_move.source_epoch }
    }

    pub(super) fn tick(&mut self, now: Millis, config: &MoveConfig, effects: &mut Vec<MoveEffect>) {
        match self.phase {
            Phase::Waiting { retry_at } if now >= retry_at => {
                if self.attempt == config.attempts_max {
                    return self.propose_cancel(now, config, effects);
                }
                // Each attempt takes a new snapshot. Its number lets both sides tell its messages
                // from those of a connection that was given up.
                self.attempt += 1;
                self.last_progress = now;
                self.staged_offset = None;
                self.delay = Delay::default();
                self.phase = Phase::Streaming;
                let key = self.key();
                let attempt = self.attempt;
                let slots = self.slot_move.slots.clone();
                effects.push(MoveEffect::OpenStream {
                    key,
                    attempt,
                    to: self.target_master,
                    slots,
                });
            }
            Phase::Waiting { .. } => {}
            Phase::Streaming if now.since(self.last_progress) >= config.stall_max => {
                self.on_stream_down(now, config, self.attempt, effects);
            }
            Phase::Streaming => {}
            Phase::Pausing { since } | Phase::Paused { since, .. } => {
                // The timeout does not end the pause. The target may have committed already, and
                // resuming would give the slots two owners (rule 11).
                if now.since(since) >= config.pause_max {
                    self.propose_cancel(now, config, effects);
                }
            }
        }
    }

    /// Proposes a cancel. Regardless of the reply, only the outcome in the log ends the pause: a
    /// commit may be in flight (rule 11).
    fn propose_cancel(&mut self, now: Millis, config: &MoveConfig, effects: &mut Vec<MoveEffect>) {
        if self.cancel_proposed_at.is_none_or(|last| now.since(last) >= config.retry_interval) {
            self.cancel_proposed_at = Some(now);
            effects.push(MoveEffect::Propose(Entry::CancelMove { id: self.id }));
        }
        self.plant_resumption(effects);
    }

    /// Planted bug: the source resumes without waiting for the outcome.
    fn plant_resumption(&mut self, effects: &mut Vec<MoveEffect>) {
        if planted(Plant::MoveSourceResumes) && self.is_paused() {
            self.phase = Phase::Waiting { retry_at: Millis(u64::MAX) };
            effects.push(MoveEffect::Resume { id: self.id });
        }
    }

    /// Handles a closed or refused connection. Before the pause the copy restarts; during the pause
    /// that would take too long, so a cancel is proposed.
    pub(super) fn on_stream_down(
        &mut self,
        now: Millis,
        config: &MoveConfig,
        attempt: u32,
        effects: &mut Vec<MoveEffect>,
    ) {
        if attempt != self.attempt {
            return;
        }
        match self.phase {
            Phase::Waiting { .. } => {}
            Phase::Streaming => {
                effects.push(MoveEffect::CloseStream { id: self.id });
                self.phase = Phase::Waiting { retry_at: now + config.retry_interval };
            }
            Phase::Pausing { .. } | Phase::Paused { .. } => {
                self.propose_cancel(now, config, effects)
            }
        }
    }

    /// Counts sending as progress: the target reports nothing until it has the whole snapshot,
    /// however long that takes.
    pub(super) fn on_copy_progress(&mut self, now: Millis, attempt: u32) {
        if attempt == self.attempt {
            self.last_progress = now;
        }
    }

    /// Handles a progress report, and pauses the slots once little is left to do.
    pub(super) fn on_staged(
        &mut self,
        now: Millis,
        config: &MoveConfig,
        offsets: MoveOffsets,
        report: StagedReport,
        effects: &mut Vec<MoveEffect>,
    ) {
        let StagedReport { attempt, staged_offset, replicated } = report;
        // A report of an earlier attempt describes a copy that the current one replaces.
        if attempt != self.attempt || self.phase != Phase::Streaming {
            return;
        }
        let is_close = self.delay.on_staged(now, staged_offset, offsets.end, config.delay_max);
        let is_caught_up =
            is_close || offsets.end.0.saturating_sub(staged_offset.0) <= config.lag_bytes_max;
        // A target that has caught up and is waiting for its replicas is not stalled.
        if is_caught_up || self.staged_offset.is_none_or(|before| before < staged_offset) {
            self.staged_offset = Some(staged_offset);
            self.last_progress = now;
        }
        // Clients wait from the pause until the outcome, so the slow work must be done by now. With
        // the snapshot on the whole in-sync set, a failover of the target after the commit loses no
        // more than any other failover (rule 11).
        if replicated && is_caught_up {
            self.phase = Phase::Pausing { since: now };
            effects.push(MoveEffect::Pause { id: self.id, slots: self.slot_move.slots.clone() });
        }
    }

    /// Called once the pause is in effect. `end` is the end of the log.
    pub(super) fn on_paused(&mut self, end: ReplOffset, effects: &mut Vec<MoveEffect>) {
        if let Phase::Pausing { since } = self.phase {
            self.phase = Phase::Paused { since, end };
            let id = self.id;
            let attempt = self.attempt;
            effects.push(MoveEffect::SendFinal { id, attempt, end });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a target that is always this far behind a busy log counts as close.
    fn close_at(delay_ms: u64) -> Option<u64> {
        let mut delay = Delay::default();
        (1000..10_000).step_by(10).find(|now| {
            let (staged, end) = (ReplOffset((now - delay_ms) << 20), ReplOffset(now << 20));
            delay.on_staged(Millis(*now), staged, end, Millis(250))
        })
    }

    #[test]
    fn a_target_with_a_short_delay_is_close_whatever_the_rate_of_writes() {
        assert_eq!(close_at(20), Some(2020));
        assert_eq!(close_at(200), Some(2200));
        assert_eq!(close_at(300), None);
    }
}
