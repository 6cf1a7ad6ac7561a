//! The interface between events and the programs attached to this node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_arrival_core::event::{Event, EventId, Miss, SignedEvent};
use mesh30k_arrival_core::hosted::{Handler, SessionNotice, TooManySessions};
use mesh30k_ledger::types::{AccountId, AgentId};
use tokio::sync::oneshot;

/// Access to the attached programs. Methods must answer from memory and must not block.
pub trait Programs: Send + Sync + 'static {
    /// Returns whether the agent's program is connected.
    fn is_connected(&self, agent: AgentId) -> bool;

    /// Returns how an agent takes part in an action that `caller` authorised.
    ///
    /// # Errors
    /// Fails if the event does not name the agent, the owner does not allow it, or the agent does
    /// not subscribe.
    fn handler(&self, agent: AgentId, event: &Event, caller: &AccountId) -> Result<Handler, Miss>;

    /// Records how long an agent's program took to prepare.
    fn note_prepared(&self, agent: AgentId, took_us: u64);

    /// Records whether an action succeeded. The record belongs to the program, because agent ids
    /// are reused.
    fn note_action(&self, agent: AgentId, is_success: bool);

    /// Records that this node has cancelled a context switch, so that no host can catch up with it.
    /// It is idempotent.
    fn cancel_context(&self, event: EventId);

    /// Starts fetching an event's context. The implementation sends the result to `fetched` and
    /// then calls `ArrivalHandle::nudge`. It gives up if the receiver is dropped.
    fn fetch_context(
        &self,
        event: Arc<SignedEvent>,
        fetched: oneshot::Sender<Result<Box<dyn StagedContext>, Miss>>,
    );
}

/// A notice with the data of its event. All notices of an event share one copy of the payload.
#[derive(Debug)]
pub struct DeliveredNotice {
    pub notice: SessionNotice,
    pub signed: Arc<SignedEvent>,
    /// The directory of the event's context, if it has one.
    pub context: Option<PathBuf>,
}

/// A context that is ready on this machine. Dropping it discards the files, unless an agent uses
/// them.
pub trait StagedContext: Send {
    /// Returns the directory of the files.
    fn path(&self) -> &Path;

    /// Makes it the agent's current context. Must not block.
    fn switch(&self, agent: AgentId) -> Result<(), Miss>;

    /// Records that the agent's program rejected the context, so that the agent does not catch up
    /// with it later.
    fn decline(&self, agent: AgentId);

    /// Returns whether the switches and refusals so far are on disk. `ArrivalHandle::nudge` is
    /// called after each save.
    fn is_saved(&self) -> bool;
}

/// Error returned when a subscriber's request was not handled. The program may repeat the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriberError {
    #[error("the node is too busy to handle events, or is stopping; try again")]
    Busy,
    #[error(transparent)]
    Sessions(#[from] TooManySessions),
}
