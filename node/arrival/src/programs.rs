//! The interface between events and the programs attached to this node.

use mesh30k_arrival_core::council::{Absence, ParticipantId};
use mesh30k_ledger::types::{AccountId, AgentId};
use tokio::sync::watch;

/// Access to the attached programs. Methods must answer from memory and must not block.
pub trait Programs: Send + Sync + 'static {
    /// Returns the agent's program, if one is connected.
    fn program(&self, agent: AgentId) -> Option<Program>;

    /// Returns whether the agent accepts work from `caller`.
    fn allows(&self, agent: AgentId, caller: &AccountId) -> bool;

    /// Asks a program to prepare its answer. The implementation later passes the answer to `ArrivalHandle::answer`.
    ///
    /// # Errors
    /// Returns the reason why the program cannot take the work.
    fn offer(&self, work: EventWork) -> Result<(), Absence>;
}

/// A connected program.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    /// A high quantile of the program's processing time, in microseconds.
    pub work_us: i64,
}

/// The work that one program must prepare for an event.
#[derive(Debug)]
pub struct EventWork {
    pub participant: ParticipantId,
    /// The account that authorised the event, or `None` if this node signed it for its own agents.
    pub caller: Option<AccountId>,
    pub input: String,
    /// Target time T on the wall clock.
    pub target_us: i64,
    pub cue: Cue,
}

/// A signal that indicates whether a program may act at the target time T.
#[derive(Debug)]
pub struct Cue(pub(super) watch::Receiver<Option<i64>>);

impl Cue {
    /// Waits for permission to act, which comes shortly before the target time. Returns the target time on the wall
    /// clock, or `None` as soon as the program must stop without acting.
    pub async fn wait(mut self) -> Option<i64> {
        self.0.wait_for(Option::is_some).await.ok().and_then(|target_us| *target_us)
    }
}
