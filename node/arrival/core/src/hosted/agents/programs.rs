//! The slots of attached agents in actions. No timer advances such a slot; only observed
//! [`Progress`] does.

use mesh30k_ledger::types::{AgentId, Capabilities, ClusterId};
use mesh30k_types::time::LocalTimeUs;
use tracing::debug;

use super::super::due::SlotKey;
use super::super::environment::Environment;
use super::super::subscribers::Progress;
use super::slots::{MAX_SLOTS, Slot};
use super::{HostedAgent, HostedAgents, bump};
use crate::event::{AgentSlot, AnswerBody, EventId, Strategy};

impl HostedAgent {
    /// Returns whether an external program does this agent's work.
    pub const fn is_attached(&self) -> bool {
        self.capabilities & Capabilities::ATTACHED.0 != 0
    }
}

impl<H: Environment> HostedAgents<H> {
    /// Applies a step of an attached agent. Has no effect unless the agent
    /// [has a slot](Self::has_program_slot).
    pub fn on_progress(&mut self, now_us: i64, event: EventId, agent: AgentId, progress: Progress) {
        if !self.has_program_slot(event, agent) {
            return;
        }
        let key = SlotKey {
            event,
            agent,
            slot: agent,
        };
        match progress {
            Progress::Received => self.send(now_us, key, AnswerBody::Received { event }),
            Progress::Ready { .. } => _ = self.on_ready(now_us, key),
            Progress::Started(at) => _ = self.on_started(now_us, key, LocalTimeUs(at.0)),
            Progress::Finished => self.send(now_us, key, AnswerBody::Finished { event }),
            Progress::Missed(miss) => self.send(now_us, key, AnswerBody::Missed { event, miss }),
        }
    }

    /// Returns whether a cluster lead has asked this attached agent to take part in the action.
    pub fn has_program_slot(&self, event: EventId, agent: AgentId) -> bool {
        self.slots
            .get(&SlotKey {
                event,
                agent,
                slot: agent,
            })
            .is_some_and(Slot::is_program)
    }

    /// Returns whether only a program's reports may advance the slot.
    pub(super) fn is_for_program(&self, key: SlotKey) -> bool {
        self.staged
            .get(&key.event)
            .is_some_and(|staged| staged.is_action)
            && self
                .agents
                .get(&key.agent)
                .is_some_and(|hosted| hosted.spec.is_attached())
    }

    /// Opens a slot for the signed target time, whatever the cluster lead sent. A repeated prepare
    /// message gets the earlier answers again, because it may come from a new cluster lead.
    pub(super) fn prepare_program(&mut self, now_us: i64, key: SlotKey, cluster: ClusterId) {
        if key.stands_by() {
            return;
        }
        let Some(staged) = self.staged.get(&key.event) else {
            return;
        };

        if let Some(slot) = self.slots.get_mut(&key) {
            slot.cluster = cluster;
            let answers = slot.program_answers.as_mut().map(std::mem::take);
            for body in answers.unwrap_or_default() {
                self.send(now_us, key, body);
            }
            return;
        }

        if self.slots.len() >= MAX_SLOTS {
            let _span = key.event.span().entered();
            debug!(agent = %key.agent, limit = MAX_SLOTS, "prepare message dropped: too many slots");
            // Send no miss: the prepare message is repeated, so the agent may still act.
            return bump(&mut self.counters.overflow);
        }

        let now = LocalTimeUs(self.clock.mesh_at(now_us).0);
        let machine = AgentSlot::receive(Strategy::Hold, false, LocalTimeUs(staged.target.0), now);
        let slot = Slot {
            program_answers: Some(Vec::new()),
            ..Slot::new(machine, cluster, now_us)
        };
        self.slots.insert(key, slot);
    }
}
