//! Verification of archived blocks: they must form a chain, each certified by the validator set of its epoch.

use std::collections::VecDeque;

use mesh30k_ledger::authority::{Authority, AuthorityError};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, ValidatorSet};
use mesh30k_ledger::finality_proof::{FinalityProofError, check};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::outcome::outcomes_root;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{BlockId, Height, NodeId, TxId};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;

use super::MAX_ARCHIVE_LINE_BYTES;
use crate::store::{STORED_BLOCK_BYTES_MAX, StoredBlock};

/// The reason a block line of an archive is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    #[error("the line has {bytes} bytes; the limit is {MAX_ARCHIVE_LINE_BYTES}")]
    TooLong { bytes: usize },
    #[error("cannot parse the line as a block: {0}")]
    Unreadable(String),
    #[error("the block has {bytes} bytes; the limit is {STORED_BLOCK_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the line is not the canonical encoding of its block")]
    NotCanonical,
    #[error("found block {found}, expected block {expected}")]
    Height { found: Height, expected: Height },
    #[error("the block's parent is {found}, but the previous block is {expected}")]
    Parent { found: BlockId, expected: BlockId },
    #[error("the transactions do not match the transaction root in the block header")]
    Transactions,
    #[error("the outcomes do not match the certified outcomes root")]
    Outcomes,
    #[error("the proposer, node {0}, is not a validator of the block's epoch or did not sign the block")]
    Proposer(NodeId),
    #[error("the block is not certified by a validator set that can be verified from the genesis")]
    NotFinal(#[from] FinalityProofError),
    #[error("the last block differs from the one in the archive header")]
    OtherLast,
}

/// Verifies consecutive blocks while tracking validator-set changes.
pub(super) struct HistoryVerifier {
    authority: Authority,
    /// The previous validator set. A chain restart can keep blocks from that set, and their proposer signatures are
    /// verified against it.
    before: ValidatorSet,
    ahead: VecDeque<ValidatorSetChange>,
    passed: usize,
    next: Height,
    /// The expected parent of the next block. Initially `None` if the history does not start at genesis.
    parent: Option<BlockId>,
}

impl HistoryVerifier {
    /// Creates a verifier that expects block `first` next.
    pub(super) fn new(
        genesis: &Genesis,
        validator_set_changes: &[ValidatorSetChange],
        first: Height,
        parent: Option<BlockId>,
    ) -> Self {
        let authority = Authority::of(genesis);
        let before = genesis.validators.clone();
        Self {
            authority,
            before,
            ahead: validator_set_changes.iter().cloned().collect(),
            passed: 0,
            next: first,
            parent,
        }
    }

    /// Returns the height of the next expected block.
    pub(super) const fn next(&self) -> Height {
        self.next
    }

    /// Verifies the next block and returns its transaction ids.
    pub(super) fn take(&mut self, stored: &StoredBlock) -> Result<Vec<TxId>, HistoryError> {
        let StoredBlock { block, certificate, outcomes, due, commitment } = stored;
        let header = &block.header;
        if header.height != self.next {
            return Err(HistoryError::Height { found: header.height, expected: self.next });
        }
        if let Some(expected) = self.parent.filter(|parent| *parent != header.parent) {
            return Err(HistoryError::Parent { found: header.parent, expected });
        }
        if Block::transactions_root(&block.transactions) != header.tx_root {
            return Err(HistoryError::Transactions);
        }
        let ids: Vec<TxId> = block.transactions.iter().map(SignedTransaction::id).collect();
        if outcomes.len() != ids.len() || outcomes_root(outcomes, &ids, due) != commitment.outcomes_root {
            return Err(HistoryError::Outcomes);
        }
        self.follow(certificate)?;
        check(&self.authority, header, commitment, certificate)?;
        self.check_proposer(block)?;
        self.next = self.next.next();
        self.parent = Some(block.id());
        Ok(ids)
    }

    /// Applies the validator-set changes up to the epoch and round of `certificate`.
    ///
    /// If the certificate lacks a quorum, the next restart command is applied too. Such a certificate is valid only if
    /// a chain restart kept its block.
    fn follow(&mut self, certificate: &Certificate) -> Result<(), FinalityProofError> {
        let place = (certificate.epoch, certificate.round);
        while self.ahead.front().is_some_and(|next| next.leads_to() <= place) {
            self.pass()?;
        }
        let has_few = certificate.signatures.len() < self.authority.validators().quorum();
        if has_few
            && self.authority.place() == place
            && self.ahead.front().is_some_and(|next| next.restart_terms().is_some())
        {
            self.pass()?;
        }
        Ok(())
    }

    fn pass(&mut self) -> Result<(), AuthorityError> {
        let Some(next) = self.ahead.pop_front() else { return Ok(()) };
        let before = self.authority.validators().clone();
        self.passed += 1;
        self.authority
            .pass(&next)
            .map_err(|source| AuthorityError::ValidatorSetChange { number: self.passed, source })?;
        self.before = before;
        Ok(())
    }

    /// Verifies the proposer's signature. The block's certificate does not cover this signature, so it needs its own
    /// check.
    fn check_proposer(&self, block: &Block) -> Result<(), HistoryError> {
        let header = &block.header;
        let is_of_now = (header.epoch, header.round) == self.authority.place();
        let validators = if is_of_now { self.authority.validators() } else { &self.before };
        let proposer = validators.get(header.proposer);
        if proposer.is_some_and(|proposer| block.is_signed_by(&proposer.key, self.authority.context())) {
            return Ok(());
        }
        Err(HistoryError::Proposer(header.proposer))
    }
}
