//! Tests of the sandbox with real, confined worker processes.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cache;
mod escapes;
mod host;
mod limits;
mod modules;
#[cfg(target_os = "linux")]
mod processes;
mod programs;
mod scheduling;
