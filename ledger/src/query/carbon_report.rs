//! Carbon report: energy use, emissions and fund payments, summed over final blocks and their
//! outcomes.
//!
//! Reports are additive: the reports of consecutive block ranges sum to the report of the whole
//! range. All energy and emission figures are estimates from fuel, tokens or CPU time, except for
//! the energy that the hosts reported.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::block::Block;
use crate::features::carbon::{Footprint, IntensitySource, Location};
use crate::features::escrow::{EnergyMethod, task_units};
use crate::genesis::GenesisPools;
use crate::operation::{
    Effect, EndorseAward, EscrowRelease, Operation, PartReleased, RecordFreeWork,
};
use crate::outcome::Outcome;
use crate::query;
use crate::records::Totals;
use crate::state::{StateError, StateRead};
use crate::types::{
    AccountId, AgentClass, AgentId, Contribution, Hardware, Hash, NodeId, Purpose, Region,
    SectorId, TimeMs, Zone,
};

const HOUR_MS: u64 = 3_600_000;
/// Caps the stated emissions of extra runs at this multiple of the paid work's baseline. Nobody can
/// verify them, so a requester could otherwise claim any emissions for the price of one part.
const EXTRA_FACTOR_MAX: u64 = 32;

/// The dimensions by which paid task parts are grouped.
#[derive(
    Debug,
    Clone,
    Copy,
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
    /// The host's power grid.
    pub zone: Zone,
    /// Where the grid's intensity came from.
    pub source: IntensitySource,
    /// The task's purpose, as declared.
    pub purpose: Purpose,
    /// How the host determined the energy that it reported.
    pub method: EnergyMethod,
    /// The id that the requester gave the task. Set only in a report per task, and never for work
    /// on one's own node.
    pub task: Option<Hash>,
}

/// Totals over paid task parts. Sums saturate instead of overflowing.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Use {
    /// Number of parts. A receipt counts as many as it states runs.
    pub parts: u64,
    /// Parts with neither fuel nor tokens. Their emissions are unknown, and no estimate includes
    /// them.
    pub unmetered_parts: u64,
    /// Units of work.
    pub units: u64,
    /// Wall time, microseconds.
    pub wall_us: u64,
    /// Energy estimated from fuel, tokens or CPU time, in millijoules. It excludes extra runs.
    pub energy_mj: u64,
    /// The part of `energy_mj` from attested on-site or contracted renewables. It excludes the
    /// grid's own mix.
    pub renewable_mj: u64,
    /// The part of `energy_mj` on hosts whose location is attested.
    pub attested_mj: u64,
    /// The part of `energy_mj` whose intensity was a live reading.
    pub live_mj: u64,
    /// The part of `energy_mj` whose intensity was the mean of all countries. The rest used an
    /// annual average.
    pub fallback_mj: u64,
    /// Energy that the hosts reported, in millijoules. It moves no money.
    pub reported_mj: u64,
    /// The part of `reported_mj` that hosts say they measured with energy counters. They estimated
    /// the rest.
    pub measured_mj: u64,
    /// Estimated carbon footprint before offsets, in micrograms of CO2e. It includes extra runs, as
    /// a task's bill does.
    pub carbon_ug: u64,
    /// The part of `carbon_ug` from verification runs, retries and hedged parts, as the requesters
    /// stated it.
    pub extra_carbon_ug: u64,
    /// Location-based footprint in micrograms: energy x grid intensity, ignoring contracted
    /// renewables. The Software Carbon Intensity (SCI) uses this value.
    pub location_ug: u64,
    /// Emissions of the same work at the baseline intensity, in micrograms.
    pub baseline_ug: u64,
    /// Carbon credits issued, in micrograms.
    pub credits_ug: u64,
    /// The part of the footprint that retired credits offset, in micrograms.
    pub offset_ug: u64,
    /// Base price paid to workers.
    pub base_uftns: u64,
    /// The part of `base_uftns` that other accounts paid to hosts in an attested location on the
    /// current access list.
    pub access_hosts_uftns: u64,
    /// Carbon charges paid into the carbon pool.
    pub carbon_uftns: u64,
    /// Premiums paid into the treasury.
    pub premium_uftns: u64,
    /// Premiums that requesters in access-list regions did not pay, at the current rate.
    pub waived_premium_uftns: u64,
    /// Total paid by requesters.
    pub total_uftns: u64,
    /// Charges that exceeded the escrow's reserve.
    pub uncovered_uftns: u64,
    /// Royalties reserved for module owners, on top of the base price.
    pub royalty_uftns: u64,
    /// Embodied carbon of the hosts' declared hardware, in micrograms of CO2e.
    pub embodied_ug: u64,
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

/// The climate awards that the carbon pool funded. The pool pays when an award is queued.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ClimateAwards {
    /// Total that left the pool.
    pub queued_uftns: u64,
    /// Total that returned to the pool because the guardians cancelled a queued award.
    pub returned_uftns: u64,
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
    pub fn balances(&self) -> bool {
        let sum = |a: u64, b: u64| u128::from(a).saturating_add(u128::from(b));
        sum(self.opening_uftns, self.in_uftns) == sum(self.held_uftns, self.out_uftns)
    }
}

/// Carbon totals for a range of blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CarbonReport {
    uses: BTreeMap<UseKey, Use>,
    awards: ClimateAwards,
    is_per_task: bool,
}

impl Use {
    /// Returns the totals for one paid receipt. Embodied carbon is zero if `hardware` is `None`.
    pub fn of_part(
        release: &EscrowRelease,
        released: &PartReleased,
        hardware: Option<&Hardware>,
    ) -> Self {
        let report = &release.receipt.report;
        let parts = u64::from(report.runs);
        let price = &released.price;
        let mut footprint = released.footprint;
        // Work whose charge went almost entirely unpaid costs nothing to invent, so it counts as
        // unmetered.
        if price.uncovered.0 > price.carbon.0.saturating_mul(1_000) {
            footprint.energy_mj = 0;
            footprint.carbon_ug = 0;
            footprint.baseline_ug = 0;
        }

        Self {
            units: task_units(report.fuel).max(parts),
            credits_ug: released.credits_ug,
            offset_ug: released.offset_ug,
            base_uftns: price.base.0,
            carbon_uftns: price.carbon.0,
            premium_uftns: price.premium.0,
            total_uftns: price.total.0,
            uncovered_uftns: price.uncovered.0,
            royalty_uftns: price.royalty.0,
            ..Self::of_work(
                parts,
                &footprint,
                (report.energy_mj, report.energy_method),
                report.wall_us,
                hardware,
            )
        }
        .with_extra_runs(release.extra_ug)
    }

    fn of_free_work(
        free: &RecordFreeWork,
        footprint: &Footprint,
        hardware: Option<&Hardware>,
    ) -> Self {
        let work = Self::of_work(
            free.parts,
            footprint,
            (free.energy_mj, free.method),
            free.wall_us,
            hardware,
        );
        Self {
            units: task_units(free.fuel).max(free.parts),
            ..work
        }
        .with_extra_runs(free.extra_ug)
    }

    fn with_extra_runs(self, stated_ug: u64) -> Self {
        let extra_carbon_ug = stated_ug.min(self.baseline_ug.saturating_mul(EXTRA_FACTOR_MAX));
        Self {
            carbon_ug: self.carbon_ug.saturating_add(extra_carbon_ug),
            extra_carbon_ug,
            ..self
        }
    }

    fn of_work(
        parts: u64,
        footprint: &Footprint,
        (reported_mj, method): (u64, EnergyMethod),
        wall_us: u64,
        hardware: Option<&Hardware>,
    ) -> Self {
        let energy_mj = footprint.energy_mj;
        let source = footprint.intensity.source;
        let energy_if = |applies: bool| if applies { energy_mj } else { 0 };
        let renewable_mj = u128::from(energy_mj)
            .saturating_mul(footprint.renewable_ppm.into())
            .checked_div(1_000_000);

        Self {
            parts,
            unmetered_parts: if energy_mj == 0 { parts } else { 0 },
            wall_us,
            energy_mj,
            renewable_mj: renewable_mj
                .and_then(|mj| u64::try_from(mj).ok())
                .unwrap_or(energy_mj),
            attested_mj: energy_if(footprint.location.is_attested),
            live_mj: energy_if(matches!(
                source,
                IntensitySource::Oracles | IntensitySource::Host
            )),
            fallback_mj: energy_if(source == IntensitySource::Fallback),
            reported_mj,
            measured_mj: if method == EnergyMethod::Counters {
                reported_mj
            } else {
                0
            },
            carbon_ug: footprint.carbon_ug,
            location_ug: footprint.location_ug(),
            baseline_ug: footprint.baseline_ug,
            embodied_ug: hardware.map_or(0, |hardware| hardware.embodied_ug(wall_us)),
            ..Self::default()
        }
    }

    /// Adds `other` to these totals.
    pub fn add(&mut self, other: &Self) {
        for (sum, more) in [
            (&mut self.parts, other.parts),
            (&mut self.unmetered_parts, other.unmetered_parts),
            (&mut self.units, other.units),
            (&mut self.wall_us, other.wall_us),
            (&mut self.energy_mj, other.energy_mj),
            (&mut self.renewable_mj, other.renewable_mj),
            (&mut self.attested_mj, other.attested_mj),
            (&mut self.live_mj, other.live_mj),
            (&mut self.fallback_mj, other.fallback_mj),
            (&mut self.measured_mj, other.measured_mj),
            (&mut self.carbon_ug, other.carbon_ug),
            (&mut self.extra_carbon_ug, other.extra_carbon_ug),
            (&mut self.location_ug, other.location_ug),
            (&mut self.reported_mj, other.reported_mj),
            (&mut self.baseline_ug, other.baseline_ug),
            (&mut self.credits_ug, other.credits_ug),
            (&mut self.offset_ug, other.offset_ug),
            (&mut self.base_uftns, other.base_uftns),
            (&mut self.access_hosts_uftns, other.access_hosts_uftns),
            (&mut self.carbon_uftns, other.carbon_uftns),
            (&mut self.premium_uftns, other.premium_uftns),
            (&mut self.waived_premium_uftns, other.waived_premium_uftns),
            (&mut self.total_uftns, other.total_uftns),
            (&mut self.uncovered_uftns, other.uncovered_uftns),
            (&mut self.royalty_uftns, other.royalty_uftns),
            (&mut self.embodied_ug, other.embodied_ug),
        ] {
            *sum = sum.saturating_add(more);
        }
    }

    /// Returns the baseline minus the footprint, in micrograms. It is negative if the work emitted
    /// more than its baseline.
    pub fn avoided_ug(&self) -> i128 {
        i128::from(self.baseline_ug).saturating_sub(self.carbon_ug.into())
    }

    /// Returns whether requester payments equal the amounts paid to workers, funds and module
    /// owners.
    pub fn balances(&self) -> bool {
        let sum = |parts: &[u64]| {
            parts
                .iter()
                .fold(0_u128, |sum, part| sum.saturating_add(u128::from(*part)))
        };
        u128::from(self.total_uftns)
            == sum(&[
                self.base_uftns,
                self.carbon_uftns,
                self.premium_uftns,
                self.royalty_uftns,
            ])
    }

    /// Returns the Software Carbon Intensity (Green Software Foundation, ISO/IEC 21031) in
    /// micrograms per metered part, rounded up.
    ///
    /// It is (energy x grid intensity + embodied carbon) / number of parts. Contracted renewables
    /// do not reduce it. The embodied carbon comes from the hardware that hosts declare.
    pub fn sci_ug_per_part(&self) -> Option<u64> {
        let sum = u128::from(self.location_ug).saturating_add(u128::from(self.embodied_ug));
        let parts = Some(u128::from(self.parts.saturating_sub(self.unmetered_parts)))
            .filter(|parts| *parts > 0)?;
        u64::try_from(sum.div_ceil(parts)).ok()
    }

    /// Returns the energy-weighted mean intensity, in milligrams of CO2e per kilowatt-hour.
    pub fn mean_mg_per_kwh(&self) -> Option<u64> {
        let scaled = u128::from(self.location_ug).saturating_mul(3_600_000);
        u64::try_from(scaled.checked_div(u128::from(self.energy_mj))?).ok()
    }
}

impl CarbonReport {
    /// Returns an empty report that keeps separate rows for each task. Its size grows with the
    /// number of tasks.
    pub fn per_task() -> Self {
        Self {
            is_per_task: true,
            ..Self::default()
        }
    }

    /// Adds a final block to the report. `state` may be any state after that block; it is used to
    /// look up awards, agents and nodes.
    ///
    /// # Errors
    /// Fails if the state cannot be read or lacks an award that the block refers to.
    pub fn add_block(
        &mut self,
        state: &dyn StateRead,
        block: &Block,
        outcomes: &[Outcome],
    ) -> Result<(), StateError> {
        let time = block.header.time;
        for (signed, outcome) in block.transactions.iter().zip(outcomes) {
            let Outcome::Executed { effect, .. } = outcome else {
                continue;
            };

            match (&signed.tx.op, effect) {
                (Operation::EscrowRelease(release), Effect::PartReleased(released)) => {
                    self.add_part(state, time, release, released)?;
                }
                (Operation::RecordFreeWork(free), Effect::FreeWorkRecorded(recorded)) => {
                    let worker = (recorded.host, free.agent);
                    let footprint = &recorded.footprint;
                    let submitter = free
                        .submitter
                        .map(|node| query::node(state, node))
                        .transpose()?
                        .flatten();
                    let requester = submitter.map_or(signed.tx.account, |node| node.account);
                    let key = use_key(
                        state,
                        time,
                        requester,
                        worker,
                        (free.purpose, free.method),
                        footprint,
                    )?;
                    let figures = Use::of_free_work(
                        free,
                        footprint,
                        query::hardware(state, recorded.host)?.as_ref(),
                    );
                    self.add_row(&UseRow { key, figures });
                }
                (Operation::EndorseAward(EndorseAward(terms)), Effect::AwardEndorsed(endorsed))
                    if terms.kind == Contribution::Climate && endorsed.pays_at.is_some() =>
                {
                    self.add_awards(ClimateAwards {
                        queued_uftns: terms.amount.0,
                        returned_uftns: 0,
                    });
                }
                (_, Effect::AwardCanceled(canceled)) => {
                    let id = &canceled.award;
                    if query::award(state, id)?
                        .ok_or_else(|| missing("award", id))?
                        .terms
                        .kind
                        == Contribution::Climate
                    {
                        self.add_awards(ClimateAwards {
                            queued_uftns: 0,
                            returned_uftns: canceled.returned.0,
                        });
                    }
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
        release: &EscrowRelease,
        released: &PartReleased,
    ) -> Result<(), StateError> {
        let report = &release.receipt.report;
        let worker = (report.host, report.agent);
        let labels = (released.purpose, report.energy_method);
        let key = use_key(
            state,
            time,
            released.opener,
            worker,
            labels,
            &released.footprint,
        )?;

        let mut figures = Use::of_part(
            release,
            released,
            query::hardware(state, report.host)?.as_ref(),
        );
        figures.waived_premium_uftns =
            query::waived_premium(state, &released.opener, &released.price)?.0;

        let Location { zone, is_attested } = released.footprint.location;
        if is_attested
            && released.worker != released.opener
            && query::regions(state)?.has_access(Some(zone.country()))
        {
            figures.access_hosts_uftns = figures.base_uftns;
        }

        self.add_row(&UseRow {
            key: UseKey {
                task: self.is_per_task.then_some(report.task),
                ..key
            },
            figures,
        });
        Ok(())
    }

    /// Adds a row from another report.
    pub fn add_row(&mut self, row: &UseRow) {
        self.uses.entry(row.key).or_default().add(&row.figures);
    }

    /// Adds the climate awards of another report.
    pub const fn add_awards(&mut self, more: ClimateAwards) {
        self.awards.queued_uftns = self.awards.queued_uftns.saturating_add(more.queued_uftns);
        self.awards.returned_uftns = self
            .awards
            .returned_uftns
            .saturating_add(more.returned_uftns);
    }

    /// Returns the climate awards.
    pub const fn awards(&self) -> ClimateAwards {
        self.awards
    }

    /// Returns all rows in key order.
    pub fn rows(&self) -> impl Iterator<Item = UseRow> + '_ {
        self.uses.iter().map(|(key, figures)| UseRow {
            key: *key,
            figures: *figures,
        })
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.uses.len()
    }

    /// Returns whether the report has no rows.
    pub fn is_empty(&self) -> bool {
        self.uses.is_empty()
    }

    /// Returns a copy with only the rows that match `wanted`.
    #[must_use]
    pub fn only(&self, wanted: impl Fn(&UseKey) -> bool) -> Self {
        let uses = self
            .uses
            .iter()
            .filter(|(key, _)| wanted(key))
            .map(|(key, figures)| (*key, *figures))
            .collect();
        Self { uses, ..*self }
    }

    /// Groups the rows by `key` and sums each group.
    pub fn by<K: Ord>(&self, key: impl Fn(&UseKey) -> K) -> BTreeMap<K, Use> {
        let mut sums: BTreeMap<K, Use> = BTreeMap::new();
        for row in self.rows() {
            sums.entry(key(&row.key)).or_default().add(&row.figures);
        }
        sums
    }

    /// Returns the sum of all rows.
    pub fn total(&self) -> Use {
        let mut total = Use::default();
        for figures in self.uses.values() {
            total.add(figures);
        }
        total
    }

    /// Reconciles the carbon pool with the ledger totals. The report must cover the whole chain.
    pub fn carbon_pool(&self, opening: &GenesisPools, totals: &Totals) -> FundCheck {
        FundCheck {
            opening_uftns: opening.carbon_pool.0,
            in_uftns: self.total().carbon_uftns,
            out_uftns: self
                .awards
                .queued_uftns
                .saturating_sub(self.awards.returned_uftns),
            held_uftns: totals.carbon_pool.0,
        }
    }
}

/// Looks up the dimensions of work. The ledger forgets a node that has left, so its agents get
/// default values.
fn use_key(
    state: &dyn StateRead,
    time: TimeMs,
    requester: AccountId,
    (host, agent): (NodeId, AgentId),
    (purpose, method): (Purpose, EnergyMethod),
    footprint: &Footprint,
) -> Result<UseKey, StateError> {
    let record = query::agent(state, agent)?.filter(|record| record.node == host);
    let (class, sector) = record.map_or((AgentClass::C, SectorId(0)), |record| {
        (record.class, record.cluster.sector)
    });
    Ok(UseKey {
        hour: hour_of(time),
        requester,
        requester_region: query::account(state, &requester)?.and_then(|account| account.region),
        agent,
        class,
        sector,
        host,
        zone: footprint.location.zone,
        source: footprint.intensity.source,
        purpose,
        method,
        task: None,
    })
}

fn hour_of(time: TimeMs) -> TimeMs {
    TimeMs(
        time.0
            .saturating_sub(time.0.checked_rem(HOUR_MS).unwrap_or(0)),
    )
}

fn missing(what: &str, id: &dyn std::fmt::Display) -> StateError {
    StateError::Corrupt {
        key: id.to_string(),
        reason: format!("a final block refers to this {what}, but it is missing from the state"),
    }
}
