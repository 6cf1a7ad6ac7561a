//! Transaction receipts: a transaction, its outcome and the proofs to verify both offline.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::block::Block;
use crate::execute::Execution;
use crate::finality_proof::{FinalityProof, FinalityProofError};
use crate::genesis::Genesis;
use crate::merkle::{ListProof, ListTree};
use crate::outcome::{Outcome, outcome_leaves};
use crate::signing::ChainContext;
use crate::transaction::SignedTransaction;
use crate::types::TxId;

/// Proof that a transaction was included in a final block with a given outcome.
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
pub struct Receipt {
    /// The signed transaction.
    pub transaction: SignedTransaction,
    /// The transaction's outcome.
    pub outcome: Outcome,
    /// Inclusion proof of the transaction under the header's transaction root.
    pub transaction_proof: ListProof,
    /// Inclusion proof of the outcome under the commitment's outcomes root.
    pub outcome_proof: ListProof,
    /// Proof that the block and its commitment are final.
    #[serde(flatten)]
    pub finality: FinalityProof,
}

/// The reason a receipt is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum ReceiptError {
    #[error("the block is not proven to be final")]
    NotFinal(#[from] FinalityProofError),
    #[error("the transaction is for a different chain than the genesis")]
    WrongChain,
    #[error("the transaction is not in the block, or it was modified")]
    NotInBlock,
    #[error("the outcome is not the one that was certified for this transaction")]
    WrongOutcome,
}

impl Receipt {
    /// Builds the receipt for the transaction at `index`, or returns `None` if it is out of range.
    /// `finality` must be the proof for `block`.
    pub fn build(
        block: &Block,
        execution: &Execution,
        finality: FinalityProof,
        index: usize,
    ) -> Option<Self> {
        let leaves: Vec<_> = block
            .transactions
            .iter()
            .map(SignedTransaction::leaf)
            .collect();
        let outcomes = outcome_leaves(&execution.outcomes, &execution.transactions, &execution.due);
        Some(Self {
            transaction: block.transactions.get(index)?.clone(),
            outcome: execution.outcomes.get(index)?.clone(),
            transaction_proof: ListTree::new(&leaves).prove(index)?,
            outcome_proof: ListTree::new(&outcomes).prove(index)?,
            finality,
        })
    }

    /// Returns the transaction id.
    pub fn id(&self) -> TxId {
        self.transaction.id()
    }

    /// Verifies the receipt against the genesis.
    pub fn verify(&self, genesis: &Genesis) -> Result<(), ReceiptError> {
        self.finality.verify(genesis)?;
        self.verify_inclusion(&genesis.context())
    }

    /// Like [`Self::verify`], for a caller that has checked that the block is final.
    pub fn verify_inclusion(&self, context: &ChainContext) -> Result<(), ReceiptError> {
        let FinalityProof {
            header, commitment, ..
        } = &self.finality;

        if self.transaction.tx.context() != *context {
            return Err(ReceiptError::WrongChain);
        }
        if self.transaction_proof.root_from(&self.transaction.leaf()) != Some(header.tx_root) {
            return Err(ReceiptError::NotInBlock);
        }

        // The outcomes tree starts with the transaction outcomes, in transaction order. An outcome
        // therefore belongs to the transaction with the same index.
        let root = self.outcome_proof.root_from(&self.outcome.leaf(&self.id()));
        if root != Some(commitment.outcomes_root)
            || self.outcome_proof.index != self.transaction_proof.index
        {
            return Err(ReceiptError::WrongOutcome);
        }
        Ok(())
    }
}
