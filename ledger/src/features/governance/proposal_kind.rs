//! The changes that a proposal can make.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ElectedRole;
use crate::keys::PublicKey;
use crate::parameters::{Parameter, Parameters};
use crate::types::{AccountId, CarbonMass, NodeId};

/// Maximum number of parameter changes per proposal.
pub const MAX_CHANGES: usize = 16;
/// Maximum length of a title, in bytes.
pub const MAX_TITLE_BYTES: usize = 200;

/// The change that a proposal makes. New variants must be appended to keep the encoding stable.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProposalKind {
    /// Sets 1 to [`MAX_CHANGES`] distinct parameters.
    Parameter(Vec<ParameterChange>),
    /// Appoints an account to a role, or removes it.
    Role(RoleChange),
    /// Imports carbon credits from an external carbon registry.
    CreditImport(CreditImport),
    /// Adds or removes a validator. Requires a two-thirds majority.
    Seat(SeatChange),
}

/// Adds a node to the validator set, or removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SeatChange {
    pub node: NodeId,
    /// The key with which the node will sign headers and votes. `None` removes the validator.
    pub key: Option<PublicKey>,
}

/// Appoints an account to a role, or removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RoleChange {
    pub role: ElectedRole,
    pub account: AccountId,
    /// `true` starts a new 90-day term. `false` ends the current term.
    pub appointed: bool,
}

/// An import of carbon credits. An external carbon registry has retired them, so they can be reissued on this ledger.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CreditImport {
    /// The recipient.
    pub to: AccountId,
    /// Amount in micrograms of CO2e, 1 to [`crate::features::carbon::credits::MAX_SAVING_UG`].
    pub amount_ug: u64,
    /// Name of the external carbon registry and the credits' serial numbers, 1 to [`MAX_TITLE_BYTES`] bytes.
    pub source: String,
}

/// One parameter's new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ParameterChange {
    pub parameter: Parameter,
    /// The new value. Must be within the parameter's bounds.
    pub value: u64,
}

impl ProposalKind {
    /// Describes the proposal, one line per change. Shows the current parameter values too if `in_force` is given.
    #[must_use]
    pub fn sentences(&self, in_force: Option<&Parameters>) -> Vec<String> {
        match self {
            Self::Parameter(changes) => changes
                .iter()
                .map(|change| match in_force {
                    Some(now) => format!("{}: {} -> {}", change.parameter, now.get(change.parameter), change.value),
                    None => format!("{} = {}", change.parameter, change.value),
                })
                .collect(),
            Self::Role(change) if change.appointed => {
                vec![format!("{} becomes {}", change.account, change.role)]
            }
            Self::Role(change) => vec![format!("{} is no longer {}", change.account, change.role)],
            Self::CreditImport(import) => {
                vec![format!(
                    "{} of carbon credits to {}, from {}",
                    CarbonMass(import.amount_ug),
                    import.to,
                    import.source
                )]
            }
            Self::Seat(SeatChange { node, key: Some(key) }) => {
                vec![format!("node {node} becomes a validator, with key {key}")]
            }
            Self::Seat(SeatChange { node, key: None }) => vec![format!("node {node} is no longer a validator")],
        }
    }
}
