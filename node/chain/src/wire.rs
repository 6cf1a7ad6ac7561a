//! Wire messages of the ledger protocols.

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_chain_core::{BranchStatus, LONG_POLL_MS, ValidatorSetProof};
use mesh30k_consensus::finality::agreement::Stance;
use mesh30k_consensus::finality::complaint::SignedComplaint;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, Header, SignedHeader, SignedVote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Epoch, Hash, Height, Round, TxId};
use mesh30k_p2p::DIAL_BACK_TIMEOUT;
use mesh30k_runtime::request::{DISK_TIME, MEMORY_TIME};
use mesh30k_runtime::{lanes, requests};

use super::Solution;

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
    pub content: Announced,
    /// The proof of finality.
    pub certificate: Certificate,
}

/// The part of a block that an announcement carries.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Announced {
    /// The header of a large block. The receiver fetches the rest.
    Header(Header),
    Block(Block),
}

impl Announced {
    pub const fn header(&self) -> &Header {
        match self {
            Self::Header(header) => header,
            Self::Block(block) => &block.header,
        }
    }
}

/// The service time of a snapshot's parts. A peer may scan its whole state first, and a late chunk
/// is hedged long before this.
const SNAPSHOT_TIME: Duration = Duration::from_secs(15);

requests! {
    /// A request on the `sync` lane.
    pub enum SyncRequest on lanes::SYNC {
        /// Requests the height and the id of the peer's last final block.
        GetTip -> (Height, Hash);
        /// Requests an inclusive range of final blocks. The answer may have fewer.
        GetBlocks { from: Height, to: Height } -> Result<Blocks, Pruned>, within DISK_TIME;
        /// Requests the votes or the certificate for this height. For a pruned block, the answer is
        /// the last earlier certificate that the peer has kept.
        GetVotes { height: Height } -> Votes;
        /// Requests the manifest of a certified snapshot.
        GetManifest -> Option<ManifestPart>, within SNAPSHOT_TIME;
        /// Requests an encoded chunk of the snapshot at this height.
        GetChunk { height: Height, index: u32 } -> Option<Vec<u8>>, within SNAPSHOT_TIME;
        /// Requests one page of the validator-set changes since this epoch and round. The last page
        /// includes a certificate signed by the current set.
        GetSetChanges { epoch: Epoch, round: Round } -> Option<ValidatorSetProof>, within DISK_TIME;
        /// Requests the manifest at this height, starting at byte `offset`.
        GetManifestFrom { height: Height, offset: u32 } -> Option<ManifestPart>, within DISK_TIME;
        /// Long-polls for the final blocks above this height. The answer is empty if none appears.
        NextBlocks { after: Height } -> Result<Blocks, Pruned>,
            within Duration::from_millis(LONG_POLL_MS).saturating_add(MEMORY_TIME);
        /// Asks which recoveries of a private mesh the peer follows.
        GetBranch -> BranchStatus, up to 4 << 10;
        /// Requests the block with this height and id, which need not be final.
        GetCandidate { height: Height, block: Hash } -> Option<Block>, within DISK_TIME;
    }
}

impl GetBlocks {
    /// Requests up to `count` blocks above the height `tip`.
    pub fn after(tip: Height, count: u64) -> Self {
        Self {
            from: tip.next(),
            to: Height(tip.0.saturating_add(count)),
        }
    }
}

/// Consecutive final blocks with their certificates.
pub type Blocks = Vec<(Block, Certificate)>;

/// The peer has pruned the first requested block, or skipped it with a snapshot. The requester must
/// ask a validator or an archive node, or sync from a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Pruned;

/// What a peer knows about the votes at a height.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub enum Votes {
    Certified(Box<Certificate>),
    /// The peer has no certificate.
    Pending(Vec<SignedVote>),
}

/// A part of the encoded manifest of the snapshot at `height`.
#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ManifestPart {
    pub height: Height,
    pub bytes: Vec<u8>,
    pub is_last: bool,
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
    /// The sender is able to vote, but a block became final before it had voted.
    TooLate,
}

requests! {
    /// A message on the `tx` lane.
    pub enum TxMessage on lanes::TX {
        /// Transactions for a validator's mempool.
        Submit(Vec<SignedTransaction>);
        /// A request to sponsor the registration of a node that has no funds. The validator may
        /// dial the node back first.
        Sponsor(SponsorRequest) -> SponsorAnswer, within DIAL_BACK_TIMEOUT, up to 4 << 10;
        /// An ordinary node's transactions. The receiver verifies them and forwards the new ones to
        /// the leader.
        Relay(Vec<SignedTransaction>);
    }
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
    use mesh30k_ledger::codec::encode;
    use mesh30k_ledger::finality::{NodeSignature, Phase};
    use mesh30k_ledger::key_policy::KeyPolicy;
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::operation::{Operation, Transfer};
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::transaction::Transaction;
    use mesh30k_ledger::types::{ChainId, Epoch, NodeId, Round, TimeMs, Uftns};
    use mesh30k_runtime::request::Request as _;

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
        let answer = GetBlocks::answer(&Ok(vec![(block, certificate)]));
        assert!(answer.len() <= GetBlocks::ANSWER_BYTES_MAX);
    }
}
