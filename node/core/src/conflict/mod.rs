//! Conflicts as information: what contradicts is examined, decided by rule where that is possible, and kept.
//!
//! A node that sees something wrong has a [`Suspicion`], which harms nobody. The coordinator of the agent's sector looks for itself
//! and adds its [`Finding`]; both go as a [`Conflict`] through the sector's group into the [`ConflictLog`], where every voter applies
//! the same rules. No rule quarantines an agent but by what its own host has signed.

mod case;
mod context_watch;
mod id;
mod intake;
mod log;
mod observation;
mod outbox;
mod rules;
mod testimony;
#[cfg(test)]
mod tests;

pub use case::{Case, Decider, MAX_REASON_BYTES, Resolution, ResolveError, ResolveOrder, Verdict};
pub use context_watch::{CONTEXT_GRACE_US, ContextPoll, ContextWatch};
pub use id::{ConflictId, ConflictIdError};
pub use intake::{Intake, IntakeRefusal, MAX_RELOADS, REPORTER_BUDGET, SECTOR_BUDGET};
pub use log::{
    BrokenChain, ConflictCounts, ConflictLog, ConflictRecord, MAX_OPEN, Quarantine, RECORDS_KEPT, verify_chain,
};
pub use observation::{MAX_SAID_BYTES, Observation, URGENT};
pub use outbox::{Outbox, ReportKind, Suspicion, Work};
pub use rules::{Conflict, Finding, Rule};
pub use testimony::{SignedTestimony, Testimony};
