//! A cluster lead's state for one slot: the answers of its primary and of its standby.

use mesh30k_ledger::types::{AgentClass, AgentId, NodeId};

use super::super::agent_progress::AgentProgress;
use super::super::aggregate::ConflictReport;
use super::super::message::{RightCommand, SlotRight};
use super::super::outcome::{MissReason, Stage};
use super::lead_time::AgentTimings;
use super::model::Member;
use super::path::Path;
use crate::delay::DelaySummary;

/// A standby and its progress on another agent's work.
#[derive(Debug)]
pub(super) struct StandbyProgress {
    pub(super) agent: AgentId,
    pub(super) party: AgentProgress,
    pub(super) granted: bool,
}

/// The state of one slot. A slot is the work of one enrolled agent in one event, and may also have
/// a standby.
#[derive(Debug)]
pub(super) struct SlotDispatch {
    pub(super) class: AgentClass,
    pub(super) host: NodeId,
    pub(super) is_attached: bool,
    /// Number of times that the prepare message was repeated for an attached agent.
    pub(super) resends: u32,
    /// The reason why the cluster lead has sent no prepare message.
    pub(super) withheld: Option<MissReason>,
    pub(super) summary: DelaySummary,
    /// Predicted upper bound on the processing time. The delay model counts a miss if the work
    /// takes longer, even if it still finishes by the target time.
    pub(super) start_us: f64,
    pub(super) primary: AgentProgress,
    pub(super) standby: Option<StandbyProgress>,
    pub(super) conflict: Option<ConflictReport>,
    /// Whether the agent needed a standby but the hedge budget was exhausted.
    pub(super) unhedged: bool,
    /// Whether the network delay of the prepare message was predicted accurately. `None` until it
    /// has been measured.
    pub(super) matched_prediction: Option<bool>,
    /// Whether the processing time was predicted accurately.
    pub(super) was_work_predicted: bool,
    /// Whether another agent does the work because the enrolled agent is down or unmeasured. The
    /// enrolled agent then gets no prepare message.
    pub(super) is_substituted: bool,
    /// Whether the agent is down. Without hedging, the agent still gets a prepare message, but the
    /// summary does not wait for its answer.
    is_down: bool,
}

impl SlotDispatch {
    pub(super) fn new(
        (member, path): (&Member, &Path),
        reading: &AgentTimings,
        withheld: Option<MissReason>,
    ) -> Self {
        Self {
            class: member.link.class,
            host: member.link.host,
            is_attached: member.link.is_attached(),
            resends: 0,
            withheld,
            summary: reading.summary,
            start_us: reading.start_us,
            primary: AgentProgress::default(),
            standby: None,
            conflict: None,
            unhedged: false,
            matched_prediction: None,
            was_work_predicted: false,
            is_substituted: false,
            is_down: path.is_down(),
        }
    }

    fn parties(&self) -> impl Iterator<Item = &AgentProgress> {
        std::iter::once(&self.primary).chain(self.standby.as_ref().map(|standby| &standby.party))
    }

    /// Returns whether the agent or its host stated a conflict instead of starting. No other miss
    /// counts as one.
    pub(super) fn is_conflict(&self) -> bool {
        self.primary.has_missed(MissReason::Conflict) && !self.primary.has_started()
    }

    /// Returns whether the agent or its standby has started, or the agent has reported a conflict.
    pub(super) fn is_over(&self) -> bool {
        self.is_conflict() || self.parties().any(AgentProgress::has_started)
    }

    /// Returns whether the agent or its standby said ready and has not withdrawn.
    pub(super) fn is_ready(&self) -> bool {
        self.parties()
            .any(|party| party.holds() || party.has_started())
    }

    pub(super) fn is_running(&self) -> bool {
        self.parties()
            .any(|party| party.stage == Stage::Started && party.miss.is_none())
    }

    /// Returns whether this is an attached agent that has not reported its end.
    pub(super) fn is_open_program(&self) -> bool {
        self.is_attached && !self.primary.is_final()
    }

    /// Returns whether there is a result and no further answer is expected from the agent or its
    /// standby.
    pub(super) fn is_closed(&self) -> bool {
        self.is_over() && !self.is_running() && !self.parties().any(AgentProgress::is_awaited)
    }

    /// Returns whether no agent is working on this slot. This is the case if there is no active
    /// standby and the primary is down, has ended or was never dispatched.
    pub(super) fn is_unattended(&self) -> bool {
        let has_returned = self.is_attached && self.primary.stage > Stage::Selected;
        let primary = self.primary.is_awaited() && (!self.is_down || has_returned);
        let standby = self.standby.as_ref().is_some_and(|s| s.party.is_awaited());
        !self.is_over() && !primary && !standby
    }

    pub(super) fn went_unanswered(&self) -> bool {
        self.primary.is_awaited() && self.primary.armed.is_none() && self.conflict.is_none()
    }

    pub(super) fn party_mut(
        &mut self,
        agent: AgentId,
        slot: AgentId,
    ) -> Option<&mut AgentProgress> {
        if agent == slot {
            return Some(&mut self.primary);
        }
        self.standby
            .as_mut()
            .filter(|s| s.agent == agent)
            .map(|s| &mut s.party)
    }

    /// Returns the next command for the primary or its standby, if any, and marks it as sent.
    pub(super) fn next_command(&mut self, effects: bool, slot: AgentId) -> Option<RightCommand> {
        let primary = &mut self.primary;
        let standby = self.standby.as_mut().filter(|s| s.party.is_awaited())?;
        let order = |agent, right| Some(RightCommand { agent, slot, right });

        // Once the primary has served the slot, the standby is no longer needed.
        let served = primary.has_started()
            || primary.miss.is_some()
            || primary.holds() && !primary.dismissed;
        if served && !standby.party.dismissed {
            standby.party.dismissed = true;
            return order(standby.agent, SlotRight::GiveUp);
        }

        if !effects || served || standby.granted {
            return None;
        }

        // The standby may release only if the primary cannot: either the primary has given up, or
        // it was never sent a prepare message.
        if primary.ended || primary.sent_at.is_none() {
            standby.granted = true;
            return order(standby.agent, SlotRight::Grant);
        }

        // The standby is ready first, so ask the primary to give up its right to release.
        if standby.party.holds() && !primary.dismissed {
            primary.dismissed = true;
            return order(slot, SlotRight::GiveUp);
        }
        None
    }
}
