//! Integration tests for Raft groups and finality.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod finality;
mod raft;
