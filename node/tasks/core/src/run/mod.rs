//! The protocol of a run: one execution of one part on one host.
//!
//! Each side has one state machine. A [`Link`] holds a requester's runs on one host, and
//! [`HostRuns`] holds all the runs of a host. Local, free and paid runs of every kind of program
//! use both. Payment and the common start of a gang are optional steps.
//! `docs/internals/architecture.md` shows the states.
//!
//! # Messages
//! ```text
//! requester (Link)                                    host (HostRuns)
//!   Commands: order, amend, follow, withdraw,  -->
//!             stop and release, in batches     <--    Applied: the commands that it refuses
//!   Watch                                      -->
//!                                              <--    Changes: a Report on each run that has changed
//!   StartTimes                                 -->
//! ```
//! A link has at most one request of each kind in flight, however many runs it has. The host holds
//! a [`Watch`] open until a run changes, so the watch is also the heartbeat.
//!
//! # Faults
//! - Every command may be repeated, and a report carries the whole state of its run. So a lost
//!   message only delays.
//! - Batches are numbered within a [`Session`]. A host ignores a batch that a later one has
//!   overtaken, so an order never revives a run that was released or withdrawn.
//! - A host that restarts, or sees a new session, begins a new [`Epoch`]. The link then asks for
//!   all of its runs again.
//!
//! # Invariants
//! - A run ends only by itself, or by a command of its requester, or [`KEEP_MS`] after it was last
//!   wanted. The exceptions are runs that waste the host: orphans, and held runs without a start
//!   time.
//! - A result is stored, and stays until its requester releases it.
//! - A paid result is delivered only on credit or after its payment, and is charged once.
//! - A host starts a run only for [`Command::Order`], which a link never repeats once it knows that
//!   the host has the run.

mod host;
mod link;
mod protocol;

pub use self::host::{
    Admitted, Billing, HostAction, HostRuns, Limits, RunAtRisk, RunEvent, RunRef, Terms,
};
pub use self::link::{
    CallError, Link, OnSilence, Outcome, Pace, Patience, Phase, Plan, Request, RunCommand,
    Surroundings, View,
};
pub use self::protocol::{
    Applied, COMMANDS_MAX, Changes, Command, Commands, Cursor, Delivery, Epoch, Report, Session,
    StartTimes, Started, Status, Superseded, VARIABLE_BYTES_MAX, Watch,
};
pub use crate::order::KEEP_MS;

#[cfg(test)]
mod tests;
