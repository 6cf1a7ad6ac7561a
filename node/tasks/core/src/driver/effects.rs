//! The boundary between a driver and the world. A node implements it with I/O, and the simulation
//! with models.

use std::ops::{Deref, DerefMut};

use mesh30k_ledger::types::{AgentId, NodeId, TimeMs};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use super::attempt::{AttemptId, AttemptSpec, Interruption, Observation};
use crate::order::RunId;
use crate::recent_failures::RecentFailures;
use crate::record::{Accepted, Event, TaskRecord};
use crate::schedule::CandidateId;
use crate::status::{PartResult, Stage};

/// What a [`Driver`](super::Driver) reads and causes. No method waits: slow work reports back to
/// the driver later.
pub trait Effects {
    /// Keeps a free result's output on this node, and its run on the host.
    type FreeRun;
    /// Keeps an unpaid output, its run, and the slot that will pay for it.
    type UnpaidRun;

    /// Returns the monotonic time, which measures attempts.
    fn now(&self) -> TimeMs;
    /// Returns the system time, which the record uses.
    fn system_time(&self) -> TimeMs;
    /// Returns the mesh time, in which a gang starts.
    fn mesh_time(&self) -> MeshTimeUs;
    /// Returns how long the last sync of the task's events took.
    fn last_sync_ms(&self) -> u64;
    /// Returns a random number for jitter.
    fn random(&mut self) -> u64;
    /// Returns the name of a node, as people know it.
    fn name_of(&self, node: NodeId) -> String;
    /// Returns the freeze that covers an agent, or the node itself for `None`.
    fn freeze_of(&self, agent: Option<AgentId>) -> Option<Failure>;
    /// Locks the failures that all tasks of the node have seen lately.
    fn recent_failures(&self) -> impl DerefMut<Target = RecentFailures>;

    /// Locks the task's record. Attempts, payments and clients change it too.
    fn record(&self) -> impl Deref<Target = TaskRecord>;
    /// Applies an event to the record at once, and stores it without a sync.
    fn log(&mut self, event: Event);
    /// Adds an entry to the timeline, if that has room.
    fn note(&mut self, part: u32, stage: Stage, detail: String);
    /// Records that an at-most-once part has certainly not started.
    fn mark_refused(&mut self, part: u32, failure: &Failure);

    /// Starts an attempt. Its outcome goes to
    /// [`Driver::on_attempt_ended`](super::Driver::on_attempt_ended).
    fn start(&mut self, spec: AttemptSpec);
    /// Returns what an attempt knows. It must work until the driver has handled the attempt's
    /// outcome.
    fn observe(&self, attempt: AttemptId) -> Observation;
    /// Asks an attempt to end. It still has an outcome.
    fn interrupt(&mut self, attempt: AttemptId, how: Interruption);
    /// Counts the emissions of an attempt whose result is missing or not needed.
    fn count_lost(&mut self, attempt: AttemptId);
    /// Removes a run that has no attempt from its host.
    fn release(&mut self, host: NodeId, id: RunId);

    /// Logs a part's result at once, and releases the run when that is on disk.
    fn finish(&mut self, part: u32, result: PartResult, run: Self::FreeRun);
    /// Stores an execution and pays for it. With `None`, continues from the part's stored state.
    /// The outcome goes to [`Driver::on_payment_ended`](super::Driver::on_payment_ended).
    fn pay(&mut self, part: u32, unpaid: Option<(CandidateId, Box<Accepted>, Self::UnpaidRun)>);
}
