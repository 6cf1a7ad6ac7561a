//! `/v1/heal`: checks a part of the mesh, repairs it where possible and reports each step.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Scope;
use mesh30k_types::command::OperatorCommand;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The command that an operator signs for `POST /v1/heal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HealCommand {
    pub scope: Scope,
    /// Random value that makes the command unique. Nodes deduplicate commands, so without it a
    /// second command in the same millisecond would be dropped.
    pub nonce: u64,
}

impl OperatorCommand for HealCommand {
    const KIND: &'static str = "heal";
}

/// Returns true if healing `target` may close the circuit breaker of scope `breaker`.
pub fn is_within(breaker: Scope, target: Scope) -> bool {
    match (breaker, target) {
        (_, Scope::Global) => true,
        (Scope::Cluster(cluster), Scope::Sector(sector)) => cluster.sector == sector,
        _ => breaker == target,
    }
}

/// Response of `POST /v1/heal` and `GET /v1/heal/{scope}`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HealReport {
    pub steps: Vec<HealStep>,
    /// Circuit breakers that passed their probe and can be closed. Closing one needs a separate
    /// signed command, so its step is reported as `planned`.
    pub closable: Vec<Scope>,
    /// Number of hosts and quarantined agents left unchecked because of the per-run limit.
    pub unchecked: usize,
}

/// One check or repair.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema, BorshSerialize, BorshDeserialize)]
pub struct HealStep {
    pub action: HealAction,
    /// A scope, or `node:N`.
    pub subject: String,
    pub outcome: HealOutcome,
    pub detail: String,
}

/// The kind of check or repair.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    BorshSerialize,
    BorshDeserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum HealAction {
    /// Probe a host.
    Probe,
    /// Verify an agent's checkpoint (state and log).
    Checkpoint,
    /// Restart an agent's program.
    Restart,
    /// Replace a sector's coordinator.
    Replace,
    /// Reassign a cluster to a healthy cluster lead.
    Move,
    /// Reload a quarantined agent's context.
    Sync,
    /// Reset a circuit breaker.
    Reset,
}

/// The result of a step.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    BorshSerialize,
    BorshDeserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum HealOutcome {
    /// No repair was needed.
    Healthy,
    Planned,
    Repaired,
    /// Left unchanged because an operator set this state deliberately.
    Skipped,
    /// Needs manual intervention.
    Failed,
}

impl HealStep {
    /// Creates a step.
    pub fn new(
        action: HealAction,
        subject: impl fmt::Display,
        outcome: HealOutcome,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            action,
            subject: subject.to_string(),
            outcome,
            detail: detail.into(),
        }
    }
}

impl HealReport {
    /// Returns the number of steps with the given outcome.
    pub fn count(&self, outcome: HealOutcome) -> usize {
        self.steps
            .iter()
            .filter(|step| step.outcome == outcome)
            .count()
    }
}

impl fmt::Display for HealReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        use HealOutcome::{Failed, Healthy, Planned, Repaired, Skipped};
        let all = [
            (Healthy, "healthy"),
            (Planned, "planned"),
            (Repaired, "repaired"),
            (Skipped, "skipped"),
            (Failed, "failed"),
        ];
        let some = all
            .into_iter()
            .filter(|(outcome, _)| self.count(*outcome) > 0);
        out.write_str(
            &Vec::from_iter(some.map(|(outcome, word)| format!("{} {word}", self.count(outcome))))
                .join(", "),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healing_sector_closes_only_breakers_inside_it() {
        let closes =
            |breaker: &str| is_within(breaker.parse().unwrap(), "sector:1".parse().unwrap());
        assert_eq!(["cluster:1-2", "sector:1"].map(closes), [true; 2]);
        assert_eq!(
            ["cluster:2-1", "sector:2", "global"].map(closes),
            [false; 3]
        );
    }
}
