//! Language models on the mesh: the gateway, the calls between nodes, and the servers that a node
//! runs.
//!
//! ```text
//! requester                              host
//!   client --> Gateway --> calls::Models ==> calls (host) --> attached agent --> serving --> upstream --> llama-server
//! ```
//!
//! - [`Gateway`] takes a [`Request`] in the OpenAI format and returns a [`Reply`] or an
//!   [`OpenAiError`]. A reply is one JSON object or a stream of [`Event`]s. Its [`Summary`] has the
//!   text and the bill.
//! - The gateway has two virtual models. `auto` is the best model that answers, and `council` makes
//!   one answer from those of several. Both rank the models by their [`scores`].
//! - [`conversation`] keeps named conversations that can be longer than a model's context window.
//! - [`calls`] routes a call to a server, carries its bytes between the two nodes, and pays for
//!   them.
//! - [`files`] reads model files and their listings, and keeps this node's copies.
//! - [`serving`] runs llama.cpp for those files, when a request needs one.
//! - [`upstream`] talks to a model server, whether the node or its owner runs it.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod auto;
pub mod calls;
pub mod conversation;
mod council;
pub mod files;
mod list;
mod openai;
mod progress;
pub mod scores;
mod selection;
pub mod serving;
pub mod upstream;

pub use council::{CallLoad, ask_for_marked_answer};
pub use mesh30k_models_core::calls::{Choice, Completion, ToolCall};
pub use mesh30k_models_core::sse::Event;
pub use openai::{Dropped, Gateway, OpenAiError, Reply, Request, RequestBody, Summary};
