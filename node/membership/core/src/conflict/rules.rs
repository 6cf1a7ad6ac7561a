//! Conflicts and the automatic rules that decide them.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConflictDecision, ContextPoll, Observation, SignedChallengeResponse};

/// A reported observation about an agent, with the result of the coordinator's own check.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Conflict {
    /// Time at which the coordinator checked the report.
    pub at: TimeMs,
    pub agent: AgentId,
    pub reporter: NodeId,
    pub observation: Observation,
    pub finding: Finding,
}

/// The result of a coordinator's check of a report.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConflictFinding")]
pub enum Finding {
    /// The host gave no signed answer, the task could not be re-executed, or the report is an
    /// opinion.
    Nothing,
    /// The reporter is the agent's own host.
    Admitted,
    /// The coordinator challenged the agent and received this signed response.
    Asked(SignedChallengeResponse),
    /// The coordinator challenged the agent and counted the sector's hosts that report the expected
    /// context hash.
    Polled {
        answer: SignedChallengeResponse,
        poll: ContextPoll,
    },
    /// The coordinator re-executed the task and obtained an output with this hash.
    Ran(Hash),
    /// The reporter is an operator of a private mesh.
    ByOperator,
}

/// The rule that decided a conflict automatically.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConflictRule")]
pub enum Rule {
    /// A host's report against its own agent is trusted.
    Provenance,
    /// The majority's context hash is taken as correct, provided that it matches the coordinator's
    /// own.
    Majority,
    /// The coordinator repeated the request or re-executed the task.
    RepeatedRun,
    /// The agent reloaded its context, which is now correct.
    Reload,
    /// An operator has checked the model on questions with known answers.
    ModelCheck,
    /// An opinion that leaves nothing to decide is only logged.
    Opinion,
}

impl Conflict {
    /// Returns the decision of the automatic rules, or `None` if an operator must decide.
    pub fn ruling(&self) -> Option<(ConflictDecision, Rule)> {
        let (is_upheld, rule) = match (&self.observation, &self.finding) {
            (Observation::Failure { .. }, Finding::Admitted) => (true, Rule::Provenance),
            (Observation::Stated { .. } | Observation::Outvoted { .. }, _) => (true, Rule::Opinion),
            (
                Observation::WorseScore { .. } | Observation::NoAnswers { .. },
                Finding::ByOperator,
            ) => (true, Rule::ModelCheck),
            (Observation::Digest { .. }, Finding::Asked(answer)) => {
                (answer.response.is_wrong(), Rule::RepeatedRun)
            }
            (Observation::Context { expected, .. }, Finding::Polled { answer, poll })
                if poll.is_won() =>
            {
                (answer.response.context != *expected, Rule::Majority)
            }
            (Observation::Repeat { receipt, .. }, Finding::Ran(output)) => {
                (receipt.report.output != *output, Rule::RepeatedRun)
            }
            // If the receipt is correct, no rule can decide. Only the sender and the receiver know
            // which output was delivered.
            (Observation::Output { receipt, .. }, Finding::Ran(output))
                if receipt.report.output != *output =>
            {
                (true, Rule::RepeatedRun)
            }
            _ => return None,
        };

        let decision = if is_upheld {
            ConflictDecision::Upheld
        } else {
            ConflictDecision::Dismissed
        };
        Some((decision, rule))
    }

    /// Returns a sort key for severity. Of several conflicts, the most severe is reported to the
    /// operator.
    pub fn severity(&self) -> impl Ord + use<> {
        (
            !matches!(self.ruling(), Some((ConflictDecision::Dismissed, _))),
            self.observation.priority(),
        )
    }

    /// Returns `true` if the automatic rules quarantine the agent.
    pub fn convicts(&self) -> bool {
        self.observation.warrants_quarantine()
            && matches!(self.ruling(), Some((ConflictDecision::Upheld, _)))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Provenance => "its host's own report",
            Self::Majority => "the majority of hosts",
            Self::RepeatedRun => "a repeated run",
            Self::Reload => "a reload of its context",
            Self::ModelCheck => "an operator's check of the model",
            Self::Opinion => "the rule that an opinion quarantines nobody",
        })
    }
}
