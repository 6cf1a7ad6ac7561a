//! Cold starts: a serverless function has no running instance and must start one first.

use mesh30k_ledger::types::AgentClass;

use super::draw::{Draws, Label};

/// Returns the probability of a cold start. It is low because agents are invoked about every 30 s.
const fn share(class: AgentClass) -> f64 {
    match class {
        AgentClass::A => 0.001,
        AgentClass::B => 0.004,
        AgentClass::C | AgentClass::D | AgentClass::E | AgentClass::F => 0.0,
    }
}

/// Returns the extra delay of invocation number `turn`, or `None` for a warm start. The delay is
/// log-normal, with a median of 60 ms for edge functions and 400 ms otherwise.
pub(crate) fn start_us(draws: Draws, class: AgentClass, turn: u64) -> Option<f64> {
    let median_us: f64 = if class == AgentClass::A {
        60_000.0
    } else {
        400_000.0
    };
    let cold = draws.happens(Label::ColdStart, turn << 1, share(class));
    cold.then(|| median_us * (0.5 * draws.normal(Label::ColdStart, turn << 1 | 1)).exp())
}
