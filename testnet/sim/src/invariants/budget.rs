//! Invariant: the number of standbys stays within the hedge budget.
//!
//! The budget is a token bucket per cluster lead. Each event adds tokens, and the bucket holds at
//! most the tokens of four events.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::Scope;

use super::{Fact, Invariant};

/// Bucket capacity, as a multiple of the tokens that one event adds.
const SAVED_EVENTS: u64 = 4;
const PPM: u64 = 1_000_000;

/// One cluster lead's budget, in millionths of a standby.
#[derive(Default)]
struct Account {
    earned: u64,
    most: u64,
    spent: u64,
    /// Maps each open event to the budget spent on its standbys.
    events: BTreeMap<EventId, u64>,
}

pub(super) struct Budget {
    ppm: u64,
    leads: BTreeMap<Scope, Account>,
}

impl Budget {
    pub(super) const fn new(ppm: u64) -> Self {
        Self {
            ppm,
            leads: BTreeMap::new(),
        }
    }
}

impl Invariant for Budget {
    fn name(&self) -> &'static str {
        "hedge budget not exceeded"
    }

    fn see(&mut self, fact: &Fact<'_>) -> Option<String> {
        match *fact {
            Fact::Dispatched { children, .. } => {
                for (lead, agents) in children
                    .iter()
                    .filter(|(child, _)| matches!(child, Scope::Cluster(_)))
                {
                    let account = self.leads.entry(*lead).or_default();
                    let share = u64::from(*agents) * self.ppm;
                    account.earned += share;

                    // Round a non-zero capacity up to one standby, so that a small cluster can
                    // still hedge occasionally.
                    let most = if share == 0 {
                        0
                    } else {
                        (share * SAVED_EVENTS).max(PPM)
                    };
                    account.most = account.most.max(most);
                }
                None
            }
            Fact::Hedged { event, lead } => {
                let account = self.leads.entry(lead).or_default();
                account.spent += PPM;
                let of_event = account.events.entry(event).or_default();
                *of_event += PPM;

                let over =
                    *of_event > account.most || account.spent > account.earned + account.most;
                if !over {
                    return None;
                }

                let now = *of_event / PPM;
                let all = account.spent / PPM;
                Some(format!(
                    "{lead:?} sent {now} standbys for {event}, {all} in total"
                ))
            }
            Fact::Closed { event, .. } => {
                for account in self.leads.values_mut() {
                    account.events.remove(&event);
                }
                None
            }
            _ => None,
        }
    }
}
