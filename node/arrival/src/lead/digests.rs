//! Digest verification. When an event asks for the hash of its input, the cluster lead computes the expected hash and
//! checks each answer against it.

use std::collections::BTreeSet;

use mesh30k_arrival_core::event::{AnswerBody, Event, EventId, HostReply};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_membership_core::conflict::{MAX_STORED_ANSWER_BYTES, Observation, Suspicion};

use crate::answers::GROUPS_MAX;
use crate::context::Context;
use crate::fifo_cache::{EVENTS_MAX, FifoCache};
use crate::question::Question;
use crate::wire::{AnswerGroup, EventAnswers};

/// Expected digests of recent events.
pub(super) struct Digests(FifoCache<EventId, Hash>);

impl Default for Digests {
    fn default() -> Self {
        Self(FifoCache::new(EVENTS_MAX))
    }
}

impl Digests {
    pub(super) fn note(&mut self, event: &Event) {
        if let Some(Question::Digest(digest)) = Question::of(event) {
            self.0.insert_first(event.id, digest);
        }
    }

    /// Filters out wrong answers and returns the rest. Wrong answers are queued for conflict reporting and are not
    /// forwarded up the tree.
    pub(super) fn filter_valid(&self, context: &Context, reply: &HostReply, said: &EventAnswers) -> Vec<AnswerGroup> {
        let Some(&expected) = self.0.get(&said.event) else { return said.groups.clone() };
        let truth = expected.to_string();
        let (right, wrong): (Vec<_>, Vec<_>) = said.groups.iter().cloned().partition(|group| group.answer == truth);
        let agents = &context.topology.roster().agents;
        for group in wrong.into_iter().take(GROUPS_MAX) {
            let slots: BTreeSet<AgentId> = group.slots.into_iter().collect();
            let text = group.answer.escape_default().take(MAX_STORED_ANSWER_BYTES).collect();
            let observation = Observation::Digest { event: said.event, expected, said: text };
            // Blame the agent that actually answered, which may be a standby. Ignore agents of other hosts, because a
            // host may report only for its own.
            for answer in reply.answers.iter().filter(|answer| slots.contains(&answer.slot)) {
                if matches!(answer.body, AnswerBody::Released { event, .. } if event == said.event)
                    && agents.get(&answer.agent).is_some_and(|agent| agent.node == reply.host)
                {
                    context.shared.suspect(Suspicion::new(answer.agent, observation.clone()));
                }
            }
        }
        right
    }
}
