//! A deterministic implementation of WASI preview 1.
//!
//! Everything that a program can observe follows from its job:
//!
//! | Feature | Behaviour |
//! |---|---|
//! | Files | The only preopened directory is `/`. Mounted files are read-only |
//! | New files | Any directory accepts them. They count towards the output limit, and only `/out` is returned |
//! | Directories | Listings are sorted by name. There are no links |
//! | Clocks | They start at 2020-01-01 and advance with fuel. Sleeping advances them at once |
//! | Random numbers | They are derived from the job's hash, so they are not secret |
//! | Sockets, signals | The functions return an error |
//!
//! Host calls cost fuel in proportion to their CPU time. This module does not depend on wasmtime: a
//! call is a function of the program's memory and integer arguments. Any change of behaviour or
//! cost needs a new [`ENGINE_VERSION`](mesh30k_types::job::ENGINE_VERSION).

mod abi;
mod archive;
mod descriptors;
mod fault;
mod fd_calls;
mod fs;
mod fuel;
mod functions;
mod memory;
mod node;
mod path_calls;
mod state;
mod system_calls;

pub(crate) use abi::Args;
pub(crate) use fault::Halt;
pub(crate) use functions::{Function, NAMESPACE};
pub(crate) use state::Wasi;

#[cfg(test)]
mod tests;
