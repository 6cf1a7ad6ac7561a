//! The replayed network path between a cluster lead and one hosted agent.

use std::sync::Arc;

use mesh30k_arrival_core::hosted::noise;
use mesh30k_ledger::types::AgentClass;

use super::replay::{Replay, asymmetry};
use crate::random::unit;

/// Playback time per sample of a delay series. The datasets do not state their sampling interval.
/// With 200 ms, a probe burst spans many samples, while simultaneous messages share one sample.
pub const SLICE_US: i64 = 200_000;

/// Both directions of one link. The minimum round-trip time is divided between them according to a
/// fixed asymmetry. Any delay above the minimum is divided randomly.
#[derive(Clone, Debug)]
pub struct ReplayedLink {
    rtt_us: Arc<[u32]>,
    floor_us: f64,
    forward_share: f64,
    seed: u64,
    agent: u64,
}

impl ReplayedLink {
    /// Creates the link of `agent`, derived from `seed`. If its class has no series, the link has
    /// no delay.
    pub fn seeded(replay: &Replay, seed: u64, agent: u64, class: AgentClass) -> Self {
        let rtt_us = replay
            .series_of(seed, agent, class)
            .map(|s| s.rtt_us.clone())
            .unwrap_or_else(|| Arc::from([]));
        Self::new(rtt_us, seed, agent)
    }

    /// Creates a link that replays `rtt_us`. Its asymmetry and its position in the series derive
    /// from `seed` and `agent`.
    pub fn new(rtt_us: Arc<[u32]>, seed: u64, agent: u64) -> Self {
        let floor_us = f64::from(rtt_us.iter().copied().min().unwrap_or(0));
        Self {
            rtt_us,
            floor_us,
            forward_share: 0.5 + asymmetry(seed, agent) / 2.0,
            seed,
            agent,
        }
    }

    /// Returns the delay of a message sent to the agent at true time `true_us`.
    pub fn forward_us(&self, true_us: i64) -> i64 {
        let (above, share) = self.excess_delay(true_us);
        mesh30k_types::time::round_us(self.floor_us * self.forward_share + above * share)
    }

    /// Returns the delay of an answer sent by the agent at true time `true_us`.
    pub fn return_us(&self, true_us: i64) -> i64 {
        let (above, share) = self.excess_delay(true_us);
        mesh30k_types::time::round_us(
            self.floor_us * (1.0 - self.forward_share) + above * (1.0 - share),
        )
    }

    /// Returns the current delay above the minimum, and the forward path's share of that delay.
    fn excess_delay(&self, true_us: i64) -> (f64, f64) {
        let slice = true_us
            .checked_div_euclid(SLICE_US)
            .unwrap_or(0)
            .unsigned_abs();
        let start = noise(self.seed, self.agent, 0x0FF5, 0);
        let position = slice
            .wrapping_add(start >> 32)
            .checked_rem(self.rtt_us.len() as u64)
            .unwrap_or(0);
        let rtt = self
            .rtt_us
            .get(usize::try_from(position).unwrap_or(0))
            .copied()
            .unwrap_or(0);
        let share = unit(noise(self.seed, self.agent, 0x5A9E, slice));
        ((f64::from(rtt) - self.floor_us).max(0.0), share)
    }
}
