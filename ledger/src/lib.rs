//! The ledger of the mesh: a pure state machine over canonical bytes.
//!
//! The same blocks give the same state on every machine: integers only, no clock, no randomness, no I/O.
#![cfg_attr(
    not(test),
    deny(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::float_arithmetic
    )
)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod authority;
pub mod block;
pub mod checkpoint;
pub mod codec;
mod due_event;
pub mod execute;
pub mod export;
pub mod features;
pub mod fees;
pub mod finality;
pub mod finality_proof;
pub mod genesis;
pub mod handover;
pub mod invariants;
pub mod journal;
pub mod key_points;
pub mod key_policy;
pub mod keys;
pub mod merkle;
pub mod mmr;
pub mod operation;
pub mod operators;
pub mod outcome;
pub mod parameters;
pub mod query;
pub mod range_audit;
pub mod receipt;
pub mod records;
pub mod rejection;
pub mod restart;
pub mod restore;
pub mod signing;
pub mod smt;
pub mod state;
pub mod state_receipt;
pub mod tables;
pub mod transaction;
pub mod types;
mod working;
