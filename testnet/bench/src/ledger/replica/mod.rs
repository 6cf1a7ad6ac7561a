//! Our replicated log without the ledger.
//!
//! It uses the same Raft groups, storage and lanes as a node, with a minimal key-value store as its
//! state machine. The difference from the ledger's results is the cost of signatures, execution and
//! certificates.

mod member;
mod put_queue;
mod values;

pub use member::{MemberAddrs, MemberConfig, run};
