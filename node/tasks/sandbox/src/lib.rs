//! A deterministic, metered sandbox for WASI preview 1 commands.
//!
//! Hosts run programs for strangers, and requesters verify results by running them again. So a run
//! must be isolated and bounded, and the same [`Job`](mesh30k_types::job::Job) must give the same
//! output and fuel on every host.
//!
//! [`Sandbox::run`] does the following:
//!
//! 1. If the module is not in the cache, a compiler process translates it to machine code with
//!    wasmtime.
//! 2. The run waits for a core in a [`Pool`].
//! 3. A new [`worker`] process opens the job's files, confines itself and runs the program. It
//!    pauses when the [`FuelMeter`] has no more fuel to give. On Linux, a fork server creates it.
//! 4. The worker sends the output archive through a pipe. The sandbox checks it and writes it to a
//!    file.
//!
//! A *foreign* job is one that another node has sent. Foreign jobs share one pool with all native
//! jobs, within the owner's limits, and they yield the CPU to every other program. The node's own
//! WASI jobs have a pool of their own.
//!
//! **Isolation** has two layers. WebAssembly confines the program to its memory and a virtual file
//! system. If it escapes through a bug in the compiler, it controls a process that cannot open a
//! file, a socket or another process. For that reason the sandbox trusts nothing that a worker
//! sends.
//!
//! **Determinism** needs our own WASI implementation, because the usual one exposes the host's
//! clock, randomness and directory order. Whatever still depends on the host, such as a timeout or
//! a stack overflow, is a [`SandboxError`] and never a result.
//!
//! [`energy`] measures or estimates the energy that a run used.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod autogroup;
mod cache;
mod child;
mod compiler;
mod disk_guard;
pub mod energy;
mod error;
mod gate;
mod header;
mod hold;
mod launcher;
mod meter;
mod output;
mod pool;
mod process;
pub mod programs;
mod protocol;
mod run;
mod sandbox;
mod throttle;
mod timer;
mod wasi;
mod watchdog;
pub mod worker;

pub use disk_guard::DiskGuard;
pub use error::SandboxError;
pub use gate::StartGate;
pub use header::check_module_header;
pub use meter::{FUEL_SLICE, FuelMeter};
pub use output::archive_bytes_max;
pub use pool::{Grant, Pool, Reserved};
pub use run::{Execution, Run};
pub use sandbox::{Load, Sandbox, SandboxSettings};
