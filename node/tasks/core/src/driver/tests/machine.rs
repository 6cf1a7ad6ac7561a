//! The requester's machine: the real record and links, with a modelled disk and wallet. It gives
//! the driver its effects, and makes no decisions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::pricing::{ChargeTerms, Price};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, TxId, Uftns};
use mesh30k_payments::payment::LedgerView;
use mesh30k_payments::simulated_ledger::SimulatedLedger;
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use super::host::{Delivery, Output};
use crate::driver::run_energy::RunEnergy;
use crate::driver::{AttemptId, AttemptSpec, Effects, Funds, PaymentEffects, Stored};
use crate::order::RunId;
use crate::placement::calls::ObservedCalls;
use crate::record::{Event, Submission, TabId, TaskRecord};
use crate::run::{Link, Plan, RunCommand, Session, View};
use crate::schedule::recent_failures::RecentFailures;
use crate::status::{PartResult, Stage};

/// An effect that has not completed yet.
pub(super) enum Job {
    Prepare(AttemptId),
    Verify(AttemptId, TaskReport),
    Fetch(AttemptId, Output),
    SyncJournal,
    SyncResults,
    Sum(TabId, Vec<TaskReceipt>),
    /// A transaction, and when it was sent.
    Submit(TabId, TxId, TimeMs),
    ShowPayment(NodeId, TxId),
}

/// What the driver has done, for the oracle.
pub(super) enum Deed {
    Ordered {
        has_rival: bool,
    },
    Finished {
        part: u32,
        execution: usize,
    },
    Released {
        host: NodeId,
        run: RunId,
    },
    /// A run that was still in progress was released, while the part had these others.
    Aborted {
        host: NodeId,
        run: RunId,
        others: Vec<(NodeId, RunId)>,
    },
    Detached(RunId),
    LimitRaised,
    Prepaid,
}

/// A crash keeps only the synced part of the journal.
pub(super) struct Machine {
    pub(super) journal: Vec<(TimeMs, Event)>,
    /// Number of events in the journal that are synced.
    pub(super) synced: usize,
    pub(super) record: TaskRecord,
    pub(super) system_ms: u64,
    pub(super) uptime_ms: u64,
    pub(super) freeze: Option<Failure>,
    pub(super) ledger: SimulatedLedger,
    pub(super) links: BTreeMap<NodeId, Link<Arc<Delivery>>>,
    /// The runs that the driver follows, with their price limits.
    pub(super) orders: BTreeMap<(NodeId, RunId), Option<Uftns>>,
    pub(super) jobs: Vec<Job>,
    pub(super) deeds: Vec<Deed>,
    /// The runs whose results the record has got since the start.
    pub(super) finished: BTreeSet<(NodeId, RunId)>,
    /// True if the journal is from a backup.
    pub(super) is_restored: bool,
    recent_failures: RefCell<RecentFailures>,
    observed_calls: RefCell<ObservedCalls>,
    last_number: u64,
}

impl Machine {
    pub(super) fn boot(
        submission: &Submission,
        journal: Vec<(TimeMs, Event)>,
        ledger: SimulatedLedger,
    ) -> Self {
        let mut record = TaskRecord::new(submission);
        for (at, event) in &journal {
            record.apply(*at, event.clone());
        }
        let system_ms = ledger.now.0;
        Self {
            synced: journal.len(),
            journal,
            record,
            system_ms,
            uptime_ms: 0,
            freeze: None,
            ledger,
            links: BTreeMap::new(),
            orders: BTreeMap::new(),
            jobs: Vec::new(),
            deeds: Vec::new(),
            finished: BTreeSet::new(),
            is_restored: false,
            recent_failures: RefCell::default(),
            observed_calls: RefCell::default(),
            last_number: system_ms * 100,
        }
    }

    /// Returns a number that is higher than all earlier ones, also from before a restart.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn link(&mut self, host: NodeId) -> &mut Link<Arc<Delivery>> {
        let now = self.now();
        let session = Session(self.next_number());
        self.links
            .entry(host)
            .or_insert_with(|| Link::new(session, now))
    }

    fn runs_of(&self, part: u32) -> Vec<(NodeId, RunId)> {
        let runs = self.orders.keys().filter(|(_, run)| run.part == part);
        runs.copied().collect()
    }
}

impl Effects for Machine {
    type Inputs = ();
    type Source = Output;
    type Output = Output;

    fn now(&self) -> TimeMs {
        TimeMs(self.uptime_ms)
    }

    fn system_time(&self) -> TimeMs {
        TimeMs(self.system_ms)
    }

    fn mesh_time(&self) -> MeshTimeUs {
        MeshTimeUs(0).plus_us(self.system_ms as i64 * 1_000)
    }

    fn last_sync_ms(&self) -> u64 {
        0
    }

    fn random(&mut self) -> u64 {
        SplitMix::new(self.system_ms).below(1 << 32)
    }

    fn name_of(&self, node: NodeId) -> String {
        node.to_string()
    }

    fn freeze_of(&self, _: Option<AgentId>) -> Option<Failure> {
        self.freeze.clone()
    }

    fn recent_failures(&self) -> impl DerefMut<Target = RecentFailures> {
        self.recent_failures.borrow_mut()
    }

    fn observed_calls(&self) -> impl DerefMut<Target = ObservedCalls> {
        self.observed_calls.borrow_mut()
    }

    fn record(&self) -> impl Deref<Target = TaskRecord> {
        &self.record
    }

    fn log(&mut self, event: Event) {
        if matches!(&event, Event::Charged(charge) if charge.is_prepaid) {
            self.deeds.push(Deed::Prepaid);
        }
        if self.record.must_store(&event) {
            self.journal.push((self.system_time(), event.clone()));
        }
        self.record.apply(self.system_time(), event);
    }

    fn note(&mut self, part: u32, stage: Stage, detail: String) {
        self.log(Event::Note {
            part: Some(part),
            stage,
            detail,
        });
    }

    fn mark_sent(&mut self, part: u32) {
        self.log(Event::Sending { part });
    }

    fn mark_refused(&mut self, part: u32, failure: &Failure) {
        self.log(Event::NotStarted {
            part,
            failure: failure.clone(),
        });
    }

    fn finish(&mut self, part: u32, result: PartResult, output: &Output, _: bool) {
        self.log(Event::Finished { part, result });
        self.finished.insert((output.host, output.run));
        self.deeds.push(Deed::Finished {
            part,
            execution: output.execution,
        });
    }

    fn sync_journal(&mut self) {
        self.jobs.push(Job::SyncJournal);
    }

    fn sync_results(&mut self, _: Vec<Output>) {
        self.jobs.push(Job::SyncResults);
    }

    fn prepare(&mut self, spec: &AttemptSpec) {
        self.jobs.push(Job::Prepare(spec.attempt_id()));
    }

    fn order(&mut self, spec: &AttemptSpec, (): &mut (), plan: Plan, age_ms: Option<u64>) {
        let has_rival = !self.runs_of(spec.id.part).is_empty();
        self.deeds.push(Deed::Ordered { has_rival });
        self.orders.insert((spec.host(), spec.id), plan.limit);

        let now = self.now();
        let link = self.link(spec.host());
        match age_ms {
            Some(age_ms) => link.resume(spec.id, plan, age_ms, now),
            None => link.order(spec.id, plan, now),
        }
    }

    fn view(&self, host: NodeId, run: RunId) -> Option<View<Arc<Delivery>>> {
        self.links.get(&host)?.view(run)
    }

    fn command(&mut self, host: NodeId, run: RunId, command: RunCommand) {
        match command {
            RunCommand::Renew(plan) => {
                if self.orders.insert((host, run), plan.limit) != Some(plan.limit) {
                    self.deeds.push(Deed::LimitRaised);
                }
            }
            RunCommand::Release => {
                self.orders.remove(&(host, run));
                if self
                    .view(host, run)
                    .is_some_and(|view| view.outcome.is_none())
                {
                    let others = self.runs_of(run.part);
                    self.deeds.push(Deed::Aborted { host, run, others });
                }
                self.deeds.push(Deed::Released { host, run });
            }
            RunCommand::Detach | RunCommand::Forget => {
                self.orders.remove(&(host, run));
                self.deeds.push(Deed::Detached(run));
            }
            RunCommand::Withdraw | RunCommand::Stop | RunCommand::StartAt(_) => {}
        }
        let now = self.now();
        self.link(host).command(run, command, now);
    }

    fn copy_checkpoint(&mut self, _: &AttemptSpec, (): &(), _: bool) {
        unreachable!("no simulated job has checkpoints");
    }

    fn is_sampled(&mut self, report: &TaskReport) -> Result<bool, Failure> {
        Ok(report.energy_mj % 4 == 3)
    }

    fn verify(&mut self, spec: &AttemptSpec, (): &(), receipt: &TaskReceipt) {
        self.jobs
            .push(Job::Verify(spec.attempt_id(), receipt.report));
    }

    fn fetch(&mut self, spec: &AttemptSpec, (): &(), source: &Output) {
        self.jobs
            .push(Job::Fetch(spec.attempt_id(), source.clone()));
    }

    fn store_failure(
        &mut self,
        _: &AttemptSpec,
        _: u8,
        _: &str,
    ) -> Result<Stored<Output>, Failure> {
        unreachable!("no simulated task calls an agent");
    }

    fn cancel(&mut self, attempt: AttemptId) {
        self.jobs.retain(|job| {
            !matches!(job, Job::Prepare(id) | Job::Verify(id, _) | Job::Fetch(id, _) if *id == attempt)
        });
    }

    fn report_forgery(&mut self, _: &TaskReceipt, _: Hash) {
        panic!("an honest host was accused");
    }

    /// The simulation has no emissions.
    fn footprint(&self, _: &TaskReport, _: u64) -> Option<Footprint> {
        None
    }

    fn note_wait(&mut self, _host: NodeId, _wait_ms: u64) {}

    fn count_lost(&mut self, _: NodeId, _: RunEnergy) {}
}

impl PaymentEffects for Machine {
    fn ledger(&self) -> &dyn LedgerView {
        &self.ledger
    }

    fn check_may_pay(&self) -> Result<(), Failure> {
        if self.is_restored {
            return Err(Failure::declined("the store was restored"));
        }
        Ok(())
    }

    fn funds(&self) -> Result<Funds, Failure> {
        Ok(Funds {
            balance: Uftns::ftns(1),
            spendable: Uftns::ftns(1),
        })
    }

    fn charge_terms(&self) -> Result<ChargeTerms, Failure> {
        Ok(ChargeTerms::default())
    }

    fn expected_price(&self, _: &TaskReport) -> Option<Price> {
        None
    }

    fn waived_premium(&self, _: &Price) -> Uftns {
        Uftns::ZERO
    }

    fn is_signed(&self, _: &TaskReceipt) -> bool {
        true
    }

    fn take_extra_ug(&mut self) -> u64 {
        0
    }

    fn sum_receipts(&mut self, tab: TabId, receipts: Vec<TaskReceipt>) {
        self.jobs.push(Job::Sum(tab, receipts));
    }

    fn submit(&mut self, tab: TabId, operation: Operation) {
        let tx = self.ledger.send(&operation);
        if let Operation::EscrowOpen(_) = operation {
            self.log(Event::EscrowSigned { tab, escrow: tx });
        }
        self.jobs.push(Job::Submit(tab, tx, self.ledger.now));
    }

    fn show_payment(&mut self, host: NodeId, release: TxId) {
        self.jobs.push(Job::ShowPayment(host, release));
    }
}
