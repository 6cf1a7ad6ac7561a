//! The users of a node: for whom a task runs, whether they still have the right to it, and how much
//! they may store.

pub mod person;
pub mod right;
pub mod upload_quota;
