//! The ledger as a replicated state machine: block execution, storage, voting and proposal for a
//! validator.
//!
//! Raft orders blocks but tolerates only crashes. Each validator therefore executes every ordered
//! block and signs the result, and a block is final once a quorum of signatures forms a
//! certificate. This crate contains that logic. The caller supplies the network, tasks and clock,
//! so the same code runs in a node (`mesh30k-chain`, over libp2p and RocksDB) and in the seeded
//! fault simulation in `node/chain/core/tests/it/faults`.
//!
//! # Data flow
//! 1. Submitted transactions wait in the [`Mempool`].
//! 2. On the Raft leader, [`Validator::propose`] builds a block and [`order()`] submits it to Raft.
//! 3. [`LedgerApp`] passes each committed entry to [`Core`], which executes it on an in-memory
//!    overlay.
//! 4. [`SharedCore::agree`] checks with the other validators that they have the same block, and
//!    replaces it otherwise.
//! 5. [`Validator`] signs a vote for the result. When a certificate forms, the block is written to
//!    [`LedgerStore`].
//!
//! # Other components
//! - [`Validator::check_leader`] suspends a leader that stalls or censors. [`Watchdog`] makes a
//!   stalled leader step down.
//! - [`CatchUp`], [`Offers`], [`ChunkPlan`] and [`SpeedTests`] schedule block sync and snapshot
//!   downloads.
//! - [`HubPoller`] and [`ResendSchedule`] choose an ordinary node's hubs for blocks and
//!   transactions.
//! - [`Restart`] and [`RecoveryFollower`] resume a halted chain on the operators' command. In a
//!   private mesh, and while one key runs a public network, one node calls [`recover_alone`]
//!   instead.
//! - [`LedgerStore::export_state`] and [`LedgerStore::import_state`] export and import the state as
//!   a file.
//!
//! # Invariants
//! - Only final blocks enter the stored chain, each atomically with its state changes.
//! - A vote is recorded durably in the sign log before it is sent.
//! - A storage failure is fatal ([`StorageFailed`]), and a violated ledger invariant halts the
//!   validator.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod block_time;
mod censorship_detector;
mod fence;
mod members;
mod mempool;
mod nonces;
mod recovery;
mod restart;
mod share;
mod signature_cache;
mod span;
mod store;
mod sync;
mod validator;

pub use block_time::{MAX_ORDER_AHEAD_MS, WrongBlockTime};
pub use censorship_detector::{CENSORSHIP_TIMEOUT_MS, CHECK_INTERVAL_MS};
pub use fence::{Fence, FenceExit, FenceSurvey, FenceWatch, listen_ms};
pub use members::admission_digest::{admission_digest, undo_admission};
pub use members::member_list_acks::MemberListAcks;
pub use members::pending_removals::PendingRemovals;
pub use mempool::member_rates::MemberRates;
pub use mempool::rebroadcast_timer::RebroadcastTimer;
pub use mempool::resend_schedule::{Recipients, ResendSchedule};
pub use mempool::state_quota::{Claim, STATE_SHARE_BYTES, StateQuota};
pub use mempool::{Mempool, MempoolError, PendingTransaction, VALIDITY_MAX_MS};
pub use nonces::{AccountView, Fate, InFlight, NonceAllocator};
pub use recovery::branch::{Branch, BranchPoint, BranchStatus, proves_fork};
pub use recovery::follower::{
    ApplySetChangeError, RecoveryFollower, ValidatorSetProof, ValidatorSetProofError,
};
pub use recovery::fork_choice::{ForkChoice, ForkVerdict, InvitedBranch, PeerBranch};
pub use recovery::{
    ApplyRestartError, RecoverAloneError, StatementError, apply_restart, check_restart,
    check_statement, is_sole_authority, make_statement, recover_alone,
};
pub use restart::{
    Restart, RestartContext, RestartRefused, SignedRestart, SignedStatement, Statement, TailBlock,
    needs_new_chain, statements_needed,
};
pub use share::Share;
pub use signature_cache::SignatureCache;
pub use span::{block_span, transaction_span};
pub use store::account_history::{AccountHistory, AccountHistoryRow, HistoryCursor};
pub use store::archive::{ArchivedAmount, ArchivedStep};
pub use store::carbon::CarbonRange;
pub use store::export::{ExportError, MAX_EXPORT_LINE_BYTES};
pub use store::outline::{BlockExcerpt, BlockHead};
pub use store::summary::{OutcomeSummary, TransactionSummary, WorkSummary};
pub use store::{FinalBlock, LedgerStore, StoredBlock};
pub use sync::chunk_plan::{
    ChunkOutcome, ChunkPlan, ChunkRequest, DueRequests, FAILURES_MAX, IN_FLIGHT_MAX, LATE_MS,
    PER_SOURCE_MAX, SOURCES_MAX,
};
pub use sync::hub_poller::{HubPoller, LONG_POLL_MS, POLL_TIMEOUT_MS, PollOutcome};
pub use sync::offers::{ASKED_MAX, GATHER_MS, NextStep, Offer, Offers, RETRY_MS, TRIES_MAX};
pub use sync::snapshot::{SnapshotFailed, SnapshotView};
pub use sync::speed_tests::{SpeedTests, untrusted_lag_ms};
pub use validator::app::{Hooks, LedgerApp, SharedCore, Worker};
pub use validator::catch_up::{BlockRequest, CatchUp};
pub use validator::censorship_check::CensorshipCheck;
pub use validator::core::{AgreementMessage, Applied, Core, Finalized, StorageFailed};
pub use validator::order::order;
pub use validator::watchdog::{Watchdog, run_watchdog};
pub use validator::{Effect, Proposal, Validator};
