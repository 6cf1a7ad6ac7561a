//! Multi-group Raft, built on openraft.
//!
//! Each group replicates one log of opaque entries to a majority of its members. A process may run the global group,
//! which orders ledger blocks, and hundreds of sector groups. All of them share one database and one transport.
//!
//! # Main types
//!
//! - [`GroupSet`] starts and stops the groups of a process and routes incoming requests to them.
//! - [`Group`] is the handle to one group: proposals, leadership and membership changes.
//! - [`GroupConfig`] sets a group's [`Timing`], [`Durability`] and [`Retention`].
//! - [`RaftLog`] stores the entries. [`LogStore`] and [`StateMachine`] adapt the log and the application to openraft.
//!
//! # Differences from plain openraft
//!
//! - Requests are validated before openraft sees them. The sender must be a voter ([`VoterCheck`]), use its registered
//!   data directory ([`PeerCheck`]) and present its own vote with a plausible term.
//! - Log entries are hash-chained and metadata is checksummed. A member with corrupt storage refuses to start.
//! - The application can reject uncommitted entries from a leader and can apply backpressure.
//! - A member with a nearly full disk can be made read-only.

mod claim;
mod config;
mod error;
mod frame;
mod gate;
mod group_set;
mod handle;
mod leadership;
mod log_adapter;
mod meta;
mod network;
mod opaque;
mod raft_log;
mod serve;
mod state_machine;
mod step_down;
mod type_config;

pub use config::{Durability, GroupConfig, Retention, Timing};
pub use error::{GroupError, LogError, ProposeError};
pub use frame::{PeerCheck, VoterCheck, accept_any_peer, fixed_voters};
pub use group_set::{GroupSet, GroupSetConfig};
pub use handle::{Group, MAX_PROPOSALS_IN_FLIGHT, Proposed};
pub use leadership::{Leadership, LeadershipWatch};
pub use log_adapter::LogStore;
pub use opaque::Opaque;
pub use raft_log::RaftLog;
pub use state_machine::StateMachine;
pub use step_down::STEP_DOWN_MAX;
pub use type_config::RaftConfig;
