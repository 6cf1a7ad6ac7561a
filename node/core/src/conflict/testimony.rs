//! What a host signs when a coordinator puts a question to one of its agents.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wire::Hlc;

/// Question and answer together, so that anybody can judge them later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Testimony {
    pub agent: AgentId,
    /// Random bytes, whose digest was asked for.
    pub input: Hash,
    pub digest: Hash,
    pub context: Hash,
    /// Stamp of the question.
    pub cause: Hlc,
    /// Stamp of the answer.
    pub effect: Hlc,
}

/// A testimony with the signature of the agent's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SignedTestimony {
    pub testimony: Testimony,
    pub signature: Signature,
}

impl Testimony {
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.digest != Hash::of(self.input.as_bytes())
    }

    #[must_use]
    pub fn is_paradox(&self) -> bool {
        self.effect <= self.cause
    }

    /// Signs it with the host's key.
    #[must_use]
    pub fn sign(self, chain: &ChainContext, key: &SecretKey) -> SignedTestimony {
        SignedTestimony { testimony: self, signature: key.sign(self.signing_hash(chain).as_bytes()) }
    }

    fn signing_hash(&self, chain: &ChainContext) -> Hash {
        Hash::derive("mesh30k testimony v1", &[&encode(chain), &encode(self)])
    }
}

impl SignedTestimony {
    /// Whether this key signed it for this chain.
    #[must_use]
    pub fn is_signed_by(&self, key: &PublicKey, chain: &ChainContext) -> bool {
        verify(key, self.testimony.signing_hash(chain).as_bytes(), &self.signature)
    }
}
