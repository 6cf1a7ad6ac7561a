//! Integration tests of the validator core. `node/chain/core/tests/README.md` maps each attack to
//! its tests.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod altered_blocks;
mod export;
mod faults;
mod flooding;
mod invariant_violation;
mod private_pruning;
mod pruning;
mod sole_authority;
mod state_scan;
