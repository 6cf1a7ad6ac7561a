//! Where those who offer work and the programs that ask for it meet. It has no task of its own: whoever waits looks at the clock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mesh30k_api::agents::{AttachedRow, LogRow};
use mesh30k_api::work::{Job, SuperviseAnswer};
use mesh30k_core::attached::{Done, LeaseId, Offer, Usage, WorkError};
use mesh30k_core::heartbeat::AgentReport;
use mesh30k_core::registry::AgentState;
use mesh30k_ledger::types::{AgentId, Capabilities};
use mesh30k_runtime::clock::{self, monotonic_us};
use mesh30k_runtime::roster::Roster;
use tokio::sync::watch;
use tokio::time::timeout;

use super::attachment::{Attachment, Seat};
use super::store::FileError;
use super::supervision::Absence;
use super::tokens::{TokenId, id_of};
use crate::checkpoints::Checkpoints;

/// How soon a lease that ran out is noticed.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The agents attached to this node. Clones are the same.
#[derive(Clone)]
pub struct Attached(Arc<Shared>);

struct Shared {
    agents: Mutex<BTreeMap<AgentId, Attachment>>,
    checkpoints: Checkpoints,
    /// Begins at the time of day, so that no lease of an earlier run comes again.
    next_lease: AtomicU64,
    changes: watch::Sender<()>,
}

/// Work that was offered. Dropping it calls the work off.
pub struct Pending {
    attached: Attached,
    agent: AgentId,
    lease: LeaseId,
}

/// A request for work while it waits; dropped unanswered when its connection breaks.
struct Poll<'a> {
    attached: &'a Attached,
    token: TokenId,
    is_answered: bool,
}

impl Attached {
    pub(super) fn new(seats: Vec<Seat>, checkpoints: Checkpoints) -> Self {
        let agents =
            Mutex::new(seats.into_iter().filter_map(|seat| Some((seat.agent, resume(seat, &checkpoints)?))).collect());
        let next_lease = AtomicU64::new(clock::wall_us().unsigned_abs());
        Self(Arc::new(Shared { agents, checkpoints, next_lease, changes: watch::Sender::new(()) }))
    }

    /// Offers work to an agent. Never waits.
    ///
    /// # Errors
    /// [`WorkError::Absent`] or [`WorkError::Busy`].
    pub fn offer(&self, agent: AgentId, offer: Offer) -> Result<Pending, WorkError> {
        // Work without its state would hand in a wrong one.
        self.0.checkpoints.content(agent).ok_or(WorkError::Absent)?;
        let lease = LeaseId(self.0.next_lease.fetch_add(1, Ordering::Relaxed));
        self.with(agent, |it| it.worker.offer(monotonic_us(), lease, offer)).ok_or(WorkError::Absent)??;
        self.0.changes.send_replace(());
        Ok(Pending { attached: self.clone(), agent, lease })
    }

    /// Waits for work for the agent of this token; nothing when none comes, or the agent is detached meanwhile.
    ///
    /// # Errors
    /// [`WorkError::Busy`] when too many of its requests wait.
    pub async fn next(&self, token: &str, wait: Duration) -> Result<Option<Job>, WorkError> {
        let (token, mut changes) = (id_of(token), self.0.changes.subscribe());
        self.with_token(token, |it| it.worker.begin_poll().map(|()| it.supervision.on_poll())).transpose()?;
        let poll = Poll { attached: self, token, is_answered: false };
        let lease = |it: &mut Attachment| {
            let (lease, offer) = it.worker.lease(monotonic_us())?;
            it.note(&format!("{} taken, {} bytes", offer.key.short(), offer.input.len()));
            let state = self.0.checkpoints.content(it.seat.agent)?.state.clone();
            Some(Job { lease, lease_ms: it.seat.declared.lease_ms, state, offer })
        };
        let job = timeout(wait, async {
            loop {
                if let Some(job) = self.with_token(token, lease)? {
                    return Some(job);
                }
                changes.changed().await.ok()?;
            }
        });
        let job = job.await.ok().flatten();
        poll.answer();
        Ok(job)
    }

    /// Renews a lease, and keeps what the program has to say.
    ///
    /// # Errors
    /// [`WorkError::NoLease`].
    pub fn beat(&self, agent: AgentId, lease: LeaseId, log: &str) -> Result<(), WorkError> {
        let renewed = self.with(agent, |it| {
            it.note(log);
            it.worker.renew(monotonic_us(), lease).map(drop)
        });
        renewed.ok_or(WorkError::NoLease)?
    }

    /// Ends a lease with the program's answer, and gives back what was offered.
    ///
    /// # Errors
    /// [`WorkError::NoLease`].
    pub fn finish(
        &self,
        agent: AgentId,
        lease: LeaseId,
        answer: Result<(String, Option<Usage>), WorkError>,
    ) -> Result<Offer, WorkError> {
        let said = match &answer {
            Ok((output, _)) => format!("done, {} bytes", output.len()),
            Err(error) => format!("failed: {error}"),
        };
        let finished = self.with(agent, |it| {
            let offer = it.worker.finish(monotonic_us(), lease, answer)?;
            it.note(&format!("{} {said}", offer.key.short()));
            Ok(offer)
        });
        self.0.changes.send_replace(());
        finished.ok_or(WorkError::NoLease)?
    }

    /// Keeps an agent's state; false when the lease is over, for then its successor may be at work. Blocks until it is on disk.
    pub(crate) fn keep_state(&self, agent: AgentId, lease: LeaseId, state: String) -> Result<bool, FileError> {
        self.0.checkpoints.set_state(agent, state, || self.beat(agent, lease, "").is_ok())
    }

    pub(crate) fn checkpoints(&self) -> &Checkpoints {
        &self.0.checkpoints
    }

    /// An agent has its checkpoint again.
    pub(crate) fn on_restored(&self, agent: AgentId) {
        self.agents().retain(|id, it| {
            *id != agent || resume(it.seat, &self.0.checkpoints).map(|resumed| it.log = resumed.log).is_some()
        });
    }

    /// Answers the supervisor of a resident program, who may say how that has ended.
    pub(crate) fn supervise(&self, agent: AgentId, ended: Option<&str>) -> Option<SuperviseAnswer> {
        self.with(agent, |it| {
            let now_us = monotonic_us();
            if let Some(reason) = ended {
                it.note(&format!("its program has ended: {reason}"));
                it.worker.on_crash(now_us);
                it.supervision.on_ended();
                self.0.changes.send_replace(());
            }
            let restart = it.supervision.on_asked(now_us, it.worker.is_present(now_us));
            SuperviseAnswer { has_started: it.supervision.has_started(), restart }
        })
    }

    /// Of an agent whose program is not there; nothing while that is on its way back.
    pub(crate) fn absence(&self, agent: AgentId) -> Option<Absence> {
        self.with(agent, |it| it.supervision.absence(monotonic_us()))?
    }

    pub(crate) fn order_restart(&self, agent: AgentId) {
        self.with(agent, |it| it.supervision.order_restart());
    }

    /// The agent whose work this token opens.
    #[must_use]
    pub fn agent_of(&self, token: &str) -> Option<AgentId> {
        self.with_token(id_of(token), |it| it.seat.agent)
    }

    /// Median and 95th percentile of the time an agent is expected to take; nothing while no program is there.
    #[must_use]
    pub fn work_us(&self, agent: AgentId) -> Option<(u64, u64)> {
        self.with(agent, |it| it.worker.is_present(monotonic_us()).then(|| it.work_us()))?
    }

    /// How an agent stands.
    #[must_use]
    pub fn row(&self, agent: AgentId) -> Option<AttachedRow> {
        self.with(agent, |it| it.row(monotonic_us()))
    }

    #[must_use]
    pub fn rows(&self) -> Vec<AttachedRow> {
        self.agents().values().map(|it| it.row(monotonic_us())).collect()
    }

    /// The last lines of an agent's log.
    #[must_use]
    pub fn log(&self, agent: AgentId) -> Vec<LogRow> {
        self.with(agent, |it| it.log.iter().cloned().collect()).unwrap_or_default()
    }

    /// Completes the heartbeats of attached agents. A seat that nobody has is offline, and so is one without its checkpoint.
    pub fn describe(&self, roster: &Roster, reports: &mut [AgentReport]) {
        for report in reports {
            if roster.agents.get(&report.agent).is_some_and(|it| it.capabilities.contains(Capabilities::ATTACHED))
                && self
                    .with(report.agent, |it| it.describe(monotonic_us(), report))
                    .and(self.0.checkpoints.content(report.agent))
                    .is_none()
            {
                report.state = AgentState::Offline;
            }
        }
    }

    pub(super) fn seats(&self) -> Vec<Seat> {
        self.agents().values().map(|it| it.seat).collect()
    }

    /// From now on these are attached. The programs of new ones are about to ask.
    pub(super) fn set_seats(&self, seats: &[Seat]) {
        let mut agents = self.agents();
        agents.retain(|_, it| seats.iter().any(|seat| seat.token == it.seat.token));
        for seat in seats {
            if let Entry::Vacant(free) = agents.entry(seat.agent)
                && let Some(attachment) = resume(*seat, &self.0.checkpoints)
            {
                free.insert(attachment).worker.on_heard(monotonic_us());
            }
        }
        self.0.changes.send_replace(());
    }

    fn with<T>(&self, agent: AgentId, act: impl FnOnce(&mut Attachment) -> T) -> Option<T> {
        self.agents().get_mut(&agent).map(act)
    }

    fn with_token<T>(&self, token: TokenId, act: impl FnOnce(&mut Attachment) -> T) -> Option<T> {
        self.agents().values_mut().find(|it| it.seat.token == token).map(act)
    }

    fn agents(&self) -> MutexGuard<'_, BTreeMap<AgentId, Attachment>> {
        self.0.agents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An agent with the log of its checkpoint. Nothing if that is another name's: the seat is out of a backup, and was given away since.
fn resume(seat: Seat, checkpoints: &Checkpoints) -> Option<Attachment> {
    let kept = checkpoints.content(seat.agent).unwrap_or_default();
    kept.name.is_none_or(|name| name == seat.declared.name).then(|| Attachment::new(seat, kept.log.clone().into()))
}

impl Pending {
    /// Waits for what comes of it. Safe to cancel.
    ///
    /// # Errors
    /// Why it was not done.
    pub async fn outcome(&mut self) -> Result<Done, WorkError> {
        let mut changes = self.attached.0.changes.subscribe();
        loop {
            let outcome = self.attached.with(self.agent, |it| it.worker.outcome(monotonic_us(), self.lease));
            if let Some(outcome) = outcome.ok_or(WorkError::Lost)? {
                return outcome;
            }
            // Either is a reason to look again.
            let _ = timeout(LOOK_EVERY, changes.changed()).await;
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.attached.with(self.agent, |it| it.worker.withdraw(self.lease));
    }
}

impl Poll<'_> {
    fn answer(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Poll<'_> {
    fn drop(&mut self) {
        self.attached.with_token(self.token, |it| it.worker.end_poll(monotonic_us(), self.is_answered));
    }
}
