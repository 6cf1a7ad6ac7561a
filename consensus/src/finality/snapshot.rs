//! Certified state snapshots. A joining node can verify one using only the validator set.
//!
//! The validators do not sign the chunk hashes in a manifest. These hashes only help to detect a
//! faulty sender early. The state root authenticates the snapshot: the receiver recomputes the root
//! over all written data and compares it with the certified root. Write the chunks to a staging
//! area and use the state only after `finish` succeeds.

mod assembler;
mod chunk;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::finality::{Certificate, Commitment, Header, ValidatorSet};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash, Height};

pub use assembler::Assembler;
pub use chunk::{Chunk, ChunkInfo, Chunker, Pair};

use super::tip::FinalTip;
use super::vote_set::Subject;

/// Maximum size of an encoded chunk, in bytes.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of chunks in a snapshot. This allows 1 TiB of state. A joining node also limits
/// the number of chunks to what its machine can store.
pub const MAX_CHUNKS: usize = 1 << 20;
/// Maximum size of an encoded manifest, in bytes.
pub const MAX_MANIFEST_BYTES: usize = manifest_bytes_max(MAX_CHUNKS);

/// Returns the maximum encoded size, in bytes, of a manifest with `chunks` chunks. This covers the
/// chunk list, the largest validator set and certificates.
pub const fn manifest_bytes_max(chunks: usize) -> usize {
    chunks
        .saturating_mul(size_of::<ChunkInfo>())
        .saturating_add(384 * 1024)
}

/// A snapshot's chunk list, with the certificate that authenticates its state root.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Manifest {
    /// Id of the chain.
    pub chain: ChainId,
    /// Genesis hash of the chain.
    pub genesis: Hash,
    /// Header of the last block included in the snapshot.
    pub header: Header,
    pub certificate: Certificate,
    /// The certified execution result: the roots of the state, the transaction outcomes and the
    /// block history.
    pub commitment: Commitment,
    /// The validator set that signed the certificate.
    pub validators: ValidatorSet,
    /// The chunks, in key order.
    pub chunks: Vec<ChunkInfo>,
}

/// Error returned when a snapshot cannot be created or is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The manifest could not be decoded.
    #[error("snapshot rejected: the manifest cannot be decoded")]
    Encoding(#[from] CodecError),
    /// The snapshot belongs to a different chain.
    #[error("snapshot rejected: it belongs to a different chain ({found}, genesis {genesis})")]
    WrongChain { found: ChainId, genesis: Hash },
    /// The snapshot is not newer than the local state.
    #[error("snapshot rejected: height {height} is not above the local final height {own}")]
    NotAbove { height: Height, own: Height },
    /// The snapshot was certified by an unknown validator set.
    #[error("snapshot rejected: validator set {found} differs from the known set {known}")]
    UnknownValidators {
        /// Hash of the set in the manifest.
        found: Hash,
        known: Hash,
    },
    /// The certificate is not valid for the validator set.
    #[error("snapshot rejected: the certificate is not valid for the validator set")]
    BadCertificate,
    /// The certificate does not match the manifest's header or commitment.
    #[error("snapshot rejected: the certificate does not match the {what}")]
    NotCertified { what: &'static str },
    /// A size limit was exceeded.
    #[error("snapshot rejected: the {what} is {found}, but the limit is {limit}")]
    TooLarge {
        what: &'static str,
        found: u64,
        limit: u64,
    },
    /// The chunk index is out of range, or the chunk was already received.
    #[error("chunk {index} rejected: duplicate or out of range (the snapshot has {chunks} chunks)")]
    NotWanted { index: usize, chunks: usize },
    /// The chunk's hash does not match the manifest.
    #[error("chunk {index} rejected: its hash is {found}, but the manifest lists {expected}")]
    ChunkHash {
        index: usize,
        found: Hash,
        expected: Hash,
    },
    /// The chunk's hash matches, but its key-value pairs are malformed, unsorted or overlap a
    /// neighbouring chunk. The peer that created the manifest is at fault.
    #[error("chunk {index} rejected: {what}")]
    ChunkContent { index: usize, what: &'static str },
    /// Keys were added out of order while creating a snapshot.
    #[error("snapshot keys must be strictly increasing: pair {index} is out of order")]
    NotSorted { index: u64 },
    /// Some chunks are missing.
    #[error("snapshot incomplete: {missing} of {chunks} chunks are missing")]
    Incomplete { missing: usize, chunks: usize },
    /// The root of the written state differs from the certified root.
    #[error(
        "snapshot rejected: the written state has root {found}, but the certified root is \
         {certified}"
    )]
    RootMismatch { found: Hash, certified: Hash },
    /// The root could not be recomputed.
    #[error("snapshot rejected: the written state cannot be read back: {reason}")]
    Recompute { reason: String },
}

impl Manifest {
    /// Returns the canonical encoding.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a manifest from its canonical encoding, which may be at most `MAX_MANIFEST_BYTES`
    /// long.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        Ok(codec::decode(bytes, MAX_MANIFEST_BYTES)?)
    }

    /// Returns the height at which the snapshot was taken.
    pub fn height(&self) -> Height {
        self.header.height
    }

    /// Returns a hash of the block id, the commitment and the chunk list. Snapshots taken at the
    /// same block have the same hash, even if their certificates contain different votes.
    pub fn content(&self) -> Hash {
        let commitment = codec::encode(&self.commitment);
        let chunks = codec::encode(&self.chunks);
        Hash::derive(
            "mesh30k snapshot content v1",
            &[&self.header.id().0, &commitment, &chunks],
        )
    }

    /// Verifies everything except the chunk contents.
    ///
    /// `known` is the genesis validator set or that of the current epoch. `own_final` is the height
    /// of this node's last final block. A validator also passes the certificate to its
    /// `ChainTracker`, which halts if the local chain has a different block at that height.
    pub fn verify(
        self,
        context: &ChainContext,
        known: &ValidatorSet,
        own_final: Height,
    ) -> Result<VerifiedManifest, SnapshotError> {
        if (&self.chain, self.genesis) != (&context.chain, context.genesis)
            || self.header.chain != context.chain
        {
            return Err(SnapshotError::WrongChain {
                found: self.chain,
                genesis: self.genesis,
            });
        }
        let height = self.height();
        if height <= own_final {
            return Err(SnapshotError::NotAbove {
                height,
                own: own_final,
            });
        }

        at_most("number of chunks", self.chunks.len(), MAX_CHUNKS)?;
        for chunk in &self.chunks {
            at_most(
                "size of a chunk",
                usize::try_from(chunk.bytes).unwrap_or(usize::MAX),
                MAX_CHUNK_BYTES,
            )?;
        }

        if self.validators != *known {
            let found = self.validators.hash();
            let known = known.hash();
            return Err(SnapshotError::UnknownValidators { found, known });
        }

        let subject = Subject::of_certificate(&self.certificate);
        if subject.height != height || subject.block != self.header.id() {
            return Err(SnapshotError::NotCertified { what: "header" });
        }
        if subject.commitment != self.commitment.hash() {
            return Err(SnapshotError::NotCertified { what: "commitment" });
        }
        self.certificate
            .verify(known, context)
            .map_err(|_| SnapshotError::BadCertificate)?;
        Ok(VerifiedManifest(self))
    }
}

/// A manifest with a verified certificate. Only `Manifest::verify` creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedManifest(Manifest);

impl VerifiedManifest {
    pub fn manifest(&self) -> &Manifest {
        &self.0
    }

    /// Returns the final block at which the snapshot was taken.
    pub fn tip(&self) -> FinalTip {
        FinalTip::of(&self.0.header, &self.0.certificate)
    }
}

fn at_most(what: &'static str, found: usize, limit: usize) -> Result<(), SnapshotError> {
    if found <= limit {
        return Ok(());
    }
    Err(SnapshotError::TooLarge {
        what,
        found: found as u64,
        limit: limit as u64,
    })
}
