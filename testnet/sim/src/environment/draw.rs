//! Counter-based random numbers. Each value depends only on the seed, owner, label and counter, so
//! adding an agent does not affect the others.

use mesh30k_arrival_core::hosted::noise;
use mesh30k_emulator::{normal, unit};

/// Identifies a random stream. Each source of delay has its own labels.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
pub(crate) enum Label {
    FloorRtt = 1,
    Asymmetry,
    Route,
    Queue,
    Congestion,
    Spike,
    Loss,
    ColdStart,
    Pause,
    Death,
    Timer,
    ClockStep,
    LeadStall,
    NodeClock,
    Sender,
    TreeMessage,
    Churn,
    Liar,
    Slowdown,
    Schedule,
    WideArea,
    Overlay,
    Shuffle,
}

/// The random streams of one owner: an agent, a cluster lead or a tree link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Draws {
    seed: u64,
    owner: u64,
}

impl Draws {
    pub(crate) const fn new(seed: u64, owner: u64) -> Self {
        Self { seed, owner }
    }

    pub(crate) fn bits(self, label: Label, turn: u64) -> u64 {
        noise(self.seed, self.owner, 0x51A0_0000 | label as u64, turn)
    }

    /// Returns a uniform integer below `count`, or zero if `count` is zero.
    pub(crate) fn below(self, label: Label, turn: u64, count: u32) -> u32 {
        (self.bits(label, turn) % u64::from(count.max(1))) as u32
    }

    /// Returns a uniform sample in [0, 1).
    pub(crate) fn unit(self, label: Label, turn: u64) -> f64 {
        unit(self.bits(label, turn))
    }

    /// Returns an approximately standard normal sample, bounded by ±3.5.
    pub(crate) fn normal(self, label: Label, turn: u64) -> f64 {
        normal(self.bits(label, turn))
    }

    pub(crate) fn exponential(self, label: Label, turn: u64, mean: f64) -> f64 {
        -mean * (1.0 - self.unit(label, turn)).ln()
    }

    /// Returns true with the given probability.
    pub(crate) fn happens(self, label: Label, turn: u64, probability: f64) -> bool {
        self.unit(label, turn) < probability
    }
}

/// Divides time into windows of `length_us` and returns the index of the one that contains `at_us`.
pub(crate) fn window(at_us: i64, length_us: i64) -> u64 {
    at_us.div_euclid(length_us).unsigned_abs()
}
