//! Assigns a requester, purpose and host to each piece of work. The plan is generated from the seed before the replay
//! starts.

use std::collections::BTreeMap;

use mesh30k_ledger::features::escrow::{EnergyMethod, FUEL_PER_UNIT, TaskReport, carbon_ug, task_units};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::types::{AgentClass, AgentId, EscrowId, Hash, Region, Uftns};
use mesh30k_sandbox::energy::{Usage, class_power_mw, measure};

use super::data::{Day, HOUR_MS, WorkItem};
use super::participants::{AGENTS_PER_CLASS, Host, Participants};
use super::random::Draws;

/// Placeholder task description, used in every escrow.
pub(super) const TASK: &[u8] = b"a piece of the recorded day";
/// Placeholder module, because the traces do not record what ran.
pub(super) const MODULE: &[u8] = b"what ran is not in the traces";
/// Fuel per millijoule of nominal energy. This makes the price of work proportional to its nominal energy.
const FUEL_PER_MJ: u64 = 10_000;
/// Energy per 10^9 fuel, in millijoules, for hosts that estimate energy from fuel. Their estimates are slightly below
/// the nominal energy.
const CALIBRATED_MJ_PER_GFUEL: u64 = 85_000;
/// The price that every host asks per work unit, in uFTNS. A work unit is 0.1 J here.
const PRICE_PER_UNIT: u64 = 10;

/// A planned escrow. It covers either one job, or all of one account's requests in one hour.
#[derive(Debug)]
pub(super) struct PlannedEscrow {
    pub(super) requester: usize,
    /// The hour in which the escrow is opened.
    pub(super) hour: usize,
    pub(super) purpose: Purpose,
    pub(super) parts: u32,
    pub(super) escrow: Option<EscrowId>,
    units_max: u64,
}

/// The emergency that is declared during the day.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlannedEmergency {
    pub(super) region: Region,
    pub(super) from_hour: usize,
    pub(super) to_hour: usize,
}

/// A piece of work with its assigned host and agent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work {
    piece: WorkItem,
    pub(super) order: usize,
    part: u32,
    pub(super) host: usize,
    /// Index of the agent on its host.
    pub(super) nth: u64,
    /// Host utilisation, in percent.
    busy_percent: u64,
}

/// All escrows and work of the day.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) orders: Vec<PlannedEscrow>,
    pub(super) emergency: PlannedEmergency,
    work: Vec<Work>,
    taken: usize,
}

impl PlannedEscrow {
    /// Returns the maximum payment to a part's worker. The same amount is reserved again for the carbon charge and
    /// premium.
    pub(super) fn amount(&self) -> u64 {
        self.units_max.saturating_mul(PRICE_PER_UNIT)
    }
}

impl Plan {
    pub(super) fn draw(day: &Day, participants: &Participants, seed: u64) -> Self {
        let mut draws = Draws::new(seed);
        let emergency = PlannedEmergency { region: flooded(participants), from_hour: 10, to_hour: 18 };
        let mut plan = Self { orders: Vec::new(), emergency, work: Vec::new(), taken: 0 };
        let mut requests: BTreeMap<(usize, usize), usize> = BTreeMap::new();
        let mut jobs: BTreeMap<u32, (usize, usize, u64)> = BTreeMap::new();
        for piece in &day.pieces {
            let hour = usize::try_from(piece.ends_ms / HOUR_MS).unwrap_or(23);
            let host = usize::try_from(draws.below(participants.hosts.len() as u64)).unwrap_or(0);
            let nth = draws.below(AGENTS_PER_CLASS);
            let busy_percent = 60 + draws.below(41);
            let requester = weighted(participants, &mut draws);
            let (order, host, nth) = match piece.job {
                None => {
                    let known = requests.get(&(requester, hour)).copied();
                    let order = known.unwrap_or_else(|| plan.open(participants, requester, hour, &mut draws));
                    requests.insert((requester, hour), order);
                    (order, host, nth)
                }
                Some(job) => {
                    let known = jobs.get(&job).copied();
                    let known = known.unwrap_or_else(|| {
                        (plan.open(participants, requester, hour, &mut draws), host, AGENTS_PER_CLASS + nth)
                    });
                    jobs.insert(job, known);
                    known
                }
            };
            plan.add(Work { piece: *piece, order, part: 0, host, nth, busy_percent });
        }
        plan
    }

    fn open(&mut self, participants: &Participants, requester: usize, hour: usize, draws: &mut Draws) -> usize {
        let who = participants.requesters.get(requester);
        let drawn = who.and_then(|who| draws.choose(who.purposes)).copied().unwrap_or(Purpose::GeneralResearch);
        let PlannedEmergency { region, from_hour, to_hour } = self.emergency;
        let flooded = who.is_some_and(|who| who.region == region) && (from_hour..to_hour).contains(&hour);
        let purpose = if flooded { Purpose::DisasterResponse } else { drawn };
        self.orders.push(PlannedEscrow { requester, hour, purpose, parts: 0, escrow: None, units_max: 0 });
        self.orders.len() - 1
    }

    fn add(&mut self, mut work: Work) {
        let Some(order) = self.orders.get_mut(work.order) else { return };
        work.part = order.parts;
        order.parts += 1;
        order.units_max = order.units_max.max(task_units(work.fuel()));
        self.work.push(work);
    }

    /// Takes the next work item that ends before `before_ms` (milliseconds since midnight).
    pub(super) fn take(&mut self, day: &Day, before_ms: u64) -> Option<Work> {
        debug_assert_eq!(day.pieces.len(), self.work.len());
        let work = self.work.get(self.taken).copied().filter(|work| work.piece.ends_ms < before_ms)?;
        self.taken += 1;
        Some(work)
    }
}

/// Returns the region of the emergency.
fn flooded(participants: &Participants) -> Region {
    let known =
        |letters: &str| participants.requesters.iter().map(|who| who.region).find(|region| region.as_str() == letters);
    known("BD")
        .or_else(|| participants.requesters.first().map(|who| who.region))
        .unwrap_or_else(|| participants.hosts[0].region)
}

fn weighted(participants: &Participants, draws: &mut Draws) -> usize {
    let mut left = draws.below(participants.requesters.iter().map(|who| who.weight).sum());
    for (at, who) in participants.requesters.iter().enumerate() {
        match left.checked_sub(who.weight) {
            Some(rest) => left = rest,
            None => return at,
        }
    }
    0
}

impl Work {
    fn class(&self) -> AgentClass {
        if self.nth < AGENTS_PER_CLASS { AgentClass::D } else { AgentClass::C }
    }

    fn power_mw(&self) -> u64 {
        class_power_mw(self.class()).saturating_mul(self.piece.cpus)
    }

    /// Returns the energy at the class's nominal power, in millijoules.
    fn nominal_mj(&self) -> u64 {
        let product = u128::from(self.power_mw()) * u128::from(self.piece.wall_us);
        u64::try_from(product.div_ceil(1_000_000)).unwrap_or(u64::MAX)
    }

    fn fuel(&self) -> u64 {
        self.nominal_mj().saturating_mul(FUEL_PER_MJ).max(FUEL_PER_UNIT)
    }

    /// Builds the report that the host and agent sign. The production code computes the energy from inputs derived from
    /// the trace.
    pub(super) fn report(&self, host: &Host, intensity_mg_per_kwh: u64) -> TaskReport {
        let counter = self.nominal_mj().saturating_mul(10 * self.busy_percent);
        let energy = measure(&Usage {
            package_uj: (host.method == EnergyMethod::Rapl).then_some(counter),
            share_ppm: 1_000_000,
            fuel: self.fuel(),
            mj_per_gfuel: (host.method == EnergyMethod::Fuel).then_some(CALIBRATED_MJ_PER_GFUEL),
            wall_us: self.piece.wall_us,
            class_power_mw: self.power_mw(),
        });
        let first = 2 * AGENTS_PER_CLASS * (host.node.0 - 1) + 1;
        TaskReport {
            task: Hash::of(TASK),
            part: self.part,
            module: Hash::of(MODULE),
            input: Hash::of(b"in"),
            output: Hash::of(b"out"),
            exit_code: 0,
            fuel: self.fuel(),
            price: Uftns(task_units(self.fuel()).saturating_mul(PRICE_PER_UNIT)),
            wall_us: self.piece.wall_us,
            peak_memory_bytes: 0,
            energy_mj: energy.energy_mj,
            energy_method: energy.method,
            intensity_mg_per_kwh,
            renewable_ppm: host.renewable_ppm,
            carbon_ug: carbon_ug(energy.energy_mj, intensity_mg_per_kwh, host.renewable_ppm).unwrap_or(u64::MAX),
            host: host.node,
            agent: AgentId(first + self.nth),
        }
    }
}
