//! Emergencies. While one lasts, disaster-response tasks from its region have five times their
//! usual priority.

pub(crate) mod operations;
mod record;

pub use record::{Emergency, EmergencyRecord};
