//! Agent capabilities.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A bit set of agent capabilities.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct Capabilities(pub u64);

impl Capabilities {
    /// Reads sensors.
    pub const SENSE: Self = Self(1);
    /// Acts on events.
    pub const ACTUATE: Self = Self(1 << 1);
    /// Runs WebAssembly tasks.
    pub const COMPUTE: Self = Self(1 << 2);
    /// Runs a language model.
    pub const INFER: Self = Self(1 << 3);
    /// Stores data.
    pub const STORE: Self = Self(1 << 4);
    /// Relays traffic for others.
    pub const RELAY: Self = Self(1 << 5);
    /// Provides human review.
    pub const REVIEW: Self = Self(1 << 6);
    /// Runs a program supplied by its owner.
    pub const RUN: Self = Self(1 << 7);
    /// Runs outside its node, as an attached program, model or person.
    pub const ATTACHED: Self = Self(1 << 8);

    const NAMES: [(Self, &'static str); 9] = [
        (Self::SENSE, "sense"),
        (Self::ACTUATE, "actuate"),
        (Self::COMPUTE, "compute"),
        (Self::INFER, "infer"),
        (Self::STORE, "store"),
        (Self::RELAY, "relay"),
        (Self::REVIEW, "review"),
        (Self::RUN, "run"),
        (Self::ATTACHED, "attached"),
    ];

    /// Returns the union of two sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns this set with `other` added if `is_included`, and removed otherwise.
    #[must_use]
    pub const fn with(self, other: Self, is_included: bool) -> Self {
        if is_included {
            self.union(other)
        } else {
            Self(self.0 & !other.0)
        }
    }

    /// Returns whether this set includes all of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the known capabilities in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES
            .into_iter()
            .filter(move |(bit, _)| self.contains(*bit))
            .map(|(_, name)| name)
    }

    /// The set of all known capabilities.
    pub const ALL: Self = Self((1 << 9) - 1);

    /// Returns whether the set contains only known capabilities.
    pub(crate) const fn is_known(self) -> bool {
        Self::ALL.contains(self)
    }

    /// Iterates over the known capabilities in the set.
    pub(crate) fn each(self) -> impl Iterator<Item = Self> {
        Self::NAMES
            .into_iter()
            .map(|(bit, _)| bit)
            .filter(move |bit| self.contains(*bit))
    }

    /// Looks up a capability by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES
            .into_iter()
            .find(|(_, known)| *known == name)
            .map(|(bit, _)| bit)
    }
}
