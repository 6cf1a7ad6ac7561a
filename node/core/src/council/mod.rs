//! Attached programs in events, and councils of them: answers are committed to before T and revealed at T. Pure.
//!
//! A host keeps what its programs prepared in a [`Barrier`]. The node that convenes a [`Council`] gathers the commitments, closes the
//! list of them and hands it to every host. No host reveals before it has that list, and it signs the list with each answer: so a
//! [`Transcript`] proves without any clock that all answers were fixed before one of them left its host (ADR 0054).

mod barrier;
mod convener;
mod history;
mod message;
mod motion;
#[cfg(test)]
mod tests;
mod transcript;

pub use barrier::{Barrier, BarrierAction, ReadyError, SeatId};
pub use convener::{Council, Member, MemberState};
pub use message::{Absence, Candidate, ToConvener, ToHost};
pub use motion::{InvalidMotion, MAX_ANSWER_BYTES, MAX_MEMBERS, MAX_QUESTION_BYTES, Motion, foretold_lead_us};
pub use transcript::{Commitment, Forgery, Reveal, Statement, Transcript};
