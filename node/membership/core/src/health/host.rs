//! Per-host failure detector, run by the coordinator. A host is alive, suspected, confirmed down or
//! flapping.

use mesh30k_types::time::TimeUs;

use super::accrual::AccrualDetector;
use super::damper::Damper;
use crate::registry::HostHeartbeat;

/// Number of nodes (witnesses) asked to probe an unresponsive host indirectly, as in SWIM. Two of
/// them must agree to confirm a failure.
pub const WITNESSES_ASKED: usize = 3;
const WITNESSES_NEEDED: usize = 2;
/// Probe interval for an unresponsive host that is not yet confirmed down.
const PROBE_EVERY_US: i64 = 10_000_000;
/// Probe interval for a host that is confirmed down. A recovered host may still appear silent,
/// because its cluster lead can withhold its heartbeats.
const PROBE_DOWN_EVERY_US: i64 = 30_000_000;
/// Number of outages after which a host counts as flapping. Each must occur within a minute of the
/// previous one. A flapping host counts as absent even while it is up.
const FLAPS: u32 = 3;
const FLAP_WITHIN_US: i64 = 60_000_000;

/// The result of probing a suspected host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The host responds, so its heartbeats were lost in transit.
    Answers,
    /// The host responds to a witness, so the fault is in the network link and not in the host.
    AnswersOthers,
    /// Too few witnesses responded. The prober itself may be partitioned.
    Unconfirmed,
    Down,
}

impl ProbeOutcome {
    /// Derives the outcome from the witnesses' reports. `reached` has one entry per responding
    /// witness, and `possible` is the number of nodes eligible as witnesses.
    pub fn of_witnesses(reached: &[bool], possible: usize) -> Self {
        if reached.contains(&true) {
            Self::AnswersOthers
        } else if reached.len() >= possible.clamp(1, WITNESSES_NEEDED) {
            Self::Down
        } else {
            Self::Unconfirmed
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct HostMonitor {
    detector: AccrualDetector,
    heartbeat: HostHeartbeat,
    /// `false` if the host was already down when monitoring started. Such a host does not count
    /// towards circuit breakers.
    was_live: bool,
    /// Start time of the latest probe, or `None` if there has been no probe since the last
    /// heartbeat.
    pub(super) probed: Option<TimeUs>,
    outcome: Option<ProbeOutcome>,
    /// Time of the last outage, and the number of outages in quick succession.
    flaps: (TimeUs, u32),
    pub(super) outages: Damper,
    pub(super) is_down: bool,
}

impl HostMonitor {
    pub(super) fn new(
        now: TimeUs,
        heartbeat: HostHeartbeat,
        is_down: bool,
        is_unsteady: bool,
    ) -> Self {
        Self {
            detector: AccrualDetector::new(now),
            heartbeat,
            was_live: heartbeat.is_live(now),
            probed: None,
            outcome: None,
            flaps: (now, 0),
            outages: Damper {
                began: None,
                last: is_unsteady.then_some(now),
            },
            is_down,
        }
    }

    /// Processes the host's newest committed heartbeat. Does nothing if it was already seen.
    pub(super) fn observe(&mut self, now: TimeUs, heartbeat: HostHeartbeat) {
        if heartbeat.sequence == self.heartbeat.sequence {
            return;
        }
        if self.is_down || self.heartbeat.left {
            // Reset the detector, so that the outage is not sampled as a heartbeat interval.
            self.detector = AccrualDetector::new(now);
        } else {
            self.detector.on_heartbeat(now);
        }
        if heartbeat.left {
            self.count_flap(now);
        }
        self.heartbeat = heartbeat;
        self.was_live = true;
        self.is_down = false;
        self.probed = None;
        self.outcome = None;
    }

    /// Returns `true` if a probe is due, and records that it has started.
    pub(super) fn begin_probe(&mut self, now: TimeUs) -> bool {
        let is_missed = self.is_down || !self.heartbeat.left && self.detector.suspects(now);
        let every_us = if self.is_down {
            PROBE_DOWN_EVERY_US
        } else {
            PROBE_EVERY_US
        };
        let is_due = is_missed && self.probed.is_none_or(|at| now.since_us(at) >= every_us);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }

    /// Records a probe result and returns `true` if it differs from the previous one. A heartbeat
    /// received during the probe takes precedence.
    pub(super) fn on_probe(&mut self, now: TimeUs, outcome: ProbeOutcome) -> bool {
        // Only a direct response clears the down state, because a single witness could be
        // dishonest.
        if self.is_down && outcome == ProbeOutcome::Answers {
            self.detector = AccrualDetector::new(now);
            self.is_down = false;
        }
        let is_changed = self.probed.is_some()
            && !self.is_down
            && self.outcome.replace(outcome) != Some(outcome);
        if is_changed && outcome == ProbeOutcome::Down {
            self.is_down = true;
            self.count_flap(now);
            if self.was_live {
                self.outages.on_failure(now, now);
            }
        }
        is_changed
    }

    pub(super) const fn is_up(&self, now: TimeUs) -> bool {
        !self.is_down && self.heartbeat.is_live(now)
    }

    /// Returns `true` if the host responded to its last probe although its heartbeats are missing.
    pub(super) fn answers(&self) -> bool {
        self.outcome == Some(ProbeOutcome::Answers)
    }

    pub(super) const fn is_flapping(&self, now: TimeUs) -> bool {
        self.flaps.1 >= FLAPS && now.since_us(self.flaps.0) < FLAP_WITHIN_US
    }

    fn count_flap(&mut self, now: TimeUs) {
        let (last, count) = self.flaps;
        self.flaps = (
            now,
            if now.since_us(last) < FLAP_WITHIN_US {
                count.saturating_add(1)
            } else {
                1
            },
        );
    }
}
