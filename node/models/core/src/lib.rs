//! The logic of language models, without I/O: calls, output checks and councils.
//!
//! A call must reach a suitable server, and be measured and billed while its answer streams:
//!
//! - [`calls`] has the requests, routing, token counting and postpaid billing.
//! - [`checks`] has the rules that block or flag an answer, and the circuit breaker that they open.
//! - [`sse`] parses server-sent events, both from model servers and from the node.
//!
//! Several models can give one answer. Two weak models rarely make the same mistake, so their
//! agreement is evidence that an answer is right. Their disagreement shows that a question needs a
//! strong model, which a look at the prompt does not.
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
//! let groups = tally(replies.iter().enumerate().filter_map(|(at, reply)| Some((at, question.vote(reply)?.answer))));
//! assert_eq!(groups[0].answer.to_string(), "Paris");
//! assert_eq!(groups[0].voters, [1, 2]);
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod answer;
pub mod council;
mod pattern;
pub mod review;
pub mod score;

// These modules read untrusted bytes, which must not cause a panic.
#[cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]
pub mod calls;
#[cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]
pub mod checks;
#[cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]
pub mod sse;
