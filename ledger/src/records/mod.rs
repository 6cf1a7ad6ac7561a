//! Chain-wide records that every block uses. Each feature's records are in its own folder.

mod account;
mod deadline;
mod due;
mod globals;
mod holding;
mod leap_total;
mod regions;
mod tip;

pub use account::{Account, WeightHistoryEntry};
pub use deadline::Deadline;
pub use due::Due;
pub(crate) use due::Lane;
pub use globals::{Counters, Globals, Totals};
pub use holding::{Holding, Quarter};
pub(crate) use leap_total::LeapTotal;
pub use regions::{Regions, TableSource};
pub use tip::Tip;
