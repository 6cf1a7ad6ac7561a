//! Mandates: signed spending limits that let a node open escrows with a client's funds.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::key_policy::{KeyPolicy, MAX_KEYS};
use crate::keys::{SecretKey, verify};
use crate::rejection::MandateFlaw;
use crate::signing::{ChainContext, Domain, KeyedSignature, signing_hash};
use crate::types::{AccountId, Hash, TimeMs, Uftns};

/// Maximum remaining lifetime of a mandate: 30 days. The ledger tracks a mandate's spending until
/// it expires.
pub const MAX_MANDATE_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// What a mandate allows.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct MandateTerms {
    /// The account that funds the escrows and is their opener.
    pub payer: AccountId,
    /// The only account that may use the mandate. It becomes the manager of the escrows.
    pub spender: AccountId,
    /// The task id that the escrows must carry.
    pub task: Hash,
    /// Limit on the funds that are locked or spent under the mandate. Refunds do not count.
    pub limit: Uftns,
    /// Block time from which no further escrow can be opened. Open escrows keep their own
    /// deadlines.
    pub expires: TimeMs,
}

/// Mandate terms signed by the payer. The spender can pay any host, so the payer trusts it with the
/// whole limit. Rotating the payer's keys revokes the mandate.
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
pub struct Mandate {
    pub terms: MandateTerms,
    /// Signatures that satisfy the payer's key policy, in ascending order of key.
    pub signatures: Vec<KeyedSignature>,
}

impl MandateTerms {
    /// Returns the mandate's id, which is also the hash that the payer signs.
    pub fn id(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Mandate, context, &encode(self))
    }

    /// Signs the terms with the payer's keys.
    pub fn sign(self, context: &ChainContext, keys: &[&SecretKey]) -> Mandate {
        let message = self.id(context);
        let sign = |key: &&SecretKey| KeyedSignature {
            key: key.public(),
            signature: key.sign(message.as_bytes()),
        };
        let mut signatures: Vec<_> = keys.iter().map(sign).collect();
        signatures.sort_by_key(|keyed| keyed.key);
        signatures.dedup_by_key(|keyed| keyed.key);
        Mandate {
            terms: self,
            signatures,
        }
    }
}

impl Mandate {
    /// Verifies the signatures against the payer's stored key policy. An account that has not sent
    /// a transaction has no stored `policy`, and can sign a mandate only if it has a single key.
    ///
    /// # Errors
    /// Fails if a signature is invalid, duplicated or by an unauthorised key, or if too few keys
    /// signed.
    pub fn verify(
        &self,
        context: &ChainContext,
        policy: Option<&KeyPolicy>,
    ) -> Result<(), MandateFlaw> {
        let payer = self.terms.payer;
        let single = self
            .signatures
            .first()
            .map(|keyed| KeyPolicy::single(keyed.key));
        let single = single.filter(|policy| policy.account() == payer);
        let policy = policy
            .or(single.as_ref())
            .ok_or(MandateFlaw::UnknownPolicy(payer))?;

        let message = self.terms.id(context);
        let mut last = None;
        // Keys must ascend and belong to the policy, so at most `MAX_KEYS` signatures are verified.
        for KeyedSignature { key, signature } in &self.signatures {
            if last >= Some(key)
                || !policy.contains(key)
                || !verify(key, message.as_bytes(), signature)
            {
                return Err(MandateFlaw::Signature(*key));
            }
            last = Some(key);
        }

        let found = self.signatures.len() as u64;
        let threshold = u64::from(policy.threshold);
        if found < threshold {
            Err(MandateFlaw::BelowThreshold { found, threshold })
        } else {
            Ok(())
        }
    }

    /// Returns the weight that verifying the mandate adds to a transaction.
    pub(crate) fn weight(&self) -> u64 {
        (self.signatures.len().min(MAX_KEYS) as u64).saturating_mul(10)
    }
}
