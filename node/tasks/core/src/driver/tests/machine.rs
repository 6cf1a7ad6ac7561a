//! The requester's machine: the real record and links, with a modelled journal. It gives the driver
//! its effects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::rc::{Rc, Weak};

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::types::{AgentId, NodeId, TimeMs};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use super::host::Delivery;
use crate::driver::{AttemptId, AttemptSpec, Effects, Interruption, Observation};
use crate::order::RunId;
use crate::recent_failures::RecentFailures;
use crate::record::{Accepted, Event, Submission, TaskRecord};
use crate::run::{Link, Phase, Plan, Session};
use crate::schedule::CandidateId;
use crate::status::{PartResult, Stage};

type Releases = RefCell<Vec<(NodeId, RunId)>>;
type Payment = Option<(CandidateId, Box<Accepted>, DeliveredRun)>;

/// A crash keeps only the synced part of the journal.
pub(super) struct Machine {
    pub(super) journal: Vec<(TimeMs, Event)>,
    /// Number of events in the journal that are synced.
    pub(super) synced: usize,
    pub(super) record: TaskRecord,
    pub(super) system_ms: u64,
    pub(super) uptime_ms: u64,
    pub(super) freeze: Option<Failure>,
    pub(super) links: BTreeMap<NodeId, Link<Delivery>>,
    pub(super) attempts: BTreeMap<AttemptId, Attempt>,
    pub(super) payments: BTreeMap<u32, Payment>,
    /// The results that the oracle has not seen yet, and those that wait for a sync.
    pub(super) finished: Vec<DeliveredRun>,
    pub(super) unsynced: Vec<DeliveredRun>,
    /// The runs that the driver has let go, and that the links do not know of yet.
    pub(super) releases: Rc<Releases>,
    recent_failures: RefCell<RecentFailures>,
    last_number: u64,
}

pub(super) struct Attempt {
    pub(super) spec: AttemptSpec,
    /// `None` until the run is ordered.
    pub(super) plan: Option<Plan>,
    pub(super) seen: Observation,
    pub(super) seen_at: TimeMs,
    /// The driver's requests that the link does not have yet.
    pub(super) interruptions: Vec<Interruption>,
    pub(super) has_start_time: bool,
}

/// A run that has delivered its result. Dropping it releases the run, as in a node.
pub(super) struct DeliveredRun {
    pub(super) host: NodeId,
    pub(super) id: RunId,
    pub(super) execution: usize,
    pub(super) releases: Weak<Releases>,
}

impl DeliveredRun {
    /// Leaves the run on its host.
    pub(super) fn keep(mut self) {
        self.releases = Weak::new();
    }
}

impl Drop for DeliveredRun {
    fn drop(&mut self) {
        if let Some(releases) = self.releases.upgrade() {
            releases.borrow_mut().push((self.host, self.id));
        }
    }
}

impl Machine {
    pub(super) fn boot(
        submission: &Submission,
        journal: Vec<(TimeMs, Event)>,
        system_ms: u64,
    ) -> Self {
        let mut record = TaskRecord::new(submission);
        for (at, event) in &journal {
            record.apply(*at, event.clone());
        }
        Self {
            synced: journal.len(),
            journal,
            record,
            system_ms,
            uptime_ms: 0,
            freeze: None,
            links: BTreeMap::new(),
            attempts: BTreeMap::new(),
            payments: BTreeMap::new(),
            finished: Vec::new(),
            unsynced: Vec::new(),
            releases: Rc::default(),
            recent_failures: RefCell::default(),
            last_number: system_ms * 100,
        }
    }

    /// Returns a number that is higher than all earlier ones, also from before a restart.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn link(&mut self, host: NodeId) -> &mut Link<Delivery> {
        let now = self.now();
        let session = Session(self.next_number());
        self.links
            .entry(host)
            .or_insert_with(|| Link::new(session, now))
    }
}

impl Effects for Machine {
    type FreeRun = DeliveredRun;
    type UnpaidRun = DeliveredRun;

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

    fn record(&self) -> impl Deref<Target = TaskRecord> {
        &self.record
    }

    fn log(&mut self, event: Event) {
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

    fn mark_refused(&mut self, part: u32, failure: &Failure) {
        self.log(Event::NotStarted {
            part,
            failure: failure.clone(),
        });
    }

    fn start(&mut self, spec: AttemptSpec) {
        let id = (spec.id.part, spec.target.candidate.id);
        let attempt = Attempt {
            spec,
            plan: None,
            seen: Observation::default(),
            seen_at: self.now(),
            interruptions: Vec::new(),
            has_start_time: false,
        };
        assert!(
            self.attempts.insert(id, attempt).is_none(),
            "a part has two attempts on one host"
        );
    }

    fn observe(&self, attempt: AttemptId) -> Observation {
        let Attempt { seen, seen_at, .. } = self.attempts[&attempt];
        let since_ms = if seen.phase == Phase::Running {
            self.now().since_ms(seen_at)
        } else {
            0
        };
        Observation {
            running_ms: seen.running_ms + since_ms,
            ..seen
        }
    }

    fn interrupt(&mut self, attempt: AttemptId, how: Interruption) {
        self.attempts
            .get_mut(&attempt)
            .unwrap()
            .interruptions
            .push(how);
    }

    /// The simulation has no emissions.
    fn count_lost(&mut self, _: AttemptId) {}

    fn release(&mut self, host: NodeId, id: RunId) {
        self.releases.borrow_mut().push((host, id));
    }

    fn finish(&mut self, part: u32, result: PartResult, run: DeliveredRun) {
        self.log(Event::Finished { part, result });
        self.finished.push(run);
    }

    fn pay(&mut self, part: u32, unpaid: Payment) {
        assert!(
            self.payments.insert(part, unpaid).is_none(),
            "a part has two payments"
        );
    }
}
