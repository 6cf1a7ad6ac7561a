//! The programs attached to this node, as events need them.

use mesh30k_core::council::{Absence, SeatId};
use mesh30k_ledger::types::AgentId;
use tokio::sync::watch;

/// Who is attached, and the way to them. Answers come from memory and never wait.
pub trait Programs: Send + Sync + 'static {
    /// The program of an agent, if it is there.
    fn program(&self, agent: AgentId) -> Option<Program>;

    /// Has a program prepare its answer, which is then handed to `ArrivalHandle::answer`.
    ///
    /// # Errors
    /// Why it does not.
    fn offer(&self, work: EventWork) -> Result<(), Absence>;
}

/// A program that is there.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    /// What its work seldom exceeds.
    pub work_us: i64,
}

/// What one program is to prepare.
#[derive(Debug)]
pub struct EventWork {
    pub seat: SeatId,
    pub input: String,
    /// T by the machine's clock.
    pub target_us: i64,
    pub cue: Cue,
}

/// Whether a program may act at T.
#[derive(Debug)]
pub struct Cue(pub(super) watch::Receiver<Option<i64>>);

impl Cue {
    /// Shortly before T: T by the machine's clock. None as soon as the program is to stop and not to act.
    pub async fn wait(mut self) -> Option<i64> {
        self.0.wait_for(Option::is_some).await.ok().and_then(|target_us| *target_us)
    }
}
