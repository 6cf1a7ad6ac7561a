//! Base latency of a network path, without queueing. The round trip is split unevenly between the
//! two directions, and the route changes occasionally.

use mesh30k_ledger::types::AgentClass;

use super::draw::{Draws, Label, window};

/// Standard deviation of the path asymmetry (0.1 / 1.598). It is calibrated to Liu, GLOBECOM'22: on
/// 11 % of paths, the one-way delay differs from half the round trip by more than 10 %.
const ASYMMETRY_SIGMA: f64 = 0.062_6;
/// In each 30-minute window, a path is rerouted with probability `REROUTED_SHARE`.
const ROUTE_WINDOW_US: i64 = 1_800_000_000;
const REROUTED_SHARE: f64 = 0.10;

/// Base latency of the path between a cluster lead and one agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    draws: Draws,
    floor_us: f64,
}

impl Path {
    /// Creates a path with a log-normal round-trip time. The median is only 8 to 28 ms, depending
    /// on the class, because cluster leads are close to their agents.
    pub(crate) fn new(draws: Draws, class: AgentClass) -> Self {
        let (median_us, sigma) = match class {
            AgentClass::A => (8_000.0, 0.40),
            AgentClass::B => (15_000.0, 0.40),
            AgentClass::C => (18_000.0, 0.40),
            AgentClass::D => (20_000.0, 0.40),
            AgentClass::E | AgentClass::F => (28_000.0, 0.50),
        };
        let floor_us: f64 = median_us * (sigma * draws.normal(Label::FloorRtt, 0)).exp();
        Self { draws, floor_us }
    }

    /// Returns the forward and return delay of the route in use at `at_us`, in microseconds.
    pub(crate) fn ways_us(&self, at_us: i64) -> (f64, f64) {
        let now = window(at_us, ROUTE_WINDOW_US);
        let rerouted = self.draws.happens(Label::Route, now, REROUTED_SHARE);
        // Route 0 is the default. An alternative route may be shorter or longer.
        let (route, factor) = if rerouted {
            (now, 0.8 + 0.5 * self.draws.unit(Label::FloorRtt, now))
        } else {
            (0, 1.0)
        };
        let share = 0.5
            + (ASYMMETRY_SIGMA * self.draws.normal(Label::Asymmetry, route)).clamp(-0.3, 0.3) / 2.0;
        let rtt_us = self.floor_us * factor;
        (rtt_us * share, rtt_us * (1.0 - share))
    }

    /// Returns the round-trip time of the default route.
    pub(crate) fn floor_us(&self) -> f64 {
        self.floor_us
    }
}
