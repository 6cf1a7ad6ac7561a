//! Invariant: a live cluster lead, coordinator or orchestrator loses no acknowledgement.
//!
//! A cluster lead's last summary must include every answer that arrived in time. The summary of a
//! coordinator or the orchestrator must include every result from its children.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::{AggregatedAck, EventId};
use mesh30k_ledger::types::{AgentId, Scope};

use super::{Fact, Invariant};

/// Deadline for answers, measured from the target time. The cluster lead's last summary may omit
/// later answers.
const IN_TIME_US: i64 = 3_000_000;

#[derive(Default)]
struct Known {
    /// Maps each cluster lead to the agents whose answers arrived in time.
    answered: BTreeMap<Scope, BTreeSet<AgentId>>,
    /// Maps each cluster lead to the number of results in its latest summary.
    reported: BTreeMap<Scope, u32>,
    /// Maps each parent and child to the number of results in the child's latest summary.
    below: BTreeMap<Scope, BTreeMap<Scope, u32>>,
}

#[derive(Default)]
pub(super) struct Acks {
    events: BTreeMap<EventId, Known>,
}

impl Invariant for Acks {
    fn name(&self) -> &'static str {
        "no ack lost at a live parent"
    }

    fn see(&mut self, fact: &Fact<'_>) -> Option<String> {
        match *fact {
            Fact::Answered {
                event,
                lead,
                agent,
                after_us,
            } if after_us <= IN_TIME_US => {
                self.events
                    .entry(event)
                    .or_default()
                    .answered
                    .entry(lead)
                    .or_default()
                    .insert(agent);
            }
            Fact::Delivered { parent, fold } => {
                let below = self
                    .events
                    .entry(fold.event)
                    .or_default()
                    .below
                    .entry(parent)
                    .or_default();

                // Keep the maximum, because a node's replacement after a crash may report fewer
                // results.
                let reported = below.entry(fold.from).or_default();
                *reported = results(fold).max(*reported);
            }
            Fact::Died { at } => {
                for known in self.events.values_mut() {
                    known.below.remove(&at);
                }
            }
            Fact::Folded { fold } => return self.check_fold(fold),
            Fact::Closed { event, .. } => {
                return self
                    .events
                    .remove(&event)
                    .and_then(|known| lost(event, &known));
            }
            _ => {}
        }
        None
    }
}

impl Acks {
    fn check_fold(&mut self, fold: &AggregatedAck) -> Option<String> {
        let known = self.events.entry(fold.event).or_default();
        let reported = results(fold);
        if matches!(fold.from, Scope::Cluster(_)) {
            known.reported.insert(fold.from, reported);
            return None;
        }
        let heard: u32 = known
            .below
            .get(&fold.from)
            .map_or(0, |children| children.values().sum());
        (reported != heard).then(|| {
            format!(
                "{:?} reports {reported} results but received {heard}",
                fold.from
            )
        })
    }
}

fn lost(event: EventId, known: &Known) -> Option<String> {
    for (lead, agents) in &known.answered {
        let reported = known.reported.get(lead).copied().unwrap_or(0);
        let answered = agents.len() as u32;
        if reported < answered {
            return Some(format!(
                "{lead:?} received {answered} answers for {event} but reported {reported}"
            ));
        }
    }
    None
}

fn results(fold: &AggregatedAck) -> u32 {
    fold.tally.sum(|c| c.released) + fold.tally.sum(|c| c.conflict)
}
