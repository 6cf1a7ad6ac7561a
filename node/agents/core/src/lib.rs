//! The logic of attached agents, without I/O: their work queues, leases and shared contexts.
//!
//! An attached agent is an external program, language model or person that polls a node for work.
//! It can be slow, crash or disconnect at any time, so the node gives it work only under a lease.
//! `mesh30k-agents` drives this logic in a node.
//!
//! # Main types
//! - [`Worker`] is one agent's queue of [`Offer`]s, and its leases.
//! - [`Description`], [`Tool`] and [`Endpoint`] say what an agent does, and [`AllowList`] says who
//!   may call it.
//! - [`Usage`] is the token count that a language model charges for.
//! - [`contexts`] decides which shared directory the agents of one name use.
//! - [`names`] resolves the short name of an agent or a model, and [`keywords`] ranks descriptions
//!   for a search.
//!
//! # Data flow
//! The node queues an [`Offer`] at the agent's [`Worker`]. When the agent's program polls, it
//! receives the oldest offer and a lease starts. The program renews the lease while it works and
//! ends it by submitting a result. The agent's [`TrackRecord`] stores the outcome and the duration.
//!
//! # Invariants
//! - Each offer is leased at most once.
//! - A renewal or result for an ended lease is refused, so each offer has exactly one outcome.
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

mod allow_list;
mod call_chain;
pub mod contexts;
mod description;
mod endpoint;
pub mod keywords;
pub mod names;
mod offer;
pub mod payload;
pub mod reconcile;
#[cfg(test)]
mod tests;
mod tool;
mod track_record;
mod usage;
mod worker;

pub use allow_list::{AllowList, Allowed, AllowedError};
pub use call_chain::{CALL_DEPTH_MAX, CallChain};
pub use description::{Description, DescriptionError, InputSchema};
pub use endpoint::{Endpoint, EndpointInfo, Product, Vendor};
pub use offer::{Done, INPUT_BYTES_MAX, LeaseId, OUTPUT_BYTES_MAX, Offer, OfferKind, WorkError};
pub use tool::{TOOLS_MAX, Tool, ToolCall};
pub use track_record::TrackRecord;
pub use usage::{Usage, token_price};
pub use worker::Worker;
