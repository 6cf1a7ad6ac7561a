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

mod admission_digest;
mod app;
mod block_time;
mod branch;
mod catch_up;
mod censorship_check;
mod censorship_detector;
mod chunk_plan;
mod complaint_tally;
mod core;
mod export;
mod fence;
mod fork_choice;
mod hub_poller;
mod member_list_acks;
mod member_rates;
mod mempool;
mod next_nonces;
mod nonces;
mod offers;
mod order;
mod pending_removals;
mod rebroadcast_timer;
mod recovery;
mod recovery_follower;
mod resend_schedule;
mod restart;
mod share;
mod signature_cache;
mod snapshot;
mod span;
mod speed_tests;
mod state_cache;
mod state_quota;
mod store;
mod validator;
mod watchdog;

pub use admission_digest::{admission_digest, undo_admission};
pub use app::{Hooks, LedgerApp, SharedCore, Worker};
pub use block_time::{MAX_ORDER_AHEAD_MS, WrongBlockTime};
pub use branch::{Branch, BranchPoint, BranchStatus, proves_fork};
pub use catch_up::{BlockRequest, CatchUp};
pub use censorship_check::CensorshipCheck;
pub use censorship_detector::{CENSORSHIP_TIMEOUT_MS, CHECK_INTERVAL_MS};
pub use chunk_plan::{
    ChunkOutcome, ChunkPlan, ChunkRequest, DueRequests, FAILURES_MAX, IN_FLIGHT_MAX, LATE_MS,
    PER_SOURCE_MAX, SOURCES_MAX,
};
pub use core::{AgreementMessage, Applied, Core, Finalized, StorageFailed};
pub use export::{ExportError, MAX_EXPORT_LINE_BYTES};
pub use fence::{Fence, FenceExit, FenceSurvey, FenceWatch, listen_ms};
pub use fork_choice::{ForkChoice, ForkVerdict, InvitedBranch, PeerBranch};
pub use hub_poller::{HubPoller, LONG_POLL_MS, POLL_TIMEOUT_MS, PollOutcome};
pub use member_list_acks::MemberListAcks;
pub use member_rates::MemberRates;
pub use mempool::{Mempool, MempoolError, PendingTransaction, VALIDITY_MAX_MS};
pub use nonces::{AccountView, Fate, InFlight, NonceAllocator};
pub use offers::{ASKED_MAX, GATHER_MS, NextStep, Offer, Offers, RETRY_MS, TRIES_MAX};
pub use order::order;
pub use pending_removals::PendingRemovals;
pub use rebroadcast_timer::RebroadcastTimer;
pub use recovery::{
    ApplyRestartError, RecoverAloneError, StatementError, apply_restart, check_restart,
    check_statement, is_sole_authority, make_statement, recover_alone,
};
pub use recovery_follower::{
    ApplySetChangeError, RecoveryFollower, ValidatorSetProof, ValidatorSetProofError,
};
pub use resend_schedule::{Recipients, ResendSchedule};
pub use restart::{
    Restart, RestartContext, RestartRefused, SignedRestart, SignedStatement, Statement, TailBlock,
    needs_new_chain, statements_needed,
};
pub use share::Share;
pub use signature_cache::SignatureCache;
pub use snapshot::{SnapshotFailed, SnapshotView};
pub use span::{block_span, transaction_span};
pub use speed_tests::{SpeedTests, untrusted_lag_ms};
pub use state_quota::{Claim, STATE_SHARE_BYTES, StateQuota};
pub use store::account_history::{AccountHistory, AccountHistoryRow, HistoryCursor};
pub use store::carbon::CarbonRange;
pub use store::{FinalBlock, LedgerStore, StoredBlock};
pub use validator::{Effect, Proposal, Validator};
pub use watchdog::{Watchdog, run_watchdog};
