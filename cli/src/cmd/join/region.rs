//! Finds the country in which this machine runs, which determines its carbon figures.

use std::fs;

use anyhow::Result;
use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_home::config::{Layers, Origin};
use mesh30k_ledger::types::Region;

use crate::time_zone::time_zone;

/// The time zone database's table of countries and their zones.
const ZONE_TABLE: &str = "/usr/share/zoneinfo/zone.tab";

/// The machine's region, and where that value came from.
pub(super) struct RegionChoice {
    pub(super) region: Region,
    /// The time zone from which the region was guessed, if the user set none.
    pub(super) time_zone: Option<String>,
}

impl RegionChoice {
    /// Takes the configured region, or else the country of the machine's time zone, or else
    /// [`Region::UNKNOWN`].
    pub(super) fn of(layers: &Layers) -> Result<Self> {
        let region = layers.clone().finish()?.node.region.parse()?;
        let guess = || {
            let zone = time_zone()?;
            Some(Self {
                region: country_of(&zone, &fs::read_to_string(ZONE_TABLE).ok()?)?,
                time_zone: Some(zone),
            })
        };
        if layers.origin("node.region") == Origin::Default
            && let Some(guessed) = guess()
        {
            return Ok(guessed);
        }
        Ok(Self {
            region,
            time_zone: None,
        })
    }

    /// Returns `None` if the region is unknown.
    pub(super) fn finding(&self) -> Option<Finding> {
        let region = self.region;
        match &self.time_zone {
            Some(zone) => Some(
                Severity::Ok
                    .of(Kind::Region, format!("{region}, from the time zone {zone}"))
                    .with_remedy("--region changes it"),
            ),
            None if region == Region::UNKNOWN => None,
            None => Some(Severity::Ok.of(Kind::Region, region.to_string())),
        }
    }
}

/// Looks up a zone in `table`, whose rows are a country, coordinates and a zone, separated by tabs.
fn country_of(zone: &str, table: &str) -> Option<Region> {
    let row = table
        .lines()
        .find(|row| row.split('\t').nth(2) == Some(zone))?;
    row.split('\t').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_zone_gives_a_country() {
        let table = "# code\tcoordinates\tTZ\nDE\t+5230+01322\tEurope/Berlin\tmost of Germany\nKE\t-0117+03649\tAfrica/Nairobi\n";
        let country = |zone| country_of(zone, table).map(|region| region.to_string());
        assert_eq!(
            [country("Europe/Berlin"), country("Africa/Nairobi")],
            [Some("DE".into()), Some("KE".into())]
        );
        assert_eq!(
            [country("Etc/UTC"), country("TZ"), country("")],
            [None, None, None]
        );
    }
}
