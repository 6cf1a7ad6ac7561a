//! What a host decides about all its jobs: whose it accepts, in which order it runs them, and what
//! it reports about them. The host's side of a single run is in [`crate::run`].

pub mod consent;
pub mod pool;
pub mod queue;
pub mod reservations;
