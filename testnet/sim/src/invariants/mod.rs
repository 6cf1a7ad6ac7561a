//! Invariants that must hold in every run, regardless of faults.
//!
//! Each invariant has its own module. The checks use the simulator's own observations, never a
//! state machine's internal state.

mod acks;
mod budget;
mod denominators;
mod early;
mod twice;

use mesh30k_arrival_core::event::{AggregatedAck, EventId};
use mesh30k_ledger::types::{AgentId, Scope};

/// A ground-truth observation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact<'a> {
    /// A tree node received an event. `children` gives the number of enrolled agents in each
    /// subtree below it.
    Dispatched {
        event: EventId,
        at: Scope,
        children: &'a [(Scope, u32)],
        effects: bool,
    },
    /// An agent released a result. `slot` is the originally enrolled agent, which differs from
    /// `agent` for a standby. `bound_us` is the agent's clock error bound, or `None` if the release
    /// was not timed by that clock.
    Released {
        event: EventId,
        agent: AgentId,
        slot: AgentId,
        error_us: i64,
        bound_us: Option<i64>,
    },
    /// A live cluster lead received an agent's final answer. `after_us` is measured from the target
    /// time.
    Answered {
        event: EventId,
        lead: Scope,
        agent: AgentId,
        after_us: i64,
    },
    /// A summary reached a live coordinator or the orchestrator.
    Delivered {
        parent: Scope,
        fold: &'a AggregatedAck,
    },
    /// A state machine crashed and lost its state.
    Died { at: Scope },
    /// A state machine sent its summary, or the orchestrator published the final one.
    Folded { fold: &'a AggregatedAck },
    /// A cluster lead dispatched a standby.
    Hedged { event: EventId, lead: Scope },
    /// An event with `enrolled` agents is finished, and no more messages are expected.
    Closed { event: EventId, enrolled: u32 },
}

/// A property that must hold throughout a run.
pub(crate) trait Invariant {
    /// Returns the name used in reports.
    fn name(&self) -> &'static str;
    /// Checks one fact and describes the violation, if there is one.
    fn see(&mut self, fact: &Fact<'_>) -> Option<String>;
}

/// Maximum number of violations that are described individually.
const REPORTED_MAX: usize = 20;

/// Checks all invariants over one run.
pub(crate) struct InvariantChecker {
    rules: [Box<dyn Invariant>; 5],
    violations: Vec<String>,
    count: u64,
}

impl std::fmt::Debug for InvariantChecker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch")
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

impl InvariantChecker {
    pub(crate) fn new(hedge_budget_ppm: u64) -> Self {
        let rules: [Box<dyn Invariant>; 5] = [
            Box::new(early::NoEarlyRelease),
            Box::new(twice::NoDuplicateRelease::default()),
            Box::new(acks::Acks::default()),
            Box::new(denominators::Denominators::default()),
            Box::new(budget::Budget::new(hedge_budget_ppm)),
        ];
        Self {
            rules,
            violations: Vec::new(),
            count: 0,
        }
    }

    pub(crate) fn see(&mut self, fact: &Fact<'_>) {
        for rule in &mut self.rules {
            if let Some(what) = rule.see(fact) {
                self.count += 1;
                if self.violations.len() < REPORTED_MAX {
                    self.violations.push(format!("{}: {what}", rule.name()));
                }
            }
        }
    }

    /// Returns the recorded violations, followed by the total count if some were omitted.
    pub(crate) fn into_violations(mut self) -> Vec<String> {
        if self.count > self.violations.len() as u64 {
            self.violations
                .push(format!("{} invariant violations in total", self.count));
        }
        self.violations
    }
}
