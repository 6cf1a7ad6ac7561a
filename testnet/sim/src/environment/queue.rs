//! Queueing delay model. The delay is exponentially distributed, and its mean is stable for at
//! least 500 s (based on RIPE measurements). Congestion lasts five minutes and affects one
//! direction: it raises the mean and adds a constant delay (a standing queue).

use mesh30k_ledger::types::AgentClass;

use super::draw::{Draws, Label, window};

const CONGESTION_PERIOD_US: i64 = 300_000_000;

/// The queueing model of one path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Queue {
    draws: Draws,
    mean_us: f64,
    congested_share: f64,
}

impl Queue {
    pub(crate) fn new(draws: Draws, class: AgentClass, floor_us: f64) -> Self {
        let (base_us, congested_share) = match class {
            AgentClass::A => (200.0, 0.02),
            AgentClass::B | AgentClass::C | AgentClass::D => (300.0, 0.02),
            AgentClass::E | AgentClass::F => (1_500.0, 0.05),
        };
        Self {
            draws,
            mean_us: base_us + 0.02 * floor_us,
            congested_share,
        }
    }

    /// Returns the queueing delay of message number `turn` in the given direction.
    pub(crate) fn delay_us(&self, at_us: i64, turn: u64, forward: bool) -> f64 {
        let (mean_us, standing_us) = match self.spell(at_us) {
            Some((crowded_forward, standing_us)) if crowded_forward == forward => {
                (self.mean_us * 8.0, standing_us)
            }
            _ => (self.mean_us, 0.0),
        };
        standing_us + self.draws.exponential(Label::Queue, turn, mean_us)
    }

    /// Returns the path's congestion at `at_us`, if any, as
    /// `(is the forward direction congested, standing queue delay)`.
    fn spell(&self, at_us: i64) -> Option<(bool, f64)> {
        let spell = window(at_us, CONGESTION_PERIOD_US);
        let sample = self.draws.unit(Label::Congestion, spell);
        // Reuse the sample as a second random number: rescaled, it is uniform in [0, 1). Values of
        // at least 0.5 select the forward direction.
        if sample < self.congested_share {
            let place = sample / self.congested_share;
            Some((place >= 0.5, 2_000.0 + 18_000.0 * (2.0 * place).fract()))
        } else {
            None
        }
    }

    pub(crate) fn is_congested(&self, at_us: i64) -> bool {
        self.spell(at_us).is_some()
    }
}
