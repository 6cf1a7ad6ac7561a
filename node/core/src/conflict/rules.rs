//! A conflict, and the rules that decide it.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ContextPoll, Observation, SignedTestimony, Verdict};

/// What somebody saw of an agent, and what the coordinator found when it looked for itself.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Conflict {
    /// When it was examined.
    pub at: TimeMs,
    pub agent: AgentId,
    pub reporter: NodeId,
    pub observation: Observation,
    pub finding: Finding,
}

/// What a coordinator found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConflictFinding")]
pub enum Finding {
    /// The host gave no signed answer, or the task could not be run again.
    Nothing,
    /// The reporter is the agent's own host.
    Admitted,
    /// It asked the agent.
    Asked(SignedTestimony),
    /// It asked the agent, and counted the sector's hosts.
    Polled { answer: SignedTestimony, poll: ContextPoll },
    /// It ran the task, which gave the output of this hash.
    Ran(Hash),
}

/// By what a conflict is decided without a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ConflictRule")]
pub enum Rule {
    /// A host is believed where it speaks against its own agent.
    Provenance,
    /// The context is right that most hosts have, if the coordinator's ledger gives the same.
    Majority,
    /// An answer is newer than its question, whatever its stamp says.
    Causality,
    /// The question was put, or the task was run, again.
    RepeatedRun,
    /// The context was loaded anew and is right now.
    Reload,
}

impl Conflict {
    /// What the rules say; nothing where a person must decide.
    #[must_use]
    pub fn ruling(&self) -> Option<(Verdict, Rule)> {
        let (holds, rule) = match (&self.observation, &self.finding) {
            (Observation::Failure { .. }, Finding::Admitted) => (true, Rule::Provenance),
            (Observation::Digest { .. } | Observation::Probe { .. }, Finding::Asked(answer)) => {
                (answer.testimony.is_wrong(), Rule::RepeatedRun)
            }
            (Observation::Paradox { .. }, Finding::Asked(answer)) => (answer.testimony.is_paradox(), Rule::Causality),
            (Observation::Context { expected, .. }, Finding::Polled { answer, poll }) if poll.is_won() => {
                (answer.testimony.context != *expected, Rule::Majority)
            }
            (Observation::Repeat { receipt, .. }, Finding::Ran(output)) => {
                (receipt.report.output != *output, Rule::RepeatedRun)
            }
            // Where the receipt is true, only two nodes know which bytes came with it.
            (Observation::Output { receipt, .. }, Finding::Ran(output)) if receipt.report.output != *output => {
                (true, Rule::RepeatedRun)
            }
            _ => return None,
        };
        Some((if holds { Verdict::Upheld } else { Verdict::Dismissed }, rule))
    }

    /// Of several, the operator is told of the gravest.
    #[must_use]
    pub fn gravity(&self) -> impl Ord + use<> {
        (!matches!(self.ruling(), Some((Verdict::Dismissed, _))), self.observation.priority())
    }

    /// Whether the rules quarantine its agent.
    #[must_use]
    pub fn convicts(&self) -> bool {
        self.observation.warrants_quarantine() && matches!(self.ruling(), Some((Verdict::Upheld, _)))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Provenance => "its host's own word",
            Self::Majority => "the majority of hosts",
            Self::Causality => "the order of cause and effect",
            Self::RepeatedRun => "a repeated run",
            Self::Reload => "a reload of its context",
        })
    }
}
