//! Scheduling: which candidate runs the next part of a task, and when a straggler is hedged.
//!
//! The scheduler predicts each candidate's finish time from its queue, the bytes that it must
//! fetch, whether it must compile the module, and how long parts have taken so far. Among the
//! candidates that finish about equally early, it takes the cheapest and then the cleanest. Parts
//! are assigned only when a candidate has room, so faster hosts get more.
//!
//! A call to an attached agent is first predicted with its [`work_time`], and [`choice`] explains
//! where it went. The other submodules keep parts away from hosts that have failed, refused or
//! stopped them.

pub mod choice;
pub mod preemption;
pub(crate) mod probation;
pub mod recent_failures;
pub mod retries;
pub mod stall;
pub mod work_time;

use std::collections::BTreeMap;
use std::fmt;

use mesh30k_ledger::types::{AgentId, NodeId, TimeMs, Uftns};
use serde::{Deserialize, Serialize};

use self::choice::CallEstimate;
use self::work_time::{WorkSource, WorkTime, tolerance_ms};
use crate::order::IN_PROGRESS_MAX;
use crate::spec::Prefer;

/// The assumed run time of a part until one has finished.
pub(crate) const PART_MS_PRIOR: u64 = 1_000;
/// The assumed transfer speed, 100 Mbit/s.
const FETCH_BYTES_PER_MS: u64 = 12_500;
/// The assumed compile speed. CPython's 26 MB take about ten seconds.
const COMPILE_BYTES_PER_MS: u64 = 2_500;
/// A part is a straggler once it has taken this many times as long as the slowest finished part.
const STRAGGLER_FACTOR: u64 = 3;
/// A part that has run for less than this is never a straggler.
const STRAGGLER_MS_MIN: u64 = 2_000;

/// A candidate that is busy or unreachable gets no part for this long.
const PAUSE_MS: u64 = 250;
/// The pause grows to the time for which the candidate has been refusing, divided by this, up to
/// [`PAUSE_MS_MAX`].
const PAUSE_DIVISOR: u64 = 40;
const PAUSE_MS_MAX: u64 = 5_000;
/// After this wait, a queued part moves to an idle candidate even if that one seems slower.
const QUEUE_WAIT_MS: u64 = 1_000;
/// A task waits this long for a preferred candidate that only refuses, and then also uses the next
/// best.
const PREFERENCE_WAIT_MS: u64 = 10_000;
/// Pipelining window: a slot gets enough short parts to be busy for `WINDOW_MS`, plus
/// [`WINDOW_ROUND_TRIPS`] round trips, which pass between a result and the next order's arrival.
const WINDOW_MS: u64 = 100;
const WINDOW_ROUND_TRIPS: u64 = 3;
/// Even an empty part takes a slot for about this long.
const PART_MS_MIN: u64 = 3;

/// A survey that has a candidate waits between these times for further ones.
const SURVEY_WAIT_MS_MIN: u64 = 200;
const SURVEY_WAIT_MS_MAX: u64 = 4_000;
/// A task waits this long before it displaces a job, if a host may have room but has not said so.
pub(crate) const DISPLACE_AFTER_MS: u64 = 3_000;

/// Identifies a candidate: a host's sandbox, or one attached agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CandidateId {
    pub host: NodeId,
    /// The attached agent, or `None` for the sandbox.
    pub agent: Option<AgentId>,
}

/// What the scheduler knows about a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub id: CandidateId,
    /// True on the requester's own node, which fetches nothing and is free.
    pub is_local: bool,
    pub rate: Uftns,
    /// The carbon intensity of the host's power, from [`net_mg_per_kwh`].
    pub mg_per_kwh: u64,
    /// False if the intensity rests on a country that the host merely claims.
    pub is_attested: bool,
    /// False for a host that could be one of many Sybil hosts; see
    /// [`crate::placement::sybil::Standing::is_established`].
    pub is_established: bool,
    /// Number of parts that the candidate runs at the same time.
    pub slots: u32,
    /// Number of parts that are running or waiting on the candidate, for all requesters.
    pub queued: u32,
    /// Number of further parts that could start if less important jobs gave way to them.
    pub displaceable: u32,
    /// Bytes of the module and the shared mounts that the candidate must fetch.
    pub fetch_bytes: u64,
    /// Size of the module if the candidate must compile it, or 0.
    pub compile_bytes: u64,
    /// True if the candidate has run an earlier version of the task's project. After an edit,
    /// `fetch_bytes` does not show that, because no host has the new listing.
    pub has_project: bool,
    /// The measured round-trip time.
    pub latency_ms: u64,
    /// The expected wait behind other work, from the candidate's impedance. It counts until the
    /// task has a result from there.
    pub wait_ms: u64,
    /// The work time of an attached agent. `None` for a sandbox, and if nothing is known about any
    /// copy of the agent.
    pub work: Option<WorkTime>,
}

/// The scheduler's choice for one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    pub candidate: Candidate,
    pub estimate: CallEstimate,
    /// Number of candidates that were compared.
    pub compared: usize,
    /// True if the candidate was chosen to measure it, and not for its estimate.
    pub is_probe: bool,
}

/// The scheduler of one task.
#[derive(Clone, Debug)]
pub struct Scheduler {
    prefer: Prefer,
    has_deadline: bool,
    has_batches: bool,
    candidates: Vec<Candidate>,
    loads: BTreeMap<CandidateId, Load>,
    /// The longest time that a finished part took.
    slowest_ms: Option<u64>,
}

/// This task's use of one candidate.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    running: u32,
    /// Moving average of the run time of this task's parts.
    part_ms: Option<u64>,
    /// Moving average of the run time that the host reports. Unlike an observed time, it excludes
    /// queueing.
    reported_ms: Option<u64>,
    paused_until: TimeMs,
    /// The first refusal since the candidate's last result.
    refusing_since: Option<TimeMs>,
}

impl Candidate {
    /// Returns another node that has a free run of this task, but offers no room.
    pub(crate) const fn without_offer(id: CandidateId) -> Self {
        Self {
            id,
            is_local: false,
            rate: Uftns::ZERO,
            mg_per_kwh: u64::MAX,
            is_attested: false,
            is_established: false,
            slots: 0,
            queued: 0,
            displaceable: 0,
            fetch_bytes: 0,
            compile_bytes: 0,
            has_project: false,
            latency_ms: 0,
            wait_ms: 0,
            work: None,
        }
    }

    /// Returns how long a survey that has found this candidate waits for others. A quick survey
    /// waits as long as the task would queue on this candidate. Otherwise a nearby, full host would
    /// win over a distant, idle one that answers later.
    pub fn survey_wait_ms(&self, is_quick: bool) -> u64 {
        if is_quick {
            self.wait_ms.clamp(SURVEY_WAIT_MS_MIN, SURVEY_WAIT_MS_MAX)
        } else {
            SURVEY_WAIT_MS_MAX
        }
    }

    /// Returns the predicted time for fetching and compiling before a task's first part.
    pub(crate) const fn first_setup_ms(&self, input_bytes: u64) -> u64 {
        let fetch_ms = self.fetch_ms(self.fetch_bytes.saturating_add(input_bytes));
        fetch_ms.saturating_add(self.compile_bytes / COMPILE_BYTES_PER_MS)
    }

    const fn fetch_ms(&self, bytes: u64) -> u64 {
        if self.is_local {
            0
        } else {
            bytes / FETCH_BYTES_PER_MS
        }
    }

    /// Returns the rank among equally fast candidates: the cheapest first, then the cleanest, and
    /// then one that has the files.
    const fn tie_break(&self) -> (Uftns, bool, u64, bool, bool) {
        (
            self.rate,
            !self.is_attested,
            self.mg_per_kwh,
            !self.is_local,
            !self.has_project,
        )
    }

    fn work_ms(&self) -> u64 {
        self.work.map_or(0, |work| work.ms)
    }
}

impl Placement {
    /// Returns the predicted time until the part has a result.
    pub const fn finish_ms(&self) -> u64 {
        self.estimate.total_ms()
    }

    /// Returns the latest finish time that counts as equal to this one.
    fn nearly_ms(&self) -> u64 {
        self.finish_ms().saturating_add(self.slack_ms())
    }

    /// Returns the accuracy of the prediction.
    fn slack_ms(&self) -> u64 {
        let slack_ms = (self.finish_ms() / 10).saturating_add(5);
        match self.candidate.work {
            Some(_) => slack_ms.max(tolerance_ms(self.estimate.work_ms)),
            None => slack_ms,
        }
    }
}

impl Scheduler {
    /// Creates a scheduler without candidates.
    pub const fn new(prefer: Prefer) -> Self {
        Self {
            prefer,
            has_deadline: false,
            has_batches: false,
            candidates: Vec::new(),
            loads: BTreeMap::new(),
            slowest_ms: None,
        }
    }

    /// Sets whether the task has a deadline. Such a task does not queue on its preferred host while
    /// another has a free slot.
    #[must_use]
    pub const fn with_deadline(mut self, has_deadline: bool) -> Self {
        self.has_deadline = has_deadline;
        self
    }

    /// Sets whether a candidate may get many short parts at once.
    #[must_use]
    pub const fn with_batches(mut self, has_batches: bool) -> Self {
        self.has_batches = has_batches;
        self
    }

    /// Replaces the candidates.
    pub fn set_candidates(&mut self, mut candidates: Vec<Candidate>) {
        for candidate in &mut candidates {
            // This task's own parts are counted separately, because they change between surveys.
            candidate.queued = candidate
                .queued
                .saturating_sub(self.load(candidate).running);
        }
        self.candidates = candidates;
    }

    /// Returns the current candidates.
    pub fn candidates(&self) -> &[Candidate] {
        &self.candidates
    }

    /// Chooses a candidate for a part with `input_bytes` of its own input, or returns `None` if the
    /// part should wait.
    ///
    /// `backlog` is the number of other parts that are waiting, and `is_allowed` excludes
    /// candidates for this part.
    pub fn choose(
        &self,
        input_bytes: u64,
        backlog: usize,
        is_allowed: impl Fn(CandidateId) -> bool,
        now: TimeMs,
    ) -> Option<Placement> {
        let preferred = self.preferred(is_allowed, now);
        let is_paused = |it: &Candidate| self.load(it).paused_until > now;

        // A call waits for a fast copy that has just refused it, rather than go to a slow one.
        let placements: Vec<_> = preferred
            .iter()
            .filter(|it| !is_paused(it) || it.work.is_some() && self.is_working(it, now))
            .map(|candidate| Placement {
                compared: preferred.len(),
                ..self.placement(candidate, input_bytes, now)
            })
            .collect();
        let best = placements.iter().min_by_key(|it| it.finish_ms())?;

        // A slower candidate is useful if it finishes one part before the best one could work
        // through the backlog.
        let rounds = (backlog as u64)
            .checked_div(best.candidate.slots.into())
            .unwrap_or(0);
        let useful_ms = best
            .nearly_ms()
            .saturating_add(best.estimate.work_ms.saturating_mul(rounds));
        let free = placements.iter().filter(|it| {
            let on = &it.candidate;
            !is_paused(on) && self.load(on).running < self.room(on) && it.finish_ms() <= useful_ms
        });

        // Of the candidates that are nearly the fastest, take the cheapest, and then the cleanest.
        let earliest = free.clone().min_by_key(|it| it.finish_ms())?;
        free.filter(|it| it.finish_ms() <= earliest.nearly_ms())
            .min_by_key(|it| {
                let on = &it.candidate;
                // Equal copies do not queue, and the noise in their work times decides nothing.
                let (would_queue, time_ms) = match on.work {
                    Some(_) => (self.is_full(on), it.estimate.network_ms),
                    None => (false, it.finish_ms()),
                };
                (would_queue, on.tie_break(), time_ms)
            })
            .copied()
    }

    /// Records that a part was sent to a candidate.
    pub fn on_started(&mut self, id: CandidateId) {
        let load = self.loads.entry(id).or_default();
        load.running = load.running.saturating_add(1);
    }

    /// Records that a part has left a candidate, with or without a result.
    pub fn on_ended(&mut self, id: CandidateId) {
        let load = self.loads.entry(id).or_default();
        load.running = load.running.saturating_sub(1);
    }

    /// Records a result. The part ran for `run_ms`, and took `total_ms` including queueing,
    /// fetching and verification.
    pub fn on_result(&mut self, id: CandidateId, run_ms: u64, total_ms: u64) {
        let load = self.loads.entry(id).or_default();
        load.part_ms = Some(
            load.part_ms
                .map_or(run_ms, |average| average.midpoint(run_ms)),
        );
        load.refusing_since = None;
        self.slowest_ms = self.slowest_ms.max(Some(total_ms));
    }

    /// Records the run time that a candidate has reported for a result.
    pub fn on_reported(&mut self, id: CandidateId, run_ms: u64) {
        let load = self.loads.entry(id).or_default();
        let average_ms = load.reported_ms.map_or(run_ms, |ms| ms.midpoint(run_ms));
        load.reported_ms = Some(average_ms);
    }

    /// Records that a candidate was busy or unreachable. It gets no part for a moment.
    pub fn on_refused(&mut self, id: CandidateId, now: TimeMs) {
        let load = self.loads.entry(id).or_default();
        let refusing_ms = now.since_ms(*load.refusing_since.get_or_insert(now));
        load.paused_until =
            now.plus_ms((refusing_ms / PAUSE_DIVISOR).clamp(PAUSE_MS, PAUSE_MS_MAX));
    }

    /// Returns whether a part that has taken `elapsed_ms` so far should also be started on a second
    /// candidate.
    pub fn is_straggler(&self, elapsed_ms: u64) -> bool {
        self.slowest_ms.is_some_and(|ms| {
            elapsed_ms > ms.saturating_mul(STRAGGLER_FACTOR).max(STRAGGLER_MS_MIN)
        })
    }

    /// Returns whether a candidate still counts as working. It stops counting once it has done
    /// nothing but refuse for 10 s.
    pub fn is_working(&self, candidate: &Candidate, now: TimeMs) -> bool {
        self.load(candidate)
            .refusing_since
            .is_none_or(|since| now.since_ms(since) < PREFERENCE_WAIT_MS)
    }

    /// Returns the number of this task's parts on a candidate.
    pub(crate) fn placed(&self, id: CandidateId) -> u32 {
        self.loads.get(&id).map_or(0, |load| load.running)
    }

    pub(crate) fn has_offer(&self, id: CandidateId) -> bool {
        self.find(id).is_some()
    }

    pub(crate) fn has_delivered(&self, id: CandidateId) -> bool {
        self.loads
            .get(&id)
            .is_some_and(|load| load.part_ms.is_some())
    }

    pub(crate) fn free_slots(&self, id: CandidateId) -> u32 {
        self.find(id).map_or(0, |it| {
            it.slots
                .saturating_sub(it.queued)
                .saturating_sub(self.placed(id))
        })
    }

    /// Returns how many more parts could start on a full candidate by displacing jobs.
    pub(crate) fn displaceable(&self, id: CandidateId) -> u32 {
        match self.find(id) {
            Some(candidate) if candidate.displaceable > 0 && self.free_slots(id) == 0 => {
                candidate.displaceable
            }
            _ => 0,
        }
    }

    /// Records that a part will displace a job.
    pub(crate) fn on_displacing(&mut self, id: CandidateId) {
        if let Some(candidate) = self.candidates.iter_mut().find(|it| it.id == id) {
            candidate.displaceable = candidate.displaceable.saturating_sub(1);
        }
    }

    /// Returns how many parts wait for a slot on a host. One that no longer makes offers has no
    /// slots.
    pub(crate) fn excess(&self, id: CandidateId) -> u32 {
        let placed = self.placed(id);
        self.find(id).map_or(placed, |it| {
            it.queued.saturating_add(placed).saturating_sub(it.slots)
        })
    }

    /// Returns the preferred candidates that are not paused.
    pub(crate) fn ready(&self, now: TimeMs) -> Vec<CandidateId> {
        let preferred = self.preferred(|_| true, now).into_iter();
        preferred
            .filter(|it| self.load(it).paused_until <= now)
            .map(|it| it.id)
            .collect()
    }

    /// Returns the placement on one candidate, whether or not it has room.
    pub(crate) fn placement_on(
        &self,
        id: CandidateId,
        input_bytes: u64,
        now: TimeMs,
    ) -> Option<Placement> {
        Some(self.placement(self.find(id)?, input_bytes, now))
    }

    /// Returns the copies of an agent that are clearly slower than `best` even with a free slot,
    /// each with the difference.
    pub(crate) fn lags_ms(
        &self,
        best: &Placement,
        input_bytes: u64,
        now: TimeMs,
    ) -> BTreeMap<CandidateId, u64> {
        let copies = self.candidates.iter().filter(|it| it.work.is_some());
        copies
            .map(|it| (it.id, self.estimate(it, input_bytes, now).unqueued_ms()))
            .filter(|(_, time_ms)| *time_ms > best.nearly_ms())
            .map(|(on, time_ms)| (on, time_ms.saturating_sub(best.finish_ms())))
            .collect()
    }

    /// Returns whether a copy of an agent may be clearly faster than its work time.
    pub(crate) fn is_uncertain(&self, id: CandidateId) -> bool {
        self.find(id)
            .is_some_and(|it| it.work.is_some_and(|work| work.is_uncertain))
    }

    /// Returns whether a part that has been queued on `from` for `waited_ms` should take a free
    /// slot on `to`.
    pub(crate) fn is_worth_moving(
        &self,
        from: CandidateId,
        to: CandidateId,
        input_bytes: u64,
        waited_ms: u64,
    ) -> bool {
        let Some(to) = self.find(to) else {
            return false;
        };
        let setup_ms = self.setup_ms(to, input_bytes);
        let from = self.find(from);
        let staying_ms = from.map_or(u64::MAX, |from| self.part_ms(from).saturating_mul(2));
        let lag_ms = from.map_or(0, |from| to.work_ms().saturating_sub(from.work_ms()));
        // Parts may differ widely in length, so a real wait outweighs the prediction.
        setup_ms.saturating_add(self.part_ms(to)) < staying_ms
            || waited_ms > setup_ms.saturating_add(QUEUE_WAIT_MS.max(lag_ms))
    }

    /// Returns how many parts a candidate may have. Each slot gets a second part, whose input is
    /// fetched while the first one runs. It gets more short parts, so that they can be ordered,
    /// synced and released in batches, and so that a distant host does not wait for the network.
    fn room(&self, candidate: &Candidate) -> u32 {
        let in_transit_ms = candidate.latency_ms.saturating_mul(WINDOW_ROUND_TRIPS);
        let window_ms = WINDOW_MS.saturating_add(in_transit_ms);
        let batch = match self.load(candidate).reported_ms {
            Some(part_ms) if self.has_batches => window_ms.div_ceil(part_ms.max(PART_MS_MIN)),
            _ => 0,
        };
        let per_slot = u32::try_from(batch.max(2)).unwrap_or(u32::MAX);
        candidate
            .slots
            .saturating_mul(per_slot)
            .min(candidate.slots.max(IN_PROGRESS_MAX as u32))
    }

    fn find(&self, id: CandidateId) -> Option<&Candidate> {
        self.candidates.iter().find(|candidate| candidate.id == id)
    }

    /// Returns the predicted time for fetching and compiling.
    fn setup_ms(&self, candidate: &Candidate, input_bytes: u64) -> u64 {
        if self.has_delivered(candidate.id) {
            candidate.fetch_ms(input_bytes)
        } else {
            candidate.first_setup_ms(input_bytes)
        }
    }

    /// Returns the allowed candidates that are within a quarter of the best on the preferred
    /// criterion. Any host can claim a clean country, so another host's claim counts only if no
    /// attested candidate works.
    fn preferred(&self, is_allowed: impl Fn(CandidateId) -> bool, now: TimeMs) -> Vec<&Candidate> {
        let mut allowed: Vec<_> = self
            .candidates
            .iter()
            .filter(|candidate| is_allowed(candidate.id))
            .collect();

        if self.prefer == Prefer::Green
            && allowed
                .iter()
                .any(|it| self.is_working(it, now) && it.is_attested)
        {
            allowed.retain(|candidate| candidate.is_attested || candidate.is_local);
        }

        // A task with a deadline does not queue for a preferred candidate while another is free.
        if self.has_deadline && allowed.iter().any(|it| self.can_start_now(it, now)) {
            allowed.retain(|it| self.can_start_now(it, now));
        }

        let working = allowed.iter().filter(|it| self.is_working(it, now));
        let best = working.map(|it| self.measure(it)).min().unwrap_or(u64::MAX);
        allowed.retain(|candidate| Prefer::is_near_best(self.measure(candidate), best));
        allowed
    }

    /// Returns a candidate's value on the preferred criterion. Lower is better.
    const fn measure(&self, candidate: &Candidate) -> u64 {
        match self.prefer {
            Prefer::Fast => 0,
            Prefer::Cheap => candidate.rate.0,
            Prefer::Green => candidate.mg_per_kwh,
        }
    }

    fn can_start_now(&self, candidate: &Candidate, now: TimeMs) -> bool {
        self.is_working(candidate, now) && !self.is_full(candidate)
    }

    fn is_full(&self, candidate: &Candidate) -> bool {
        let running = self.load(candidate).running;
        candidate.queued.saturating_add(running) >= candidate.slots
    }

    fn placement(&self, candidate: &Candidate, input_bytes: u64, now: TimeMs) -> Placement {
        Placement {
            candidate: *candidate,
            estimate: self.estimate(candidate, input_bytes, now),
            compared: 1,
            is_probe: false,
        }
    }

    /// Predicts the time of a part on a candidate. Every choice of a host rests on this.
    fn estimate(&self, candidate: &Candidate, input_bytes: u64, now: TimeMs) -> CallEstimate {
        let load = self.load(candidate);
        let ahead = candidate
            .queued
            .saturating_add(load.running)
            .checked_div(candidate.slots)
            .unwrap_or(0);
        let part_ms = self.part_ms(candidate);

        // Until this candidate has delivered, use its expected wait, because other requesters' jobs
        // may be much longer than this task's parts.
        let wait_ms = if load.part_ms.is_some() {
            0
        } else {
            candidate.wait_ms
        };
        let queue_ms = part_ms.saturating_mul(ahead.into()).max(wait_ms);

        // A candidate that has refused for some time is expected to refuse for as long again.
        let refusing_ms = load.refusing_since.map_or(0, |since| now.since_ms(since));
        let work_source = match (load.part_ms, candidate.work) {
            (Some(_), _) => WorkSource::Measured,
            (None, Some(work)) => work.source,
            (None, None) => WorkSource::Assumed,
        };
        CallEstimate {
            host: candidate.id.host,
            agent: candidate.id.agent,
            network_ms: candidate
                .latency_ms
                .saturating_add(self.setup_ms(candidate, input_bytes)),
            queue_ms: queue_ms.saturating_add(refusing_ms),
            work_ms: part_ms,
            work_source,
        }
    }

    /// Returns the expected run time of a part. A candidate without a result is assumed to be as
    /// fast as the fastest, plus the time by which it has been slower in earlier calls.
    fn part_ms(&self, candidate: &Candidate) -> u64 {
        if let Some(part_ms) = self.load(candidate).part_ms {
            return part_ms.max(1);
        }

        let fastest_ms = self.loads.values().filter_map(|load| load.part_ms).min();
        let part_ms = match (fastest_ms, candidate.work) {
            (Some(fastest_ms), Some(work)) => {
                let least_ms = self.candidates.iter().map(Candidate::work_ms).min();
                fastest_ms.saturating_add(work.ms.saturating_sub(least_ms.unwrap_or(0)))
            }
            (Some(fastest_ms), None) => fastest_ms,
            (None, Some(work)) => work.ms,
            (None, None) => PART_MS_PRIOR,
        };
        part_ms.max(1)
    }

    fn load(&self, candidate: &Candidate) -> Load {
        self.loads.get(&candidate.id).copied().unwrap_or_default()
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Candidate {
            id,
            is_local,
            rate,
            mg_per_kwh,
            ..
        } = self.candidate;
        write!(formatter, "on node {}", id.host)?;
        id.agent
            .map_or(Ok(()), |agent| write!(formatter, ", agent {agent}"))?;
        write!(formatter, ", best of {}: ", self.compared)?;
        if is_local || rate.is_zero() {
            formatter.write_str("free")
        } else {
            write!(formatter, "rate {rate}")
        }?;
        write!(formatter, ", {} g/kWh", mg_per_kwh / 1_000)
    }
}

/// Returns the intensity of a host's power in mg of CO2e per kWh: that of its grid, less its
/// attested renewable share.
pub fn net_mg_per_kwh(grid_mg_per_kwh: u64, renewable_ppm: u32) -> u64 {
    grid_mg_per_kwh.saturating_mul(1_000_000_u64.saturating_sub(renewable_ppm.into())) / 1_000_000
}

#[cfg(test)]
pub(crate) mod tests;
