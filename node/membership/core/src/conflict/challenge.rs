//! Challenge-response evidence. A coordinator challenges an agent, and the agent's host signs the
//! challenge and the response.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A challenge and its response, stored together so that any node can verify them later.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ChallengeResponse {
    pub agent: AgentId,
    /// The random bytes that the agent was asked to hash.
    pub input: Hash,
    pub digest: Hash,
    pub context: Hash,
}

/// A challenge and its response, signed by the agent's host.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SignedChallengeResponse {
    pub response: ChallengeResponse,
    pub signature: Signature,
}

impl ChallengeResponse {
    pub fn is_wrong(&self) -> bool {
        self.digest != Hash::of(self.input.as_bytes())
    }

    /// Signs the evidence with the host's key.
    pub fn sign(self, chain: &ChainContext, key: &SecretKey) -> SignedChallengeResponse {
        SignedChallengeResponse {
            response: self,
            signature: key.sign(self.signing_hash(chain).as_bytes()),
        }
    }

    fn signing_hash(&self, chain: &ChainContext) -> Hash {
        Hash::derive("mesh30k testimony v1", &[&encode(chain), &encode(self)])
    }
}

impl SignedChallengeResponse {
    /// Returns `true` if `key` signed this evidence for this chain.
    pub fn is_signed_by(&self, key: &PublicKey, chain: &ChainContext) -> bool {
        verify(
            key,
            self.response.signing_hash(chain).as_bytes(),
            &self.signature,
        )
    }
}
