//! Durable execution of plans, by event sourcing and replay.
//!
//! The store has the plan and a journal of each run. After a restart, a new interpreter gets the
//! outcomes of the finished calls from the journal, and so reaches the point where the old one
//! stopped.
//!
//! # Data flow
//! ```text
//!                     calls             batches
//! interpreter  <---------------> driver <-------> workers: tasks, models, files
//!                   outcomes     |    ^  reports
//!                  journal, view v    | commands
//!                                  Run
//! ```
//! The driver is the only writer of the journal until the run has ended. It handles all waiting
//! messages in one turn, which ends with at most one `fsync` (group commit). It replies to workers
//! and clients only after that.
//!
//! # Invariants
//! - A worker pays or causes an effect only after its batch is in the journal and has a
//!   reservation.
//! - The blobs of a result are synced before the journal names them, and are leased until the run
//!   ends.
//! - An effect whose outcome is unknown becomes a question.
//! - Only the owner can repeat an event on which agents may have acted.
//! - A trial changes nothing in the plan's folder, and calls no agent, tool or event.

mod cache;
mod changes;
mod context;
mod copies;
mod debug_log;
mod dispatch;
mod driver;
mod handle;
mod journal;
mod message;
mod request;
mod runs;
mod stored_run;
mod task;
mod view;
mod worker;
mod write;

pub use self::handle::Run;
pub use self::runs::Runs;
