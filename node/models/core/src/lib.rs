//! The logic by which several language models give one answer. Sans-IO.
//!
//! Two weak models rarely make the same mistake, so their agreement is evidence that an answer is
//! right. Their disagreement shows that a question needs a strong model, which a look at the prompt
//! does not.
//!
//! - [`answer`] finds the final answer in a reply, and decides whether two replies agree.
//! - [`council`] decides which models to call, and which reply wins. A check's results choose its
//!   models.
//! - [`review`] decides from a check which servers of a model are quarantined.
//! - [`score`] has the statistics of `mesh30k model check`, and ranks models by its results.
//!
//! # Example
//!
//! ```
//! use mesh30k_models_core::answer::{Question, tally};
//!
//! let question = Question::new("What is the capital of France?");
//! let replies = ["Lyon", "Paris", "It lies on the Seine.\nAnswer: **Paris**"];
//! let groups = tally(replies.iter().enumerate().filter_map(|(at, reply)| Some((at, question.final_answer(reply)?))));
//! assert_eq!(groups[0].answer.to_string(), "Paris");
//! assert_eq!(groups[0].voters, [1, 2]);
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod answer;
pub mod council;
mod pattern;
pub mod review;
pub mod score;
