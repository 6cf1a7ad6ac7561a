//! Work queue and leases of one attached agent. All times come from a monotonic clock.

use std::collections::BTreeMap;

use super::{Done, LeaseId, Offer, OfferKind, TrackRecord, Usage, WorkError};

/// Maximum number of queued offers while the agent is at its concurrency limit. Paid tasks are
/// rejected instead of queued, because another agent can run them sooner.
const WAITING_MAX: usize = 8;
/// A gap of this length between two lease checks means that the node was suspended. An offer's
/// caller normally checks twice per second.
pub(super) const PAUSE_US_MIN: u64 = 2_000_000;

#[derive(Clone, Copy, Debug)]
enum Stage {
    Waiting { since_us: u64 },
    Leased { since_us: u64, until_us: u64 },
}

/// State machine that leases offers to an agent's program and accepts or refuses its results.
#[derive(Debug)]
pub struct Worker {
    slots: usize,
    lease_us: u64,
    /// Unfinished offers. Ids increase, so the first entry is the oldest.
    open: BTreeMap<LeaseId, (Offer, Stage)>,
    /// Outcomes of finished offers. Each is kept until `withdraw` is called for it.
    outcomes: BTreeMap<LeaseId, Result<Done, WorkError>>,
    /// Number of pending long polls.
    polls: usize,
    /// Liveness deadline of the program. Until this time, the program counts as connected even if
    /// it has no pending request.
    present_until_us: u64,
    /// When the leases were last checked.
    checked_us: u64,
    record: TrackRecord,
}

impl Worker {
    /// Creates a worker that runs up to `slots` offers concurrently. Its leases expire after
    /// `lease_us` without renewal.
    pub fn new(slots: usize, lease_us: u64) -> Self {
        let (open, outcomes, record) = Default::default();
        Self {
            slots,
            lease_us,
            open,
            outcomes,
            polls: 0,
            present_until_us: 0,
            checked_us: 0,
            record,
        }
    }

    /// Changes the number of offers that run at once. Those that are open continue.
    pub const fn set_slots(&mut self, slots: usize) {
        self.slots = slots;
    }

    /// Returns `true` if the program is polling, holds a lease, or was recently active.
    pub fn is_present(&self, now_us: u64) -> bool {
        let is_held =
            |stage: &Stage| matches!(stage, Stage::Leased { until_us, .. } if now_us < *until_us);
        self.polls > 0
            || now_us < self.present_until_us
            || self.open.values().any(|(_, stage)| is_held(stage))
    }

    /// Returns the number of queued and leased offers.
    pub fn queue_depth(&self) -> usize {
        self.open.len()
    }

    pub const fn record(&self) -> &TrackRecord {
        &self.record
    }

    /// Returns the track record, to add measurements of events. Events use no leases.
    pub const fn record_mut(&mut self) -> &mut TrackRecord {
        &mut self.record
    }

    /// Records that the program is alive.
    pub const fn on_heard(&mut self, now_us: u64) {
        self.present_until_us = now_us.saturating_add(self.lease_us);
    }

    /// Records that the connection of an event poll broke. The program is absent unless it has
    /// another poll or a lease.
    pub const fn on_disconnected(&mut self, now_us: u64) {
        self.present_until_us = now_us;
    }

    /// Registers a pending long poll for work.
    ///
    /// # Errors
    /// Returns [`WorkError::Busy`] if the number of pending polls is already twice the agent's
    /// concurrency limit.
    pub const fn begin_poll(&mut self) -> Result<(), WorkError> {
        if self.polls >= self.slots.saturating_mul(2) {
            return Err(WorkError::Busy);
        }
        self.polls = self.polls.saturating_add(1);
        Ok(())
    }

    /// Unregisters a long poll. If the connection broke before the response, the program is marked
    /// absent immediately, without waiting for a timeout.
    pub const fn end_poll(&mut self, now_us: u64, is_answered: bool) {
        self.polls = self.polls.saturating_sub(1);
        self.present_until_us = if is_answered {
            now_us.saturating_add(self.lease_us)
        } else {
            now_us
        };
    }

    /// Queues an offer. `id` must be greater than all earlier ids.
    ///
    /// # Errors
    /// Returns [`WorkError::Absent`] if no program is connected, or [`WorkError::Busy`] if the
    /// queue is full.
    pub fn offer(&mut self, now_us: u64, id: LeaseId, offer: Offer) -> Result<(), WorkError> {
        self.expire(now_us);
        let waiting_max = if offer.kind == OfferKind::Task {
            0
        } else {
            WAITING_MAX
        };
        if !self.is_present(now_us) {
            return Err(WorkError::Absent);
        }
        if self.open.len() >= self.slots.saturating_add(waiting_max) {
            return Err(WorkError::Busy);
        }
        self.open
            .insert(id, (offer, Stage::Waiting { since_us: now_us }));
        Ok(())
    }

    /// Leases the oldest queued offer.
    pub fn lease(&mut self, now_us: u64) -> Option<(LeaseId, Offer)> {
        self.expire(now_us);
        let (id, (offer, stage)) = self
            .open
            .iter_mut()
            .find(|(_, (_, stage))| matches!(stage, Stage::Waiting { .. }))?;
        *stage = Stage::Leased {
            since_us: now_us,
            until_us: now_us.saturating_add(self.lease_us),
        };
        Some((*id, offer.clone()))
    }

    /// Renews a lease and returns how long it has been held, in microseconds.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the lease is unknown or has ended.
    pub fn renew(&mut self, now_us: u64, id: LeaseId) -> Result<u64, WorkError> {
        self.expire(now_us);
        self.on_heard(now_us);
        let Some((_, Stage::Leased { since_us, until_us })) = self.open.get_mut(&id) else {
            return Err(WorkError::NoLease);
        };
        *until_us = now_us.saturating_add(self.lease_us);
        Ok(now_us.saturating_sub(*since_us))
    }

    /// Records the start of a held call, so that the wait before it does not count as work.
    pub fn on_started(&mut self, id: LeaseId, started_us: u64) {
        if let Some((_, Stage::Leased { since_us, .. })) = self.open.get_mut(&id) {
            *since_us = started_us.max(*since_us);
        }
    }

    /// Completes a lease with the program's answer and returns the original offer.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the lease is unknown or has ended.
    pub fn finish(
        &mut self,
        now_us: u64,
        id: LeaseId,
        answer: Result<(Vec<u8>, Option<Usage>), WorkError>,
    ) -> Result<Offer, WorkError> {
        let wall_us = self.renew(now_us, id)?;
        self.end(
            now_us,
            id,
            answer.map(|(output, usage)| Done {
                output,
                usage,
                wall_us,
            }),
        )
        .ok_or(WorkError::NoLease)
    }

    /// Completes a queued or leased offer on behalf of the agent. The program then loses its lease,
    /// so only the first answer counts.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the offer is unknown or has ended.
    pub fn settle(
        &mut self,
        now_us: u64,
        id: LeaseId,
        answer: Result<Vec<u8>, WorkError>,
    ) -> Result<(), WorkError> {
        self.expire(now_us);
        let (_, stage) = self.open.get(&id).ok_or(WorkError::NoLease)?;
        let (Stage::Waiting { since_us } | Stage::Leased { since_us, .. }) = *stage;
        let wall_us = now_us.saturating_sub(since_us);
        self.end(
            now_us,
            id,
            answer.map(|output| Done {
                output,
                usage: None,
                wall_us,
            }),
        );
        Ok(())
    }

    /// Iterates over the queued and leased offers, oldest first.
    pub fn unfinished(&self) -> impl Iterator<Item = (LeaseId, &Offer)> {
        self.open.iter().map(|(id, (offer, _))| (*id, offer))
    }

    /// Returns the outcome of an offer, or `None` while it is queued or leased.
    pub fn outcome(&mut self, now_us: u64, id: LeaseId) -> Option<Result<Done, WorkError>> {
        self.expire(now_us);
        (!self.open.contains_key(&id)).then(|| {
            self.outcomes
                .get(&id)
                .cloned()
                .unwrap_or(Err(WorkError::Lost))
        })
    }

    /// Removes an offer, finished or not. This does not affect the agent's track record.
    pub fn withdraw(&mut self, id: LeaseId) {
        self.open.remove(&id);
        self.outcomes.remove(&id);
    }

    /// Records that the program has crashed, and expires its leases immediately.
    pub fn on_crash(&mut self, now_us: u64) {
        self.skip_pause(now_us);
        self.present_until_us = now_us;
        for (_, stage) in self.open.values_mut() {
            if let Stage::Leased { until_us, .. } = stage {
                *until_us = now_us;
            }
        }
        self.expire(now_us);
    }

    /// Extends the leases by the time for which the node was suspended, because it could not take
    /// their renewals.
    fn skip_pause(&mut self, now_us: u64) {
        let pause_us = now_us.saturating_sub(self.checked_us);
        self.checked_us = self.checked_us.max(now_us);
        if pause_us < PAUSE_US_MIN {
            return;
        }
        for (_, stage) in self.open.values_mut() {
            if let Stage::Leased { until_us, .. } = stage {
                *until_us = until_us.saturating_add(pause_us);
            }
        }
    }

    fn expire(&mut self, now_us: u64) {
        self.skip_pause(now_us);
        let is_present = self.is_present(now_us);

        let overdue = self
            .open
            .iter()
            .filter_map(|(id, (offer, stage))| match *stage {
                Stage::Leased { until_us, .. } => {
                    (now_us >= until_us).then_some((*id, WorkError::Lost))
                }
                Stage::Waiting { since_us } => {
                    let is_stale = offer.kind == OfferKind::Task
                        && now_us.saturating_sub(since_us) >= self.lease_us;
                    (is_stale || !is_present).then_some((*id, WorkError::Absent))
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
            // Any requester can send an input that the program refuses, so this must not lower its
            // reliability.
            Err(WorkError::Failed { retry: false, .. }) => self.record.on_refused(),
            Err(_) => self.record.on_failed(now_us),
        }
        self.outcomes.insert(id, outcome);
        Some(offer)
    }
}
