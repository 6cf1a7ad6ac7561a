//! One attached agent's offers and leases. Times are those of a monotonic clock.

use std::collections::BTreeMap;

use super::{Done, LeaseId, Offer, OfferKind, TrackRecord, Usage, WorkError};

/// Offers that may wait for a slot. Tasks never do: they are better off at another agent.
const WAITING_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Stage {
    Waiting { since_us: u64 },
    Leased { since_us: u64, until_us: u64 },
}

/// Decides what a program is given and which of its answers count.
#[derive(Debug)]
pub struct Worker {
    slots: usize,
    lease_us: u64,
    /// Ids rise, so the first is the oldest.
    open: BTreeMap<LeaseId, (Offer, Stage)>,
    /// Kept until whoever offered withdraws.
    outcomes: BTreeMap<LeaseId, Result<Done, WorkError>>,
    /// Requests for work that wait now.
    polls: usize,
    /// Between two requests a program counts as there until then.
    present_until_us: u64,
    record: TrackRecord,
}

impl Worker {
    /// A worker that does so many things at a time, and is given up on after so long a silence.
    #[must_use]
    pub fn new(slots: usize, lease_us: u64) -> Self {
        let (open, outcomes, record) = Default::default();
        Self { slots, lease_us, open, outcomes, polls: 0, present_until_us: 0, record }
    }

    /// Whether a program asks for work, is at some, or did either a moment ago.
    #[must_use]
    pub fn is_present(&self, now_us: u64) -> bool {
        let is_held = |stage: &Stage| matches!(stage, Stage::Leased { until_us, .. } if now_us < *until_us);
        self.polls > 0 || now_us < self.present_until_us || self.open.values().any(|(_, stage)| is_held(stage))
    }

    /// Offers that wait or are worked on.
    #[must_use]
    pub fn queue_depth(&self) -> usize {
        self.open.len()
    }

    #[must_use]
    pub const fn record(&self) -> &TrackRecord {
        &self.record
    }

    /// The program gave a sign of life.
    pub const fn on_heard(&mut self, now_us: u64) {
        self.present_until_us = now_us.saturating_add(self.lease_us);
    }

    /// A request for work begins to wait.
    ///
    /// # Errors
    /// [`WorkError::Busy`] when two wait for each slot already.
    pub const fn begin_poll(&mut self) -> Result<(), WorkError> {
        if self.polls >= self.slots.saturating_mul(2) {
            return Err(WorkError::Busy);
        }
        self.polls = self.polls.saturating_add(1);
        Ok(())
    }

    /// It waits no more. A connection that broke before the answer tells of a program's end sooner than any silence.
    pub const fn end_poll(&mut self, now_us: u64, is_answered: bool) {
        self.polls = self.polls.saturating_sub(1);
        self.present_until_us = if is_answered { now_us.saturating_add(self.lease_us) } else { now_us };
    }

    /// Takes an offer under an id that is greater than all before.
    ///
    /// # Errors
    /// [`WorkError::Absent`] or [`WorkError::Busy`].
    pub fn offer(&mut self, now_us: u64, id: LeaseId, offer: Offer) -> Result<(), WorkError> {
        self.expire(now_us);
        let waiting_max = if offer.kind == OfferKind::Task { 0 } else { WAITING_MAX };
        if !self.is_present(now_us) {
            return Err(WorkError::Absent);
        }
        if self.open.len() >= self.slots.saturating_add(waiting_max) {
            return Err(WorkError::Busy);
        }
        self.open.insert(id, (offer, Stage::Waiting { since_us: now_us }));
        Ok(())
    }

    /// Leases the oldest offer that waits.
    pub fn lease(&mut self, now_us: u64) -> Option<(LeaseId, Offer)> {
        self.expire(now_us);
        let (id, (offer, stage)) =
            self.open.iter_mut().find(|(_, (_, stage))| matches!(stage, Stage::Waiting { .. }))?;
        *stage = Stage::Leased { since_us: now_us, until_us: now_us.saturating_add(self.lease_us) };
        Some((*id, offer.clone()))
    }

    /// Renews a lease; says how long it has been held.
    ///
    /// # Errors
    /// [`WorkError::NoLease`].
    pub fn renew(&mut self, now_us: u64, id: LeaseId) -> Result<u64, WorkError> {
        self.expire(now_us);
        self.on_heard(now_us);
        let Some((_, Stage::Leased { since_us, until_us })) = self.open.get_mut(&id) else {
            return Err(WorkError::NoLease);
        };
        *until_us = now_us.saturating_add(self.lease_us);
        Ok(now_us.saturating_sub(*since_us))
    }

    /// Ends a lease with the program's answer, and gives back what was offered.
    ///
    /// # Errors
    /// [`WorkError::NoLease`].
    pub fn finish(
        &mut self,
        now_us: u64,
        id: LeaseId,
        answer: Result<(String, Option<Usage>), WorkError>,
    ) -> Result<Offer, WorkError> {
        let wall_us = self.renew(now_us, id)?;
        self.end(now_us, id, answer.map(|(output, usage)| Done { output, usage, wall_us })).ok_or(WorkError::NoLease)
    }

    /// What came of an offer; nothing while it is open.
    pub fn outcome(&mut self, now_us: u64, id: LeaseId) -> Option<Result<Done, WorkError>> {
        self.expire(now_us);
        (!self.open.contains_key(&id)).then(|| self.outcomes.get(&id).cloned().unwrap_or(Err(WorkError::Lost)))
    }

    /// Forgets an offer, open or not. It counts neither for nor against the agent.
    pub fn withdraw(&mut self, id: LeaseId) {
        self.open.remove(&id);
        self.outcomes.remove(&id);
    }

    /// The program is known to be dead: nobody waits for its leases to run out.
    pub fn on_crash(&mut self, now_us: u64) {
        self.present_until_us = now_us;
        for (_, stage) in self.open.values_mut() {
            if let Stage::Leased { until_us, .. } = stage {
                *until_us = now_us;
            }
        }
        self.expire(now_us);
    }

    fn expire(&mut self, now_us: u64) {
        let is_present = self.is_present(now_us);
        let overdue = self.open.iter().filter_map(|(id, (offer, stage))| match *stage {
            Stage::Leased { until_us, .. } => (now_us >= until_us).then_some((*id, WorkError::Lost)),
            Stage::Waiting { since_us } => {
                let is_left = offer.kind == OfferKind::Task && now_us.saturating_sub(since_us) >= self.lease_us;
                (is_left || !is_present).then_some((*id, WorkError::Absent))
            }
        });
        for (id, error) in overdue.collect::<Vec<_>>() {
            self.end(now_us, id, Err(error));
        }
    }

    fn end(&mut self, now_us: u64, id: LeaseId, outcome: Result<Done, WorkError>) -> Option<Offer> {
        let (offer, _) = self.open.remove(&id)?;
        match &outcome {
            Ok(done) => self.record.on_done(now_us, done.wall_us),
            Err(_) => self.record.on_failed(now_us),
        }
        self.outcomes.insert(id, outcome);
        Some(offer)
    }
}
