//! The I/O of a validator: its event loop, its votes, and its response to a faulty leader. The
//! observer's loop is in [`crate::observer`].

mod agreement;
mod censorship;
pub(crate) mod driver;
pub(crate) mod missed_votes;
pub(crate) mod signing_records;
