//! The requester's side of a task.
//!
//! Each task has a journal and one driver. The driver surveys candidates and starts an attempt for each waiting part. An
//! attempt takes a slot, follows the run and verifies its receipt. The first attempt that succeeds goes on to payment.
//! When the task ends, the driver closes its escrows. Clients only read the task and send it commands, so they may come
//! and go at any time.

mod attempt;
mod context;
mod damaged_task;
mod deferral;
mod driver;
mod error;
mod funding;
mod hosts;
mod journal;
mod memory;
mod new_task;
mod outlook;
mod own_work;
mod payment;
mod proof;
mod remote_run;
mod stored_task;
mod submission;
mod survey;
mod task;
mod tasks;

pub(crate) use context::Context;
pub(crate) use damaged_task::DamagedTask;
pub use error::TaskError;
pub use new_task::NewTask;
pub use outlook::Outlook;
pub(crate) use own_work::OwnWork;
pub(crate) use submission::AGENT_RATE_FACTOR;
pub use task::Task;
pub(crate) use tasks::Tasks;
