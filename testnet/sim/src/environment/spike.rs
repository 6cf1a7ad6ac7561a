//! Latency spikes: rare delays of single messages, Pareto-distributed above 10 ms.

use mesh30k_ledger::types::AgentClass;

use super::draw::{Draws, Label};

const SMALLEST_US: f64 = 10_000.0;
const LARGEST_US: f64 = 3_000_000.0;
const ALPHA: f64 = 1.3;

/// Returns the probability of a spike per message for an agent class.
const fn share(class: AgentClass) -> f64 {
    match class {
        AgentClass::A | AgentClass::B | AgentClass::C | AgentClass::D => 0.002,
        AgentClass::E | AgentClass::F => 0.008,
    }
}

/// Returns the extra delay of message number `turn`, or `None` if there is no spike.
pub(crate) fn spike_us(draws: Draws, class: AgentClass, turn: u64) -> Option<f64> {
    let sample = draws.unit(Label::Spike, turn);
    let share = share(class);
    // Reuse the sample to draw the size of the spike. After division by `share`, it is uniform in
    // [0, 1).
    (sample < share)
        .then(|| (SMALLEST_US * (1.0 - sample / share).powf(-1.0 / ALPHA)).min(LARGEST_US))
}
