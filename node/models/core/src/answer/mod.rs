//! Answer extraction: finds the final answer in a model's reply, so that differently worded replies
//! can be compared and graded.
//!
//! A [`Question`] reads a reply's [`Vote`], and [`tally`] groups the equal answers. The reply must
//! be without the model's thoughts.
//!
//! The two possible errors are not equally bad. A missed agreement costs one call to a stronger
//! model, but a false one presents a guess as confirmed. So no rule of a vote interprets a sentence
//! or searches unmarked text. A reply votes for the first of these that it has:
//!
//! 1. What it marks, as a whole (`marker`). Models are asked to, with [`MARK_INSTRUCTION`].
//! 2. The whole reply, if it is JSON or one line.
//!
//! A [`Grade`] also reads unmarked text, because it compares a reply with a known answer.
//!
//! Two answers are equal if they differ only in their `spelling`.

mod final_answer;
mod grade;
mod marker;
mod question;
mod spelling;
#[cfg(test)]
mod tests;
mod vote;

pub use final_answer::{FinalAnswer, Fingerprint, Group, tally};
pub use grade::{Basis, Grade};
pub use marker::{MARK_INSTRUCTION, names_a_marker};
pub use question::Question;
pub use vote::Vote;
