//! The requester's side of a task.
//!
//! Each task has a journal. It waits in the backlog until a host has room for it, and then gets one
//! [driver](mesh30k_tasks_core::driver), which makes all decisions. This module does its I/O: it
//! surveys candidates, loads [`inputs`], runs the [`links`] to the hosts, stores [`outputs`] and
//! submits payments. Clients only read the task and send it commands, so they may come and go at any
//! time.

mod backlog;
mod cache;
mod cancellation;
mod checkpoint;
mod commitments;
mod context;
mod damaged_task;
mod deferral;
mod dependencies;
mod driver;
mod error;
mod expansion;
mod extra_runs;
mod files;
mod free_work;
mod holdings;
mod hosts;
mod inputs;
mod journal;
mod liars;
mod links;
mod logs;
mod memory;
mod names;
mod new_task;
mod offers;
mod outlook;
mod outputs;
mod parts;
mod pool;
mod proof;
mod queue_state;
mod resume;
mod retention;
mod revocation;
mod secret_file;
mod shared_task;
mod stored_outbox;
mod stored_task;
mod submission;
mod survey;
mod task;
mod tasks;
mod token_rights;
mod tunnels;
mod turns;
mod uploads;

pub use context::Context;
pub(crate) use damaged_task::DamagedTask;
pub use error::TaskError;
pub use free_work::{FreeAnswer, FreeWork};
pub use names::Narrowed;
pub use new_task::NewTask;
pub use outlook::Outlook;
pub(crate) use pool::PoolView;
pub use submission::AGENT_RATE_FACTOR;
pub use task::Task;
pub use tasks::OpenError;
pub(crate) use tasks::Tasks;
pub use uploads::{UploadError, Uploads};
