//! Invariant: a summary counts every agent in its subtree that was enrolled at dispatch.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::Scope;

use super::{Fact, Invariant};

#[derive(Default)]
pub(super) struct Denominators {
    /// Maps each event to the number of enrolled agents per subtree, and to the total in the
    /// orchestrator's summary.
    events: BTreeMap<EventId, (BTreeMap<Scope, u32>, Option<u32>)>,
}

impl Invariant for Denominators {
    fn name(&self) -> &'static str {
        "summaries count all enrolled agents"
    }

    fn see(&mut self, fact: &Fact<'_>) -> Option<String> {
        match *fact {
            Fact::Dispatched {
                event,
                at,
                children,
                ..
            } => {
                let (below, _) = self.events.entry(event).or_default();
                below.insert(at, children.iter().map(|(_, agents)| agents).sum());
                None
            }
            Fact::Folded { fold } => {
                let (below, published) = self.events.get_mut(&fold.event)?;
                let enrolled = fold.tally.sum(|c| c.enrolled);
                if fold.from == Scope::Global {
                    *published = Some(enrolled);
                }

                let states = fold.tally.sum(|c| c.released)
                    + fold.tally.sum(|c| c.conflict)
                    + fold.tally.sum(|c| c.transit);
                if states != enrolled {
                    return Some(format!(
                        "{:?} reports {enrolled} enrolled agents, but its states sum to {states}",
                        fold.from
                    ));
                }

                let meant = *below.get(&fold.from)?;
                (enrolled < meant).then(|| {
                    format!(
                        "{:?} counts only {enrolled} of {meant} enrolled agents",
                        fold.from
                    )
                })
            }
            Fact::Closed { event, enrolled } => match self.events.remove(&event)? {
                (_, None) => Some(format!("no summary was published for {event}")),
                (_, Some(counted)) if counted < enrolled => Some(format!(
                    "{event} enrolled {enrolled} agents, but its summary counts {counted}"
                )),
                _ => None,
            },
            _ => None,
        }
    }
}
