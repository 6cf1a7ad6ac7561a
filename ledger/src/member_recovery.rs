//! Recovery of a private mesh by one surviving member, who becomes the only validator.
//!
//! The members and operators of a private mesh change, so the genesis cannot name who may recover
//! it. Instead, a recovery carries a Merkle proof that its signer was a member after the base
//! block, which the old validators certified. A light client can therefore verify it without the
//! state, and an outsider cannot forge one.
//!
//! A valid recovery only starts a branch of the chain. Each node decides whether to follow it:
//! automatically if an operator signed it, and otherwise only with its owner's consent.
//! `mesh30k-chain-core` has this fork choice rule.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::features::members::MemberRecord;
use crate::finality::{Certificate, Commitment, Validator, ValidatorSet};
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::operators_proof::OperatorsProof;
use crate::query;
use crate::smt::{self, StateProof};
use crate::state::{StateError, StateRead};
use crate::types::{Hash, NodeId, TimeMs};
use crate::validator_set_change::{BlockResult, RestartTerms};

/// A chain restart that one member of a private mesh signed.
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
pub struct MemberRecovery {
    /// Where the chain continues. The new validator set contains only `survivor`.
    pub terms: RestartTerms,
    /// The member that recovered the mesh, as recorded after the base block.
    pub survivor: MemberRecord,
    /// The operators after the base block, and that block's commitment.
    pub operators: OperatorsProof,
    /// Proof that `survivor` is under the commitment's state root.
    pub proof: StateProof,
    /// The other validators of the old set. They lose their seats, but stay members.
    pub replaced: Vec<NodeId>,
    /// The signature of the survivor's account key over the terms.
    pub signature: Signature,
}

impl MemberRecovery {
    /// Builds and signs the recovery of `survivor`. `state` is the state after the base block,
    /// which `base` and `commitment` certify. `retained` lists the later blocks to keep. The
    /// survivor's seat gets `validator_key`, which is new if the member was restored from a backup.
    pub fn sign(
        state: &dyn StateRead,
        (base, commitment): (Certificate, Commitment),
        retained: Vec<BlockResult>,
        survivor: MemberRecord,
        validator_key: PublicKey,
        account_key: &SecretKey,
    ) -> Result<Self, StateError> {
        let old = query::validator_set(state)?;
        let validators = ValidatorSet(vec![Validator {
            node: survivor.node,
            key: validator_key,
            account: survivor.account,
        }]);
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
            // A member's recovery has no statements, and takes effect when it is signed.
            statements: Hash::ZERO,
            valid_until: TimeMs(0),
        };

        let proof = smt::prove(state, &MemberRecord::key(survivor.node))?;
        let operators = OperatorsProof::build(state, commitment)?;
        let replaced = others(&old, survivor.node);
        let signature = account_key.sign(terms.signing_hash().as_bytes());
        Ok(Self {
            terms,
            survivor,
            operators,
            proof,
            replaced,
            signature,
        })
    }

    /// Returns whether the survivor was an operator after the base block. The recovery must have
    /// been verified.
    pub fn is_by_operator(&self) -> bool {
        self.operators
            .operators
            .keys
            .contains(&self.survivor.account_key)
    }

    /// Returns whether a member signed this recovery, and it replaces exactly the validators `old`
    /// with that member. The caller must verify the base block's certificate.
    pub(crate) fn is_authorised(&self, old: &ValidatorSet) -> bool {
        let Self {
            terms,
            survivor,
            operators,
            proof,
            replaced,
            signature,
        } = self;
        let key = MemberRecord::key(survivor.node);
        let record = encode(survivor);
        let is_own_seat =
            |seat: &Validator| seat.node == survivor.node && seat.account == survivor.account;

        operators.verify(&terms.base).is_some()
            && proof
                .verify(
                    &operators.commitment.state_root,
                    &key,
                    Some(record.as_slice()),
                )
                .is_ok()
            && !survivor.is_leaving
            && !survivor.is_temporary
            && matches!(&terms.validators.0[..], [seat] if is_own_seat(seat))
            && *replaced == others(old, survivor.node)
            && verify(
                &survivor.account_key,
                terms.signing_hash().as_bytes(),
                signature,
            )
    }

    /// Returns whether a node with this final state may follow the recovery. It may not if the
    /// recovery drops one of its final blocks, or if it knows that the survivor was removed.
    pub fn applies_to(&self, state: &dyn StateRead) -> Result<bool, StateError> {
        let tip = query::tip(state)?;
        if tip.height < self.terms.base.height {
            return Ok(true);
        }
        let is_tip =
            |result: &BlockResult| (result.height, result.block) == (tip.height, tip.block);
        let keeps_tip =
            is_tip(&BlockResult::of(&self.terms.base)) || self.terms.retained.iter().any(is_tip);
        Ok(keeps_tip
            && query::member(state, self.survivor.node)?.is_some_and(|member| !member.is_leaving))
    }
}

fn others(validators: &ValidatorSet, survivor: NodeId) -> Vec<NodeId> {
    validators
        .0
        .iter()
        .map(|seat| seat.node)
        .filter(|node| *node != survivor)
        .collect()
}
