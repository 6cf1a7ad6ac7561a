//! The lead time of an agent: how long before T it is told, and how long before T its work begins.
//!
//! The work begins as early as the agent's own measured works and those of its class ask for, so that it is ARMED at T with the
//! wanted probability ([`DelayModel::start_us`]). `docs/arrival-synchronisation.md` derives that under "How early".

use super::super::spec::class_index;
use super::survey::TailReadings;
use super::{LeadMachine, Member};
use crate::clock::ClockEstimate;
#[cfg(doc)]
use crate::delay::DelayModel;
use crate::delay::{ClassPrior, DelaySummary};
use crate::time::{MeshTimeUs, round_us};

/// A timer may wake this late.
pub(super) const TICK_US: i64 = 1_000;
/// Prepares of one host within this leave as one message.
pub(super) const BUCKET_US: i64 = 1_000;
/// A prepare that is held leaves up to this much before it must: it waits at the agent without costing anything, and a lost
/// message or a lead that stalls in the meantime costs nobody's T. Not more, for clocks drift.
const EARLY_US: i64 = 5_000_000;
/// The primary's word should be in with the first, the standby ARMED with the second.
const PRIMARY_QUANTILE: f64 = 0.985;
const STANDBY_QUANTILE: f64 = 0.99;

/// When one agent is told of an event, and when it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeadTime {
    /// The prepare leaves so long before T.
    pub(super) told_us: i64,
    /// The work begins so long before T, or at once if it is told later.
    pub(super) start_us: i64,
}

impl LeadTime {
    /// To hold: told as early as may be held. `start_us` is how long before T the work begins, `margin_us` comes on top.
    pub(super) fn of_hold(reading: &Reading, start_us: f64, margin_us: i64) -> Self {
        let needs_us = round_us(reading.lead_us(start_us)).saturating_add(margin_us);
        Self {
            told_us: needs_us.saturating_add(TICK_US).saturating_add(EARLY_US),
            start_us: round_us(start_us).saturating_add(margin_us),
        }
    }

    /// To throw: told at T minus the median, and the work begins at once.
    pub(super) fn of_throw(reading: &Reading) -> Self {
        // Buckets round down; half a bucket less keeps the mean.
        let told_us = round_us(reading.summary.median_us).saturating_sub(BUCKET_US / 2);
        Self { told_us, start_us: i64::MAX }
    }
}

/// One agent's figures for work of one weight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) clock: Option<ClockEstimate>,
    pub(super) summary: DelaySummary,
    /// How long before T its work begins, with the p of a slot that has a standby, if hedging is on.
    pub(super) start_us: f64,
    /// What its work seldom exceeds.
    pub(super) work_us: f64,
    /// What it seldom exceeds as a standby, way and work.
    pub(super) standby_us: f64,
}

impl Reading {
    /// What it needs from dispatch to ARMED when its work begins `start_us` before T.
    pub(super) fn lead_us(&self, start_us: f64) -> f64 {
        (self.summary.delivery_us + start_us).min(self.summary.lead_max_us)
    }
}

impl LeadMachine {
    /// Reads one agent; `kappa` is by how much the work is heavier than what was measured.
    pub(super) fn reading(
        &self,
        member: &Member,
        now: MeshTimeUs,
        kappa: f64,
        hedged: bool,
        tails: &TailReadings,
    ) -> Reading {
        let clock = member.clock.estimate(now);
        let summary = member.delay.summary(clock.as_ref(), &ClassPrior::of(member.link.class), kappa);
        let index = class_index(member.link.class);
        let work = |p| match tails.works.get(index) {
            Some(tail) => member.delay.start_us(&summary, tail, p),
            None => summary.work_us,
        };
        let standby_us = match tails.delays.get(index) {
            Some(tail) => member.delay.lead_us(&summary, tail, STANDBY_QUANTILE),
            None => summary.median_us,
        };
        let start_us = work(self.params.lead_probability(hedged));
        Reading { clock, summary, start_us, work_us: work(PRIMARY_QUANTILE), standby_us }
    }
}
