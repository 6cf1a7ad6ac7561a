//! Shared contexts: directories that all agents of a name switch to at one instant.
//!
//! An agent's context is a last-writer-wins register. A write is a signed event, and its
//! [`Version`] orders it by T. A switch has happened once any agent has made it. Hosts then repair
//! each other by anti-entropy: they compare versions, and pass on the signed event as the
//! certificate. The signature does not show whether the event was cancelled later, so a host asks
//! the sender before it catches up.
//!
//! - [`Registers`] is a host's durable state.
//! - [`Doubts`] delays an agent's jobs briefly while its host checks for a missed switch.
//! - [`check_size`] applies the limits of one context.

mod doubts;
mod limits;
mod registers;

pub use doubts::{Cause, Doubts};
pub use limits::{SizeError, check_size};
pub use registers::{Registers, Superseded, Switch, Version};

/// A node serves a directory as a context only if its owner has pinned it under a name with this
/// prefix.
pub const PIN_PREFIX: &str = "context:";
