//! Event parameters, some of which governance can change.

/// Maximum number of concurrent events per parent or cluster lead. Further events get an immediate
/// summary with all agents in TRANSIT.
pub const MAX_RUNS: usize = 64;

/// Parameters of the arrival state machines. The caller supplies the ledger's values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ArrivalParams {
    /// Target probability p that an agent is ARMED by the target time.
    pub arm_probability: f64,
    /// Margin added to every lead time with the hold strategy, in microseconds.
    pub hold_margin_us: i64,
    /// Half-width of the window around the target time, in microseconds. A release inside the
    /// window counts as on time (a hit).
    pub omega_us: i64,
    /// Whether hedging is enabled. If so, an agent gets a standby when it is not ARMED shortly
    /// before the target time.
    pub hedge: bool,
    /// Standby budget per event, in parts per million of the enrolled agents.
    pub hedge_budget_ppm: u32,
}

/// Upper limit on `arm_probability` for an agent that has a standby. The standby covers the
/// remaining slow cases.
const HEDGED_ARM_PROBABILITY: f64 = 0.99;

impl Default for ArrivalParams {
    fn default() -> Self {
        Self {
            arm_probability: 0.995,
            hold_margin_us: 0,
            omega_us: 10_000,
            hedge: true,
            hedge_budget_ppm: 50_000,
        }
    }
}

impl ArrivalParams {
    /// Builds the parameters from the ledger's values, which are in parts per million and
    /// milliseconds.
    pub fn from_ledger(arrival_p_ppm: u64, hold_margin_ms: u64) -> Self {
        Self {
            arm_probability: (arrival_p_ppm.min(999_999) as f64 / 1e6).max(0.5),
            hold_margin_us: i64::try_from(hold_margin_ms)
                .unwrap_or(i64::MAX)
                .saturating_mul(1_000)
                .min(60_000_000),
            ..Self::default()
        }
    }

    /// Returns a copy with hedging disabled.
    #[must_use]
    pub fn unhedged(self) -> Self {
        Self {
            hedge: false,
            ..self
        }
    }

    /// Returns the target probability that an agent is ARMED in time. It may be lower if the agent
    /// has a standby (`hedged`).
    pub fn lead_probability(&self, hedged: bool) -> f64 {
        if hedged {
            self.arm_probability.min(HEDGED_ARM_PROBABILITY)
        } else {
            self.arm_probability
        }
    }
}
