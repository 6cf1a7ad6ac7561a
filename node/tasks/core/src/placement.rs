//! Task placement: selects the agents that run a task's parts.
//!
//! Agents are ranked by predicted finish time. The requester can also give weight to price and carbon intensity.
//! Placement is deterministic, so two nodes with the same registry view make the same choice.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentClass, AgentId, NodeId, Region, Scope};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_membership_core::freeze::ActiveFreezes;
use mesh30k_membership_core::health::{HealthView, Restricted};
use mesh30k_membership_core::impedance::Impedance;
use mesh30k_membership_core::registry::{Capabilities, Query, Record, RegistryView, SortKey};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::time::MeshTimeUs;

const PPM: u128 = 1_000_000;
/// Maximum number of parts in one request.
pub const MAX_PARTS: usize = 10_000;

/// The constraints and preferences for placing a task.
#[derive(Clone, Debug, Default)]
pub struct PlacementRequest {
    /// Capabilities that an agent must have.
    pub capabilities: Capabilities,
    /// Required agent class. If `None`, any class except F (people) matches.
    pub class: Option<AgentClass>,
    /// Required agent name.
    pub name: Option<AgentName>,
    /// Number of parts. Each part goes to a different agent if enough agents are eligible.
    pub parts: usize,
    /// Maximum price per unit of work.
    pub max_price_uftns: Option<u64>,
    /// Weight of price relative to finish time, in ppm. At 1,000,000, doubling the price lowers an agent's rank as much
    /// as doubling its finish time. At 0, price is ignored.
    pub price_weight_ppm: u32,
    /// Weight of carbon intensity relative to finish time, in ppm, on the same scale as the price weight. 0 ignores
    /// carbon.
    pub carbon_weight_ppm: u32,
    /// Agents to exclude, because they already failed this task or will verify it.
    pub exclude: BTreeSet<AgentId>,
}

/// Carbon intensity of the grid by region, in grams of CO2 equivalent per kWh.
#[derive(Clone, Debug, Default)]
pub struct CarbonTable {
    /// Intensity of each known region.
    pub regions: BTreeMap<Region, u32>,
    /// Intensity assumed for all other regions.
    pub default_g_per_kwh: u32,
}

/// The agent selected for one part of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    pub agent: AgentId,
    pub host: NodeId,
    /// The agent's price per unit of work.
    pub price_uftns: u64,
}

/// The reason why a task could not be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// No agent is eligible. An eligible agent matches the request, is active, is not frozen, and is within the price
    /// limit.
    #[error(
        "no agent fits: {able} match the request, {active} of them are active, {unfrozen} of those are not \
         frozen, and none is within the limits"
    )]
    NoEligibleAgent {
        /// Number of agents with the required capabilities and class.
        able: usize,
        active: usize,
        unfrozen: usize,
    },
    /// Circuit breakers block all matching agents, or the operating mode forbids the task.
    #[error(transparent)]
    Restricted(#[from] Restricted),
    /// The number of parts is zero or exceeds the limit.
    #[error("{parts} parts requested; the number must be between 1 and {limit}")]
    Parts {
        parts: usize,
        /// The limit, [`MAX_PARTS`].
        limit: usize,
    },
}

impl CarbonTable {
    /// Returns the carbon intensity of an agent's energy.
    ///
    /// Sources other than the grid use the median life-cycle emissions from IPCC AR5 WG3 annex III, table A.III.2:
    /// solar 41, wind 11, hydro 24 and nuclear 12 g/kWh.
    #[must_use]
    pub fn g_per_kwh(&self, region: Region, energy: EnergySource) -> u32 {
        match energy {
            EnergySource::Grid => self.regions.get(&region).copied().unwrap_or(self.default_g_per_kwh),
            EnergySource::Solar => 41,
            EnergySource::Wind => 11,
            EnergySource::Hydro => 24,
            EnergySource::Nuclear => 12,
        }
    }
}

struct Bid<'a> {
    record: &'a Record,
    carbon_g_per_kwh: u32,
    placed: u32,
}

impl Bid<'_> {
    /// Returns the predicted time until the agent would finish an additional part. This is the agent's impedance
    /// (expected time until ready) plus the processing time of the parts already placed on it. Those parts also count
    /// towards its queue depth in the impedance.
    fn finish_us(&self) -> u64 {
        let impedance = Impedance {
            queue_depth: self.record.impedance.queue_depth.saturating_add(self.placed),
            ..self.record.impedance
        };
        let before = impedance.processing_p50_us.saturating_mul(u64::from(self.placed));
        impedance.z_us().saturating_add(before)
    }

    /// Returns the agent's ranking cost. Lower is better. The base cost is the predicted finish time divided by the
    /// agent's reliability. It increases with drift (change in the agent's latency over time). It also increases if the
    /// agent's price or carbon intensity is above the lowest available.
    fn cost(&self, request: &PlacementRequest, cheapest_uftns: u64, greenest_g_per_kwh: u32) -> u128 {
        let price = excess_ppm(self.record.price_uftns, cheapest_uftns);
        let carbon = excess_ppm(u64::from(self.carbon_g_per_kwh), u64::from(greenest_g_per_kwh));
        let weighted = price
            .saturating_mul(u128::from(request.price_weight_ppm))
            .saturating_add(carbon.saturating_mul(u128::from(request.carbon_weight_ppm)))
            / PPM;
        // Cap the drift penalty at 100 %, because one latency outlier can make the drift arbitrarily large.
        let weighted = weighted.saturating_add(u128::from(self.record.drift_ppm).min(PPM));
        let cost = u128::from(self.finish_us().max(1)).saturating_mul(PPM.saturating_add(weighted));
        cost.saturating_mul(PPM).checked_div(u128::from(self.record.reliability_ppm)).unwrap_or(u128::MAX)
    }
}

/// Returns the relative difference `(value - least) / least`, in ppm. If `least` is zero, the divisor is 1.
fn excess_ppm(value: u64, least: u64) -> u128 {
    let excess = u128::from(value.saturating_sub(least)).saturating_mul(PPM);
    excess.checked_div(u128::from(least.max(1))).unwrap_or(0)
}

/// Selects an agent for each part, best first.
///
/// No agent gets a second part until every eligible agent has one. Ties go to the host with fewer parts, then to the
/// lower agent id.
///
/// # Errors
/// Returns a [`PlacementError`] if the number of parts is invalid or no agent is eligible.
pub fn place(
    view: &RegistryView,
    frozen: &ActiveFreezes,
    carbon: &CarbonTable,
    request: &PlacementRequest,
    now: MeshTimeUs,
) -> Result<Vec<Choice>, PlacementError> {
    if request.parts == 0 || request.parts > MAX_PARTS {
        return Err(PlacementError::Parts { parts: request.parts, limit: MAX_PARTS });
    }
    let able = able(view, request, now);
    let active: Vec<_> = able
        .iter()
        .filter(|record| {
            view.state(record.agent, now) == Some(mesh30k_membership_core::agent_state::AgentState::Active)
        })
        .collect();
    let unfrozen: Vec<_> = active.iter().filter(|r| !frozen.is_frozen(r.agent, r.cluster, now)).collect();
    let mut bids: Vec<Bid<'_>> = unfrozen
        .iter()
        .map(|record| Bid { record, carbon_g_per_kwh: carbon.g_per_kwh(record.region, record.energy), placed: 0 })
        .filter(|bid| request.max_price_uftns.is_none_or(|max| bid.record.price_uftns <= max))
        .collect();
    if bids.is_empty() {
        return Err(PlacementError::NoEligibleAgent {
            able: able.len(),
            active: active.len(),
            unfrozen: unfrozen.len(),
        });
    }
    Ok(assign(&mut bids, request))
}

/// Calls `place`, excluding agents that are blocked by an open circuit breaker. Slow agents and agents on hosts
/// reported as down are used only if no other agent is eligible.
pub fn place_around(
    view: &RegistryView,
    (health, lot): (&HealthView, u64),
    request: &PlacementRequest,
    place: impl Fn(&PlacementRequest) -> Result<Vec<Choice>, PlacementError>,
) -> Result<Vec<Choice>, PlacementError> {
    let route = |record: &Record| health.route(Scope::Cluster(record.cluster), lot);
    let without = |is_out: &dyn Fn(&Record) -> bool| {
        let out = view.sectors().flat_map(|sector| sector.iter()).filter(|record| is_out(record));
        let mut request = request.clone();
        request.exclude.extend(out.map(|record| record.agent));
        place(&request)
    };
    without(&|record| route(record).is_err() || health.avoids(record.cluster.sector, record.host, record.agent))
        .or_else(|_| without(&|record| route(record).is_err()))
        .or_else(|nobody| {
            // If a breaker caused the failure, report that breaker.
            place(request)?.iter().filter_map(|choice| view.get(choice.agent)).try_for_each(|record| route(record))?;
            Err(nobody)
        })
}

fn able(view: &RegistryView, request: &PlacementRequest, now: MeshTimeUs) -> Vec<std::sync::Arc<Record>> {
    let query = Query {
        capabilities: request.capabilities,
        class: request.class,
        n: usize::MAX,
        state: None,
        order: SortKey::Score,
        ..Query::default()
    };
    view.find_where(&query, now, |record| {
        !request.exclude.contains(&record.agent)
            && (request.name.is_none() || request.name == record.name)
            && (request.class.is_some() || record.class != AgentClass::F)
    })
}

/// Assigns parts in rounds. Each round gives every agent one more part, in order of cost.
fn assign(bids: &mut [Bid<'_>], request: &PlacementRequest) -> Vec<Choice> {
    let cheapest = bids.iter().map(|bid| bid.record.price_uftns).min().unwrap_or(0);
    let greenest = bids.iter().map(|bid| bid.carbon_g_per_kwh).min().unwrap_or(0);
    let mut on_host: BTreeMap<NodeId, u32> = BTreeMap::new();
    let mut choices = Vec::with_capacity(request.parts);
    while choices.len() < request.parts && !bids.is_empty() {
        let mut queue: BTreeSet<(u128, u32, AgentId, usize)> = bids
            .iter()
            .enumerate()
            .map(|(at, bid)| (bid.cost(request, cheapest, greenest), 0, bid.record.agent, at))
            .collect();
        while choices.len() < request.parts
            && let Some((cost, assumed, agent, at)) = queue.pop_first()
        {
            let Some(bid) = bids.get_mut(at) else { break };
            let parts = on_host.entry(bid.record.host).or_insert(0);
            if *parts > assumed {
                // Ties go to the host with fewer parts, and this host has received parts since the entry was queued.
                // Requeue the entry with the current count.
                queue.insert((cost, *parts, agent, at));
                continue;
            }
            *parts = parts.saturating_add(1);
            choices.push(Choice { agent, host: bid.record.host, price_uftns: bid.record.price_uftns });
            bid.placed = bid.placed.saturating_add(1);
        }
    }
    choices
}

#[cfg(test)]
mod tests;
