//! Blocks: a signed header and the transactions that it commits to.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::finality::{Header, SignedHeader};
use crate::keys::{PublicKey, SecretKey, Signature};
use crate::merkle;
use crate::signing::ChainContext;
use crate::transaction::{Digester, SignedTransaction};
use crate::types::{BlockId, Hash};

/// Maximum number of transactions in a block.
pub const MAX_TRANSACTIONS: usize = 1_000;
/// Maximum size of an encoded block, in bytes. One Raft entry carries a whole block.
pub const MAX_BLOCK_BYTES: usize = 4 * 1_024 * 1_024;
/// Maximum total weight of a block's transactions. Weight measures execution cost.
///
/// The limit is eight times the default target weight and is enough for 1,000 operations of most
/// kinds. A full block executes in about 10 ms. With only a size limit, a block could take minutes
/// to execute.
pub const MAX_BLOCK_WEIGHT: u64 = 60_000;

impl SignedHeader {
    /// Returns the signed header of a block.
    pub const fn of(block: &Block) -> Self {
        Self {
            header: block.header,
            signature: block.proposer_signature,
        }
    }
}

/// A header with its transactions and the proposer's signature.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Block {
    /// The header that validators vote on.
    pub header: Header,
    /// The transactions, in execution order.
    pub transactions: Vec<SignedTransaction>,
    /// Signature over the header by the proposer's validator key.
    pub proposer_signature: Signature,
}

impl Block {
    /// Builds a block: sets the header's `tx_root` and signs the header.
    pub fn sign(
        mut header: Header,
        transactions: Vec<SignedTransaction>,
        context: &ChainContext,
        key: &SecretKey,
    ) -> Self {
        header.tx_root = Self::transactions_root(&transactions);
        let proposer_signature = key.sign(header.signing_hash(context).as_bytes());
        Self {
            header,
            transactions,
            proposer_signature,
        }
    }

    /// Returns the block id.
    pub fn id(&self) -> BlockId {
        self.header.id()
    }

    /// Returns the total weight of the transactions. A fee is the weight times the base fee.
    pub fn weight(&self) -> u64 {
        self.transactions
            .iter()
            .map(|signed| signed.tx.weight())
            .fold(0, u64::saturating_add)
    }

    /// Computes the Merkle root over the hashes of the encoded transactions.
    pub fn transactions_root(transactions: &[SignedTransaction]) -> Hash {
        let mut digester = Digester::new();
        let leaves: Vec<Hash> = transactions
            .iter()
            .map(|signed| digester.digests(signed).leaf)
            .collect();
        merkle::root(&leaves)
    }

    /// Returns whether `key` signed the header for this chain.
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        SignedHeader::of(self).is_signed_by(key, context)
    }
}
