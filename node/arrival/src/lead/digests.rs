//! Answers of which only one can be right, and which a lead knows itself.

use std::collections::BTreeSet;

use mesh30k_core::conflict::{MAX_SAID_BYTES, Observation, Suspicion};
use mesh30k_core::event::{AnswerBody, Event, EventId, HostReply};
use mesh30k_ledger::types::{AgentId, Hash};

use crate::answers::GROUPS_MAX;
use crate::book::{Book, EVENTS_MAX};
use crate::context::Context;
use crate::question::Question;
use crate::wire::{Said, SaidGroup};

/// The digests that the last events asked for.
pub(super) struct Digests(Book<EventId, Hash>);

impl Default for Digests {
    fn default() -> Self {
        Self(Book::new(EVENTS_MAX))
    }
}

impl Digests {
    pub(super) fn note(&mut self, event: &Event) {
        if let Some(Question::Digest(digest)) = Question::of(event) {
            self.0.insert_first(event.id, digest);
        }
    }

    /// The answers that may count. Wrong ones go into suspicions instead, and no further up the tree.
    pub(super) fn sift(&self, context: &Context, reply: &HostReply, said: &Said) -> Vec<SaidGroup> {
        let Some(&expected) = self.0.get(&said.event) else { return said.groups.clone() };
        let truth = expected.to_string();
        let (right, wrong): (Vec<_>, Vec<_>) = said.groups.iter().cloned().partition(|group| group.answer == truth);
        let agents = &context.topology.roster().agents;
        for group in wrong.into_iter().take(GROUPS_MAX) {
            let slots: BTreeSet<AgentId> = group.slots.into_iter().collect();
            let text = group.answer.escape_default().take(MAX_SAID_BYTES).collect();
            let observation = Observation::Digest { event: said.event, expected, said: text };
            // Who gave it may be a standby, and a host speaks for its own agents only.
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
