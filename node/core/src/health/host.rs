//! One host in its coordinator's eyes: heard, suspected, confirmed down, flapping.

use super::accrual::AccrualDetector;
use super::damper::Damper;
use crate::registry::HostHeartbeat;
use crate::time::TimeUs;

/// Nodes asked to try a host that does not answer: one more than must agree.
pub const WITNESSES_ASKED: usize = 3;
const WITNESSES_NEEDED: usize = 2;
/// A host that stays silent is probed this often until it is confirmed down,
const PROBE_EVERY_US: i64 = 10_000_000;
/// and this often afterwards: its lead may withhold the heartbeats that would clear it.
const PROBE_DOWN_EVERY_US: i64 = 30_000_000;
/// Who has gone so often, each time within a minute of the last, counts as absent in between as well.
const FLAPS: u32 = 3;
const FLAP_WITHIN_US: i64 = 60_000_000;

/// What came of probing a suspected host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// It answers: heartbeats were lost on their way.
    Answers,
    /// It answers others: a link is bad, not the host.
    AnswersOthers,
    /// Too few witnesses answer: it may be the prober who is cut off.
    Unconfirmed,
    Down,
}

impl ProbeOutcome {
    /// By whether the witnesses that answered reached the host, where `possible` nodes could be witnesses.
    #[must_use]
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
    /// Who was gone before it was watched is no news for a breaker.
    was_live: bool,
    /// When the last probe of this silence began.
    pub(super) probed: Option<TimeUs>,
    outcome: Option<ProbeOutcome>,
    /// When it last went, and how often in quick succession.
    flaps: (TimeUs, u32),
    pub(super) outages: Damper,
    pub(super) is_down: bool,
}

impl HostMonitor {
    pub(super) fn new(now: TimeUs, heartbeat: HostHeartbeat, is_down: bool, is_unsteady: bool) -> Self {
        Self {
            detector: AccrualDetector::new(now),
            heartbeat,
            was_live: heartbeat.is_live(now),
            probed: None,
            outcome: None,
            flaps: (now, 0),
            outages: Damper { began: None, last: is_unsteady.then_some(now) },
            is_down,
        }
    }

    /// Takes in its newest committed heartbeat, new or not.
    pub(super) fn observe(&mut self, now: TimeUs, heartbeat: HostHeartbeat) {
        if heartbeat.sequence == self.heartbeat.sequence {
            return;
        }
        if self.is_down || self.heartbeat.left {
            // An outage is no interval to learn patience from.
            self.detector = AccrualDetector::new(now);
        } else {
            self.detector.on_heartbeat(now);
        }
        if heartbeat.left {
            self.count_flap(now);
        }
        (self.heartbeat, self.was_live, self.is_down) = (heartbeat, true, false);
        (self.probed, self.outcome) = (None, None);
    }

    /// Whether it is to be probed now; notes it if so.
    pub(super) fn begin_probe(&mut self, now: TimeUs) -> bool {
        let is_missed = self.is_down || !self.heartbeat.left && self.detector.suspects(now);
        let every_us = if self.is_down { PROBE_DOWN_EVERY_US } else { PROBE_EVERY_US };
        let is_due = is_missed && self.probed.is_none_or(|at| now.since_us(at) >= every_us);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }

    /// Whether the outcome is news. A heartbeat that came meanwhile weighs more than the probe.
    pub(super) fn on_probe(&mut self, now: TimeUs, outcome: ProbeOutcome) -> bool {
        // Only its own answer clears it: one witness could say anything.
        if self.is_down && outcome == ProbeOutcome::Answers {
            (self.detector, self.is_down) = (AccrualDetector::new(now), false);
        }
        let is_news = self.probed.is_some() && !self.is_down && self.outcome.replace(outcome) != Some(outcome);
        if is_news && outcome == ProbeOutcome::Down {
            self.is_down = true;
            self.count_flap(now);
            if self.was_live {
                self.outages.on_failure(now, now);
            }
        }
        is_news
    }

    pub(super) const fn is_up(&self, now: TimeUs) -> bool {
        !self.is_down && self.heartbeat.is_live(now)
    }

    /// Whether it answered its last probe, though no heartbeat of it comes.
    pub(super) fn answers(&self) -> bool {
        self.outcome == Some(ProbeOutcome::Answers)
    }

    pub(super) const fn is_flapping(&self, now: TimeUs) -> bool {
        self.flaps.1 >= FLAPS && now.since_us(self.flaps.0) < FLAP_WITHIN_US
    }

    fn count_flap(&mut self, now: TimeUs) {
        let (last, count) = self.flaps;
        self.flaps = (now, if now.since_us(last) < FLAP_WITHIN_US { count.saturating_add(1) } else { 1 });
    }
}
