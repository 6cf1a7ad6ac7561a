//! Task purposes, which determine scheduling priority when capacity is scarce.

pub(crate) mod operations;
mod priority;
mod record;

pub use priority::{SchedulingPriority, priority_milli};
pub use record::{Purpose, PurposeError, PurposeRecord};
