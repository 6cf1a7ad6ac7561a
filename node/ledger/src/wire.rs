//! What nodes say to each other about the ledger.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_chain::{Complaint, ValidatorSetProof};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, Header, SignedVote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round, TxId};
use mesh30k_runtime::lanes;

use super::sponsor::Solution;

/// Blocks in one answer, at most.
pub(crate) const BLOCKS_PER_ANSWER: u64 = 32;
/// Hand-overs in one answer, at most: full ones are less than it may hold.
pub(crate) const HANDOVERS_PER_ANSWER: usize = 32;
/// Bytes of one answer, at most: what the sync lane carries. The largest block finds room in it, with its certificate.
pub(crate) const ANSWER_BYTES_MAX: usize = lanes::SYNC.max_body_bytes();
/// Bytes of a block that travels with its announcement, at most: it has to fit a gossip message.
pub(crate) const ANNOUNCED_BLOCK_BYTES_MAX: usize = 48 * 1_024;
/// Transactions of such a block, at most: the smallest ones take more than the bytes above.
pub(crate) const ANNOUNCED_BLOCK_TRANSACTIONS_MAX: usize = 256;
/// Transactions in one batch to the validators, at most.
pub(crate) const BATCH_TRANSACTIONS_MAX: usize = 256;

/// Gossiped on the topic `block` once a block is final.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Announcement {
    pub header: Header,
    /// Why it is final.
    pub certificate: Certificate,
    /// All of it, when it is small.
    pub block: Option<Block>,
}

/// Asked on the lane `sync`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SyncRequest {
    /// How far are you?
    Tip,
    /// Final blocks from here to there, both included.
    Blocks {
        /// First height.
        from: Height,
        /// Last height.
        to: Height,
    },
    /// What you know about the finality of this height.
    Votes { height: Height },
    /// A certified snapshot's table of contents.
    Manifest,
    /// A part of the snapshot at this height.
    Chunk {
        /// Height in the manifest.
        height: Height,
        index: u32,
    },
    /// Who certifies now, and how that came about since this epoch and round.
    ValidatorSetProof { epoch: Epoch, round: Round },
    /// More of the manifest at this height, of which so many bytes came.
    ManifestFrom { height: Height, offset: u32 },
}

/// Answered on the lane `sync`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SyncAnswer {
    /// The last final block.
    Tip { height: Height, block: Hash },
    /// Final blocks in order, with their certificates; may be fewer than asked for.
    Blocks(Vec<(Block, Certificate)>),
    /// The certificate of the height.
    Certificate(Certificate),
    /// Votes for the height; it is not final here.
    Votes(Vec<SignedVote>),
    /// An encoded manifest, or the rest of it.
    Manifest(Vec<u8>),
    /// A chunk, encoded.
    Chunk(Vec<u8>),
    /// Not to be had here (any more).
    Nothing,
    /// The chain's next hand-overs, with a certificate by the last validators when there are no more.
    ValidatorSetProof(Box<ValidatorSetProof>),
    /// Bytes of the manifest at this height, after which there are more.
    ManifestPart { height: Height, bytes: Vec<u8> },
}

/// Sent by a validator to all others on the lane `vote`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ValidatorNotice {
    /// Its vote on a block.
    Vote(Box<SignedVote>),
    /// The leader leaves transactions out. Counts for nothing but who sent it.
    Complaint(Complaint),
}

/// Sent on the lane `tx`: as a notice, or as a request where an answer is wanted.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TxMessage {
    /// To a validator's pool.
    Submit(Vec<SignedTransaction>),
    /// A registration to be sponsored: a newcomer owns nothing. Answered by [`SponsorAnswer`].
    Sponsor(SponsorRequest),
}

/// What a newcomer hands a validator.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SponsorRequest {
    /// Names the validator as its sponsor.
    pub signed: Box<SignedTransaction>,
    /// Of the puzzle, where one is asked for.
    pub solution: Option<Solution>,
}

/// A validator's answer to a newcomer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SponsorAnswer {
    /// Sponsored and handed in under this name.
    Sponsored(TxId),
    /// Not with so little work: so many tries are asked for now.
    Harder { tries: u64 },
    /// Not sponsored, in words.
    Refused(String),
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use mesh30k_ledger::block::MAX_BLOCK_BYTES;
    use mesh30k_ledger::codec::{decode, encode};
    use mesh30k_ledger::finality::{NodeSignature, Phase};
    use mesh30k_ledger::key_policy::KeyPolicy;
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::operation::{Operation, Transfer};
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::transaction::Transaction;
    use mesh30k_ledger::types::{ChainId, Epoch, NodeId, Round, TimeMs, Uftns};

    /// Payments with long memos, as many as a block may hold, certified by 300 validators.
    pub(crate) fn largest() -> (Block, Certificate) {
        let (key, genesis) = (SecretKey::from_seed([1; 32]), Hash::ZERO);
        let context = ChainContext { chain: ChainId::new("test").unwrap(), genesis };
        let account = KeyPolicy::single(key.public()).account();
        let op = Operation::Transfer(Transfer { to: account, amount: Uftns(1), memo: "m".repeat(8_000) });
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
            signatures: (1..=300).map(|node| NodeSignature { node: NodeId(node), signature }).collect(),
        };
        (block, certificate)
    }

    #[test]
    fn a_block_of_every_allowed_size_can_be_fetched() {
        let (block, certificate) = largest();
        assert!((MAX_BLOCK_BYTES - 16_384..=MAX_BLOCK_BYTES).contains(&encode(&block).len()));
        let answer = encode(&SyncAnswer::Blocks(vec![(block, certificate)]));
        assert!(matches!(decode(&answer, ANSWER_BYTES_MAX), Ok(SyncAnswer::Blocks(blocks)) if blocks.len() == 1));
    }
}
