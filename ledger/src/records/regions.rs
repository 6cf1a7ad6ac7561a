//! Regional data tables.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::types::Region;

/// The regional tables from the genesis, with their sources: carbon intensities, the access list
/// and the vulnerable list.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Regions {
    /// Grid intensity per region, in milligrams of CO2e per kilowatt-hour.
    pub intensities_mg_per_kwh: BTreeMap<Region, u64>,
    /// The intensity used for regions that are not in the table.
    pub default_intensity_mg_per_kwh: u64,
    /// Regions whose requesters pay no premium.
    pub access_list: BTreeSet<Region>,
    /// The regions most vulnerable to climate change. Their requesters get a higher scheduling
    /// priority.
    pub vulnerable_list: BTreeSet<Region>,
    /// The sources of the tables.
    pub sources: Vec<TableSource>,
}

/// The source and licence of a table.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct TableSource {
    pub table: String,
    /// The publisher of the data.
    pub source: String,
    /// The licence of the data.
    pub licence: String,
}

impl Regions {
    /// Returns whether an account with this attested region pays no premium.
    pub fn has_access(&self, attested: Option<Region>) -> bool {
        attested.is_some_and(|region| self.access_list.contains(&region))
    }

    /// Returns a region's grid intensity from the table, or the default.
    pub fn intensity_mg_per_kwh(&self, region: Region) -> u64 {
        self.intensities_mg_per_kwh
            .get(&region)
            .copied()
            .unwrap_or(self.default_intensity_mg_per_kwh)
    }
}
