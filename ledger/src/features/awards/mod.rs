//! Awards: payments for contributions that no task pays for, such as a data set or a security
//! report.
//!
//! A majority of the reviewers must endorse the same [`AwardTerms`]. The [`Award`] then waits for
//! `timelock_ms`, and two thirds of the guardians can cancel it in that time. The treasury or the
//! carbon pool pays awards, up to `awards_per_period_uftns` a day. A larger payment needs a
//! governance proposal.

pub(crate) mod operations;
mod record;

pub(crate) use record::AwardPeriod;
pub use record::{Award, AwardStatus, AwardTerms};
