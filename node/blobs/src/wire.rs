//! The messages of the blob lane, encoded with Borsh.

use std::io;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs};
use mesh30k_runtime::request::DISK_TIME;
use mesh30k_runtime::{lanes, requests};
use mesh30k_types::blob::BlobRef;
use serde::{Deserialize, Serialize};

/// Maximum content per response, in bytes.
pub(crate) const READ_BYTES_MAX: u64 = 512 << 10;
/// Maximum content that one requested proof covers, in bytes. The proof then has 128 KiB.
pub(crate) const PROVEN_BYTES_MAX: u64 = 32 << 20;
/// Limits of a pack: the number of its files, and their total size in bytes.
pub(crate) const PACK_FILES_MAX: usize = 512;
pub(crate) const PACK_BYTES_MAX: u64 = 256 << 10;
/// Maximum number of hashes in a ticket. A job needs at most 18, and every download has its own
/// copy of the ticket.
const BLOBS_MAX: u32 = 32;

/// An owner's permission for one node to read some of its blobs from any node that holds them.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Ticket {
    /// The node that signed the ticket with its host key.
    pub owner: NodeId,
    /// The node that may read.
    pub grantee: NodeId,
    /// The hash of a directory also covers its files.
    #[borsh(deserialize_with = "read_blobs")]
    pub blobs: Vec<Hash>,
    pub expires: TimeMs,
    pub(crate) signature: Signature,
}

/// Decodes the hashes like a `Vec`, but refuses more than [`BLOBS_MAX`].
fn read_blobs<R: io::Read>(reader: &mut R) -> io::Result<Vec<Hash>> {
    let count = u32::deserialize_reader(reader)?;
    if count > BLOBS_MAX {
        let reason = format!(
            "the ticket names {count} blobs, but the limit is {BLOBS_MAX}; use a directory"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    (0..count)
        .map(|_| Hash::deserialize_reader(reader))
        .collect()
}

/// A blob, and the proof that the sender may read it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Claim {
    pub(crate) ticket: Ticket,
    /// The directory that contains the blob, if the ticket names only that directory.
    pub(crate) tree: Option<BlobRef>,
    pub(crate) blob: BlobRef,
}

impl Claim {
    /// Returns the hash that the ticket must name.
    pub(crate) fn root(&self) -> Hash {
        self.tree.unwrap_or(self.blob).hash
    }
}

/// An owner's request that the receiver store a replica, or keep storing it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ReplicaOrder {
    pub(crate) ticket: Ticket,
    pub(crate) blob: BlobRef,
    /// The quota that the blob needs, including the files of a directory.
    pub(crate) quota_bytes: u64,
    /// For a public blob, a ticket to give to any node that asks.
    pub(crate) public: Option<Ticket>,
}

requests! {
    /// The answer `None` denies a request. It does not say whether the blob exists.
    pub(crate) enum BlobRequest on lanes::BLOB {
        /// Asks for the bytes `start..end`, which must be whole blocks. With `verify`, the holder
        /// checks them first, and so finds damage in its copy.
        Read { claim: Claim, start: u64, end: u64, verify: bool } -> Option<Data>, within DISK_TIME;
        /// Tells the owner that the sender is fetching a blob, and asks for other holders.
        Locate { claim: Claim } -> Option<Vec<NodeId>>, within DISK_TIME;
        /// Asks for a ticket to a blob that its owner shares with the sender.
        Find { hash: Hash } -> Option<Found>, within DISK_TIME;
        Replicate(ReplicaOrder) -> Option<ReplicaStatus>, within DISK_TIME;
        /// Tells a host that the sender no longer needs a replica.
        Release { blob: BlobRef } -> Option<()>, within DISK_TIME;
        /// Asks for the blob of a market listing.
        Purchase { listing: Hash, blob: BlobRef, buyer: Option<AccountId> } -> Option<SaleStatus>,
            within DISK_TIME;
        /// Tells a voter that the sender serves a public blob.
        Announce { hash: Hash } -> Option<()>, within DISK_TIME;
        /// Asks a voter which nodes have announced a blob.
        GetProviders { hash: Hash } -> Option<Vec<NodeId>>, within DISK_TIME;
        /// Asks the owner whether it still shares a blob with the grantee of a reader's ticket.
        Confirm { claim: Claim } -> Option<()>, within DISK_TIME;
        /// Like `Read`, but asks only for the proof, which has the hash of each block.
        ReadProof { claim: Claim, start: u64, end: u64 } -> Option<Vec<u8>>, within DISK_TIME;
        /// Asks for files of a directory that have one block each.
        ReadPack { directory: Claim, files: Vec<BlobRef> } -> Option<Pack>, within DISK_TIME;
    }
}

/// The module `read_answer` depends on the order of these fields.
#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Data {
    /// The holder has this many bytes from the start of the blob.
    pub(crate) available: u64,
    /// The range's proof and content. `None` if the holder has not downloaded it yet.
    pub(crate) encoded: Option<Vec<u8>>,
}

#[derive(Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Pack {
    /// For each requested file, whether the directory lists it and the holder has it.
    pub(crate) is_present: Vec<bool>,
    /// The present files, one after another.
    pub(crate) content: Vec<u8>,
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Found {
    pub(crate) ticket: Ticket,
    pub(crate) blob: BlobRef,
    pub(crate) holders: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum ReplicaStatus {
    Denied,
    Fetching,
    Stored,
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum SaleStatus {
    /// The owner has the whole blob, and delivers it to the listing's buyers. The sizes include the
    /// files of a directory.
    ForSale { total_bytes: u64, quota_bytes: u64 },
    /// The buyer has bought the blob for the sender.
    Bought {
        ticket: Ticket,
        holders: Vec<NodeId>,
    },
}
