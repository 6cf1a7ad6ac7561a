//! Governance: proposals, votes and elected roles.

mod choice;
pub(crate) mod equal_votes;
mod failure_reason;
mod proposal_kind;
pub(crate) mod proposals;
pub(crate) mod propose;
mod record;
mod role_record;
mod roles;
pub(crate) mod vote;

pub use choice::{Choice, ChoiceError};
pub use failure_reason::FailureReason;
pub use proposal_kind::{
    CreditImport, MAX_CHANGES, MAX_TITLE_BYTES, ParameterChange, ProposalKind, RoleChange, SeatChange,
};
pub use proposals::{Majority, verdict};
pub use record::{CAP_FROM_VOTERS, Proposal, ProposalStatus, Tally, VoteRecord};
pub use role_record::{ElectedRole, ElectedRoleError, MAX_HOLDERS, RoleRecord, TERM_MS};
