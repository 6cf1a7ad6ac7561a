//! The requester's side of a task.
//!
//! Each task has a journal. It waits in the backlog until a host has room for it, and then gets one
//! [driver](mesh30k_tasks_core::driver), which makes all decisions. This module does its I/O: it
//! surveys candidates, loads inputs, runs the links to the hosts, stores outputs and submits
//! payments. Clients only read the task and send it commands, so they may come and go at any time.
//!
//! [`submission`] checks a new task, [`storage`] keeps it, and the [`backlog`] starts it.
//! [`survey`] finds its hosts, [`driver`] runs it, and [`inspection`] shows it to clients.

mod backlog;
mod cancellation;
mod comparison;
mod context;
mod dependencies;
mod driver;
mod error;
mod free_work;
mod inspection;
mod memory;
mod resume;
mod revocation;
mod shared_task;
mod stdin;
mod storage;
mod submission;
mod survey;
mod task;
mod tasks;

pub use context::Context;
pub use error::TaskError;
pub use free_work::{FreeAnswer, FreeWork};
pub(crate) use inspection::pool::PoolView;
pub(crate) use storage::damaged_task::DamagedTask;
pub use submission::AGENT_RATE_FACTOR;
pub use submission::names::{ModelFiles, Namesake, Narrowed, Wanted};
pub use submission::new_task::NewTask;
pub use submission::outlook::Outlook;
pub use submission::uploads::{UploadError, Uploads};
pub use task::Task;
pub use tasks::OpenError;
pub(crate) use tasks::Tasks;
