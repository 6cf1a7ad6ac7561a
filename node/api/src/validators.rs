//! `/v1/validators`: the validator set.

use mesh30k_ledger::features::validators::MAX_SEATS;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AccountId, Epoch, NodeId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/validators`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ValidatorsAnswer {
    /// Sequence number of the validator set.
    pub epoch: Epoch,
    /// Number of votes required to finalise a block.
    pub quorum: usize,
    /// Validators, sorted by node id.
    pub validators: Vec<ValidatorRow>,
    /// The next validator set, if a change is in progress. It takes effect two blocks from now.
    pub next: Option<Vec<NodeId>>,
    /// The approved nodes that wait for a seat. A validator is listed if it is approved with a new
    /// key.
    pub candidates: Vec<CandidateRow>,
    /// The validators that leave as soon as the chain can go on without them.
    pub leaving: Vec<NodeId>,
    /// Whether a readiness check is collecting answers.
    pub is_checking: bool,
    /// The validators and candidates that have not answered the latest readiness check.
    pub absent: Vec<NodeId>,
}

/// A node that is approved as a validator.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CandidateRow {
    pub node: NodeId,
    pub account: AccountId,
    /// The approved validator key.
    pub validator_key: PublicKey,
    /// End of the approval. Each readiness check that the node answers postpones it.
    pub expires: TimeMs,
    /// Whether it takes a seat only from a validator that is dead or leaves.
    #[serde(default)]
    pub is_standby: bool,
}

impl ValidatorsAnswer {
    /// Returns whether the node is in the current or the next validator set.
    pub fn is_seated(&self, node: NodeId) -> bool {
        self.is_current(node) || self.next.as_ref().is_some_and(|next| next.contains(&node))
    }

    /// Returns whether the node is a validator that will be neither a validator nor a candidate.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        let is_unseated =
            self.is_current(node) && self.next.as_ref().is_some_and(|next| !next.contains(&node));
        self.leaving.contains(&node) || (is_unseated && self.candidate(node).is_none())
    }

    /// Looks up a candidate.
    pub fn candidate(&self, node: NodeId) -> Option<&CandidateRow> {
        self.candidates.iter().find(|row| row.node == node)
    }

    /// Says in one sentence whether the node has a seat, and what a pending change waits for.
    pub fn describe(&self, node: NodeId) -> String {
        let state = match self.candidate(node) {
            Some(row) if self.is_current(node) => format!(
                "is a validator, and is approved with key {} until {}; it must run with that key",
                row.validator_key, row.expires
            ),
            Some(row) if !self.is_checking && self.absent.contains(&node) => format!(
                "is approved, but was not up and in sync; its approval expires at {} unless it is \
                 running and reachable by then",
                row.expires
            ),
            Some(row) if row.is_standby => {
                "stands by to replace a validator that is dead or leaves".to_owned()
            }
            Some(_) => format!("is approved and waits for a seat: {}", self.obstacle()),
            None if self.leaving.contains(&node) => {
                format!("is still a validator, and is leaving: {}", self.obstacle())
            }
            None if self.is_leaving(node) => "is a validator for one more block".to_owned(),
            None if self.is_current(node) => "is a validator".to_owned(),
            None if self.is_seated(node) => "is a validator from the block after next".to_owned(),
            None => "is neither a validator nor a candidate".to_owned(),
        };
        format!("node {node} {state}")
    }

    fn is_current(&self, node: NodeId) -> bool {
        self.validators.iter().any(|row| row.node == node)
    }

    fn obstacle(&self) -> String {
        let absent: Vec<String> = self
            .absent
            .iter()
            .map(|node| format!("node {node}"))
            .collect();
        if self.is_checking {
            "the ledger is checking which nodes are up".to_owned()
        } else if !absent.is_empty() {
            format!(
                "the change is not safe without {}, which did not answer",
                absent.join(" and ")
            )
        } else if self.validators.len() >= MAX_SEATS {
            format!("all {MAX_SEATS} seats are taken")
        } else {
            "it needs one more candidate, because two validators would stop if either did"
                .to_owned()
        }
    }
}

/// One validator.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ValidatorRow {
    pub node: NodeId,
    /// Account that receives the validator's share of the fees.
    pub account: AccountId,
    /// Public key that verifies the validator's votes.
    pub validator_key: PublicKey,
    /// The multiaddresses at which the validator accepts connections. Each ends in its peer id.
    pub addresses: Vec<String>,
    /// Amount that the account has bonded as validator stake.
    pub bonded_uftns: Uftns,
    /// End of the validator's term, after which it serves until a successor is seated. Absent in a
    /// private mesh.
    pub term_ends: Option<TimeMs>,
    /// Number of consecutive blocks, up to the last, for which the queried node has seen no vote of
    /// this validator. The count restarts with the node and with each epoch. A node that is not a
    /// validator sees only the votes that made the quorum.
    #[serde(default)]
    pub missed_blocks: u64,
}
