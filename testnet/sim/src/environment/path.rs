//! Base latency of a network path, without queueing. The round trip is split unevenly between the
//! two directions, and the route changes occasionally.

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
    /// Creates a path whose default route has a round-trip time of `floor_us`.
    pub(crate) const fn new(draws: Draws, floor_us: f64) -> Self {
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
}
