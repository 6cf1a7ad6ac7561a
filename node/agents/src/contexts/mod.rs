//! Shared contexts on a host: fetching, switching and catching up.
//!
//! [`mesh30k_agents_core::contexts`] explains the protocol. [`Contexts::prepare`] fetches and
//! unpacks a directory before T, and [`Contexts::switch`] changes a pointer at T. A background task
//! saves the pointers, deletes unused directories and runs the anti-entropy rounds.
//!
//! # Invariants
//!
//! - A directory gets its name only when it is complete and on disk, and the node never changes it
//!   afterwards.
//! - A directory is deleted only when no agent, saved pointer, job or prepared switch refers to it.
//! - A switch is reported only after its pointer is on disk.
//! - Only the sender gives out tickets for the files, and only to hosts of the agents that the
//!   signed event lists.

mod error;
mod handle;
mod peers;
mod service;
mod store;

pub use handle::{Contexts, PreparedContext};
pub use peers::Peers;
pub use service::ContextService;
pub(super) use store::Unpacked;
