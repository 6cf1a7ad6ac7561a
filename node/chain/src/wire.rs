//! Wire messages of the ledger protocols.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_chain_core::{BranchStatus, ValidatorSetProof};
use mesh30k_consensus::finality::agreement::Stance;
use mesh30k_consensus::finality::complaint::SignedComplaint;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, Header, SignedHeader, SignedVote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round, TxId};
use mesh30k_runtime::lanes;

use super::sponsor::Solution;

/// Maximum number of blocks per response.
pub(crate) const BLOCKS_PER_ANSWER: u64 = 32;
/// Maximum number of validator-set changes per response. This many fit in one response even if each
/// has the maximum size.
pub(crate) const SET_CHANGES_PER_RESPONSE: usize = 32;
/// Maximum response size in bytes, equal to the sync lane's limit. It fits the largest block with
/// its certificate.
pub(crate) const ANSWER_BYTES_MAX: usize = lanes::SYNC.max_body_bytes();
/// Maximum size in bytes of a block sent inline in its announcement. The announcement must fit in a
/// gossip message.
pub(crate) const ANNOUNCED_BLOCK_BYTES_MAX: usize = 48 * 1_024;
/// Maximum number of transactions in a block sent inline in its announcement. A block with more
/// always exceeds the byte limit.
pub(crate) const ANNOUNCED_BLOCK_TRANSACTIONS_MAX: usize = 256;
/// Maximum number of transactions per forwarded batch.
pub(crate) const BATCH_TRANSACTIONS_MAX: usize = 256;

/// Announces a final block on the gossip topic `block`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Announcement {
    pub header: Header,
    /// The proof of finality.
    pub certificate: Certificate,
    /// The full block, if it is small enough.
    pub block: Option<Block>,
}

/// A request on the `sync` lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SyncRequest {
    /// Requests the peer's last final block.
    Tip,
    /// Requests an inclusive range of final blocks.
    Blocks {
        /// First height.
        from: Height,
        /// Last height.
        to: Height,
    },
    /// Requests the votes or the certificate for this height.
    Votes { height: Height },
    /// Requests the manifest of a certified snapshot.
    Manifest,
    /// Requests a chunk of the snapshot at this height.
    Chunk {
        /// The snapshot's height, from its manifest.
        height: Height,
        index: u32,
    },
    /// Requests a proof of the validator-set changes since this epoch and round.
    ValidatorSetProof { epoch: Epoch, round: Round },
    /// Requests the manifest at this height, starting at byte `offset`.
    ManifestFrom { height: Height, offset: u32 },
    /// Long-polls for the final blocks above this height. If none appears within a few seconds, the
    /// response is the peer's tip.
    NextBlocks { after: Height },
    /// Asks which recoveries of a private mesh the peer follows.
    Branch,
    /// Requests the block with this height and id, which need not be final.
    Candidate { height: Height, block: Hash },
}

/// A response on the `sync` lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SyncAnswer {
    /// The last final block.
    Tip { height: Height, block: Hash },
    /// Consecutive final blocks with their certificates. There may be fewer than requested.
    Blocks(Vec<(Block, Certificate)>),
    /// The certificate for the requested height.
    Certificate(Certificate),
    /// The votes for the requested height, which is not final on the responding node.
    Votes(Vec<SignedVote>),
    /// An encoded manifest, or its last part.
    Manifest(Vec<u8>),
    /// An encoded chunk.
    Chunk(Vec<u8>),
    /// The requested data is not available.
    Nothing,
    /// One page of validator-set changes. The last page includes a certificate signed by the
    /// current set.
    ValidatorSetProof(Box<ValidatorSetProof>),
    /// A part of the manifest at this height. More parts follow.
    ManifestPart { height: Height, bytes: Vec<u8> },
    /// The responding node has pruned the first requested block, or skipped it with a snapshot. The
    /// requester must ask a validator or an archive node, or sync from a snapshot.
    Pruned,
    /// The branch that the responding node follows.
    Branch(BranchStatus),
    /// The requested block, without a certificate.
    Candidate(Box<Block>),
}

/// A message from a validator to all other validators on the `vote` lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ValidatorNotice {
    /// The sender's vote on a block.
    Vote(Box<SignedVote>),
    /// The sender's complaint about another validator.
    Complaint(Box<SignedComplaint>),
    /// The header of a block that the sender has executed, although another validator has voted for
    /// a different one.
    DisputedHeader(Box<SignedHeader>),
    /// The sender's state in the agreement that precedes its vote.
    Stance(Box<Stance>),
}

/// A message on the `tx` lane. It is sent one-way, or as a request if a response is expected.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TxMessage {
    /// Transactions for a validator's mempool.
    Submit(Vec<SignedTransaction>),
    /// A request to sponsor the registration of a node that has no funds. The response is a
    /// [`SponsorAnswer`].
    Sponsor(SponsorRequest),
    /// An ordinary node's transactions. The receiver verifies them and forwards the new ones to the
    /// leader.
    Relay(Vec<SignedTransaction>),
}

/// A joining node's request for a validator to pay its registration fee.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SponsorRequest {
    /// The registration transaction, which names the validator as its sponsor.
    pub signed: Box<SignedTransaction>,
    /// The proof-of-work solution, if one is required.
    pub solution: Option<Solution>,
}

/// A validator's response to a [`SponsorRequest`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SponsorAnswer {
    /// The transaction was sponsored and submitted with this id.
    Sponsored(TxId),
    /// The proof of work does not meet the current difficulty. `tries` is the required difficulty.
    MoreWorkRequired { tries: u64 },
    /// The request was refused for the given reason.
    Refused(String),
}

#[cfg(test)]
pub(crate) mod tests {
    use mesh30k_ledger::block::MAX_BLOCK_BYTES;
    use mesh30k_ledger::codec::{decode, encode};
    use mesh30k_ledger::finality::{NodeSignature, Phase};
    use mesh30k_ledger::key_policy::KeyPolicy;
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::operation::{Operation, Transfer};
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::transaction::Transaction;
    use mesh30k_ledger::types::{ChainId, Epoch, NodeId, Round, TimeMs, Uftns};

    use super::*;

    /// Returns a maximum-size block of payments with long memos, and a certificate by 300
    /// validators.
    pub(crate) fn largest() -> (Block, Certificate) {
        let key = SecretKey::from_seed([1; 32]);
        let genesis = Hash::ZERO;
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis,
        };
        let account = KeyPolicy::single(key.public()).account();
        let op = Operation::Transfer(Transfer {
            to: account,
            amount: Uftns(1),
            memo: "m".repeat(8_000),
        });
        let signed = Transaction::new(&context, account, 0, TimeMs(1), Uftns(1), op).sign(&[&key]);
        let header = Header {
            chain: context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(1),
            parent: Hash::ZERO,
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: Hash::ZERO,
            time: TimeMs(1),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        let count = (MAX_BLOCK_BYTES - 1_024) / encode(&signed).len();
        let block = Block::sign(header, vec![signed; count], &context, &key);
        let signature = block.proposer_signature;
        let certificate = Certificate {
            phase: Phase::First,
            context,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(1),
            block: block.id(),
            parent: Hash::ZERO,
            commitment: Hash::ZERO,
            lock: None,
            signatures: (1..=300)
                .map(|node| NodeSignature {
                    node: NodeId(node),
                    signature,
                })
                .collect(),
        };
        (block, certificate)
    }

    #[test]
    fn largest_block_fits_in_sync_response() {
        let (block, certificate) = largest();
        assert!((MAX_BLOCK_BYTES - 16_384..=MAX_BLOCK_BYTES).contains(&encode(&block).len()));
        let answer = encode(&SyncAnswer::Blocks(vec![(block, certificate)]));
        assert!(
            matches!(decode(&answer, ANSWER_BYTES_MAX), Ok(SyncAnswer::Blocks(blocks)) if blocks.len() == 1)
        );
    }
}
