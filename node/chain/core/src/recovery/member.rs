//! Recovery of a private mesh on the store of one surviving member.

use std::sync::Arc;

use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::execute::{BlockError, Execution, execute};
use mesh30k_ledger::finality::{Certificate, CertificateError};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::member_recovery::MemberRecovery;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::changes_of;
use mesh30k_ledger::state::{Overlay, StateError};
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use mesh30k_ledger::validator_set_change::{BlockResult, ValidatorSetChange};

use super::statement::{StatementError, unfinal};
use crate::branch::FORCED;
use crate::core::Finalized;
use crate::store::{FinalBlock, LedgerStore, StoredBlock};

/// The reason why a member cannot recover the mesh. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum MemberRecoveryError {
    #[error(
        "this node is not a member of the mesh, or has been removed; run `mesh30k node recover` on a current member"
    )]
    NotMember,
    /// The node has only the genesis, or has received no block since an earlier recovery.
    #[error("this node has no certificate for its state at block {0}; run `mesh30k node recover` on another member")]
    NotCertified(Height),
    #[error("cannot read the ordered blocks from the Raft log")]
    Log(#[from] StatementError),
    #[error("cannot execute an ordered block")]
    Block(#[from] BlockError),
    #[error("cannot certify an ordered block")]
    Certificate(#[from] CertificateError),
    #[error("database error")]
    Store(#[from] StoreError),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

/// Makes the member `me` the only validator. `key` is the member's validator key, and `account_key` signs the
/// recovery. The global Raft group must not be running. The recovery records `is_forced` for the fork choice rule.
///
/// The blocks in a validator's Raft log become final first, because they may be final on other members. They are
/// returned. Their votes bypass the sign log. This is safe, because the single write that stores them also ends their
/// round. Blocks from the future are left out.
///
/// # Errors
/// Returns a [`MemberRecoveryError`].
pub fn recover_as_member(
    store: &LedgerStore,
    me: NodeId,
    key: &SecretKey,
    account_key: &SecretKey,
    now: TimeMs,
    is_forced: bool,
) -> Result<Vec<Finalized>, MemberRecoveryError> {
    let survivor = query::member(store, me)?.filter(|member| member.account_key == account_key.public());
    let survivor = survivor.ok_or(MemberRecoveryError::NotMember)?;
    let tip = query::tip(store)?;
    let base = store.certified_state(tip.height)?.filter(|(_, commitment)| commitment.state_root == tip.state_root);
    let base = base.ok_or(MemberRecoveryError::NotCertified(tip.height))?;
    let mut state = Overlay::new(store.clone());
    let mut retained = Vec::new();
    if query::validator_set(store)?.get(me).is_some_and(|seat| seat.key == key.public()) {
        let group = GroupId::global(query::epoch(store)?.0, tip.round.0);
        let log = store.raft_log(group).map_err(StatementError::from)?;
        for (block, vote) in unfinal(store, &log, me, now, Height(0))? {
            let Execution { changes, outcomes, due, commitment, transactions, .. } = execute(&state, &block)?;
            let certificate = Certificate::assemble(&[vote.sign(key)])?;
            let changes = Arc::new(changes);
            state.push(Arc::clone(&changes));
            let stored = StoredBlock { block, certificate, outcomes, due, commitment };
            retained.push(Finalized { stored, changes, transactions });
        }
    }
    let results = retained.iter().map(|kept| BlockResult::of(&kept.stored.certificate)).collect();
    let mut recovery = MemberRecovery::sign(store, base, results, survivor, key.public(), account_key)?;
    if is_forced {
        recovery.terms.statements = FORCED;
        recovery.signature = account_key.sign(recovery.terms.signing_hash().as_bytes());
    }
    if !recovery.applies_to(&state)? {
        return Err(MemberRecoveryError::NotMember);
    }
    let recovery = ValidatorSetChange::Recovery(Box::new(recovery));
    let blocks: Vec<FinalBlock<'_>> = retained.iter().map(final_block).collect();
    store.write_recovery(&blocks, &recovery, changes_of(&state, &recovery)?)?;
    Ok(retained)
}

fn final_block(kept: &Finalized) -> FinalBlock<'_> {
    FinalBlock { stored: &kept.stored, changes: &kept.changes, transactions: &kept.transactions, position: None }
}
