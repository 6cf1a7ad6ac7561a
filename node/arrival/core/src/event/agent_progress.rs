//! The answers of one agent in one event, merged in any order.

use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::message::AnswerBody;
use super::outcome::{Miss, MissReason, Stage};
use crate::clock::MAX_OUTSIDE_US;

/// Progress of one primary or standby, as seen by its cluster lead or by the orchestrator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AgentProgress {
    pub(super) sent_at: Option<MeshTimeUs>,
    /// The target time on the agent's clock, as sent in the prepare message.
    pub(super) target: LocalTimeUs,
    /// The start time of a primary's work on its clock, as sent in the prepare message.
    pub(super) start: LocalTimeUs,
    pub(super) armed: Option<LocalTimeUs>,
    /// Release time on the agent's clock, and the time at which the report arrived.
    pub(super) released: Option<(LocalTimeUs, MeshTimeUs)>,
    /// Whether the agent gave up, or reported a conflict or a miss.
    pub(super) ended: bool,
    /// Whether the agent was instructed to give up.
    pub(super) dismissed: bool,
    pub(super) stage: Stage,
    pub(super) miss: Option<Miss>,
    /// Error bound of the release time, as reported by the host of an attached agent.
    pub(super) clock_bound_us: Option<u32>,
}

impl AgentProgress {
    /// Records an answer, and returns whether it was new. Answers may be lost, repeated or
    /// reordered, so the stage only advances.
    pub(super) fn record(&mut self, now: MeshTimeUs, body: &AnswerBody) -> bool {
        let before = self.clone();
        match body {
            AnswerBody::Probe { .. } => {}
            AnswerBody::Received { .. } => self.advance(Stage::Received),
            AnswerBody::Armed { armed, .. } => {
                self.armed.get_or_insert(*armed);
                self.advance(Stage::Prepared);
            }
            AnswerBody::Released {
                released,
                is_running,
                clock_bound_us,
                ..
            } => {
                self.released.get_or_insert((*released, now));
                self.clock_bound_us = self.clock_bound_us.max(*clock_bound_us);
                self.advance(if *is_running {
                    Stage::Started
                } else {
                    Stage::Finished
                });
            }
            AnswerBody::Finished { .. } => self.advance(Stage::Finished),
            AnswerBody::Missed { miss, .. } => self.note_miss(miss.reason, &miss.text),
            AnswerBody::Conflict { kind, .. } => {
                self.note_miss(MissReason::Conflict, &kind.to_string())
            }
            AnswerBody::GaveUp { .. } => self.ended = true,
        }
        *self != before
    }

    /// Returns an attached agent's start time minus `target`.
    ///
    /// Returns `None` if the start is far in the future or long before the target time. The host's
    /// mesh time is then wrong: the program did start, but at an unknown time.
    pub(super) fn start_error_us(&self, target: LocalTimeUs) -> Option<i64> {
        let (claimed, received_at) = self.released?;
        let plausible = target.minus_us(MAX_OUTSIDE_US).0..=received_at.plus_us(MAX_OUTSIDE_US).0;
        plausible
            .contains(&claimed.0)
            .then(|| claimed.since_us(target))
    }

    fn advance(&mut self, stage: Stage) {
        let has_failed =
            self.has_missed(MissReason::Failed) || self.has_missed(MissReason::Conflict);
        if stage <= self.stage || stage == Stage::Finished && has_failed {
            return;
        }
        self.stage = stage;
        // A start disproves an earlier miss. Keep a failure or conflict, because its report may
        // simply have arrived before the report of the start.
        if self.has_started() && !has_failed {
            self.miss = None;
        }
    }

    fn note_miss(&mut self, reason: MissReason, text: &str) {
        if self.is_final() {
            return;
        }
        let reason = if self.has_started() && reason.rules_out_start() {
            MissReason::Failed
        } else {
            reason
        };
        self.miss = Some(Miss::new(reason, text));
        self.ended = true;
    }

    pub(super) fn has_started(&self) -> bool {
        self.stage >= Stage::Started
    }

    pub(super) fn has_missed(&self, reason: MissReason) -> bool {
        self.miss.as_ref().is_some_and(|miss| miss.reason == reason)
    }

    /// Returns whether the agent has reported its end. A host that reports "no answer" may still
    /// hear from the program.
    pub(super) fn is_final(&self) -> bool {
        self.stage == Stage::Finished
            || self.miss.is_some() && !self.has_missed(MissReason::NoAnswer)
    }

    /// Returns whether the agent may release: it was ARMED by the target time on its own clock and
    /// has not given up or reported a conflict.
    pub(super) fn holds(&self) -> bool {
        !self.ended && self.armed.is_some_and(|armed| armed <= self.target)
    }

    /// Returns whether the agent was sent a prepare message and has neither started nor ended.
    pub(super) fn is_awaited(&self) -> bool {
        self.sent_at.is_some() && !self.has_started() && !self.ended
    }
}
