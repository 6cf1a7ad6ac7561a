//! Conflict detection, verification and resolution.
//!
//! A conflict is an agent's behaviour that contradicts what was expected, such as a wrong digest, a
//! wrong task output or a diverging context. A report may itself be false, so it is verified before
//! it has any effect.
//!
//! 1. A node makes an [`Observation`] and queues it as a [`Suspicion`] in its [`Outbox`].
//! 2. The coordinator of the agent's sector checks the report, by questioning the agent
//!    ([`SignedChallengeResponse`]) or re-executing the task, and records its [`Finding`].
//! 3. [`Intake`] drops duplicates and applies rate limits to the resulting [`Conflict`].
//! 4. The sector's Raft group appends it to the [`ConflictLog`], where every voter applies the same
//!    [`Rule`]s. A [`Case`] that no rule decides stays open until an operator sends a
//!    [`ResolveCommand`].
//!
//! An automatic rule quarantines an agent only on evidence signed by the agent's own host, or on
//! an operator's check of a model. Log records are hash-chained and never edited, and a closed case
//! never reopens.
//!
//! An [opinion](Observation::is_opinion), such as a [`Disagreement`] between programs, is logged
//! too. Nobody can verify it, so it never quarantines, and it has rate limits of its own.

mod case;
mod challenge;
mod context_poll;
mod disagreement;
mod handover_tally;
mod id;
mod intake;
mod log;
mod log_copy;
mod observation;
mod outbox;
mod rules;
#[cfg(test)]
mod tests;

pub use case::{
    Case, ConflictDecision, Decider, MAX_REASON_BYTES, Resolution, ResolveCommand, ResolveError,
};
pub use challenge::{ChallengeResponse, SignedChallengeResponse};
pub use context_poll::ContextPoll;
pub use disagreement::{Disagreement, SIDES_MAX, Side, SideMember};
pub use handover_tally::HandoverTally;
pub use id::{ConflictId, ConflictIdError};
pub use intake::{Intake, IntakeRefusal, MAX_RELOADS, REPORTER_BUDGET, SECTOR_BUDGET};
pub use log::{
    BrokenChain, ConflictCounts, ConflictLog, ConflictRecord, MAX_OPEN, Quarantine, RECORDS_KEPT,
    verify_chain,
};
pub use log_copy::LogCopy;
pub use observation::{MAX_STORED_ANSWER_BYTES, OPINIONS_VERSION, Observation, URGENT};
pub use outbox::{Outbox, ReportKind, Suspicion, Work};
pub use rules::{Conflict, Finding, Rule};
