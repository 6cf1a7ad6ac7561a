//! Public data sets for building a genesis: carbon intensities, the access list and the vulnerable
//! list. A running chain uses only the tables in its genesis. See `data/README.md` for sources,
//! licences and how the files were generated.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crate::records::{Regions, TableSource};
use crate::types::Region;

const INTENSITIES: &str = include_str!("../data/carbon_intensity.csv");
const COUNTRIES: &str = include_str!("../data/countries.csv");

/// Minimum ND-GAIN vulnerability for the vulnerable list. The index runs from 0 to 1, here in parts
/// per million.
pub const VULNERABLE_FROM_PPM: u32 = 500_000;
/// Number of criteria that a country must meet to be in the access list. See
/// [`Country::has_access`] for the three criteria.
pub const MIN_ACCESS_CRITERIA: usize = 2;

/// Error parsing a line of a data table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{table}, line {line}: `{text}` is not {form}")]
pub struct TableError {
    pub table: &'static str,
    /// The line number, starting at 1.
    pub line: usize,
    /// The line's text.
    pub text: String,
    /// The expected format.
    pub form: &'static str,
}

/// Classification data for one country.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Country {
    pub region: Region,
    /// Whether it is an independent state.
    pub independent: bool,
    /// Whether the UN lists it as a least developed country.
    pub least_developed: bool,
    /// Whether the UN lists it as a small island developing state.
    pub small_island: bool,
    /// Whether the UN's last regional classification (2020) lists it as developing.
    pub developing: bool,
    /// World Bank income group: HIC, UMC, LMC or LIC. Empty if unclassified.
    pub income: String,
    /// Whether it is in the Group of 77 (2020).
    pub g77: bool,
    /// ND-GAIN vulnerability, parts per million.
    pub vulnerability_ppm: Option<u32>,
}

impl Country {
    /// Returns whether the country belongs in the access list. All least developed countries
    /// qualify. Any other country qualifies if it is not high-income and meets at least
    /// [`MIN_ACCESS_CRITERIA`] of these criteria: Group of 77 member, classed as developing by the
    /// UN, low or middle income.
    pub fn has_access(&self) -> bool {
        let middle_or_low = ["LIC", "LMC", "UMC"].contains(&self.income.as_str());
        let signs = [self.g77, self.developing, middle_or_low]
            .into_iter()
            .filter(|sign| *sign)
            .count();
        self.least_developed || (self.income != "HIC" && signs >= MIN_ACCESS_CRITERIA)
    }

    /// Returns whether the country belongs in the vulnerable list. It qualifies if its
    /// vulnerability is at least [`VULNERABLE_FROM_PPM`]. Independent small island states also
    /// qualify unless they are high-income, because the index omits the smallest states.
    pub fn is_vulnerable(&self) -> bool {
        self.vulnerability_ppm
            .is_some_and(|ppm| ppm >= VULNERABLE_FROM_PPM)
            || (self.small_island && self.independent && self.income != "HIC")
    }
}

/// Builds the regional tables for a genesis. The default intensity is the unweighted mean of all
/// known countries.
pub fn regions() -> Result<Regions, TableError> {
    let mut intensities = BTreeMap::new();
    let form = "COUNTRY,MG_PER_KWH,YEAR";
    for (line, fields) in rows::<3>("carbon intensities", INTENSITIES, form) {
        let [country, mg, _] = fields.map_err(|error| line.refuse(error))?;
        intensities.insert(line.read(country)?, line.read(mg)?);
    }

    let sum = intensities
        .values()
        .fold(0_u64, |sum, mg| sum.saturating_add(*mg));
    let default_intensity_mg_per_kwh = sum.checked_div(intensities.len() as u64).unwrap_or(0);

    let countries = countries()?;
    let of = |rule: fn(&Country) -> bool| {
        countries
            .iter()
            .filter(|c| rule(c))
            .map(|c| c.region)
            .collect::<BTreeSet<_>>()
    };
    Ok(Regions {
        intensities_mg_per_kwh: intensities,
        default_intensity_mg_per_kwh,
        access_list: of(Country::has_access),
        vulnerable_list: of(Country::is_vulnerable),
        sources: sources(),
    })
}

/// Returns all ISO 3166-1 countries.
pub fn countries() -> Result<Vec<Country>, TableError> {
    let form = "COUNTRY,INDEPENDENT,LDC,SIDS,DEVELOPING,INCOME,G77,VULNERABILITY_PPM";
    let mut countries = Vec::new();
    for (line, fields) in rows::<8>("countries", COUNTRIES, form) {
        let [
            country,
            independent,
            ldc,
            sids,
            developing,
            income,
            g77,
            vulnerability,
        ] = fields.map_err(|error| line.refuse(error))?;
        let yes = |text: &str| line.read::<u8>(text).map(|bit| bit == 1);
        countries.push(Country {
            region: line.read(country)?,
            independent: yes(independent)?,
            least_developed: yes(ldc)?,
            small_island: yes(sids)?,
            developing: yes(developing)?,
            income: income.into(),
            g77: yes(g77)?,
            vulnerability_ppm: line.read_if_any(vulnerability)?,
        });
    }
    Ok(countries)
}

/// Returns the sources of the genesis tables.
fn sources() -> Vec<TableSource> {
    let source = |table: &str, source: &str, licence: &str| TableSource {
        table: table.into(),
        source: source.into(),
        licence: licence.into(),
    };
    vec![
        source(
            "intensities_mg_per_kwh",
            "Ember; Energy Institute - Statistical Review of World Energy; with major processing \
             by Our World in Data; latest year to 2022",
            "CC BY 4.0",
        ),
        source(
            "access_list",
            "UN least developed countries and regions (datasets/country-codes), World Bank income \
             groups 2026-01, Group of 77 in the CIA World Factbook 2020",
            "ODC PDDL 1.0, CC BY 4.0, public domain",
        ),
        source(
            "vulnerable_list",
            "University of Notre Dame ND-GAIN Country Index 2025-08; UN small island developing \
             states",
            "CC BY 4.0, ODC PDDL 1.0",
        ),
    ]
}

/// A table line, with the context needed for error messages.
struct Line {
    table: &'static str,
    number: usize,
    text: &'static str,
    form: &'static str,
}

impl Line {
    fn refuse(&self, (): ()) -> TableError {
        let text = self.text.chars().take(80).collect();
        TableError {
            table: self.table,
            line: self.number,
            text,
            form: self.form,
        }
    }

    fn read<T: FromStr>(&self, field: &str) -> Result<T, TableError> {
        field.parse().map_err(|_| self.refuse(()))
    }

    fn read_if_any<T: FromStr>(&self, field: &str) -> Result<Option<T>, TableError> {
        if field.is_empty() {
            Ok(None)
        } else {
            self.read(field).map(Some)
        }
    }
}

/// Splits each line after the header into fields.
fn rows<const N: usize>(
    table: &'static str,
    text: &'static str,
    form: &'static str,
) -> impl Iterator<Item = (Line, Result<[&'static str; N], ()>)> {
    text.lines().enumerate().skip(1).map(move |(index, text)| {
        let fields: Vec<&str> = text.split(',').collect();
        (
            Line {
                table,
                number: index.saturating_add(1),
                text,
                form,
            },
            fields.try_into().map_err(|_| ()),
        )
    })
}
