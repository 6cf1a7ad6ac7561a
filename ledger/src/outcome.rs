//! What became of each transaction, and of what fell due.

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

/// What became of a transaction in a block.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Carried out.
    Executed {
        /// What was paid for it.
        fee: Uftns,
        /// What it did.
        effect: Effect,
    },
    /// Not carried out.
    Rejected {
        /// What was paid all the same.
        fee: Uftns,
        rejection: Rejection,
    },
}

/// One line: what it did, or why it did nothing.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Executed { effect, .. } => effect.fmt(f),
            Self::Rejected { rejection, .. } => rejection.fmt(f),
        }
    }
}

impl Outcome {
    /// Whether it was carried out.
    #[must_use]
    pub const fn is_executed(&self) -> bool {
        matches!(self, Self::Executed { .. })
    }

    /// What was paid.
    #[must_use]
    pub const fn fee(&self) -> Uftns {
        match self {
            Self::Executed { fee, .. } | Self::Rejected { fee, .. } => *fee,
        }
    }

    /// Why not, if not.
    #[must_use]
    pub const fn rejection(&self) -> Option<&Rejection> {
        match self {
            Self::Executed { .. } => None,
            Self::Rejected { rejection, .. } => Some(rejection),
        }
    }

    /// The leaf that stands for it in the outcomes root.
    #[must_use]
    pub fn leaf(&self, tx: &TxId) -> Hash {
        Hash::derive("mesh30k outcome leaf v1", &[&tx.0, &encode(self)])
    }
}

/// The leaves under an outcomes root: outcomes in order, then what fell due.
pub(crate) fn outcome_leaves(outcomes: &[Outcome], transactions: &[TxId], due: &[DueEvent]) -> Vec<Hash> {
    outcomes
        .iter()
        .zip(transactions)
        .map(|(outcome, id)| outcome.leaf(id))
        .chain(due.iter().map(DueEvent::leaf))
        .collect()
}

/// What a commitment names as its outcomes root: over the outcomes of these transactions, in order, and what fell due.
#[must_use]
pub fn outcomes_root(outcomes: &[Outcome], transactions: &[TxId], due: &[DueEvent]) -> Hash {
    merkle::root(&outcome_leaves(outcomes, transactions, due))
}
