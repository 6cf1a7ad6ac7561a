//! `mesh30k node recover`: restarts a chain from one node, and resolves forks.
//!
//! A member does so if its private mesh has lost its validator majority. On a public network, only
//! a node that is both the only validator and the only operator can.
//!
//! The running node does the work, so the command needs no restart and no access to the database.
//! The command and the node exchange two small files in the data directory, which only the node's
//! owner can write:
//!
//! 1. The command calls [`ask`] for a plan. The node waits until the chain has stalled, asks every
//!    member for its last block, and answers with a [`RecoveryPlan`] or a refusal.
//! 2. The user confirms the plan, and the command calls [`ask`] with it. The node repeats the
//!    checks, leaves its Raft group, stores the recovery in one write and starts the next epoch as
//!    the only validator.
//!
//! Every node compares its [`Branch`] with its peers', and applies only the recoveries that the
//! fork choice rule or its owner has accepted. If its owner accepts a branch that lacks some of its
//! final blocks, it exits. At its next start, [`set_aside_abandoned_ledger`] makes it sync that
//! branch from the genesis.

mod branch_client;
mod files;
mod fork_watch;
mod plan;
mod restart_watch;
mod service;
mod undone_removals;

pub use super::branch_store::{
    BranchStore, SetAsideError, UnseenMember, record_invitation, record_token_trust,
    set_aside_abandoned_ledger,
};
pub use crate::sync::snapshot_trust::{KnownMember, TokenTrust};
pub use files::{Action, AskError, Reply, ask};
pub use mesh30k_chain_core::admission_digest;
pub use mesh30k_chain_core::{Branch, InvitedBranch};
pub use plan::RecoveryPlan;
pub(crate) use service::{RecoverError, RecoveryOrder, apply, recover, serve};
pub(crate) use undone_removals::remove_refused_members;
