//! Domain-separated signing hashes, bound to a chain id and genesis hash.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, Signature};
use crate::types::{ChainId, Hash};

/// Identifies the chain that a signature is valid for.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ChainContext {
    pub chain: ChainId,
    /// The genesis hash. Distinguishes chains that have the same name.
    pub genesis: Hash,
}

/// Signature domains. A signature for one domain is invalid in all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Domain {
    Transaction,
    Header,
    Vote,
    TaskReceipt,
    HostBatch,
    Event,
    FoldedAck,
    Summary,
    EventSession,
    Restart,
    RestartStatement,
    NodeRegistration,
    NetworkFile,
    OperatorOrder,
    TaskQuote,
    Mandate,
    FalseReceipt,
    Application,
    Complaint,
    RaftVote,
    Seating,
    ValidatorKey,
    Readiness,
}

impl Domain {
    /// Returns the BLAKE3 key derivation context. Never edit these strings; a change of meaning
    /// needs a new version.
    pub const fn context(self) -> &'static str {
        match self {
            Self::Transaction => "mesh30k transaction v2",
            Self::Header => "mesh30k header v1",
            Self::Vote => "mesh30k vote v1",
            Self::TaskReceipt => "mesh30k task receipt v2",
            Self::HostBatch => "mesh30k host batch v1",
            Self::Event => "mesh30k event v1",
            Self::FoldedAck => "mesh30k folded ack v1",
            Self::Summary => "mesh30k summary v1",
            Self::EventSession => "mesh30k event session v1",
            Self::Restart => "mesh30k restart v2",
            Self::RestartStatement => "mesh30k restart statement v1",
            Self::NodeRegistration => "mesh30k node registration v1",
            Self::NetworkFile => "mesh30k network file v1",
            Self::OperatorOrder => "mesh30k operator order v1",
            Self::TaskQuote => "mesh30k task quote v1",
            Self::Mandate => "mesh30k mandate v1",
            Self::FalseReceipt => "mesh30k false receipt v1",
            Self::Application => "mesh30k member application v1",
            Self::Complaint => "mesh30k complaint v1",
            Self::RaftVote => "mesh30k raft vote v1",
            Self::Seating => "mesh30k seating v1",
            Self::ValidatorKey => "mesh30k validator key v1",
            Self::Readiness => "mesh30k readiness v1",
        }
    }
}

/// Returns the hash to sign for the given canonical encoding.
pub fn signing_hash(domain: Domain, context: &ChainContext, canonical: &[u8]) -> Hash {
    Hash::derive(domain.context(), &[&encode(context), canonical])
}

/// A signature and the public key that verifies it.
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
pub struct KeyedSignature {
    pub key: PublicKey,
    /// Signature over [`Transaction::signing_hash`](crate::transaction::Transaction::signing_hash),
    /// or over a mandate's id.
    pub signature: Signature,
}
