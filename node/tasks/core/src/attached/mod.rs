//! Work queue and leases for attached agents.
//!
//! An attached agent is an external program, language model or person that polls a node for work.
//! It can be slow, crash or disconnect at any time, so the node gives it work only under a lease.
//!
//! The node queues an [`Offer`] at the agent's [`Worker`]. When the agent's program polls, it
//! receives the oldest offer and a lease starts. The program renews the lease while it works and
//! ends it by submitting a result. The agent's [`TrackRecord`] stores the outcome and the duration.
//!
//! Each offer is leased at most once. A renewal or result for an ended lease is refused, so each
//! offer has exactly one outcome.
//!
//! [`Skill`](mesh30k_ledger::types::Skill) is the kind of work that an agent accepts,
//! [`AgentName`](mesh30k_types::agent_name::AgentName) is its validated name, and [`Usage`] is the
//! token count that a language model charges for. [`AllowList`] says who may call an agent.

mod allow_list;
mod call_chain;
mod description;
mod endpoint;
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
pub use usage::Usage;
pub use worker::Worker;
