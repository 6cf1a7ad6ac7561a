//! `/v1/validators`: the validator set.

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
}

/// One validator.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ValidatorRow {
    pub node: NodeId,
    /// Account that receives the validator's share of the fees.
    pub account: AccountId,
    /// Public key that verifies the validator's votes.
    pub validator_key: PublicKey,
    /// Amount that the account has bonded as validator stake.
    pub bonded_uftns: Uftns,
    /// End of the validator's term, after which it serves until a successor is seated. Absent in a private mesh.
    pub term_ends: Option<TimeMs>,
}
