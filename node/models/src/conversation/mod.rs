//! Conversations that can be longer than a model's context window.
//!
//! The requester's node keeps each conversation, so a client sends only its new messages. Every
//! member of a conversation has its own context: a summary of the older messages, and the latest
//! ones. Before a context is full, a **handover** replaces its oldest messages by a new summary. A
//! context is plain text, so any server of the model, or another model, can continue from it.
//!
//! - The pure part: `state` is the state machine, `budget` divides a context window, `prompt` fits
//!   a context into its budget, and `stagger` spreads the handovers of a council over several
//!   turns. `other_answers` shows each model what the others have last answered.
//! - [`ConversationStore`] keeps one append-only `transcript` per conversation. The state is its
//!   replay.
//! - [`Chat`] runs a [`Turn`] for the node's API, or for an OpenAI client (`completions`).
//!
//! Invariants:
//! - Every prompt, including the request for a summary, contains all pinned facts.
//! - A tool result is never separated from its call.
//! - A change is on disk before the client learns of it, except for the deltas of a streamed
//!   answer.
//! - An agent that has answered once is only ever called on the same node, until the user moves the
//!   conversation.

mod answer;
mod budget;
mod chat;
mod completions;
mod error;
mod member;
mod message;
mod open_answers;
mod other_answers;
mod prompt;
mod quota;
mod stagger;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod turn;

pub use chat::{AgentCall, AgentCaller, AgentReply, Chat};
pub use error::ConversationError;
pub use store::ConversationStore;
pub use turn::Turn;
