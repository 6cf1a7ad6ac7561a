//! The boundary between a driver and the world. A node implements it with I/O, and the simulation
//! with models. Neither makes decisions.
//!
//! No method waits. Slow work ends with a [`Completion`].

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::pricing::{ChargeTerms, Price};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, TxId, Uftns};
use mesh30k_payments::payment::{Answer, LedgerView};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use mesh30k_types::time::MeshTimeUs;

use super::run_energy::RunEnergy;
use super::spec::{AttemptError, AttemptId, AttemptSpec};
use crate::order::RunId;
use crate::placement::calls::ObservedCalls;
use crate::record::{Event, TabId, TaskRecord};
use crate::run::{Delivery, Plan, RunCommand, View};
use crate::schedule::recent_failures::RecentFailures;
use crate::status::{PartResult, Stage};

/// The end of an effect. `I` and `O` are [`Effects::Inputs`] and [`Effects::Output`].
pub enum Completion<I, O> {
    /// The [view](Effects::view) of the attempt's run may have changed.
    Changed(AttemptId),
    Prepared(AttemptId, Result<I, AttemptError>),
    /// The value says why the host has stopped the run, if its program had not finished.
    CheckpointCopied(AttemptId, Result<Option<Failure>, Failure>),
    Verified(AttemptId, Result<Stored<O>, AttemptError>),
    Fetched(AttemptId, Result<Stored<O>, FetchError>),
    JournalSynced(Result<(), Failure>),
    ResultsSynced(Result<(), Failure>),
    Summed(TabId, Result<Box<TaskReceipt>, Failure>),
    Submitted(TabId, Answer),
}

/// An output archive in this node's blob store. It may not be on disk yet.
pub struct Stored<O> {
    pub blob: BlobRef,
    pub exit: Exit,
    pub output: O,
}

/// The reason why an output was not stored.
pub enum FetchError {
    /// Another try may succeed.
    Obstacle(Failure),
    /// The host has sent something other than a valid archive.
    Invalid(Failure),
}

/// What the payer's account can afford.
#[derive(Clone, Copy, Debug)]
pub struct Funds {
    pub balance: Uftns,
    /// The part of the balance that the node's other tasks do not need, and that the task's mandate
    /// allows.
    pub spendable: Uftns,
}

/// What a [`Driver`](super::Driver) reads and causes, apart from payments.
///
/// An attempt has at most one of `prepare`, `copy_checkpoint`, `verify` and `fetch` in progress.
pub trait Effects: PaymentEffects {
    /// Keeps what a run needs on this node.
    type Inputs;
    /// Tells how to get an output from its host.
    type Source;
    /// Keeps a stored output from being evicted.
    type Output;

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
    /// Locks the recent failures, which all tasks of the node share.
    fn recent_failures(&self) -> impl DerefMut<Target = RecentFailures>;
    /// Locks the times of recent calls, which all tasks of the node share.
    fn observed_calls(&self) -> impl DerefMut<Target = ObservedCalls>;

    /// Locks the task's record. Clients and other tasks change it too.
    fn record(&self) -> impl Deref<Target = TaskRecord>;
    /// Applies an event to the record at once, and stores it without a sync.
    fn log(&mut self, event: Event);
    /// Adds an entry to the timeline, if that has room.
    fn note(&mut self, part: u32, stage: Stage, detail: String);
    /// Logs that an at-most-once part is about to be sent.
    fn mark_sent(&mut self, part: u32);
    /// Logs that an at-most-once part has certainly not started.
    fn mark_refused(&mut self, part: u32, failure: &Failure);
    /// Logs a part's result, and keeps its output for clients.
    fn finish(&mut self, part: u32, result: PartResult, output: &Self::Output, is_free: bool);
    /// Makes the events so far durable.
    fn sync_journal(&mut self);
    /// Makes these outputs durable, and then the events so far.
    fn sync_results(&mut self, outputs: Vec<Self::Output>);

    /// Loads the inputs of an attempt, and applies this node's own limits to it.
    fn prepare(&mut self, spec: &AttemptSpec);
    /// Orders a run. With `age_ms`, the run was ordered that long ago, before a restart, and is
    /// only followed.
    fn order(
        &mut self,
        spec: &AttemptSpec,
        inputs: &mut Self::Inputs,
        plan: Plan,
        age_ms: Option<u64>,
    );
    /// Returns what the link to a host knows about a run.
    fn view(&self, host: NodeId, run: RunId) -> Option<View<Arc<Delivery<Self::Source>>>>;
    /// Passes a command to the link to a host.
    fn command(&mut self, host: NodeId, run: RunId, command: RunCommand);
    /// Asks for a run's latest checkpoint, and logs the host's warning. With `is_needed`, also
    /// stores the checkpoint.
    fn copy_checkpoint(&mut self, spec: &AttemptSpec, inputs: &Self::Inputs, is_needed: bool);
    /// Decides at random whether to verify a report. This happens after the receipt is signed, so
    /// the host cannot predict it.
    fn is_sampled(&mut self, report: &TaskReport) -> Result<bool, Failure>;
    /// Runs a WASI job on this node. Fails with [`AttemptError::Lie`] unless the receipt is true.
    fn verify(&mut self, spec: &AttemptSpec, inputs: &Self::Inputs, receipt: &TaskReceipt);
    /// Puts an output into this node's blob store.
    fn fetch(&mut self, spec: &AttemptSpec, inputs: &Self::Inputs, source: &Self::Source);
    /// Stores the output of an attached program that has failed.
    fn store_failure(
        &mut self,
        spec: &AttemptSpec,
        code: u8,
        stderr: &str,
    ) -> Result<Stored<Self::Output>, Failure>;
    /// Stops an attempt's effect in progress, which then has no completion.
    fn cancel(&mut self, attempt: AttemptId);

    /// Bans and reports a host whose output, with the hash `found`, is not the one that it signed.
    fn report_forgery(&mut self, receipt: &TaskReceipt, found: Hash);
    /// Estimates the emissions of a reported run.
    fn footprint(&self, report: &TaskReport, energy_mj: u64) -> Option<Footprint>;
    /// Remembers, for all tasks of the node, how long a job has waited on a host that offered a
    /// free slot.
    fn note_wait(&mut self, host: NodeId, wait_ms: u64);
    /// Counts the emissions of an attempt whose result is missing or not needed.
    fn count_lost(&mut self, host: NodeId, energy: RunEnergy);
}

/// What a [`Driver`](super::Driver) needs to pay.
pub trait PaymentEffects {
    /// Returns this node's copy of the ledger.
    fn ledger(&self) -> &dyn LedgerView;
    /// Fails if the journal may have lost a payment, so that another one could pay twice.
    fn check_may_pay(&self) -> Result<(), Failure>;
    /// Reads the payer's account. Fails if the task's mandate is not valid.
    fn funds(&self) -> Result<Funds, Failure>;
    /// Returns the rates that an escrow of the task would get now.
    fn charge_terms(&self) -> Result<ChargeTerms, Failure>;
    /// Returns what the ledger would charge for a report now, if that can be computed.
    fn expected_price(&self, report: &TaskReport) -> Option<Price>;
    /// Returns the premium that a price would have included, if the payer's region were not on the
    /// access list.
    fn waived_premium(&self, price: &Price) -> Uftns;
    /// Returns whether a receipt is signed with the keys that its host and its agent have now.
    fn is_signed(&self, receipt: &TaskReceipt) -> bool;
    /// Takes the emissions of extra runs that have not been reported to the ledger, in micrograms.
    fn take_extra_ug(&mut self) -> u64;

    /// Asks a host for one receipt in place of these.
    fn sum_receipts(&mut self, tab: TabId, receipts: Vec<TaskReceipt>);
    /// Gives an operation to the wallet. Before an opening leaves this node, it is logged as
    /// [`Event::EscrowSigned`].
    fn submit(&mut self, tab: TabId, operation: Operation);
    /// Tells a host of a payment. This has no completion, and may fail.
    fn show_payment(&mut self, host: NodeId, release: TxId);
}
