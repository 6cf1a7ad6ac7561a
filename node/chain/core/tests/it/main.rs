//! Integration tests of the validator core. `node/chain/core/tests/README.md` maps each attack to
//! its tests.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

// The ledger's random operations, which `account_history` stores.
#[allow(clippy::new_without_default)]
#[path = "../../../../../ledger/tests/it/common/mod.rs"]
mod common;
#[allow(dead_code, unreachable_pub, reason = "the ledger's tests use the rest")]
#[path = "../../../../../ledger/tests/it/sequence/driver/mod.rs"]
mod driver;

mod account_history;
mod altered_blocks;
mod export;
mod faults;
mod flooding;
mod invariant_violation;
mod private_pruning;
mod pruning;
mod sole_authority;
mod state_scan;
