//! Recovery by one node, without statements from other validators.
//!
//! A member of a private mesh signs a [`MemberRecovery`]. A public network's
//! [sole authority](is_sole_authority) signs the same restart as any operators would, so other
//! nodes need no rule of their own for it.

use std::sync::Arc;

use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{BlockError, Execution, execute};
use mesh30k_ledger::features::validators::ends_epoch;
use mesh30k_ledger::finality::{
    Certificate, CertificateError, Commitment, Validator, ValidatorSet, Vote,
};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::member_recovery::MemberRecovery;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::changes_of;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::{Overlay, StateError, StateRead};
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use mesh30k_ledger::validator_set_change::{
    BlockResult, RestartTerms, SignedRestartTerms, ValidatorSetChange,
};

use super::statement::{StatementError, unfinal};
use crate::store::{FinalBlock, LedgerStore, StoredBlock};
use crate::validator::core::Finalized;

/// The reason why a node cannot recover the chain alone. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverAloneError {
    #[error(
        "this node is not a member of the mesh, or has been removed; run `mesh30k node recover` on \
         a current member"
    )]
    NotMember,
    #[error(
        "this node is not the network's only validator and only operator, so it cannot recover the \
         network alone; the operators do that in four steps, see `mesh30k node recover --help`"
    )]
    NotSoleAuthority,
    /// The node has only the genesis, or has received no block since an earlier recovery.
    #[error(
        "this node has no certificate for its state at block {0}; start a node that has later \
         blocks, and try again there"
    )]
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

/// Returns whether `account_key` is the only operator key, and its account has the only seat.
pub fn is_sole_authority(
    state: &dyn StateRead,
    account_key: PublicKey,
) -> Result<bool, StateError> {
    Ok(query::operators(state)?.sole_authority(&query::validator_set(state)?) == Some(account_key))
}

/// Starts a new round, with `me` as the only validator. `key` is the node's validator key, and
/// `account_key` signs the recovery. The global Raft group must not be running.
///
/// First finalises and returns the blocks in a validator's Raft log, because they may be final on
/// other nodes. The votes for these blocks bypass the sign log. This is safe, because the write
/// that stores them also ends their round. Blocks with a future timestamp are left out, and so is a
/// block that ends the epoch.
pub fn recover_alone(
    store: &LedgerStore,
    me: NodeId,
    key: &SecretKey,
    account_key: &SecretKey,
    now: TimeMs,
) -> Result<Vec<Finalized>, RecoverAloneError> {
    let provable = store.provable_state()?;
    let tip = query::tip(&provable)?;
    let base = store
        .certified_state(tip.height)?
        .filter(|(_, commitment)| commitment.state_root == tip.state_root);
    let base = base.ok_or(RecoverAloneError::NotCertified(tip.height))?;

    let mut state = Overlay::new(store.clone());
    let retained = if query::validator_set(store)?
        .get(me)
        .is_some_and(|seat| seat.key == key.public())
    {
        let group = GroupId::global(query::epoch(store)?.0, tip.round.0);
        let log = store.raft_log(group).map_err(StatementError::from)?;
        certify_ordered_blocks(&mut state, unfinal(store, &log, me, now, Height(0))?, key)?
    } else {
        Vec::new()
    };
    let results = retained
        .iter()
        .map(|finalized| BlockResult::of(&finalized.stored.certificate))
        .collect();

    // A retained block may have taken the signer's authority, so check the state after those blocks
    // too.
    let recovery = if query::network_kind(store)?.is_membership_closed() {
        let survivor =
            query::member(store, me)?.filter(|member| member.account_key == account_key.public());
        let survivor = survivor.ok_or(RecoverAloneError::NotMember)?;
        let recovery = MemberRecovery::sign(
            &provable,
            base,
            results,
            survivor,
            key.public(),
            account_key,
        )?;
        if !recovery.applies_to(&state)? {
            return Err(RecoverAloneError::NotMember);
        }
        ValidatorSetChange::Recovery(Box::new(recovery))
    } else {
        if !is_sole_authority(store, account_key.public())?
            || !is_sole_authority(&state, account_key.public())?
        {
            return Err(RecoverAloneError::NotSoleAuthority);
        }
        ValidatorSetChange::Restart(sign_restart(
            &provable,
            base,
            results,
            key.public(),
            account_key,
        )?)
    };

    let blocks: Vec<FinalBlock<'_>> = retained.iter().map(final_block).collect();
    store.write_recovery(&blocks, &recovery, changes_of(&state, &recovery)?)?;
    Ok(retained)
}

/// Signs a restart after which the only validator has `validator_key`. `state` is the state after
/// the base block.
fn sign_restart(
    state: &dyn StateRead,
    (base, commitment): (Certificate, Commitment),
    retained: Vec<BlockResult>,
    validator_key: PublicKey,
    operator_key: &SecretKey,
) -> Result<SignedRestartTerms, StateError> {
    let old = query::validator_set(state)?;
    let validators = ValidatorSet(
        old.0
            .iter()
            .map(|seat| Validator {
                key: validator_key,
                ..*seat
            })
            .collect(),
    );

    let epoch = query::epoch(state)?;
    let terms = RestartTerms {
        context: query::context(state)?,
        base,
        retained,
        epoch: if validators == old {
            epoch
        } else {
            epoch.next()
        },
        round: query::tip(state)?.round.next(),
        new_chain: None,
        validators,
        // There is no other validator to make a statement, and the restart takes effect when it is
        // signed.
        statements: Hash::ZERO,
        valid_until: TimeMs(0),
    };

    let signature = operator_key.sign(terms.signing_hash().as_bytes());
    Ok(SignedRestartTerms {
        terms,
        operators: Box::new(OperatorsProof::build(state, commitment)?),
        signatures: vec![KeyedSignature {
            key: operator_key.public(),
            signature,
        }],
    })
}

/// Executes the `ordered` blocks on `state`, and certifies them with `key` alone.
///
/// Stops before the last block of the epoch. A member that had that block would verify the recovery
/// against the next validators, and could never apply it. Without the block, that member sees a
/// fork and changes its branch.
fn certify_ordered_blocks(
    state: &mut Overlay<LedgerStore>,
    ordered: Vec<(Block, Vote)>,
    key: &SecretKey,
) -> Result<Vec<Finalized>, RecoverAloneError> {
    let mut retained = Vec::new();
    for (block, vote) in ordered {
        let Execution {
            changes,
            outcomes,
            due,
            movements,
            commitment,
            transactions,
            ..
        } = execute(&*state, &block)?;
        if ends_epoch(&changes) {
            break;
        }
        let certificate = Certificate::assemble(&[vote.sign(key)])?;
        let changes = Arc::new(changes);
        state.push(Arc::clone(&changes));
        let stored = StoredBlock {
            block,
            certificate,
            outcomes,
            due,
            movements,
            commitment,
        };
        retained.push(Finalized {
            stored,
            changes,
            transactions,
        });
    }
    Ok(retained)
}

pub(super) fn final_block(finalized: &Finalized) -> FinalBlock<'_> {
    FinalBlock {
        stored: &finalized.stored,
        changes: &finalized.changes,
        transactions: &finalized.transactions,
        position: None,
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_consensus::storage::{FlushMode, MemDisk};
    use mesh30k_ledger::features::topology::NodeRegistration;
    use mesh30k_ledger::finality::{Header, Phase};
    use mesh30k_ledger::genesis::{Founder, Genesis};
    use mesh30k_ledger::key_policy::KeyPolicy;
    use mesh30k_ledger::operation::{Operation, RotateKey, SeatValidators};
    use mesh30k_ledger::records::Regions;
    use mesh30k_ledger::transaction::Transaction;
    use mesh30k_ledger::types::{ChainId, Epoch, Uftns};

    use super::*;

    /// Key 1 is the founder's account key, and key 2 its validator key.
    fn key(n: u8) -> SecretKey {
        SecretKey::from_seed([n; 32])
    }

    fn new_mesh() -> LedgerStore {
        let registration = NodeRegistration {
            transport_key: vec![1; 38],
            host_key: key(2).public(),
            store_id: Hash::ZERO,
            addresses: Vec::new(),
            region: "DE".parse().unwrap(),
            is_volunteer: false,
        };
        let name = "pc".parse().unwrap();
        let founder = Founder {
            name,
            account_key: key(1).public(),
            validator_key: key(2).public(),
            registration,
        };
        let genesis = Genesis::private(
            ChainId::new("lab").unwrap(),
            TimeMs(1),
            founder,
            Regions::default(),
        );
        let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
        store
            .replace_state(&genesis.initial_changes().unwrap(), None)
            .unwrap();
        store
    }

    /// Executes the next block on `state`, with the founder's operation if there is one.
    fn order(state: &mut Overlay<LedgerStore>, op: Option<Operation>) -> (Block, Vote) {
        let context = query::context(&*state).unwrap();
        let tip = query::tip(&*state).unwrap();
        let account = KeyPolicy::single(key(1).public()).account();
        let nonce = query::next_nonce(&*state, &account).unwrap();
        let sign = |op| {
            Transaction::new(&context, account, nonce, TimeMs(1_000_000), Uftns::ZERO, op)
                .sign(&[&key(1)])
        };
        let header = Header {
            chain: context.chain,
            epoch: Epoch(0),
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: query::next_validator_set(&*state).unwrap().hash(),
            time: tip.time.plus_ms(100),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        let block = Block::sign(
            header,
            op.into_iter().map(sign).collect(),
            &context,
            &key(2),
        );
        let done = execute(&*state, &block).unwrap();
        let vote = Vote {
            phase: Phase::First,
            context,
            epoch: Epoch(0),
            round: tip.round,
            height: block.header.height,
            block: done.block,
            parent: tip.block,
            commitment: done.commitment.hash(),
            lock: None,
            validator: NodeId(1),
        };
        state.push(Arc::new(done.changes));
        (block, vote)
    }

    #[test]
    fn recovery_leaves_out_the_last_block_of_an_epoch() {
        let store = new_mesh();
        let context = query::context(&store).unwrap();
        let account = KeyPolicy::single(key(1).public()).account();
        let rotate =
            Operation::RotateKey(RotateKey::for_validator_key(&context, &account, &key(3)));
        let seat = Operation::SeatValidators(SeatValidators {
            validators: vec![NodeId(1)],
            approval: None,
        });
        let mut ahead = Overlay::new(store.clone());
        let ordered = Vec::from([Some(rotate), Some(seat), None].map(|op| order(&mut ahead, op)));
        assert_eq!(query::epoch(&ahead).unwrap(), Epoch(1));

        let mut state = Overlay::new(store);
        assert_eq!(
            certify_ordered_blocks(&mut state, ordered, &key(2))
                .unwrap()
                .len(),
            2
        );
        assert_eq!(query::epoch(&state).unwrap(), Epoch(0));
    }
}
