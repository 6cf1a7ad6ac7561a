//! Three-state (trinary) quorum. The fractions of READY, CONFLICT and TRANSIT agents determine the
//! orchestrator's next step.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Number of enrolled agents in each arrival state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrinaryCounts {
    /// Number of agents that are ready (trinary value +1).
    pub ready: u64,
    /// Number of agents that reported a conflict (trinary value -1).
    pub conflict: u64,
    /// Number of agents that are still working or have not responded (trinary value 0).
    pub transit: u64,
}

impl TrinaryCounts {
    /// Returns the total number of enrolled agents.
    pub fn enrolled(&self) -> u64 {
        self.ready
            .saturating_add(self.conflict)
            .saturating_add(self.transit)
    }

    /// Returns the number of agents whose result is known: ready or in conflict.
    pub fn answered(&self) -> u64 {
        self.ready.saturating_add(self.conflict)
    }
}

/// Quorum thresholds, each a fraction between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuorumRates {
    /// Minimum fraction of READY agents required to proceed.
    pub ready_min: f64,
    /// The orchestrator proceeds only if at most this fraction of agents is in CONFLICT.
    pub conflict_max: f64,
    /// Fraction of agents in TRANSIT above which the orchestrator waits.
    pub transit_max: f64,
}

impl Default for QuorumRates {
    fn default() -> Self {
        Self {
            ready_min: 0.95,
            conflict_max: 0.05,
            transit_max: 0.10,
        }
    }
}

/// The orchestrator's next step, given the responses so far.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum QuorumDecision {
    /// Enough agents are ready.
    Proceed {
        /// Ready rate minus half the conflict rate.
        confidence: f64,
    },
    /// Too many agents are in conflict, and waiting would not help.
    ResolveConflicts,
    /// Too many agents are still in transit.
    Wait {
        /// Time to wait, in microseconds. It is a quantile of the time that the outstanding agents
        /// still need.
        wait_us: i64,
    },
    /// None of the other cases applies. Retry with new lead times.
    Retry,
}

/// The reason why no quorum decision is possible.
#[derive(Clone, Copy, Debug, PartialEq, Error)]
pub enum QuorumError {
    /// No agent is enrolled.
    #[error("cannot compute a quorum: no agent is enrolled")]
    NoneEnrolled,
    /// A threshold is not between 0 and 1.
    #[error("{field} is {value}, but must be between 0 and 1")]
    Rate { field: &'static str, value: f64 },
}

/// Returns the first decision that applies, in this order: proceed, resolve conflicts, wait, retry.
///
/// `remaining_us` is the estimated time until the agents in TRANSIT are ready. It becomes the wait
/// time.
///
/// # Errors
/// Returns a [`QuorumError`] if no agent is enrolled or a threshold is not between 0 and 1.
pub fn decide(
    counts: &TrinaryCounts,
    rates: &QuorumRates,
    remaining_us: i64,
) -> Result<QuorumDecision, QuorumError> {
    for (field, value) in [
        ("ready_min", rates.ready_min),
        ("conflict_max", rates.conflict_max),
        ("transit_max", rates.transit_max),
    ] {
        if !(0.0..=1.0).contains(&value) {
            return Err(QuorumError::Rate { field, value });
        }
    }

    let enrolled = counts.enrolled();
    if enrolled == 0 {
        return Err(QuorumError::NoneEnrolled);
    }

    let rate = |count: u64| count as f64 / enrolled as f64;
    let ready = rate(counts.ready);
    let conflict = rate(counts.conflict);
    let transit = rate(counts.transit);

    Ok(
        if ready >= rates.ready_min && conflict <= rates.conflict_max {
            QuorumDecision::Proceed {
                confidence: ready - conflict / 2.0,
            }
        } else if conflict > rates.conflict_max {
            QuorumDecision::ResolveConflicts
        } else if transit > rates.transit_max {
            QuorumDecision::Wait {
                wait_us: remaining_us.max(0),
            }
        } else {
            QuorumDecision::Retry
        },
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn decide_validates_input_and_prioritises_conflicts() {
        let rates = QuorumRates::default();
        assert_eq!(
            decide(&TrinaryCounts::default(), &rates, 0),
            Err(QuorumError::NoneEnrolled)
        );
        let torn = TrinaryCounts {
            ready: 50,
            conflict: 10,
            transit: 40,
        };
        assert_eq!(
            decide(&torn, &rates, 7),
            Ok(QuorumDecision::ResolveConflicts)
        );
        let slow = TrinaryCounts {
            ready: 80,
            conflict: 0,
            transit: 20,
        };
        assert_eq!(
            decide(&slow, &rates, 7),
            Ok(QuorumDecision::Wait { wait_us: 7 })
        );
        let almost = TrinaryCounts {
            ready: 92,
            conflict: 2,
            transit: 6,
        };
        assert_eq!(decide(&almost, &rates, 7), Ok(QuorumDecision::Retry));
        let bad = QuorumRates {
            ready_min: f64::NAN,
            ..rates
        };
        assert!(matches!(
            decide(&slow, &bad, 0),
            Err(QuorumError::Rate {
                field: "ready_min",
                ..
            })
        ));
    }

    proptest! {
        #[test]
        fn proceed_is_monotonic_in_ready_count(ready in 0u64..1000, conflict in 0u64..100, transit in 0u64..100) {
            let counts = TrinaryCounts { ready, conflict, transit };
            let rates = QuorumRates::default();
            if let Ok(QuorumDecision::Proceed { confidence }) = decide(&counts, &rates, 0) {
                prop_assert!((0.9..=1.0).contains(&confidence));
                let more = TrinaryCounts { ready: ready + 1, ..counts };
                let proceeds = matches!(decide(&more, &rates, 0), Ok(QuorumDecision::Proceed { .. }));
                prop_assert!(proceeds);
            }
        }
    }
}
