//! Outcomes of a block's transactions and scheduled actions.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::codec::encode;
pub use crate::due_event::DueEvent;
use crate::merkle;
use crate::operation::Effect;
use crate::rejection::Rejection;
use crate::types::{Hash, TxId, Uftns};

/// The result of a transaction in a block.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The operation succeeded.
    Executed {
        /// The fee paid, including any state fee.
        fee: Uftns,
        /// The operation's effect.
        effect: Effect,
    },
    /// The transaction was rejected.
    Rejected {
        /// The fee paid despite the rejection.
        fee: Uftns,
        rejection: Rejection,
    },
}

/// Formats the effect or the rejection as one line.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Executed { effect, .. } => effect.fmt(f),
            Self::Rejected { rejection, .. } => rejection.fmt(f),
        }
    }
}

impl Outcome {
    /// Returns whether the operation succeeded.
    pub const fn is_executed(&self) -> bool {
        matches!(self, Self::Executed { .. })
    }

    /// Returns the fee paid.
    pub const fn fee(&self) -> Uftns {
        match self {
            Self::Executed { fee, .. } | Self::Rejected { fee, .. } => *fee,
        }
    }

    /// Returns the rejection, if there was one.
    pub const fn rejection(&self) -> Option<&Rejection> {
        match self {
            Self::Executed { .. } => None,
            Self::Rejected { rejection, .. } => Some(rejection),
        }
    }

    /// Returns this outcome's leaf hash in the outcomes tree.
    pub fn leaf(&self, tx: &TxId) -> Hash {
        Hash::derive("mesh30k outcome leaf v1", &[&tx.0, &encode(self)])
    }
}

/// Returns the leaves of the outcomes tree: the transaction outcomes in order, then the automatic
/// events.
pub(crate) fn outcome_leaves(
    outcomes: &[Outcome],
    transactions: &[TxId],
    due: &[DueEvent],
) -> Vec<Hash> {
    outcomes
        .iter()
        .zip(transactions)
        .map(|(outcome, id)| outcome.leaf(id))
        .chain(due.iter().map(DueEvent::leaf))
        .collect()
}

/// Computes a commitment's outcomes root from the transaction outcomes and the automatic events.
pub(crate) fn outcomes_root(outcomes: &[Outcome], transactions: &[TxId], due: &[DueEvent]) -> Hash {
    merkle::root(&outcome_leaves(outcomes, transactions, due))
}
