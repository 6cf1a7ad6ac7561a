//! Evidence against validators, as the ledger's node keeps it and the API lists it.

use mesh30k_ledger::types::{Height, NodeId, TimeMs, TxId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A piece of evidence held by this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceRow {
    pub height: Height,
    pub kind: EvidenceKind,
    /// The offending validator. Absent if the evidence does not name a single validator.
    pub offender: Option<NodeId>,
    /// The time at which this node first saw the evidence, in Unix ms.
    pub seen_at: TimeMs,
    /// The processing state.
    pub state: EvidenceState,
    /// Number of submission attempts since this node started.
    pub tries: u32,
    /// The canonical encoding in hex, for independent verification.
    pub evidence_hex: String,
}

/// The kind of misbehaviour that a piece of evidence shows.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum EvidenceKind {
    /// A validator signed two different votes at one height.
    DoubleVote,
    /// A proposer signed two different headers at one height in one term.
    DoubleHeader,
    /// A validator voted for a result that differs from this node's execution.
    RefutedVote,
    /// A certified result differs from this node's execution.
    RefutedCertificate,
    /// Two conflicting certificates exist at one height.
    ConflictingFinals,
    /// The vote is split, and no result can reach a quorum.
    NoQuorum,
    /// A majority of the other validators complained about a validator, which suspends it from
    /// leadership.
    Complaints,
    /// Validators voted for different blocks by one proposer at one height.
    SplitOrder,
}

/// The processing state of a piece of evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EvidenceState {
    /// The evidence is waiting to be submitted to the ledger.
    Waiting,
    /// The offender was punished. The value is the id of the punishing transaction.
    Punished(TxId),
    /// Submission failed too many times. The node tries again after a restart.
    GivenUp,
    /// The ledger cannot act on this kind of evidence, so operators must review it.
    ForOperators,
}
