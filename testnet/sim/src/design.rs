//! Alternative designs of the event tree, which the product does not have. The simulator can try
//! them, to show what they would gain.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::config::SimError;

/// A change to where the nodes of the event tree are. Several can be combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Design {
    /// The hosts of a sector are on one continent. The ledger fills sectors in the order of
    /// joining, so the hosts join continent by continent. Five sectors then span two continents.
    ContinentSectors,
    /// The hubs of a sector, and so its coordinator, are on the continent of its first host.
    ContinentHubs,
    /// A cluster's lead is its host with the shortest mean round trip to the coordinator.
    NearLeads,
}

impl Design {
    /// All designs.
    pub const ALL: [Self; 3] = [Self::ContinentSectors, Self::ContinentHubs, Self::NearLeads];

    /// Returns the name used in options and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ContinentSectors => "continent-sectors",
            Self::ContinentHubs => "continent-hubs",
            Self::NearLeads => "near-leads",
        }
    }
}

impl fmt::Display for Design {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Design {
    type Err = SimError;

    fn from_str(text: &str) -> Result<Self, SimError> {
        let known = Self::ALL.into_iter().find(|design| design.name() == text);
        known.ok_or_else(|| SimError::Design(text.chars().take(40).collect()))
    }
}

impl Serialize for Design {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
