//! The ledger service of a running node.
//!
//! This crate connects the state machine in `mesh30k-chain-core` to the network, the database and
//! the tokio runtime. In each epoch the node has one of two roles:
//!
//! - A **validator** takes part in the global Raft group, which orders blocks. It executes each
//!   block and votes on the result. A quorum of votes forms the certificate that makes the block
//!   final.
//! - An **observer** receives certified blocks by gossip or block sync, executes them and checks
//!   the results. If it starts far behind, it first downloads a certified snapshot. An ordinary
//!   node of a public network is an observer that long-polls a hub instead of receiving gossip.
//!
//! # Main types
//! - [`base_services::BaseServices`] starts the network and the ledger. [`start()`] and
//!   [`LedgerService`] start only the ledger.
//! - [`LedgerHandle`] is the interface for the rest of the node. It only holds these parts:
//!   - [`LedgerReader`] reads final state and builds proofs.
//!   - [`Transactions`] submits transactions and waits for finality.
//!   - [`ChainHealth`] and [`HaltState`] report whether the chain advances, and why not.
//!   - [`ChainTrust`] holds the trusted checkpoint and branch.
//!   - [`EvidenceStore`] holds evidence against validators.
//!   - [`NodeWallet`] signs every transaction from the node's own account and assigns its nonce.
//! - [`Announcer`] validates gossiped blocks.
//! - [`SyncRequest`], [`TxMessage`] and [`ValidatorNotice`] are the messages between nodes.
//!
//! # Data flow
//! A submitted transaction is validated, added to the [`Mempool`] and forwarded to the leader. It
//! is rebroadcast to all validators until a block includes it or it expires. Validators also submit
//! evidence of equivocation to the ledger and sponsor the registration of new nodes. An ordinary
//! node sends its transactions to a hub, which forwards them.
//!
//! # Invariants
//! - Reads through [`LedgerReader::read`] see only final state, and never part of a block.
//! - A halt is persisted, so the node stays halted after a restart.
//! - If the state cannot be read or written while blocks are applied, the process exits.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod base_services;
pub mod database;
mod epochs;
mod evidence;
mod halt;
mod handle;
mod health;
mod host_key;
mod hub_service;
mod kept_members;
pub mod key_rotation;
mod observer;
pub mod offences;
mod peers;
mod pruning;
mod reader;
pub mod recovery;
mod replication;
pub mod retry_policy;
mod role;
mod start;
mod sync;
mod transactions;
mod trust;
mod upgrade;
mod validator;
mod wallet;
mod wire;

pub use mesh30k_chain_core::{
    AccountHistoryRow, HistoryCursor, LedgerStore, Mempool, MempoolError, OutcomeSummary,
    SignatureCache, StoredBlock, TransactionSummary,
};

pub use evidence::{EvidenceKind, EvidenceRow, EvidenceState, EvidenceStore};
pub use halt::{HaltState, halt_path, read as halt_report};
pub use handle::LedgerHandle;
pub use health::{ChainHealth, ChainStatus};
pub use host_key::follow_host_key;
pub use hub_service::RosterTopology;
pub use kept_members::KeptMembers;
pub use reader::{FinalBlockTip, LedgerReader, StateProofError};
pub use start::{LedgerParts, LedgerService, LedgerStartError, account_of, open_sign_log, start};
pub use sync::announcer::Announcer;
pub use sync::snapshot_sync::request_snapshot_part;
pub use sync::snapshot_trust::is_known_operator;
pub use transactions::sponsor::{DIFFICULTY_FACTOR_MAX, Puzzle, Solution};
pub use transactions::{SubmitError, Transactions, TxStatus};
pub use trust::ChainTrust;
pub use validator::signing_records::SigningCounts;
pub use wallet::{Executed, NodeWallet, NonceReservation, VALIDITY_MS, WalletError};
pub use wire::{
    Announced, Announcement, Blocks, GetBlocks, GetBranch, GetCandidate, GetChunk, GetManifest,
    GetManifestFrom, GetSetChanges, GetTip, GetVotes, ManifestPart, NextBlocks, Pruned,
    SponsorAnswer, SponsorRequest, SyncRequest, TxMessage, ValidatorNotice, Votes,
};

use mesh30k_runtime::supervise::end_process;

/// Terminates the process after a fatal storage error. After a restart, the node resumes from the
/// last final block.
fn stop_process(error: &dyn std::fmt::Display) -> ! {
    end_process(format_args!(
        "the ledger state can no longer be trusted ({error}); check the disk, then restart the node"
    ))
}
