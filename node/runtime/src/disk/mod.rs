//! Disk space monitoring. A node becomes read-only before its disk is full and resumes
//! automatically once space is freed.

mod handle;
mod watch;

pub use handle::DiskHandle;
pub use mesh30k_consensus::storage::blocking::in_place;
pub use watch::{DiskLimits, DiskReading, DiskState, DiskWatch};
