//! Impedance, the expected time until an agent is ready, and its normalised score.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentClass;
use serde::{Deserialize, Serialize};

use crate::varint;

/// The worst score. The best score is 0.
pub const SCORE_MAX: u16 = 1_000;
/// The impedance at which a machine scores 500 (half a second), in microseconds.
pub const MACHINE_HALF_US: u64 = 500_000;
/// The impedance at which a person (class F) scores 500 (ten minutes), in microseconds.
pub const HUMAN_HALF_US: u64 = 600_000_000;
/// Score above which a machine is marked as degraded. It corresponds to a delay of 2 s.
pub const DEGRADED_ABOVE_SCORE: u16 = 800;
/// The waiting time from which an agent counts as full.
const FULL_FROM_MS: u32 = 1_000;

/// The work on an agent. The agents that run a host's jobs share one queue, and all report it.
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
    schemars::JsonSchema,
)]
pub struct QueueLoad {
    /// Number of jobs or calls that run.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub running: u32,
    /// Number of jobs or calls that wait on the host. More may wait on their requesters.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub queued: u32,
    /// The waiting time, in milliseconds: how long the oldest queued job has waited, or how long no
    /// slot has been free, if that is longer.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub wait_ms: u32,
}

/// An agent's measured delays and its load.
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
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub one_way_p50_us: u64,
    /// 95th percentile of the one-way network delay.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub one_way_p95_us: u64,
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub processing_p50_us: u64,
    /// 95th percentile of the processing time.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub processing_p95_us: u64,
    pub load: QueueLoad,
    /// 95th percentile of a subscriber's time to prepare for an event, or 0. It does not count
    /// towards the impedance.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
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

impl QueueLoad {
    /// Returns the queue depth: the number of jobs that run or wait.
    pub const fn depth(self) -> u32 {
        self.running.saturating_add(self.queued)
    }

    /// Returns whether new work would wait for a second or more.
    pub const fn is_full(self) -> bool {
        self.wait_ms >= FULL_FROM_MS
    }
}

impl Impedance {
    /// Returns the largest term of [`Self::z_us`] and its value in microseconds.
    pub fn bottleneck(&self) -> (Bottleneck, u64) {
        let others = [
            (Bottleneck::Processing, self.processing_p50_us),
            (Bottleneck::Queue, self.queue_us()),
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

    /// Returns the impedance in microseconds, saturating on overflow:
    /// `Z = one-way p50 + processing p50 x (1 + 0.1 x queue depth) + waiting time + spread`.
    pub const fn z_us(&self) -> u64 {
        self.delay_us().saturating_add(self.queue_us())
    }

    /// Returns the impedance that the agent would have without its load, in microseconds.
    ///
    /// The spread is the total delay's p95 minus its p50. It is approximated by adding the network
    /// spread and the processing spread. This is exact if the two delays are perfectly correlated,
    /// and an upper bound otherwise. Only separate quantiles of the two delays are known, so no
    /// better estimate is possible.
    pub const fn delay_us(&self) -> u64 {
        let spread_us = self
            .one_way_p95_us
            .saturating_sub(self.one_way_p50_us)
            .saturating_add(
                self.processing_p95_us
                    .saturating_sub(self.processing_p50_us),
            );
        self.one_way_p50_us
            .saturating_add(self.processing_p50_us)
            .saturating_add(spread_us)
    }

    const fn queue_us(&self) -> u64 {
        let depth = self.load.depth() as u64;
        let wait_us = (self.load.wait_ms as u64).saturating_mul(1_000);
        (self.processing_p50_us.saturating_mul(depth) / 10).saturating_add(wait_us)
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
