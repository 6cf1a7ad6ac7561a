//! The requester's side of a task.
//!
//! Each task has a journal. It waits in the backlog until a host has room for it, and then gets one
//! driver. The driver surveys candidates and starts an attempt for each waiting part. An attempt
//! orders a run over the link to its host, which may be this node, follows it, and checks its
//! result. A paid run needs an escrow slot, and goes on to payment. A free run needs no ledger: its
//! result is stored, and then released on its host. When the task ends, the driver closes its
//! escrows. Clients only read the task and send it commands, so they may come and go at any time.

mod attempt;
mod attempt_state;
mod backlog;
mod cancellation;
mod checkpoint;
mod context;
mod damaged_task;
mod deferral;
mod dependencies;
mod driver;
mod error;
mod expansion;
mod extra_runs;
mod files;
mod follow;
mod free_work;
mod funding;
mod holdings;
mod hosts;
mod journal;
mod liars;
mod links;
mod logs;
mod memory;
mod names;
mod new_task;
mod offers;
mod outlook;
mod parts;
mod payment;
mod pool;
mod proof;
mod queue_state;
mod refund;
mod resume;
mod retention;
mod revocation;
mod run_funds;
mod secret_file;
mod stored_outbox;
mod stored_task;
mod submission;
mod survey;
mod task;
mod tasks;
mod token_rights;
mod tunnels;
mod turns;
mod unsynced;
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
