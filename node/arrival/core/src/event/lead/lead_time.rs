//! Per-agent lead time: when to send the prepare message and when to start the work, relative to
//! the target time T.
//!
//! The start time is chosen so that the agent is ARMED at T with the target probability
//! ([`DelayModel::start_us`]). It is derived from the measured processing times of the agent and
//! its class. `docs/concepts/arrival-synchronisation.md` derives the formula.

use mesh30k_types::time::round_us;

use crate::clock::ClockEstimate;
#[cfg(doc)]
use crate::delay::DelayModel;
use crate::delay::DelaySummary;

/// Allowance for a timer firing late.
pub(super) const TICK_US: i64 = 1_000;
/// Prepare messages for one host are batched if they are due within this interval.
pub(super) const BUCKET_US: i64 = 1_000;
/// With the hold strategy, a prepare message is sent up to this much earlier than necessary.
/// Waiting at the agent costs nothing, and the extra time covers a lost message or a stalled
/// cluster lead. A much longer wait would let the agent's clock drift.
const EARLY_US: i64 = 5_000_000;

/// The send time and start time for one agent in an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeadTime {
    /// The prepare message is sent this long before the target time.
    pub(super) send_us: i64,
    /// The work starts this long before the target time, or immediately if the prepare message
    /// arrives later.
    pub(super) start_us: i64,
}

impl LeadTime {
    /// Computes the times for the hold strategy, which sends the prepare message early. The work
    /// starts `start_us + margin_us` before the target time.
    pub(super) fn of_hold(reading: &AgentTimings, start_us: f64, margin_us: i64) -> Self {
        let needs_us = round_us(reading.lead_us(start_us)).saturating_add(margin_us);
        Self {
            send_us: needs_us.saturating_add(TICK_US).saturating_add(EARLY_US),
            start_us: round_us(start_us).saturating_add(margin_us),
        }
    }

    /// Computes the times for the throw strategy. The prepare message is sent one median latency
    /// before the target time, and the work starts on receipt.
    pub(super) fn of_throw(reading: &AgentTimings) -> Self {
        // Batching rounds the send time down by half of `BUCKET_US` on average, so compensate for
        // that.
        let send_us = round_us(reading.summary.median_us).saturating_sub(BUCKET_US / 2);
        Self {
            send_us,
            start_us: i64::MAX,
        }
    }
}

/// One agent's timing estimates for work of a given weight.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentTimings {
    pub(super) clock: Option<ClockEstimate>,
    pub(super) summary: DelaySummary,
    /// How long before the target time the work must start. Hedging can shorten this interval,
    /// because a standby covers the slowest cases.
    pub(super) start_us: f64,
    /// A high quantile of the processing time.
    pub(super) work_us: f64,
    /// A high quantile of network delay plus processing time, used when the agent is a standby.
    pub(super) standby_us: f64,
}

impl AgentTimings {
    /// Returns the agent's lead time: the delivery time of the prepare message plus `start_us`,
    /// capped at the class maximum.
    pub(super) fn lead_us(&self, start_us: f64) -> f64 {
        (self.summary.delivery_us + start_us).min(self.summary.lead_max_us)
    }
}
