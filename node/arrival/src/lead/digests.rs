//! Digest verification. When an event asks for the hash of its input, the cluster lead computes the
//! expected hash and checks each answer against it.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::{AgentAnswer, Event, EventId};
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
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

    /// Filters out wrong answers and returns the rest. Wrong answers are queued for conflict
    /// reporting and are not forwarded up the tree. `releases` are the releases that `host` has
    /// reported for the event.
    pub(super) fn filter_valid(
        &self,
        context: &Context,
        host: NodeId,
        releases: &[&AgentAnswer],
        answers: &EventAnswers,
    ) -> Vec<AnswerGroup> {
        let Some(&expected) = self.0.get(&answers.event) else {
            return answers.groups.clone();
        };

        let truth = expected.to_string();
        let (right, wrong): (Vec<_>, Vec<_>) = answers
            .groups
            .iter()
            .cloned()
            .partition(|group| group.answer == truth);

        // Blame the agent that actually answered, which may be a standby. Ignore agents of other
        // hosts, because a host may report only for its own.
        let agents = &context.topology.roster().agents;
        let mut unblamed: BTreeMap<AgentId, BTreeSet<AgentId>> = BTreeMap::new();
        for release in releases {
            if agents
                .get(&release.agent)
                .is_some_and(|agent| agent.node == host)
            {
                unblamed
                    .entry(release.slot)
                    .or_default()
                    .insert(release.agent);
            }
        }

        for group in wrong.into_iter().take(GROUPS_MAX) {
            let text = group
                .answer
                .escape_default()
                .take(MAX_STORED_ANSWER_BYTES)
                .collect();
            let observation = Observation::Digest {
                event: answers.event,
                expected,
                said: text,
            };
            for agent in group
                .slots
                .iter()
                .filter_map(|slot| unblamed.remove(slot))
                .flatten()
            {
                context
                    .shared
                    .suspect(Suspicion::new(agent, observation.clone()));
            }
        }

        right
    }
}
