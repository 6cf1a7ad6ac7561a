//! Signed Raft votes, and the proofs of a term that a majority of them forms.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::Hash;
use serde::{Deserialize, Serialize};

use crate::group::{GroupId, MemberId};

/// What a member states by signing a term and a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The signer has no leader, so the candidate may begin the term.
    PreVote,
    /// The signer votes for the candidate in the term.
    Vote,
    /// The signer leads the term and transfers leadership, so any member may begin the next term.
    Resignation,
}

impl Stage {
    /// Returns the hash that a member signs.
    pub fn signing_hash(
        self,
        context: &ChainContext,
        group: GroupId,
        term: u64,
        candidate: MemberId,
    ) -> Hash {
        signing_hash(
            Domain::RaftVote,
            context,
            &encode(&(self as u8, group.key(), term, candidate)),
        )
    }
}

/// The signed votes or pre-votes of a majority. They prove that a term has begun, and votes also
/// prove who leads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// [`Stage::PreVote`] or [`Stage::Vote`].
    pub stage: Stage,
    pub term: u64,
    pub candidate: MemberId,
    /// The signatures by signer, including the candidate's.
    pub grants: BTreeMap<MemberId, Signature>,
    /// The elected candidate's signature for [`Stage::Resignation`], if it has resigned.
    pub resignation: Option<Signature>,
}

impl Proof {
    /// Returns the highest term that this proof allows to begin.
    pub(crate) fn opens(&self) -> u64 {
        self.term.saturating_add(self.resignation.is_some().into())
    }

    /// Returns whether a majority of `voters` has signed. Other signatures are ignored, because
    /// their signers may have been replaced or may have rotated their keys. Their number is
    /// limited, because members store proofs and attach them to their own frames: a padded proof
    /// would make those frames too large to be accepted.
    pub fn is_valid(
        &self,
        context: &ChainContext,
        group: GroupId,
        voters: &BTreeMap<MemberId, PublicKey>,
    ) -> bool {
        let is_signed = |stage: Stage, signer: &MemberId, signature: &Signature| {
            let hash = || stage.signing_hash(context, group, self.term, self.candidate);
            voters
                .get(signer)
                .is_some_and(|key| verify(key, &hash().0, signature))
        };

        let is_well_formed = match (self.stage, &self.resignation) {
            (Stage::PreVote | Stage::Vote, None) => true,
            (Stage::Vote, Some(signature)) => {
                is_signed(Stage::Resignation, &self.candidate, signature)
            }
            (Stage::PreVote | Stage::Resignation, _) => false,
        };

        let mut valid = self
            .grants
            .iter()
            .filter(|(signer, signature)| is_signed(self.stage, signer, signature));
        is_well_formed
            && self.grants.len() <= 2 * voters.len()
            && valid.nth(voters.len() / 2).is_some()
    }
}

/// The voters that the ledger has named for a group, and the key with which this member signs its
/// votes.
#[derive(Clone)]
pub struct Electorate {
    pub(crate) context: ChainContext,
    key: Arc<dyn Fn() -> Arc<SecretKey> + Send + Sync>,
    voters: Arc<dyn Fn() -> BTreeMap<MemberId, PublicKey> + Send + Sync>,
    /// Whether all honest members always have the same voters and keys.
    pub(crate) is_fixed: bool,
}

impl Electorate {
    /// Returns the electorate of a group whose voters and keys never change.
    pub fn fixed(
        context: ChainContext,
        key: SecretKey,
        voters: impl IntoIterator<Item = (MemberId, PublicKey)>,
    ) -> Self {
        let key = Arc::new(key);
        let voters = voters.into_iter().collect::<BTreeMap<_, _>>();
        Self {
            is_fixed: true,
            ..Self::changing(context, move || Arc::clone(&key), move || voters.clone())
        }
    }

    /// Returns the electorate of a group whose voters are replaced one for one and may rotate their
    /// keys. `voters` is called for every request, so it must not block.
    ///
    /// Members learn of a change at different times. A frame that a lagging ledger could explain is
    /// therefore refused without suspending its sender.
    pub fn changing(
        context: ChainContext,
        key: impl Fn() -> Arc<SecretKey> + Send + Sync + 'static,
        voters: impl Fn() -> BTreeMap<MemberId, PublicKey> + Send + Sync + 'static,
    ) -> Self {
        Self {
            context,
            key: Arc::new(key),
            voters: Arc::new(voters),
            is_fixed: false,
        }
    }

    pub(crate) fn voters(&self) -> BTreeMap<MemberId, PublicKey> {
        (self.voters)()
    }

    pub(crate) fn sign(&self, hash: &Hash) -> Signature {
        (self.key)().sign(&hash.0)
    }
}
