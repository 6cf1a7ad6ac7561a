//! Changes to the regional tables.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::features::carbon::report_intensity::MAX_INTENSITY_MG_PER_KWH;
use crate::features::governance::MAX_TITLE_BYTES;
use crate::records::{Regions, TableSource};
use crate::rejection::{Field, Rejection, within};
use crate::state::keyspace;
use crate::types::{ProposalId, Region};
use crate::working::{ExecError, WorkingState};

/// Maximum number of entries that one proposal may change. It covers a new intensity for every
/// country.
const MAX_ENTRIES: u64 = 300;
/// The `table` of the source entry that names the latest change. The proposals themselves keep the
/// history.
const AMENDMENT: &str = "latest change by vote";

/// Changes to the regional tables. Regions that are not named keep their entries.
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
pub struct CarbonTableChange {
    /// The source of the data, 1 to 200 bytes.
    pub source: String,
    /// New grid intensities in mg of CO2e per kWh. `None` removes the entry, so that the default
    /// applies.
    pub intensities: BTreeMap<Region, Option<u32>>,
    /// Regions to add to (`true`) or remove from (`false`) the access list.
    pub access: BTreeMap<Region, bool>,
    /// Regions to add to or remove from the vulnerable list.
    pub vulnerable: BTreeMap<Region, bool>,
}

impl CarbonTableChange {
    /// Describes the change, one line per entry.
    pub fn sentences(&self) -> Vec<String> {
        let intensities = self.intensities.iter().map(|(region, value)| match value {
            Some(mg_per_kwh) => {
                format!("grid intensity of {region} = {} g/kWh", grams(*mg_per_kwh))
            }
            None => format!("grid intensity of {region} = the default"),
        });
        let lists = [("access", &self.access), ("vulnerable", &self.vulnerable)]
            .into_iter()
            .flat_map(|(name, list)| {
                list.iter().map(move |(region, is_in)| {
                    format!(
                        "{region} {} the {name} list",
                        if *is_in { "joins" } else { "leaves" }
                    )
                })
            });

        intensities
            .chain(lists)
            .chain([format!("source: {}", self.source)])
            .collect()
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.intensities
            .keys()
            .any(|region| other.intensities.contains_key(region))
            || self
                .access
                .keys()
                .any(|region| other.access.contains_key(region))
            || self
                .vulnerable
                .keys()
                .any(|region| other.vulnerable.contains_key(region))
    }

    pub(super) fn check(&self) -> Result<(), Rejection> {
        within(
            Field::Source,
            self.source.len() as u64,
            1,
            MAX_TITLE_BYTES as u64,
        )?;
        let entries = self
            .intensities
            .len()
            .saturating_add(self.access.len())
            .saturating_add(self.vulnerable.len());
        within(Field::TableEntries, entries as u64, 1, MAX_ENTRIES)?;
        for value in self.intensities.values().flatten() {
            within(
                Field::Intensity,
                (*value).into(),
                0,
                MAX_INTENSITY_MG_PER_KWH,
            )?;
        }
        Ok(())
    }

    pub(super) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<Self, ExecError> {
        let mut regions: Regions = working.must_read(keyspace::REGIONS)?;
        let mut undo = Self {
            source: format!("the values before proposal {proposal}"),
            intensities: BTreeMap::new(),
            access: update_list(&mut regions.access_list, &self.access),
            vulnerable: update_list(&mut regions.vulnerable_list, &self.vulnerable),
        };

        for (&region, value) in &self.intensities {
            let previous = regions.intensities_mg_per_kwh.remove(&region);
            undo.intensities.insert(
                region,
                previous.map(|value| u32::try_from(value).unwrap_or(u32::MAX)),
            );
            regions
                .intensities_mg_per_kwh
                .extend(value.map(|value| (region, value.into())));
        }

        regions.sources.retain(|entry| entry.table != AMENDMENT);
        let source = self.source.clone();
        let licence = format!("see proposal {proposal}");
        regions.sources.push(TableSource {
            table: AMENDMENT.into(),
            source,
            licence,
        });

        working.write(keyspace::REGIONS.to_vec(), &regions);
        Ok(undo)
    }
}

/// Applies changes to a list, and returns the changes that undo them.
fn update_list(
    list: &mut BTreeSet<Region>,
    changes: &BTreeMap<Region, bool>,
) -> BTreeMap<Region, bool> {
    let update = |(&region, &is_in): (&Region, &bool)| {
        (
            region,
            if is_in {
                !list.insert(region)
            } else {
                list.remove(&region)
            },
        )
    };
    changes.iter().map(update).collect()
}

fn grams(milligrams: u32) -> String {
    format!(
        "{}.{:03}",
        milligrams.div_euclid(1_000),
        milligrams.rem_euclid(1_000)
    )
}
