//! The messages of the blob lane, encoded with Borsh.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_types::blob::BlobRef;

use crate::ticket::Ticket;

/// Maximum content per response, in bytes.
pub(crate) const READ_BYTES_MAX: u64 = 512 << 10;

/// A blob, and the proof that the sender may read it.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Claim {
    pub(crate) ticket: Ticket,
    /// The directory that contains the blob, if the ticket names only that directory.
    pub(crate) tree: Option<BlobRef>,
    pub(crate) blob: BlobRef,
}

/// An owner's request that the receiver store a replica, or keep storing it.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct ReplicaOrder {
    pub(crate) ticket: Ticket,
    pub(crate) blob: BlobRef,
    /// The quota that the blob needs, including the files of a directory.
    pub(crate) quota_bytes: u64,
    /// For a public blob, a ticket to give to any node that asks.
    pub(crate) public: Option<Ticket>,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    /// Asks for the bytes `start..end`, which must be whole blocks. Answered with `Data` or `Pending`.
    Read { claim: Claim, start: u64, end: u64 },
    /// Tells the owner that the sender is fetching a blob. Answered with `Holders`.
    Locate(Claim),
    /// Asks for a ticket to a blob that its owner shares with the sender. Answered with `Found`.
    Find(Hash),
    /// Answered with `Fetching` or `Stored`.
    Replicate(Box<ReplicaOrder>),
    /// Tells a host that the sender no longer needs a replica. Answered with `Released`.
    Release(BlobRef),
    /// Asks for the blob of a market listing. Answered with `Found` if `buyer` has bought it for the sender, and otherwise
    /// with `ForSale`.
    Purchase { listing: Hash, blob: BlobRef, buyer: Option<AccountId> },
    /// Tells a voter that the sender serves a public blob. Answered with `Stored`.
    Announce(Hash),
    /// Asks a voter which nodes have announced a blob. Answered with `Holders`.
    Providers(Hash),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Response {
    /// Any request may be denied. The response does not say whether the blob exists.
    Denied,
    /// The range in the bao encoding. The holder has the first `available` bytes of the blob.
    Data {
        available: u64,
        encoded: Vec<u8>,
    },
    /// The holder is still downloading, and does not have the range yet.
    Pending {
        available: u64,
    },
    Holders(Vec<NodeId>),
    Found {
        ticket: Ticket,
        blob: BlobRef,
        holders: Vec<NodeId>,
    },
    Fetching,
    Stored,
    Released,
    /// The owner has the whole blob, and delivers it to the listing's buyers. The sizes include the files of a directory.
    ForSale {
        total_bytes: u64,
        quota_bytes: u64,
    },
}
