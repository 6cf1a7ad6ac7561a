//! Types shared by all the crates that make up a node.
//!
//! This crate is the lowest layer of `node/`. It performs no I/O and depends only on
//! `mesh30k-ledger`.
//!
//! - [`time`]: mesh time and an agent's local time as distinct types, so that they cannot be mixed
//!   up.
//! - [`wire`]: the envelope of mesh messages, with hybrid logical clocks and duplicate detection.
//! - [`command`]: operator commands that are signed for one chain, expire, and cannot be replayed.
//! - [`failure`]: why work has no result, as a code that programs can match on.
//! - [`caller`]: who asks for something, what they may use, and who pays.
//! - [`json`]: checks of untrusted JSON before it is parsed.
//! - [`agent_name`]: how an attached agent is addressed.
//! - [`blob`], [`job`] and [`output`]: content-addressed files, a sandboxed run over them, and its
//!   result.
//! - [`result_names`]: which files of such a result keep their names on the user's disk.
//! - [`native`]: a run of an ordinary program, with its resources and its environment.
//! - [`host_dir`]: the data sets and caches that such a run finds on its host.
//! - [`connectivity`]: the tunnels into and out of such a run.
//!
//! A type belongs here only if two of those crates need it and neither owns it.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing
    )
)]
#![cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]

pub mod agent_name;
pub mod blob;
pub mod caller;
pub mod checkpoint;
pub mod command;
pub mod connectivity;
pub mod evidence;
pub mod failure;
pub mod host_dir;
pub mod job;
pub mod json;
pub mod live_files;
pub mod native;
pub mod output;
pub mod result_names;
#[doc(hidden)]
pub mod test_support;
pub mod time;
pub mod wire;
