//! Configuration, actions and errors of the chain tracker.

use mesh30k_ledger::finality::{Certificate, SignedVote, ValidatorSet, Vote};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, Round};

use super::MAX_UNFINAL;
use crate::finality::evidence::Evidence;
use crate::finality::halt::HaltReport;

/// An action that the caller must perform. Actions must be performed in the order returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainAction {
    /// Record the vote in the sign-log, sign it, pass it to `on_signed` and send it to all
    /// validators. If the sign-log refuses the vote, call `stop_voting`.
    SignAndSendVote { vote: Vote },
    /// Commit the block at this height to the final state, with its certificate. Heights are
    /// finalised in order.
    Finalize {
        /// The newly final height.
        height: Height,
        certificate: Certificate,
    },
    /// Request the votes or the certificate for this height from the other validators.
    RequestVotes {
        height: Height,
        /// Zero-based attempt number, used to choose peers.
        attempt: u32,
    },
    /// A peer sent a valid vote that is signed with this validator's own key. Check the vote with
    /// `SignLog::witness`, and call `stop_voting` if the check fails.
    OwnVoteSeen { vote: Vote },
    /// Store and broadcast evidence of misbehaviour. The chain continues.
    Report {
        /// Verified evidence.
        evidence: Box<Evidence>,
    },
    /// Stop signing votes and serving requests, preserve the state and persist the report. No
    /// further actions follow.
    Halt { report: Box<HaltReport> },
}

/// Error returned when the tracker cannot accept an ordered block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the chain is halted on this node")]
    Halted,
    /// Too many blocks are awaiting finality. Apply no more entries until the next `Finalize`.
    #[error("{depth} executed blocks are not final yet, the limit is {MAX_UNFINAL}")]
    TooDeep { depth: usize },
    /// The block is not a child of the last executed block. The application should have treated it
    /// as a no-op.
    #[error(
        "block {height} has parent {parent}, so it does not extend the last executed block (height \
         {tip_height}, id {tip})"
    )]
    NotExtending {
        height: Height,
        parent: Hash,
        tip_height: Height,
        tip: Hash,
    },
    /// The block belongs to another validator set or round.
    #[error(
        "block {height} belongs to epoch {epoch}, round {round}, not to the current epoch and round"
    )]
    OtherRound {
        height: Height,
        epoch: Epoch,
        round: Round,
    },
}

/// Configuration of a chain tracker for one epoch and round.
#[derive(Clone, Debug)]
pub struct TrackerConfig {
    pub context: ChainContext,
    /// The validator set of this epoch.
    pub validators: ValidatorSet,
    pub epoch: Epoch,
    pub round: Round,
    /// This node's validator id. With `None`, the tracker follows the chain without voting.
    pub own: Option<NodeId>,
}

impl TrackerConfig {
    /// Returns the number of Byzantine validators that the set tolerates: fewer than a third.
    pub fn faulty_max(&self) -> usize {
        self.validators.len().saturating_sub(1) / 3
    }
}

/// The response to a peer's request for the votes at a height.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteAnswer {
    /// The certificate for the height.
    Certificate(Box<Certificate>),
    /// The votes received so far. The list is empty if the height is outside the tracked window.
    /// For heights below the window, the caller responds with the stored certificate instead.
    Votes(Vec<SignedVote>),
}
