//! Tasks: placed on an agent, run in its host's sandbox or by an attached program, receipted by host and agent.
//!
//! The requester's node chooses the agent and sends one part to its host; the host looks at its own ledger before it
//! works, and answers a repeated request with the first receipt. Payment is the requester's next step, on the ledger.

mod admission;
mod agent_keys;
mod allowance;
mod assignments;
mod bill;
mod book;
mod dispatch;
mod handle;
mod host;
mod meter;
mod refusal;
mod running;
mod seal;
mod wire;

pub(crate) use bill::Bill;
pub use dispatch::{Attempt, DispatchError, WORK_BYTES_MAX};
pub use handle::{Dispatch, Dispatched, TaskHandle, TaskParts, start};
pub use refusal::TaskRefusal;
pub use running::RunningParts;
pub use wire::{REQUEST_BYTES_MAX, SkillCall, TaskAnswer, TaskCall, TaskModule, TaskRequest};
