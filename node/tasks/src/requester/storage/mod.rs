//! How a requester keeps its tasks: their journals, their secrets, and the table that forgets old
//! ones.

pub(super) mod damaged_task;
pub(super) mod journal;
pub(super) mod queue_state;
pub(super) mod retention;
pub(super) mod secret_file;
pub(super) mod spool;
pub(super) mod stored_task;
