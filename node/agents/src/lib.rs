//! Attached agents: external programs, models and people that work through this node.
//!
//! A program authenticates with a bearer token instead of a key, and long-polls the node for work.
//! [`mesh30k_agents_core`] holds the sans-IO logic for offers and leases. This crate adds waiting,
//! persistence and ledger registration.
//!
//! # Main types
//! - [`AttachService`] attaches and detaches agents, registers them on the ledger, and keeps their
//!   subscriptions and classes there up to date.
//! - [`Attached`] queues work for each agent, and runs the output checks on its results.
//! - [`Contexts`] holds the files that the agents of one name share, and switches them at T.
//! - [`SavedAgents`] starts the agents that are saved in the data directory, and restarts them.
//! - [`checkpoints`] saves the state of attached programs, and [`Replicator`] copies it to other
//!   nodes.
//! - [`kill_switch`] applies freezes and the safety policy to an agent's work.
//!
//! # Data flow of one call
//! 1. A task or a model call queues the job with [`Attached::offer`], and gets a [`Pending`]
//!    result.
//! 2. The program leases the job with [`Attached::next`], and renews the lease while it works.
//! 3. The program completes the job with [`Attached::finish`].
//! 4. [`Attached::check`] runs the output checks. An owner's checks apply to every result, and open
//!    the agent's breaker.
//!
//! # Invariants
//! - Registrations survive a node restart.
//! - An agent gets no work while its checkpoint is lost.
//! - An agent can save state only while it holds a lease.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod attachment;
pub mod checkpoints;
mod checks;
mod chunks;
mod contexts;
mod delegates;
mod events;
mod handle;
mod heartbeat;
mod holds;
pub mod kill_switch;
mod models;
pub mod own_command;
mod parent_call;
mod pending;
mod reconciler;
mod replicator;
mod saved;
mod service;
mod stopped;
mod subscriptions;
mod supervision;

pub use attachment::{Origin, one_line, takes_no_jobs};
pub use checks::{JobChecks, RequesterChecks};
pub use chunks::Chunk;
pub use contexts::{ContextService, Contexts, Peers, PreparedContext};
pub use delegates::check_delegate;
pub use events::session_id;
pub use handle::Attached;
pub use parent_call::ParentCall;
pub use pending::Pending;
pub use replicator::{Repair, Replicator};
pub use saved::SavedAgents;
pub use service::{AttachError, AttachService};
pub use stopped::{detach_stored_agents, restrict_stored_agents, saved_agents, unsaved_agents};
pub use subscriptions::Subscription;
pub use supervision::Absence;
