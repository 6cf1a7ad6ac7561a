//! The invariants. The oracle knows what has really happened, and shares no logic with the state
//! machines.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{NodeId, TxId, Uftns};
use mesh30k_payments::simulated_ledger::SimulatedLedger;
use mesh30k_types::time::MeshTimeUs;

use super::Kind;
use crate::order::RunId;
use crate::record::TaskRecord;
use crate::status::TaskState;

/// A requester learns this much later that a host sleeps, so it may overestimate a run's age by as
/// much.
const AGE_ERROR_MS: u64 = 30_000;

/// One execution of a program.
#[derive(Clone, Copy, Debug)]
pub(super) struct Execution {
    pub(super) host: NodeId,
    pub(super) id: RunId,
    pub(super) started_ms: u64,
    pub(super) ran_ms: u64,
    /// The time for which a freeze or more important work has paused it. This counts towards its age.
    pub(super) frozen_ms: u64,
    pub(super) has_exited: bool,
}

#[derive(Debug)]
pub(super) struct Oracle {
    kind: Kind,
    pub(super) now_ms: u64,
    pub(super) executions: Vec<Execution>,
    /// The most programs that have run at once.
    pub(super) most_runs: usize,
    /// The most parts without a result that have run at once, however many runs each had.
    pub(super) most_parts: usize,
    /// How often each of [`Self::CASES`] has happened.
    pub(super) reached: BTreeMap<&'static str, u64>,
    /// The results that are on their hosts' disks.
    stored: BTreeSet<(NodeId, RunId)>,
    /// The execution whose result the requester has for each part, and the parts for which that is
    /// on its disk.
    results: BTreeMap<u32, usize>,
    durable: BTreeSet<u32>,
    /// The runs that the requester has good reason to give up.
    dispensable: BTreeSet<(NodeId, RunId)>,
    /// The runs that the requester has left on their hosts on purpose.
    detached: BTreeSet<RunId>,
    /// The executions for which a report with each mark stands.
    marks: BTreeMap<u64, Vec<usize>>,
    /// Number of the ledger's payments so far, what they have paid for, and their sum.
    pub(super) payments: usize,
    paid: BTreeSet<usize>,
    spent: Uftns,
    max_cost: Uftns,
    is_restored: bool,
    gang_start: Option<MeshTimeUs>,
    has_requester_crashed: bool,
}

impl Execution {
    const fn age_ms(&self) -> u64 {
        self.ran_ms + self.frozen_ms
    }
}

impl Oracle {
    /// The situations that the seeds must reach, or else they prove little.
    pub(super) const CASES: [&str; 13] = [
        "a run gave way",
        "a gang has started",
        "a second run was started",
        "a younger run was stopped",
        "a result was restored",
        "an unsynced result was lost",
        "a stopped run delivered",
        "a limit was raised",
        "a result was verified",
        "a result was prepaid",
        "a part was paid",
        "one payment paid several parts",
        "a backup was restored",
    ];

    pub(super) fn new(kind: Kind, max_cost: Uftns) -> Self {
        Self {
            kind,
            now_ms: 0,
            executions: Vec::new(),
            most_runs: 0,
            most_parts: 0,
            reached: BTreeMap::new(),
            stored: BTreeSet::new(),
            results: BTreeMap::new(),
            durable: BTreeSet::new(),
            dispensable: BTreeSet::new(),
            detached: BTreeSet::new(),
            marks: BTreeMap::new(),
            payments: 0,
            paid: BTreeSet::new(),
            spent: Uftns::ZERO,
            max_cost,
            is_restored: false,
            gang_start: None,
            has_requester_crashed: false,
        }
    }

    pub(super) fn reach(&mut self, case: &'static str) {
        assert!(Self::CASES.contains(&case));
        *self.reached.entry(case).or_default() += 1;
    }

    /// Returns the index of the new execution.
    pub(super) fn on_started(&mut self, host: NodeId, id: RunId) -> usize {
        let is_repeated = self.executions.iter().any(|it| it.id.part == id.part);
        let may_repeat = !matches!(self.kind, Kind::AtMostOnce | Kind::Gang);
        assert!(
            !is_repeated || may_repeat,
            "a part that must not repeat has started twice: {id:?}"
        );
        self.executions.push(Execution {
            host,
            id,
            started_ms: self.now_ms,
            ran_ms: 0,
            frozen_ms: 0,
            has_exited: false,
        });
        let execution = self.executions.len() - 1;
        self.marks.insert(Self::mark_of(execution), vec![execution]);
        execution
    }

    /// These programs run now.
    pub(super) fn on_running(&mut self, record: &TaskRecord, runs: impl Iterator<Item = RunId>) {
        let parts: Vec<_> = runs.map(|id| id.part).collect();
        self.most_runs = self.most_runs.max(parts.len());
        let open = BTreeSet::from_iter(parts)
            .intersection(record.waiting())
            .count();
        self.most_parts = self.most_parts.max(open);
    }

    /// Returns a number that identifies an execution, and whose sums identify sets of executions.
    pub(super) fn mark_of(execution: usize) -> u64 {
        SplitMix::new(execution as u64).below(1 << 50)
    }

    pub(super) fn execution_of(&self, report: &TaskReport) -> usize {
        self.marks[&report.energy_mj][0]
    }

    pub(super) fn on_summed(&mut self, reports: &[TaskReport], sum: &TaskReport) {
        let executions = reports.iter().map(|it| self.execution_of(it)).collect();
        self.marks.insert(sum.energy_mj, executions);
    }

    /// A host has got the start time of a held run.
    pub(super) fn on_scheduled(&mut self, at: MeshTimeUs) {
        assert_eq!(
            *self.gang_start.get_or_insert(at),
            at,
            "a gang has two start times"
        );
        self.reach("a gang has started");
    }

    pub(super) fn on_stored(&mut self, host: NodeId, id: RunId) {
        self.stored.insert((host, id));
    }

    /// A host has ended a program that had started, or has deleted its result.
    pub(super) fn on_discarded(&mut self, execution: usize) {
        let Execution { host, id, .. } = self.executions[execution];
        self.stored.remove(&(host, id));
        let has_other_result = self
            .results
            .get(&id.part)
            .is_some_and(|winner| *winner != execution);
        assert!(
            self.durable.contains(&id.part)
                || has_other_result
                || self.is_restored
                || self.dispensable.contains(&(host, id)),
            "work was lost at {} ms: {:?}",
            self.now_ms,
            self.executions[execution]
        );
    }

    /// The requester has heard that a host does not have a run.
    pub(super) fn on_reported_lost(&self, host: NodeId, id: RunId) {
        assert!(
            !self.stored.contains(&(host, id)),
            "a stored result was reported as lost: {id:?}"
        );
    }

    pub(super) fn on_dispensable(&mut self, host: NodeId, id: RunId) {
        self.dispensable.insert((host, id));
    }

    pub(super) fn on_detached(&mut self, id: RunId) {
        self.detached.insert(id);
    }

    fn latest_execution(&self, run: (NodeId, RunId)) -> Option<&Execution> {
        self.executions.iter().rfind(|it| (it.host, it.id) == run)
    }

    /// The requester stops one run of a part in favour of the `others`. One of them must have ended,
    /// or be at least as old.
    pub(super) fn on_stopped_for(&mut self, stopped: (NodeId, RunId), others: &[(NodeId, RunId)]) {
        assert!(!others.is_empty(), "the only run of a part was stopped");
        let stopped_ms = self.latest_execution(stopped).map_or(0, Execution::age_ms);
        let mut survivors = others.iter().map(|run| self.latest_execution(*run));
        let is_justified = survivors.any(|survivor| {
            survivor.is_some_and(|it| it.has_exited)
                || stopped_ms <= survivor.map_or(0, Execution::age_ms) + AGE_ERROR_MS
        });
        assert!(
            is_justified,
            "an older run was stopped: {:?}",
            self.executions
        );
        self.dispensable.insert(stopped);
        self.reach("a younger run was stopped");
    }

    pub(super) fn on_result(&mut self, part: u32, execution: usize) {
        assert_eq!(
            self.executions[execution].id.part, part,
            "a part got another part's result"
        );
        assert!(
            self.results.insert(part, execution).is_none(),
            "part {part} was delivered twice"
        );
    }

    pub(super) fn on_synced(&mut self) {
        self.durable.extend(self.results.keys());
    }

    pub(super) fn on_requester_crashed(&mut self) {
        self.has_requester_crashed = true;
        let lost: Vec<_> = self
            .results
            .extract_if(.., |part, _| !self.durable.contains(part))
            .collect();
        for (part, winner) in lost {
            self.reach("an unsynced result was lost");
            // The part's other runs were given up for that result.
            let losers = (0..)
                .zip(&self.executions)
                .filter(|(index, it)| it.id.part == part && *index != winner);
            self.dispensable
                .extend(losers.map(|(_, it)| (it.host, it.id)));
        }
    }

    /// The requester goes back to a backup, and so loses its later results.
    pub(super) fn on_restored(&mut self) {
        self.is_restored = true;
        self.results.clear();
        self.reach("a backup was restored");
    }

    /// Checks the ledger's new payments.
    pub(super) fn check_payments(&mut self, payments: &[(TxId, TaskReport)]) {
        for (_, report) in &payments[self.payments..] {
            for execution in self.marks[&report.energy_mj].clone() {
                let facts = self.executions[execution];
                assert!(
                    self.paid.insert(execution),
                    "a run was paid twice: {facts:?}"
                );
                self.reach("a part was paid");
            }
            if report.runs > 1 {
                self.reach("one payment paid several parts");
            }
            self.spent = self.spent.saturating_add(report.price);
            assert!(
                self.spent <= self.max_cost,
                "the task has exceeded its limit"
            );
        }
        self.payments = payments.len();
    }

    /// Checks the money of a task that has paid up.
    pub(super) fn check_bill(&self, record: &TaskRecord, ledger: &SimulatedLedger) {
        if self.is_restored {
            return;
        }
        let bill = record.bill();
        assert_eq!(
            bill.cost_uftns.saturating_sub(bill.owed_uftns),
            self.spent,
            "the bill is wrong"
        );

        // Only a power loss can hide an escrow, which then waits for its deadline.
        assert!(
            self.has_requester_crashed || ledger.open_escrows() == 0,
            "money stays locked"
        );
        if self.kind != Kind::PaidWasi || !bill.owed_uftns.is_zero() {
            return;
        }
        for result in self.results.values().map(|it| self.executions[*it]) {
            let mut paid = self.paid.iter().map(|it| self.executions[*it]);
            assert!(
                paid.any(|it| (it.host, it.id) == (result.host, result.id)),
                "a result was never paid: {result:?}"
            );
        }
    }

    /// Checks a task that has ended. `kept` are the runs that hosts still have.
    pub(super) fn check_end(&self, record: &TaskRecord, mut kept: impl Iterator<Item = RunId>) {
        if record.state() == TaskState::Done && !self.is_restored {
            assert_eq!(record.parts_left(), 0);
            assert_eq!(self.durable.len(), record.parts().len());
        }
        // A crash may lose releases. Such runs expire.
        if !self.has_requester_crashed {
            assert_eq!(
                kept.find(|id| !self.detached.contains(id)),
                None,
                "a host keeps a run of a task that has ended"
            );
        }
    }
}
