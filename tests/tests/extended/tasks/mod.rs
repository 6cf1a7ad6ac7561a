//! Tasks on real processes, with the repository's own WASI programs.
//!
//! - `lifecycle`: detaching, cancelling and retrying.
//! - `bad_input`: each mistake and each bomb has an exit code, and loses no money.
//! - `payment`: each result is paid once, and many commands can share one key.
//! - `debtor`: a modified node that never pays gets no more than its credit.
//! - `deferral`: `--within` waits for cleaner power, also across a restart.
//! - `kills`: each accepted execution is paid once, whichever process is killed.
//! - `cheats`: attacks by hosts and by requesters that used to pay off.
//! - `soak`, `real_programs`: full disks, 10,000 parts, determinism, and SQLite, CPython, esbuild,
//!   Yosys and nextpnr.

mod bad_input;
mod cheats;
mod debtor;
mod deferral;
mod kills;
mod lifecycle;
mod payment;
mod real_programs;
mod soak;

use mesh30k_tests::mesh::TestMesh;

/// Starts a validator and an observer.
fn two_nodes() -> TestMesh {
    TestMesh::start(2, 1, 20)
}

/// Starts four validators, so that the ledger survives the loss of any one.
fn four_nodes() -> TestMesh {
    TestMesh::start(4, 4, 40)
}
