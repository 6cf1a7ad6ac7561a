//! Block finality: turns ordered blocks into blocks certified by a validator quorum.
//!
//! Raft tolerates crashes but not Byzantine faults, so an ordered block is not final yet. Each
//! validator executes the block and signs one vote for the result. A quorum of matching votes forms
//! a certificate, which any node that knows the validator set can verify. The project calls this
//! single-phase protocol "level 1 finality".
//!
//! # Main types
//!
//! - [`Proposer`] decides when the Raft leader proposes a block.
//! - [`ChainTracker`] runs on validators. It asks its caller to sign a vote for each executed
//!   block, collects the votes of peers and finalises blocks.
//! - [`agreement`] makes the honest validators vote for the same block, even if their Raft logs
//!   differ.
//! - [`SignLog`] records each vote durably before it is signed, which prevents double signing
//!   across restarts.
//! - [`Observer`] runs on non-voting nodes. It applies certified blocks in order and fetches
//!   missing ones.
//! - [`snapshot`] transfers certified state to joining nodes.
//! - [`Evidence`] proves misbehaviour, and [`HaltReport`] explains why the chain halted.
//!
//! Apart from the sign-log's file, the module is sans-IO: the caller passes in messages and the
//! current time, and performs the returned actions.
//!
//! # Guarantees
//!
//! - With crash faults only, the chain is safe, and it is live while a quorum is running.
//! - While fewer than a third of the validators are Byzantine, the chain is safe. They cannot
//!   divide the honest validators' votes either, even if honest validators lose power.
//! - A halted chain stays at its last final block and keeps the evidence until operators restart
//!   it.
//! - A misbehaving validator is identified only if the evidence reaches at least one honest node.

pub mod agreement;
mod body;
pub mod chain;
pub mod complaint;
pub mod evidence;
pub mod halt;
mod mistake;
pub mod observer;
pub mod proposer;
pub mod refusals;
pub mod retry;
pub mod sign_file;
pub mod sign_log;
mod sign_record;
pub mod snapshot;
mod suspects;
mod tip;
pub mod vote_set;

pub use chain::{ChainAction, ChainError, ChainTracker, TrackerConfig, VoteAnswer};
pub use evidence::{Evidence, EvidenceError, Finding, Proof};
pub use halt::{HaltCause, HaltLatch, HaltReport};
pub use mistake::Mistake;
pub use observer::{Observer, ObserverAction};
pub use proposer::{Decision, Proposer, ProposerView};
pub use refusals::{Refusal, Refusals};
pub use sign_log::{Recorded, SignLog, SignLogError, SignLogExpectation, TermKey, VoteKey};
pub use tip::FinalTip;
pub use vote_set::{Subject, VoteSet};
