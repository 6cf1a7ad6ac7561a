//! `/v1/heal`: what was found in a part of the mesh, and what was done about it.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_core::order::Order;
use mesh30k_ledger::types::Scope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What an operator signs for `POST /v1/heal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HealOrder {
    pub scope: Scope,
    /// Random: each order is obeyed once, and two of one millisecond are two.
    pub nonce: u64,
}

impl Order for HealOrder {
    const KIND: &'static str = "heal";
}

/// Whether healing `target` may close this breaker.
#[must_use]
pub fn is_within(breaker: Scope, target: Scope) -> bool {
    match (breaker, target) {
        (_, Scope::Global) => true,
        (Scope::Cluster(cluster), Scope::Sector(sector)) => cluster.sector == sector,
        _ => breaker == target,
    }
}

/// Answer to `POST /v1/heal` and `GET /v1/heal/{scope}`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HealReport {
    pub steps: Vec<HealStep>,
    /// Breakers whose probe held. Closing each takes an order of its own, so their steps are `planned`.
    pub closable: Vec<Scope>,
    /// Hosts and quarantined agents beyond what one run asks.
    pub unasked: usize,
}

/// One thing that was looked at.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HealStep {
    pub action: HealAction,
    /// A scope, or `node:N`.
    pub subject: String,
    pub outcome: HealOutcome,
    pub detail: String,
}

/// What a step is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum HealAction {
    /// A host.
    Probe,
    /// An agent's state and log.
    Checkpoint,
    /// An agent's program.
    Restart,
    /// A sector's coordinator.
    Replace,
    /// A cluster, to a lead that lives.
    Move,
    /// A quarantined agent's context.
    Sync,
    /// A breaker.
    Reset,
}

/// What came of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum HealOutcome {
    /// There was nothing to do.
    Well,
    Planned,
    Mended,
    /// A person wants it as it is.
    Skipped,
    /// It needs a person.
    Failed,
}

impl HealStep {
    /// A step of these parts.
    #[must_use]
    pub fn new(
        action: HealAction,
        subject: impl fmt::Display,
        outcome: HealOutcome,
        detail: impl Into<String>,
    ) -> Self {
        Self { action, subject: subject.to_string(), outcome, detail: detail.into() }
    }
}

impl HealReport {
    /// Steps with this outcome.
    #[must_use]
    pub fn count(&self, outcome: HealOutcome) -> usize {
        self.steps.iter().filter(|step| step.outcome == outcome).count()
    }
}

impl fmt::Display for HealReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        use HealOutcome::{Failed, Mended, Planned, Skipped, Well};
        let all = [(Well, "well"), (Planned, "planned"), (Mended, "mended"), (Skipped, "skipped"), (Failed, "failed")];
        let some = all.into_iter().filter(|(outcome, _)| self.count(*outcome) > 0);
        out.write_str(&Vec::from_iter(some.map(|(outcome, word)| format!("{} {word}", self.count(outcome)))).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healing_a_sector_closes_nothing_beside_or_above_it() {
        let closes = |breaker: &str| is_within(breaker.parse().unwrap(), "sector:1".parse().unwrap());
        assert_eq!(["cluster:1-2", "sector:1"].map(closes), [true; 2]);
        assert_eq!(["cluster:2-1", "sector:2", "global"].map(closes), [false; 3]);
    }
}
