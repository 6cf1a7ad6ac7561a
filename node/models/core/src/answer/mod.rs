//! Answer extraction: finds the final answer in a model's reply, so that differently worded replies
//! can be compared.
//!
//! A [`Question`] has a form, such as a number or a choice, which says where a reply states its
//! [`FinalAnswer`]. [`tally`] groups the answers that agree.
//!
//! The two possible errors are not equally bad. A missed agreement costs one call to a stronger
//! model, but a false one presents a guess as confirmed. So where a reply is ambiguous, the rules
//! keep more of it, or find no answer.
//!
//! A reply is read by one of three rules: `values` for numbers, times and formulas, `choice` for
//! multiple choice, and `words` for the rest. Each believes an answer that the reply marks, as in
//! "The answer is 5". Otherwise it may ignore the steps before a conclusion, or the remarks after a
//! sentence that repeats the question, and nothing else.
//!
//! The cue words are English. In other languages, only numbers, choices, JSON and equal wording
//! agree.

mod choice;
mod final_answer;
mod question;
mod reader;
mod reply;
#[cfg(test)]
mod tests;
mod tokens;
mod values;
mod words;

pub use final_answer::{FinalAnswer, Group, tally};
pub use question::Question;
