//! The invariants. The oracle knows what has really happened, and shares no logic with the state
//! machines.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::Kind;
use crate::order::{RunId, Slot};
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
}

#[derive(Debug)]
pub(super) struct Oracle {
    kind: Kind,
    pub(super) now_ms: u64,
    pub(super) executions: Vec<Execution>,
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
    /// The slots that the ledger has released, by part.
    payments: BTreeMap<u32, BTreeSet<Slot>>,
    gang_start: Option<MeshTimeUs>,
    has_requester_crashed: bool,
}

impl Oracle {
    /// The situations that the seeds must reach, or else they prove little.
    pub(super) const CASES: [&str; 8] = [
        "a gang has started",
        "a second run was started",
        "a younger run was stopped",
        "a result was restored",
        "an unsynced result was lost",
        "a stopped run delivered",
        "a limit was raised",
        "a part was paid",
    ];

    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            now_ms: 0,
            executions: Vec::new(),
            reached: BTreeMap::new(),
            stored: BTreeSet::new(),
            results: BTreeMap::new(),
            durable: BTreeSet::new(),
            dispensable: BTreeSet::new(),
            detached: BTreeSet::new(),
            payments: BTreeMap::new(),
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
        });
        self.executions.len() - 1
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

    /// The requester stops one run of a part in favour of the `others`.
    pub(super) fn on_stopped_for(&mut self, stopped: (NodeId, RunId), others: &[(NodeId, RunId)]) {
        let ran_ms = |run: (NodeId, RunId)| {
            self.executions
                .iter()
                .rfind(|it| (it.host, it.id) == run)
                .map_or(0, |execution| execution.ran_ms)
        };
        let longest_ms = others
            .iter()
            .copied()
            .map(ran_ms)
            .max()
            .expect("the only run of a part was stopped");
        assert!(
            ran_ms(stopped) <= longest_ms + AGE_ERROR_MS,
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

    pub(super) fn on_paid(&mut self, part: u32, slot: Slot) {
        let slots = self.payments.entry(part).or_default();
        slots.insert(slot);
        assert_eq!(slots.len(), 1, "part {part} was paid twice");
        self.reach("a part was paid");
    }

    /// Checks a task that has ended. `kept` are the runs that hosts still have.
    pub(super) fn check_end(&self, record: &TaskRecord, mut kept: impl Iterator<Item = RunId>) {
        if record.state() == TaskState::Done {
            assert_eq!(record.parts_left(), 0);
            assert_eq!(self.durable.len(), record.parts().len());
        }
        // A crash may lose releases, and the request for a key may not arrive. Such runs expire.
        if !self.has_requester_crashed && self.kind != Kind::PaidWasi {
            assert_eq!(
                kept.find(|id| !self.detached.contains(id)),
                None,
                "a host keeps a run of a task that has ended"
            );
        }
    }
}
