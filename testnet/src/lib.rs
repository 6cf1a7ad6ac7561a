//! Local testnets: a complete mesh of real node processes on one host.
//!
//! This crate implements `mesh30k testnet`. The end-to-end tests and the benchmarks also use it to
//! start networks.
//!
//! # Starting a testnet
//!
//! 1. [`size::Size`] validates the numbers of nodes, validators and agents.
//! 2. [`layout::Layout`] writes the keys, genesis and node configurations to a directory.
//! 3. [`launcher::Fleet`] starts and supervises the node processes.
//! 4. [`ready::wait`] polls the nodes until the mesh is ready.
//! 5. [`demo`] exercises the mesh, and its results are collected in a [`report::Report`].
//!
//! [`up::run`] performs all of these steps.
//!
//! # Invariants
//!
//! - Only one process at a time uses a testnet directory; a file lock enforces this.
//! - Nodes never outlive the process that started them, even if that process is killed.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod bonds;
pub mod demo;
pub mod genesis;
pub mod launcher;
pub mod layout;
pub mod links;
pub mod ports;
pub mod process;
pub mod ready;
pub mod report;
pub mod size;
pub mod stop;
pub mod traffic;
pub mod up;
pub mod witness;
