//! Runs this process's Raft groups. They share the node's network transport and one periodic timer.

mod groups;
mod reassembly;
mod runtime;
mod transport;

pub use groups::ProcessGroups;
pub use runtime::RaftRuntime;
pub use transport::{RaftTransport, serve};
