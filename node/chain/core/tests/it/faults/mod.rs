//! Seeded full-stack fault-injection tests. The simulator is in `sim`.
//!
//! A failure prints its seed and trace. Reproduce it with
//! `cargo run -p mesh30k-chain-core --example faults -- SEED`.
#![allow(unreachable_pub)]

mod byzantine;
mod clocks;
mod empty_blocks;
mod epochs;
mod export;
mod full_disk;
mod injected_bugs;
mod private_mesh;
mod recovery;
mod seeds;
mod sim;
mod split_order;
mod stalls;
mod stances;
mod takeover;
mod term_reuse;
mod wide_area;
