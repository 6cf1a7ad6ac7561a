//! Impedance, the expected time until an agent is ready, and its normalised score.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentClass;
use serde::{Deserialize, Serialize};

/// The worst score. The best score is 0.
pub const SCORE_MAX: u16 = 1_000;
/// The impedance at which a machine scores 500 (half a second), in microseconds.
pub const MACHINE_HALF_US: u64 = 500_000;
/// The impedance at which a person (class F) scores 500 (ten minutes), in microseconds.
pub const HUMAN_HALF_US: u64 = 600_000_000;
/// Score above which a machine is marked as degraded. It corresponds to an impedance of 2 s.
pub const DEGRADED_ABOVE_SCORE: u16 = 800;

/// An agent's measured delays and queue depth.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct Impedance {
    /// Median one-way network delay.
    pub one_way_p50_us: u64,
    /// 95th percentile of the one-way network delay.
    pub one_way_p95_us: u64,
    pub processing_p50_us: u64,
    /// 95th percentile of the processing time.
    pub processing_p95_us: u64,
    /// Number of work items queued at the agent.
    pub queue_depth: u32,
    /// 95th percentile of a subscriber's time to prepare for an event, or 0. It is no part of the
    /// impedance.
    pub prepare_p95_us: u32,
}

/// A term of the impedance formula.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Bottleneck {
    Network,
    Processing,
    Queue,
    NetworkSpread,
    ProcessingSpread,
}

impl Impedance {
    /// Returns the largest term of [`Self::z_us`] and its value in microseconds.
    pub fn bottleneck(&self) -> (Bottleneck, u64) {
        let others = [
            (Bottleneck::Processing, self.processing_p50_us),
            (
                Bottleneck::Queue,
                self.processing_p50_us
                    .saturating_mul(self.queue_depth.into())
                    / 10,
            ),
            (
                Bottleneck::NetworkSpread,
                self.one_way_p95_us.saturating_sub(self.one_way_p50_us),
            ),
            (
                Bottleneck::ProcessingSpread,
                self.processing_p95_us
                    .saturating_sub(self.processing_p50_us),
            ),
        ];
        others
            .into_iter()
            .fold((Bottleneck::Network, self.one_way_p50_us), |most, term| {
                if term.1 > most.1 { term } else { most }
            })
    }

    /// Returns the impedance `Z = one-way p50 + processing p50 x (1 + 0.1 x queue depth) + spread`,
    /// in microseconds. Saturates on overflow.
    ///
    /// The spread is the total delay's p95 minus its p50. It is approximated by adding the network
    /// spread and the processing spread. This is exact if the two delays are perfectly correlated,
    /// and an upper bound otherwise. Only separate quantiles of the two delays are known, so no
    /// better estimate is possible.
    pub const fn z_us(&self) -> u64 {
        let queued_us = self
            .processing_p50_us
            .saturating_mul(self.queue_depth as u64)
            / 10;
        let spread_us = self
            .one_way_p95_us
            .saturating_sub(self.one_way_p50_us)
            .saturating_add(
                self.processing_p95_us
                    .saturating_sub(self.processing_p50_us),
            );
        self.one_way_p50_us
            .saturating_add(self.processing_p50_us)
            .saturating_add(queued_us)
            .saturating_add(spread_us)
    }
}

/// Returns the score `round(1000 x Z / (Z + half))`, where `Z` is the impedance. `half` is the
/// impedance that scores 500: [`MACHINE_HALF_US`] for machines and [`HUMAN_HALF_US`] for people. A
/// score of 0 means instant.
pub fn score(z_us: u64, class: AgentClass) -> u16 {
    let half_us = if class == AgentClass::F {
        HUMAN_HALF_US
    } else {
        MACHINE_HALF_US
    };
    let z = u128::from(z_us);
    let sum = z.saturating_add(u128::from(half_us));
    let rounded = z
        .saturating_mul(u128::from(SCORE_MAX))
        .saturating_add(sum / 2)
        .checked_div(sum)
        .unwrap_or(0);
    u16::try_from(rounded).unwrap_or(SCORE_MAX)
}
