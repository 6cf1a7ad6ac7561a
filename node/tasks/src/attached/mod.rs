//! Attached agents: external programs, models and people that work through this node.
//!
//! A program authenticates with a bearer token instead of a key, and long-polls the node for work.
//! [`mesh30k_tasks_core::attached`] holds the sans-IO logic for offers and leases. This module adds
//! waiting, persistence and ledger registration.
//!
//! - [`AttachService`] attaches and detaches agents, registers them on the ledger, and keeps their
//!   subscriptions and classes there up to date.
//! - [`Attached`] queues work for each agent. [`Attached::offer`] returns a [`Pending`] result. The
//!   program leases the job with [`Attached::next`], renews the lease while it runs, and completes
//!   it with [`Attached::finish`].
//! - [`Attached::check`] runs output checks. An owner's checks apply to every result, and open the
//!   agent's breaker.
//! - [`Contexts`] holds the files that the agents of one name share, and switches them at T.
//! - [`SavedAgents`] starts the agents that are saved in the data directory, and restarts them.
//!
//! Registrations survive a node restart. An agent gets no work while its checkpoint is lost, and it
//! can save state only while it holds a lease.

mod attachment;
mod checks;
mod chunks;
mod contexts;
mod delegates;
mod events;
mod handle;
mod heartbeat;
mod holds;
mod models;
mod parent_call;
mod pending;
mod reconciler;
mod replicator;
mod saved;
mod service;
mod stopped;
mod subscriptions;
mod supervision;

pub(crate) use attachment::takes_no_jobs;
pub use attachment::{Origin, one_line};
pub use checks::{JobChecks, RequesterChecks};
pub use chunks::Chunk;
pub(crate) use contexts::{ContextService, Peers};
pub use contexts::{Contexts, PreparedContext};
pub(crate) use delegates::check_delegate;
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
