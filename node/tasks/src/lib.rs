//! Durable, verified and paid tasks.
//!
//! A task runs one program on many inputs, on machines whose owners do not trust each other. The
//! program is a WASI command in the sandbox, a confined native program, or an attached agent. This
//! crate has both sides, and drives the logic in `mesh30k-tasks-core`.
//!
//! # Main types
//! - [`start`] starts the service from [`Services`] and returns a [`TaskHandle`].
//! - [`Task`] is a task that this node runs for a client. It survives a restart.
//! - [`History`] lists and finds a client's tasks and model calls.
//! - [`gate`] limits how many API requests work at once.
//! - [`engine`] has the parts that model calls, which live in `mesh30k-models`, share with tasks.
//!
//! [`mesh30k_tasks_wire`] has the messages between requester and host. A host passes a call for an
//! attached agent to [`mesh30k_agents`].
//!
//! # Data flow of one paid part
//! ```text
//! requester                                   host
//!   ask for offers                       -->  signs a quote
//!   order, with a price limit            -->  fetches the blobs, runs the job, pauses at the limit
//!   store the output                     <--  signs a receipt, and delivers on credit
//!   sometimes run the job again
//!   later, pay many parts together       -->  see `mesh30k-payments`
//! ```
//! Every part takes this path, whose protocol is [`mesh30k_tasks_core::run`]. A part on the
//! requester's own node, a native part, and a part at the rate 0 in a private mesh are *free*: they
//! need no payment.
//!
//! # Invariants
//! - A host starts a paid part only if its payer's balance covers the order.
//! - A host starts another node's native part only with its owner's consent.
//! - A withdrawn part never starts.
//! - The rule that admits work is repeated while it waits or runs. Only a known withdrawal of a
//!   right ends it.
//! - A host stores a result until its requester releases it, for at most 7 days.
//! - A host withholds an output that exceeds its requester's credit, until that has paid.
//! - The requester pays for each run at most once.
//! - A task never spends more than its limit.
//! - Freezing an agent suspends its jobs and ends its calls. Their tasks continue after the thaw.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod back_off;
mod data_sets;
mod diagnosis;
mod executor;
pub mod gate;
mod gpu_readings;
mod handle;
mod history;
mod host;
mod machine;
mod meter;
mod payment;
mod requester;
mod running;
mod services;
pub mod split;
pub mod tunnels;
mod verifier;

/// Placement, the job table and payments, for work that is not a task.
pub mod engine {
    pub use crate::executor::{Access, AgentAccess, Executor, JobTable, ListedJob, NewJob};
    pub use crate::host::Host;
    pub use crate::payment::submit;
    pub use crate::requester::{
        AGENT_RATE_FACTOR, Context, FreeAnswer, FreeWork, ModelFiles, Namesake, Narrowed, Wanted,
    };
    pub use crate::running::Running;
}

pub use data_sets::{remove_stored_data_set, stored_data_sets};
pub use executor::{ModelLimits, ModelNeeds, ModelReservation, Pressure};
pub use handle::{StartError, TaskHandle, start};
pub use history::{History, call_log};
pub use host::HostedWork;
pub use machine::Machine;
pub use mesh30k_tasks_core::host::queue::GpuNeed;
pub use requester::{NewTask, OpenError, Outlook, Task, TaskError, UploadError, Uploads};
pub use running::RunningParts;
pub use services::{Services, blocking, now};
