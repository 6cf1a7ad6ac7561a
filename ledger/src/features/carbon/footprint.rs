//! The carbon footprint of a task part.
//!
//! Charges and credits are based on [`estimated_energy_mj`], and on data that the host does not
//! control. Bills and reports are based on [`counted_energy_mj`], which also accepts the host's own
//! figure for a model or a native job.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Intensity, IntensitySource};
use crate::features::escrow::EnergyMethod;
use crate::features::topology::{NodeRecord, index};
use crate::records::Regions;
use crate::state::StateError;
use crate::types::{AccountId, NodeId, Region, Zone};
use crate::working::WorkingState;

/// Assumed energy per 10^9 fuel, in millijoules: a core that draws 10 W and executes about 3.3 x
/// 10^9 fuel a second.
pub const MJ_PER_GFUEL: u64 = 3_000;
/// Assumed energy per token, in millijoules. It is an average over prompt tokens and generated
/// tokens. Samsi et al., "From Words to Watts" (2023), measured 3 to 4 J per generated token for a
/// model with 65 billion parameters.
pub const MJ_PER_TOKEN: u64 = 300;
/// Upper limit on the energy counted per token, in millijoules. It keeps one false report from
/// dominating the totals.
pub const MJ_PER_TOKEN_MAX: u64 = 100_000;
/// Human-readable description of the source and the uncertainty of [`estimated_energy_mj`].
pub const ESTIMATE_METHOD: &str = "estimated from fuel and tokens, uncertain by a factor of about \
    3 for fuel and 10 for tokens; this omits compiling and starting a program, which can be most \
    of a short job";

/// The estimated emissions of one part.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Footprint {
    /// Energy in millijoules, estimated from fuel or from tokens and the model's size, or reported
    /// for a native job. 0 for other work.
    pub energy_mj: u64,
    pub location: Location,
    pub intensity: Intensity,
    /// The host's attested share of on-site or contracted renewable energy, in ppm.
    pub renewable_ppm: u32,
    /// Emissions in micrograms of CO2e: energy x intensity x (1 - renewable share).
    pub carbon_ug: u64,
    /// The emissions of the same energy at the baseline intensity, in micrograms. The baseline is
    /// the annual average of the requester's country (see [`crate::query::baseline_region`]), or
    /// else the mean of all countries.
    pub baseline_ug: u64,
}

/// The grid that powers a host.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Location {
    /// The host's attested zone, or else the country that it registered with.
    pub zone: Zone,
    /// Whether reviewers or the genesis have confirmed it. Only work in an attested location earns
    /// credits.
    pub is_attested: bool,
}

impl Location {
    /// Returns the location of a node, given its attested zone and its account's attested country.
    pub(crate) fn of(node: &NodeRecord, zone: Option<Zone>, country: Option<Region>) -> Self {
        let is_attested = zone.is_some() || country == Some(node.region);
        Self {
            zone: zone.unwrap_or_else(|| node.region.into()),
            is_attested,
        }
    }
}

impl Footprint {
    /// Computes the footprint of `energy_mj` for a requester whose baseline is this country. Values
    /// saturate.
    pub fn new(
        energy_mj: u64,
        (location, intensity, renewable_ppm): (Location, Intensity, u32),
        requester: Option<Region>,
        regions: &Regions,
    ) -> Self {
        let baseline_ug = carbon_ug(
            energy_mj,
            regions.intensity_mg_per_kwh(requester.unwrap_or(Region::UNKNOWN)),
            0,
        );
        let carbon_ug = carbon_ug(energy_mj, intensity.mg_per_kwh, renewable_ppm);
        Self {
            energy_mj,
            location,
            intensity,
            renewable_ppm,
            carbon_ug,
            baseline_ug,
        }
    }

    /// Returns the location-based emissions in micrograms, which ignore the host's renewable share.
    pub fn location_ug(&self) -> u64 {
        carbon_ug(self.energy_mj, self.intensity.mg_per_kwh, 0)
    }
}

/// Returns the energy on which the ledger bases charges and credits, in millijoules, rounded up.
pub fn estimated_energy_mj(fuel: u64, tokens: u64) -> u64 {
    let compute = u128::from(fuel)
        .saturating_mul(MJ_PER_GFUEL.into())
        .div_ceil(1_000_000_000);
    u64::try_from(compute)
        .unwrap_or(u64::MAX)
        .saturating_add(tokens.saturating_mul(MJ_PER_TOKEN))
}

/// Returns the energy shown in bills and reports, in millijoules. It does not affect any payment.
///
/// A model counts with the energy that its host derived from its size, between 1 mJ and
/// [`MJ_PER_TOKEN_MAX`] per token. A native job has CPU time but neither fuel nor tokens, and
/// counts with the energy that its host measured or modelled.
pub fn counted_energy_mj(
    fuel: u64,
    tokens: u64,
    cpu_us: u64,
    (reported_mj, method): (u64, EnergyMethod),
) -> u64 {
    if method == EnergyMethod::PerToken {
        let model_mj = reported_mj.clamp(tokens, tokens.saturating_mul(MJ_PER_TOKEN_MAX));
        return estimated_energy_mj(fuel, 0).saturating_add(model_mj);
    }
    match estimated_energy_mj(fuel, tokens) {
        0 if cpu_us > 0 => reported_mj,
        metered_mj => metered_mj,
    }
}

/// Returns emissions in micrograms, rounded up and saturating.
///
/// The formula is energy x intensity x (1 - renewable share) / 3.6e6. The divisor converts the
/// units: 1 kWh is 3.6e9 mJ, and 1 mg is 1,000 ug.
pub fn carbon_ug(energy_mj: u64, intensity_mg_per_kwh: u64, renewable_ppm: u32) -> u64 {
    let rest_ppm = 1_000_000_u32.saturating_sub(renewable_ppm);
    let scaled = u128::from(energy_mj)
        .saturating_mul(intensity_mg_per_kwh.into())
        .saturating_mul(rest_ppm.into());
    u64::try_from(scaled.div_ceil(3_600_000_000_000)).unwrap_or(u64::MAX)
}

impl WorkingState<'_> {
    /// Computes the footprint of work on `host`. The members of a private mesh trust each other, so
    /// there the host's own `reading` in mg/kWh replaces the ledger's intensity.
    pub(crate) fn footprint(
        &self,
        energy_mj: u64,
        (host, reading): (&NodeRecord, Option<u64>),
        requester: &AccountId,
        regions: &Regions,
    ) -> Result<Footprint, StateError> {
        let location = Location::of(
            host,
            self.read(&index::zone(host.id))?,
            self.attested_region(&host.account)?,
        );
        let intensity = match reading {
            Some(mg_per_kwh) if self.kind().trusts_reports() => Intensity {
                mg_per_kwh,
                source: IntensitySource::Host,
            },
            _ => Intensity::select(location.zone, regions, self.now, |key| self.read(key))?,
        };
        let grid = (location, intensity, host.renewable_ppm);
        Ok(Footprint::new(
            energy_mj,
            grid,
            self.baseline_region(requester)?,
            regions,
        ))
    }

    /// See [`crate::query::baseline_region`].
    fn baseline_region(&self, requester: &AccountId) -> Result<Option<Region>, StateError> {
        let attested = self.attested_region(requester)?;
        if attested.is_some() || !self.kind().trusts_reports() {
            return Ok(attested);
        }
        let Some(id) = self.read::<NodeId>(&index::node_of_account(requester))? else {
            return Ok(None);
        };
        Ok(self
            .read::<NodeRecord>(&NodeRecord::key(id))?
            .map(|node| node.region))
    }
}
