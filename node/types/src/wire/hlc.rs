//! Hybrid logical clocks (HLC): timestamps that respect causality and stay close to mesh time.
//!
//! The update rules are from Kulkarni et al., "Logical Physical Clocks" (OPODIS 2014), section 3.

use crate::time::MeshTimeUs;
use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum amount by which a remote timestamp may be ahead of the local clock (10 s), in
/// microseconds.
///
/// Without this limit, one host with a wrong clock could permanently push all nodes' timestamps
/// into the future.
pub const MAX_AHEAD_US: i64 = 10_000_000;

/// A hybrid logical clock timestamp. It consists of a physical part (mesh time) and a logical
/// counter that breaks ties.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
pub struct Hlc {
    /// The greatest mesh time seen when the timestamp was created.
    pub wall: MeshTimeUs,
    /// Counter that orders timestamps with the same `wall`.
    pub logical: u32,
}

/// The reason why a remote timestamp was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HlcError {
    /// The sender's clock is too far ahead of the local clock.
    #[error("timestamp is {ahead_us} us ahead of mesh time, limit is {limit_us} us")]
    TooFarAhead {
        ahead_us: i64,
        /// The limit, [`MAX_AHEAD_US`].
        limit_us: i64,
    },
}

impl Hlc {
    /// Checks that the timestamp is at most [`MAX_AHEAD_US`] ahead of `now`.
    ///
    /// # Errors
    /// Returns [`HlcError::TooFarAhead`] otherwise.
    pub const fn check(self, now: MeshTimeUs) -> Result<(), HlcError> {
        let ahead_us = self.wall.since_us(now);
        if ahead_us > MAX_AHEAD_US {
            return Err(HlcError::TooFarAhead {
                ahead_us,
                limit_us: MAX_AHEAD_US,
            });
        }
        Ok(())
    }

    /// Returns the next timestamp after this one. Its wall time is at least `wall`.
    const fn successor(self, wall: MeshTimeUs) -> Self {
        if wall.0 > self.wall.0 {
            return Self { wall, logical: 0 };
        }
        match self.logical.checked_add(1) {
            Some(logical) => Self {
                wall: self.wall,
                logical,
            },
            // The counter overflowed. Advance to the next microsecond rather than repeat a
            // timestamp.
            None => Self {
                wall: self.wall.plus_us(1),
                logical: 0,
            },
        }
    }
}

/// A node's hybrid logical clock. The caller supplies the physical time.
#[derive(Clone, Copy, Debug, Default)]
pub struct HlcClock {
    last: Hlc,
}

impl HlcClock {
    /// Creates a clock at time zero.
    pub const fn new() -> Self {
        Self {
            last: Hlc {
                wall: MeshTimeUs(0),
                logical: 0,
            },
        }
    }

    /// Returns a timestamp for a local event or an outgoing message. It is greater than every
    /// timestamp created or observed before.
    pub const fn tick(&mut self, now: MeshTimeUs) -> Hlc {
        self.last = self.last.successor(now);
        self.last
    }

    /// Advances the clock past the timestamp of a received message. Returns a new timestamp that is
    /// greater than both the local and the remote one.
    ///
    /// # Errors
    /// Returns [`HlcError::TooFarAhead`] and leaves the clock unchanged if `remote` is too far
    /// ahead.
    pub fn observe(&mut self, now: MeshTimeUs, remote: Hlc) -> Result<Hlc, HlcError> {
        remote.check(now)?;
        self.last = self.last.max(remote);
        Ok(self.tick(now))
    }

    /// Returns the greatest timestamp created or observed.
    pub const fn last(&self) -> Hlc {
        self.last
    }
}
