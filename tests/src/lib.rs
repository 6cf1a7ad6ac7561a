//! Harness for whole-system tests, which run the real `mesh30k` binary.
//!
//! - [`mesh`] starts a small mesh of node processes, and kills or restarts them.
//! - [`member`] sets up a private mesh with `init` and `join`, and [`native`] runs native jobs on
//!   it.
//! - [`stand_in`] is a model server that a test controls.
//! - [`cli`] runs commands in an isolated home directory. [`program`] locates the binary, and
//!   [`tools`] other programs.
//! - [`guide`] runs the commands of a documentation page.
//! - [`load`] sends payments continuously and records each acknowledgement.
//! - [`chain`] fetches the final blocks, and [`history`] checks the acknowledgements against them.
//! - [`tasks`] and [`requester`] run paid tasks, and [`audit`] checks their payments against the
//!   ledger.
//! - [`internet`] simulates NAT routers and faulty links with network namespaces.
//! - [`lane_frame`] writes and reads the frames of a lane, for hostile peers.
//! - [`clock`] sets the system clock of one node.
//! - [`dice`] makes seeded random choices.
//! - [`wait`] polls a condition until a deadline. Tests do not sleep anywhere else.
//!
//! A fixture that fails panics, which fails the test.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a fixture that fails is a failed test"
)]

pub mod audit;
pub mod chain;
pub mod cli;
pub mod clock;
pub mod dice;
pub mod guide;
pub mod history;
pub mod internet;
pub mod lane_frame;
pub mod load;
pub mod member;
pub mod mesh;
pub mod native;
pub mod program;
pub mod proxy;
pub mod public_port;
pub mod readme;
pub mod requester;
pub mod speed;
pub mod stand_in;
pub mod store;
pub mod tasks;
pub mod tools;
pub mod wait;
