//! Carbon report: energy use, emissions and fund payments, summed over final blocks and their outcomes.
//!
//! Reports are additive: the reports of consecutive block ranges sum to the report of the whole range.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::block::Block;
use crate::features::escrow::{EnergyMethod, TaskReport, carbon_ug, task_units};
use crate::features::pricing::Price;
use crate::features::purpose::Purpose;
use crate::features::topology::hardware::HardwareRecord;
use crate::genesis::GenesisPools;
use crate::operation::{Effect, IntensityReported, Operation, PartReleased, RecordOwnWork};
use crate::outcome::Outcome;
use crate::query;
use crate::records::Totals;
use crate::state::{StateError, StateRead};
use crate::types::{AccountId, AgentClass, AgentId, EscrowId, NodeId, Region, SectorId, TimeMs, Uftns};

const HOUR_MS: u64 = 3_600_000;

/// The dimensions by which paid task parts are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct UseKey {
    /// Start of the hour (block time) in which the part was paid.
    pub hour: TimeMs,
    /// The account that requested and paid for the work.
    pub requester: AccountId,
    /// The requester's region, as currently recorded on the ledger.
    pub requester_region: Option<Region>,
    /// The agent that did the work.
    pub agent: AgentId,
    pub class: AgentClass,
    /// The agent's sector.
    pub sector: SectorId,
    pub host: NodeId,
    /// The region of the host's power grid. Absent if the host has left the mesh.
    pub host_region: Option<Region>,
    /// The task's purpose, as declared or reclassified.
    pub purpose: Purpose,
    /// The energy measurement method.
    pub method: EnergyMethod,
}

/// Totals over paid task parts. Sums saturate instead of overflowing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Use {
    /// Number of parts.
    pub parts: u64,
    /// Units of work.
    pub units: u64,
    /// Wall time, microseconds.
    pub wall_us: u64,
    /// Energy, millijoules.
    pub energy_mj: u64,
    /// Charged carbon footprint, in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Location-based footprint in micrograms: energy x grid intensity, ignoring contracted renewables. The Software
    /// Carbon Intensity (SCI) uses this value.
    pub location_ug: u64,
    /// Emissions avoided through on-site and contracted renewable energy, in micrograms. Included in `location_ug`.
    pub avoided_ug: u64,
    /// Base price paid to workers.
    pub base_uftns: u64,
    /// Carbon charges paid into the carbon pool.
    pub carbon_uftns: u64,
    /// Premiums paid into the access fund.
    pub premium_uftns: u64,
    /// Discounts paid from the access fund.
    pub discount_uftns: u64,
    /// Green discounts paid from the carbon pool.
    pub green_uftns: u64,
    /// Total paid by requesters.
    pub total_uftns: u64,
    /// Charges that exceeded the escrow's reserve.
    pub uncovered_uftns: u64,
    /// Discounts left unpaid because the access fund or the carbon pool had too little.
    pub unfunded_uftns: u64,
    /// Royalties reserved for module owners, on top of the base price.
    pub royalty_uftns: u64,
    /// Embodied carbon of the hosts' declared hardware, in micrograms of CO2e.
    pub embodied_ug: u64,
    /// Amount withheld from workers because they retired too few carbon credits. Paid into the carbon pool.
    pub withheld_uftns: u64,
}

/// One row of a carbon report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UseRow {
    /// The grouping key.
    #[serde(flatten)]
    pub key: UseKey,
    /// The totals for this key.
    #[serde(flatten)]
    pub figures: Use,
}

/// The last oracle-reported intensity of a region in one hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IntensityPoint {
    /// Start of the hour.
    pub hour: TimeMs,
    pub region: Region,
    /// Intensity in milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    /// Number of fresh oracle reports.
    pub reports: u64,
}

/// Reconciliation of one fund: opening balance, inflow, outflow and balance on the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FundCheck {
    /// Balance at genesis.
    pub opening_uftns: u64,
    /// Total paid in.
    pub in_uftns: u64,
    /// Total paid out.
    pub out_uftns: u64,
    /// Current balance on the ledger.
    pub held_uftns: u64,
}

impl FundCheck {
    /// Returns whether opening + in - out equals the balance on the ledger.
    #[must_use]
    pub fn balances(&self) -> bool {
        let sum = |a: u64, b: u64| u128::from(a).saturating_add(u128::from(b));
        sum(self.opening_uftns, self.in_uftns) == sum(self.held_uftns, self.out_uftns)
    }
}

/// Carbon totals for a range of blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CarbonReport {
    uses: BTreeMap<UseKey, Use>,
    intensities: BTreeMap<(TimeMs, Region), IntensityPoint>,
}

impl Use {
    /// Returns the totals for one paid part. Embodied carbon is zero if `hardware` is `None`.
    #[must_use]
    pub fn of_part(report: &TaskReport, price: &Price, hardware: Option<&HardwareRecord>) -> Self {
        let location_ug = carbon_ug(report.energy_mj, report.intensity_mg_per_kwh, 0).unwrap_or(u64::MAX);
        Self {
            parts: 1,
            units: task_units(report.fuel),
            wall_us: report.wall_us,
            energy_mj: report.energy_mj,
            carbon_ug: report.carbon_ug,
            location_ug,
            avoided_ug: location_ug.saturating_sub(report.carbon_ug),
            base_uftns: price.base.0,
            carbon_uftns: price.carbon.0,
            premium_uftns: price.premium.0,
            discount_uftns: price.discount.0,
            green_uftns: price.green.0,
            total_uftns: price.total.0,
            uncovered_uftns: price.uncovered.0,
            unfunded_uftns: price.unfunded.0,
            withheld_uftns: price.withheld.0,
            royalty_uftns: price.royalty.0,
            embodied_ug: hardware.map_or(0, |hardware| hardware.embodied_ug(report.wall_us)),
        }
    }

    fn of_own_work(own: &RecordOwnWork, hardware: Option<&HardwareRecord>) -> Self {
        Self {
            parts: own.work.parts,
            units: task_units(own.work.fuel).max(own.work.parts),
            wall_us: own.wall_us,
            energy_mj: own.work.energy_mj,
            carbon_ug: own.work.carbon_ug,
            location_ug: own.location_ug,
            avoided_ug: own.location_ug.saturating_sub(own.work.carbon_ug),
            embodied_ug: hardware.map_or(0, |hardware| hardware.embodied_ug(own.wall_us)),
            ..Self::default()
        }
    }

    /// Adds `other` to these totals.
    pub fn add(&mut self, other: &Self) {
        for (sum, more) in [
            (&mut self.parts, other.parts),
            (&mut self.units, other.units),
            (&mut self.wall_us, other.wall_us),
            (&mut self.energy_mj, other.energy_mj),
            (&mut self.carbon_ug, other.carbon_ug),
            (&mut self.location_ug, other.location_ug),
            (&mut self.avoided_ug, other.avoided_ug),
            (&mut self.base_uftns, other.base_uftns),
            (&mut self.carbon_uftns, other.carbon_uftns),
            (&mut self.premium_uftns, other.premium_uftns),
            (&mut self.discount_uftns, other.discount_uftns),
            (&mut self.green_uftns, other.green_uftns),
            (&mut self.total_uftns, other.total_uftns),
            (&mut self.uncovered_uftns, other.uncovered_uftns),
            (&mut self.unfunded_uftns, other.unfunded_uftns),
            (&mut self.withheld_uftns, other.withheld_uftns),
            (&mut self.royalty_uftns, other.royalty_uftns),
            (&mut self.embodied_ug, other.embodied_ug),
        ] {
            *sum = sum.saturating_add(more);
        }
    }

    /// Returns whether requester payments plus discounts equal the amounts paid to workers, funds and module owners.
    #[must_use]
    pub fn balances(&self) -> bool {
        let sum = |parts: &[u64]| parts.iter().fold(0_u128, |sum, part| sum.saturating_add(u128::from(*part)));
        sum(&[self.total_uftns, self.discount_uftns, self.green_uftns])
            == sum(&[self.base_uftns, self.carbon_uftns, self.premium_uftns, self.royalty_uftns])
    }

    /// Returns the Software Carbon Intensity (Green Software Foundation, ISO/IEC 21031) in micrograms per task part,
    /// rounded up.
    ///
    /// It is (energy x grid intensity + embodied carbon) / number of parts. Contracted renewables do not reduce it. The
    /// embodied carbon comes from the hardware that hosts declare.
    #[must_use]
    pub fn sci_ug_per_part(&self) -> Option<u64> {
        let sum = u128::from(self.location_ug).saturating_add(u128::from(self.embodied_ug));
        let parts = Some(u128::from(self.parts)).filter(|parts| *parts > 0)?;
        u64::try_from(sum.div_ceil(parts)).ok()
    }

    /// Returns the energy-weighted mean intensity, in milligrams of CO2e per kilowatt-hour.
    #[must_use]
    pub fn mean_mg_per_kwh(&self) -> Option<u64> {
        let scaled = u128::from(self.location_ug).saturating_mul(3_600_000);
        u64::try_from(scaled.checked_div(u128::from(self.energy_mj))?).ok()
    }
}

impl CarbonReport {
    /// Adds a final block to the report. `state` may be any state after that block; it is used to look up escrows,
    /// agents and nodes.
    ///
    /// # Errors
    /// Fails if the state cannot be read or lacks an escrow that the block refers to.
    pub fn add_block(&mut self, state: &dyn StateRead, block: &Block, outcomes: &[Outcome]) -> Result<(), StateError> {
        let time = block.header.time;
        for (signed, outcome) in block.transactions.iter().zip(outcomes) {
            let Outcome::Executed { effect, .. } = outcome else { continue };
            match (&signed.tx.op, effect) {
                (Operation::EscrowRelease(release), Effect::PartReleased(PartReleased { price, .. })) => {
                    self.add_part(state, time, &release.escrow, &release.receipt.report, price)?;
                }
                (Operation::RecordOwnWork(own), Effect::OwnWorkRecorded(recorded)) => {
                    let key =
                        use_key(state, time, signed.tx.account, (recorded.node, own.agent), own.purpose, own.method)?;
                    let figures = Use::of_own_work(own, query::hardware(state, recorded.node)?.as_ref());
                    self.add_row(&UseRow { key, figures });
                }
                (_, Effect::IntensityReported(IntensityReported { region, reports, in_force })) => {
                    self.add_point(IntensityPoint {
                        hour: hour_of(time),
                        region: *region,
                        mg_per_kwh: *in_force,
                        reports: *reports,
                    })
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn add_part(
        &mut self,
        state: &dyn StateRead,
        time: TimeMs,
        id: &EscrowId,
        report: &TaskReport,
        price: &Price,
    ) -> Result<(), StateError> {
        let escrow = query::escrow(state, id)?.ok_or_else(|| missing("escrow", id))?;
        let purpose = query::purpose(state, id)?.map_or(Purpose::GeneralResearch, |record| record.in_force);
        let key = use_key(state, time, escrow.opener, (report.host, report.agent), purpose, report.energy_method)?;
        let hardware = query::hardware(state, report.host)?;
        self.add_row(&UseRow { key, figures: Use::of_part(report, price, hardware.as_ref()) });
        Ok(())
    }

    /// Adds a row from another report.
    pub fn add_row(&mut self, row: &UseRow) {
        self.uses.entry(row.key).or_default().add(&row.figures);
    }

    /// Adds an intensity point, replacing any earlier point for the same hour and region.
    pub fn add_point(&mut self, point: IntensityPoint) {
        self.intensities.insert((point.hour, point.region), point);
    }

    /// Returns all rows in key order.
    pub fn rows(&self) -> impl Iterator<Item = UseRow> + '_ {
        self.uses.iter().map(|(key, figures)| UseRow { key: *key, figures: *figures })
    }

    /// Returns the hourly oracle intensities.
    pub fn points(&self) -> impl Iterator<Item = IntensityPoint> + '_ {
        self.intensities.values().copied()
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.uses.len()
    }

    /// Returns whether the report has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.uses.is_empty()
    }

    /// Returns a copy with only the rows that match `wanted`.
    #[must_use]
    pub fn only(&self, wanted: impl Fn(&UseKey) -> bool) -> Self {
        let uses = self.uses.iter().filter(|(key, _)| wanted(key)).map(|(key, figures)| (*key, *figures)).collect();
        Self { uses, intensities: self.intensities.clone() }
    }

    /// Groups the rows by `key` and sums each group.
    #[must_use]
    pub fn by<K: Ord>(&self, key: impl Fn(&UseKey) -> K) -> BTreeMap<K, Use> {
        let mut sums: BTreeMap<K, Use> = BTreeMap::new();
        for row in self.rows() {
            sums.entry(key(&row.key)).or_default().add(&row.figures);
        }
        sums
    }

    /// Returns the sum of all rows.
    #[must_use]
    pub fn total(&self) -> Use {
        let mut total = Use::default();
        self.uses.values().for_each(|figures| total.add(figures));
        total
    }

    /// Reconciles the carbon pool and the access fund with the ledger totals. The report must cover the whole chain.
    #[must_use]
    pub fn funds(&self, opening: &GenesisPools, totals: &Totals) -> (FundCheck, FundCheck) {
        let sums = self.total();
        let check = |opening: Uftns, in_uftns, out_uftns, held: Uftns| FundCheck {
            opening_uftns: opening.0,
            in_uftns,
            out_uftns,
            held_uftns: held.0,
        };
        (
            check(
                opening.carbon_pool,
                sums.carbon_uftns.saturating_add(sums.withheld_uftns),
                sums.green_uftns,
                totals.carbon_pool,
            ),
            check(opening.access_fund, sums.premium_uftns, sums.discount_uftns, totals.access_fund),
        )
    }
}

/// Looks up the dimensions of work. The ledger forgets a node that has left, so its agents get default values.
fn use_key(
    state: &dyn StateRead,
    time: TimeMs,
    requester: AccountId,
    (host, agent): (NodeId, AgentId),
    purpose: Purpose,
    method: EnergyMethod,
) -> Result<UseKey, StateError> {
    let record = query::agent(state, agent)?.filter(|record| record.node == host);
    let (class, sector) = record.map_or((AgentClass::C, SectorId(0)), |record| (record.class, record.cluster.sector));
    Ok(UseKey {
        hour: hour_of(time),
        requester,
        requester_region: query::account(state, &requester)?.and_then(|account| account.region),
        agent,
        class,
        sector,
        host,
        host_region: query::node(state, host)?.map(|node| node.region),
        purpose,
        method,
    })
}

fn hour_of(time: TimeMs) -> TimeMs {
    TimeMs(time.0.saturating_sub(time.0.checked_rem(HOUR_MS).unwrap_or(0)))
}

fn missing(what: &str, id: &dyn std::fmt::Display) -> StateError {
    StateError::Corrupt {
        key: id.to_string(),
        reason: format!("a final block refers to this {what}, but it is missing from the state"),
    }
}
