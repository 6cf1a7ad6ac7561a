//! Multi-group Raft, built on openraft.
//!
//! Each group replicates one log of opaque entries to a majority of its members. A process may run
//! the global group, which orders ledger blocks, and hundreds of sector groups. All of them share
//! one database and one transport.
//!
//! # Main types
//!
//! - [`GroupSet`] starts and stops the groups of a process and routes incoming requests to them.
//! - [`Group`] is the handle to one group: proposals, leadership and membership changes.
//! - [`GroupConfig`] sets a group's [`Timing`], [`Durability`] and [`Retention`].
//! - [`RaftLog`] stores the entries. [`LogStore`] and [`StateMachine`] adapt the log and the
//!   application to openraft.
//! - [`mod@format`] defines the messages and the stored records.
//!
//! # Differences from plain openraft
//!
//! - Requests are validated before openraft sees them. The sender must be a voter ([`Electorate`]),
//!   use its registered data directory ([`PeerCheck`]) and present its own vote.
//! - Log entries are hash-chained and metadata is checksummed. A member with corrupt storage
//!   refuses to start.
//! - The application can reject entries from a leader and can apply backpressure.
//! - A separate timer starts the elections, so that long timeouts do not delay a start.
//! - A member with a nearly full disk can be made read-only.
//!
//! # Byzantine members
//!
//! openraft believes every field of every message. These rules keep one member from taking or
//! disrupting leadership:
//!
//! - Votes and pre-votes are signed. A member adopts a term, from a request or a response, only
//!   with a [`Proof`]: a majority of pre-votes or votes, or the previous leader's resignation.
//! - A leader shows a majority of votes until the follower has accepted them. Later appends carry
//!   no signature.
//! - A member gets votes for three terms in quick succession, and then for one term per 4 election
//!   timeouts. It gets no pre-vote while an earlier election is running, so it cannot keep the
//!   proof of a future term.
//! - Memberships must match the [`Electorate`]. Appends never change committed entries or commit
//!   beyond the log.
//! - After an [`Offence`], a member gets no vote and is not followed for [`SUSPENSION`]. It may
//!   still follow and vote. Only a minority is barred at once, and a group that cannot elect
//!   another leader makes an exception for one term.
//!
//! An elected leader can still send different entries to different members, and a candidate can lie
//! about its log. Raft cannot detect either. In the global group, [`crate::finality::agreement`]
//! settles such a split.

mod claim;
mod conduct;
mod config;
mod convert;
mod election_timer;
mod elections;
mod error;
pub mod format;
mod frame;
mod gate;
mod group_set;
mod handle;
mod leadership;
mod log_adapter;
mod log_check;
mod meta;
mod network;
mod opaque;
mod proof;
mod raft_log;
mod rpc_error;
mod serve;
mod state_machine;
mod type_config;

pub(crate) use conduct::SUSPENSION_BACKOFF;
pub use conduct::{Offence, OffenceKind, SUSPENSION};
pub use config::{Durability, GroupConfig, Retention, Timing};
pub use error::{GroupError, LogError, ProposeError};
pub use frame::{PeerCheck, PeerRejected, accept_any_peer};
pub use gate::RefusedEntry;
pub use group_set::{GroupSet, GroupSetConfig};
pub use handle::{Group, MAX_PROPOSALS_IN_FLIGHT, Proposed, STEP_DOWN_MAX};
pub use leadership::{Leadership, LeadershipWatch};
pub use log_adapter::LogStore;
pub use opaque::Opaque;
pub use proof::{Electorate, Proof, Stage};
pub use raft_log::RaftLog;
pub use state_machine::StateMachine;
pub use type_config::RaftConfig;
