//! What proposals change.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Office;
use crate::keys::PublicKey;
use crate::parameters::{Parameter, Parameters};
use crate::types::{AccountId, CarbonMass, NodeId};

/// Parameters changed by one proposal, at most.
pub const MAX_CHANGES: usize = 16;
/// Bytes of a title, at most.
pub const MAX_TITLE_BYTES: usize = 200;

/// Kinds of proposals; variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProposalKind {
    /// Sets parameters: 1 to [`MAX_CHANGES`], each once.
    Parameter(Vec<ParameterChange>),
    /// Begins a term in an office, or ends it.
    Office(OfficeChange),
    /// Imports carbon credits from a registry outside.
    CreditImport(CreditImport),
    /// Gives a seat among the validators, or takes it; needs two thirds of yes.
    Seat(SeatChange),
}

/// Who is to validate, or no longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SeatChange {
    pub node: NodeId,
    /// The key its headers and votes are signed with from then on; `None` takes the seat.
    pub key: Option<PublicKey>,
}

/// Who is to hold an office, or no longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OfficeChange {
    pub office: Office,
    pub account: AccountId,
    /// A new term of 90 days; otherwise the present one ends.
    pub appointed: bool,
}

/// Credits that another registry has retired in favour of this ledger.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CreditImport {
    /// Who receives them.
    pub to: AccountId,
    /// Micrograms of CO2e, 1 to [`crate::features::carbon::credits::MAX_SAVING_UG`].
    pub amount_ug: u64,
    /// Registry and serial numbers, 1 to [`MAX_TITLE_BYTES`].
    pub source: String,
}

/// One parameter's new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ParameterChange {
    pub parameter: Parameter,
    /// Within its bounds.
    pub value: u64,
}

impl ProposalKind {
    /// What it would do, a line each; beside what is in force, where that is still to change.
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
            Self::Office(change) if change.appointed => vec![format!("{} becomes {}", change.account, change.office)],
            Self::Office(change) => vec![format!("{} is {} no longer", change.account, change.office)],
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
            Self::Seat(SeatChange { node, key: None }) => vec![format!("node {node} is a validator no longer")],
        }
    }
}
