//! Governance: proposals, votes, delegation and elected offices.
//!
//! A [`Proposal`] names one change, its [`ProposalKind`]. The kind decides the [`Track`], and so
//! the majority that is needed. A proposal that passes waits for its timelock, and then the ledger
//! executes it.
//!
//! ```text
//!            ┌─ Defeated      ┌─ Canceled      ┌─ RolledBack
//! Active ────┼──────────── Queued ──────── (Canary) ──────── Executed
//!            └─ Withdrawn     └─ Failed
//! ```
//!
//! | file | part |
//! |---|---|
//! | `propose`, `vote`, `delegation`, `findings` | what participants do |
//! | `power`, `count`, `tally` | who has how much power, and how it is added up |
//! | `lifecycle` | what the ledger does when a deadline arrives |
//! | `early_end` | ending a vote whose result is certain |
//! | `kinds` | the changes, each with its checks |
//! | `guardians`, `emergency` | what two thirds of the guardians may do without a vote |
//! | `roles`, `terms`, `elections` | who holds an office, and for how long |
//! | `canary` | trying a parameter change in a few sectors |
//!
//! # Invariants
//! - Power is linear in tokens, and a token counts at most once per proposal.
//! - A proposal's [`Rules`] are fixed when it opens.
//! - An execution that fails changes nothing.
//! - Two thirds of the power can always pass and execute a proposal. No parameter value, freeze or
//!   guardian can prevent it.
//! - The work per block is bounded, however many proposals, votes and delegations there are.

pub mod canary;
mod choice;
mod constitution;
pub(crate) mod count;
pub(crate) mod delegation;
pub(crate) mod early_end;
pub(crate) mod elections;
pub(crate) mod emergency;
mod endorsements;
pub(crate) mod equal_votes;
mod failure_reason;
pub(crate) mod findings;
pub(crate) mod guardians;
pub(crate) mod kinds;
pub(crate) mod lifecycle;
pub(crate) mod power;
mod proposal;
pub(crate) mod propose;
mod roles;
mod rules;
mod status;
pub(crate) mod streams;
mod tally;
pub(crate) mod terms;
mod text;
pub(crate) mod vote;
mod vote_record;

pub use canary::{Canary, Metric};
pub use choice::Choice;
pub use constitution::Constitution;
pub use delegation::MAX_DELEGATION_DEPTH;
pub use endorsements::Endorsements;
pub use failure_reason::FailureReason;
pub use findings::{Assessment, Finding};
pub use kinds::{
    CarbonTableChange, CreditImport, MAX_CHANGES, ParameterChange, ProposalKind, RoleChange,
    SeatChange, StandbyApproval, Stream, TREASURY_PERIOD_MS, TreasuryPayment,
};
pub use proposal::Proposal;
pub use roles::MAX_HOLDERS;
pub(crate) use roles::majority_of;
pub use rules::Rules;
pub use status::ProposalStatus;
pub use tally::Tally;
pub use terms::TermRecord;
pub use text::{MAX_DESCRIPTION_BYTES, MAX_FINDING_BYTES, MAX_TITLE_BYTES, MAX_VOTE_REASON_BYTES};
pub use vote_record::VoteRecord;

pub use crate::features::freeze::FreezeChange;
pub use crate::features::policy::{PolicyChange, PolicyTarget};
pub use crate::types::{ElectedRole, Office, Topic, Track};
