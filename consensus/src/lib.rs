//! Multi-group Raft replication with a Byzantine-safe finality layer.
//!
//! Raft orders entries efficiently, but it tolerates only crash faults. This crate uses Raft for
//! ordering, and adds signed votes on execution results so that any node can verify a block without
//! trusting the leader. Many Raft groups can run in one process and share one database.
//!
//! # Modules
//!
//! - [`raft`] runs Raft groups on openraft. A [`raft::GroupSet`] holds all groups of a process, and
//!   a [`raft::Group`] accepts proposals.
//! - [`app`] defines [`app::Application`], the replicated state machine that receives committed
//!   entries.
//! - [`finality`] turns ordered blocks into blocks certified by a validator quorum.
//! - [`storage`] defines [`storage::KvStore`], with an in-memory implementation and one on RocksDB
//!   (feature `rocksdb`).
//! - [`transport`] defines [`transport::Transport`], which carries requests between members.
//! - [`group`] defines the ids of groups and members.
//!
//! # Data flow
//!
//! 1. The leader calls [`raft::Group::propose`] with an opaque entry.
//! 2. Once a majority has stored the entry, each member passes it to [`app::Application::apply`].
//! 3. If the entry is a ledger block, each validator executes it and passes the result to a
//!    [`finality::ChainTracker`], which requests a signed vote.
//! 4. A quorum of matching votes forms a certificate, and the block is final.
//!
//! # Guarantees
//!
//! All members of a group apply the same entries in the same order. Finality is safe while fewer
//! than a third of the validators are Byzantine, but such validators can halt the chain.
//!
//! Storage, transport and the async runtime are injected through traits. The same code therefore
//! runs on RocksDB and libp2p in production and in deterministic, seeded simulations in tests.
//!
//! # Example
//!
//! A validator records each vote in its [`SignLog`](finality::SignLog) before it signs. The log
//! prevents equivocation, even across a restart. Here the file is in memory, as it is in
//! simulations.
//!
//! ```
//! use mesh30k_consensus::finality::sign_file::MemorySignFile;
//! use mesh30k_consensus::finality::{Recorded, SignLog, SignLogError, SignLogExpectation, VoteKey};
//! use mesh30k_ledger::finality::Phase;
//! use mesh30k_ledger::keys::SecretKey;
//! use mesh30k_ledger::types::{Epoch, Hash, Height, Round};
//!
//! let file = MemorySignFile::new();
//! let validator = SecretKey::from_seed([7; 32]).public();
//! let slot = VoteKey { phase: Phase::First, epoch: Epoch(0), round: Round(0), height: Height(1) };
//! let vote = Hash::of(b"vote for block A");
//! let conflicting_vote = Hash::of(b"vote for block B");
//!
//! let mut log = SignLog::over(file.clone(), validator, SignLogExpectation::Fresh { first_epoch: Epoch(0) })?;
//! assert_eq!(log.record(slot, vote)?, Recorded::New);
//! drop(log);
//!
//! // After a restart the validator may send the same vote again, but no other vote at that height.
//! let mut log = SignLog::over(file, validator, SignLogExpectation::Existing { at_least: None })?;
//! assert_eq!(log.record(slot, vote)?, Recorded::Again);
//! assert!(matches!(log.record(slot, conflicting_vote), Err(SignLogError::Different { .. })));
//! # Ok::<(), SignLogError>(())
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod app;
pub mod finality;
pub mod group;
pub mod raft;
pub mod storage;
pub mod transport;
