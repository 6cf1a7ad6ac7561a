//! What agents can do.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A set of abilities, one a bit.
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
    /// Moves something in the world.
    pub const ACTUATE: Self = Self(1 << 1);
    /// Runs wasm tasks.
    pub const COMPUTE: Self = Self(1 << 2);
    /// Runs a language model.
    pub const INFER: Self = Self(1 << 3);
    /// Keeps data.
    pub const STORE: Self = Self(1 << 4);
    /// Forwards for others.
    pub const RELAY: Self = Self(1 << 5);
    /// A person who reviews.
    pub const REVIEW: Self = Self(1 << 6);
    /// Runs a program of its owner's.
    pub const RUN: Self = Self(1 << 7);
    /// Lives outside its node: a program, a model or a person that was attached to it.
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

    /// Both together.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether it has all of these.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of those that have one.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |(bit, _)| self.contains(*bit)).map(|(_, name)| name)
    }

    /// Every one that has a name.
    pub const ALL: Self = Self((1 << 9) - 1);

    /// Whether each of them has a name.
    pub(crate) const fn is_known(self) -> bool {
        Self::ALL.contains(self)
    }

    /// Each of them, those that have a name.
    pub(crate) fn each(self) -> impl Iterator<Item = Self> {
        Self::NAMES.into_iter().map(|(bit, _)| bit).filter(move |bit| self.contains(*bit))
    }

    /// The ability of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(_, known)| *known == name).map(|(bit, _)| bit)
    }
}
