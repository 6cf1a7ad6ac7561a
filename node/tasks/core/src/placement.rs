//! Placement, first step: ranks the agents in the registry that may run a task.
//!
//! A private mesh ranks agents by the response time and the price that their hosts report. On a
//! public network, a host can report anything, so the requester ranks them by what it has
//! [observed]. [`sybil::shortlist`] then chooses the candidates of the task's
//! [`crate::schedule::Scheduler`].
//!
//! [`sybil`] chooses the hosts to survey. [`observed`] and [`trust`] hold what a requester has
//! learnt about each host, and [`calls`] what it has learnt about each copy of an attached agent.

pub mod calls;
pub mod observed;
pub mod sybil;
pub mod trust;

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::features::policy::{Denial, Policy};
use mesh30k_ledger::types::{AgentClass, AgentId, NodeId, Scope};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::freeze::ActiveFreezes;
use mesh30k_membership_core::health::{HealthView, Restricted};
use mesh30k_membership_core::registry::{Capabilities, Query, Record, RegistryView, Search, draw};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::time::MeshTimeUs;

use self::observed::Observed;

const PPM: u128 = 1_000_000;

/// The constraints and preferences for placing a task.
#[derive(Clone, Debug, Default)]
pub struct PlacementRequest {
    /// Capabilities that an agent must have.
    pub capabilities: Capabilities,
    /// Required agent class. If `None`, any class except F (people) matches.
    pub class: Option<AgentClass>,
    /// Required agent name.
    pub name: Option<AgentName>,
    /// The nodes whose agents match. If `None`, all nodes match.
    pub hosts: Option<BTreeSet<NodeId>>,
    /// The nodes whose agents never match.
    pub excluded: BTreeSet<NodeId>,
    /// Weight of price relative to finish time, in ppm. At 1,000,000, doubling the price lowers an
    /// agent's rank as much as doubling its finish time. At 0, price is ignored. Only
    /// [`Order::Reported`] uses it.
    pub price_weight_ppm: u32,
}

impl PlacementRequest {
    /// Returns the registry search for the agents that may match, whatever their state.
    pub fn search(&self) -> Search {
        let query = Query {
            capabilities: self.capabilities,
            class: self.class,
            state: None,
            ..Query::default()
        };
        let hosts = self
            .hosts
            .as_ref()
            .map(|hosts| hosts.difference(&self.excluded).copied().collect());
        Search {
            query,
            name: self.name,
            hosts,
        }
    }
}

/// The reason why no agent may run a task.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error(
        "no node that the task may use has reported a matching agent; see `mesh30k mesh agents`"
    )]
    NoAgent,
    /// No matching agent is active. This is one of them.
    #[error("agent {agent} on node {host} is {}", describe(*state))]
    Inactive {
        agent: AgentId,
        host: NodeId,
        state: AgentState,
    },
    /// Every active agent that matches is frozen. This is the freeze of one of them.
    #[error("{} is frozen until {}: {}", describe_scope(.0.scope), .0.until, .0.reason)]
    Frozen(FreezeRecord),
    /// The safety policy denies the task's module or skill, or every active agent that matches.
    #[error("{}", .0.rejection())]
    Denied(Denial),
    /// The host of every agent that may work is jailed. This is one of them.
    #[error("node {0} is jailed for a proven offence")]
    Jailed(NodeId),
    /// An operator has opened the circuit breakers of all matching agents.
    #[error(transparent)]
    Restricted(#[from] Restricted),
}

impl PlacementError {
    /// Returns an error that names one inactive agent of `agents`. It prefers an agent that may
    /// come back by itself to a quarantined one.
    pub fn inactive(
        registry: &RegistryView,
        agents: &[Arc<Record>],
        now: MeshTimeUs,
    ) -> Option<Self> {
        let states = agents
            .iter()
            .filter_map(|record| Some((record, registry.state(record.agent, now)?)));
        let inactive = states.filter(|(_, state)| *state != AgentState::Active);
        let (record, state) =
            inactive.min_by_key(|(_, state)| *state == AgentState::Quarantined)?;
        Some(Self::Inactive {
            agent: record.agent,
            host: record.host,
            state,
        })
    }

    /// Returns whether waiting a few seconds may help.
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::NoAgent => true,
            Self::Inactive { state, .. } => !matches!(state, AgentState::Quarantined),
            Self::Frozen(_) | Self::Denied(_) | Self::Jailed(_) | Self::Restricted(_) => false,
        }
    }
}

impl From<PlacementError> for Failure {
    fn from(error: PlacementError) -> Self {
        let code = match error {
            PlacementError::NoAgent => FailureCode::NotFound,
            PlacementError::Inactive { .. } | PlacementError::Restricted(_) => {
                FailureCode::Unavailable
            }
            PlacementError::Frozen(_) => FailureCode::Frozen,
            PlacementError::Denied(_) | PlacementError::Jailed(_) => FailureCode::Forbidden,
        };
        Self::new(code, error.to_string())
    }
}

fn describe_scope(scope: Scope) -> String {
    if scope == Scope::Global {
        "the whole mesh".to_owned()
    } else {
        scope.to_string()
    }
}

const fn describe(state: AgentState) -> &'static str {
    match state {
        AgentState::Active => "active",
        AgentState::Degraded => "too slow for tasks; see `mesh30k mesh agents --state degraded`",
        AgentState::Offline => "offline; start its node or its program",
        AgentState::Quarantined => "quarantined; see `mesh30k mesh conflict list`",
        AgentState::Frozen => "frozen; see `mesh30k status`",
    }
}

/// Returns an agent's ranking cost. Lower is better.
///
/// The base cost is the agent's impedance (expected time until ready) divided by its reliability.
/// It increases with drift (change in the agent's latency over time), and with `penalty_ppm`.
fn cost(record: &Record, penalty_ppm: u128) -> u128 {
    // Cap the drift penalty at 100 %, because one latency outlier can make the drift arbitrarily
    // large.
    let penalty_ppm = penalty_ppm.saturating_add(u128::from(record.drift_ppm).min(PPM));
    let cost = u128::from(record.z_us.max(1)).saturating_mul(PPM.saturating_add(penalty_ppm));
    cost.saturating_mul(PPM)
        .checked_div(u128::from(record.expected_reliability_ppm()))
        .unwrap_or(u128::MAX)
}

/// Returns the relative difference `(value - least) / least`, in ppm. If `least` is zero, the
/// divisor is 1.
fn excess_ppm(value: u64, least: u64) -> u128 {
    let excess = u128::from(value.saturating_sub(least)).saturating_mul(PPM);
    excess.checked_div(u128::from(least.max(1))).unwrap_or(0)
}

/// How [`rank`] orders the agents.
#[derive(Clone, Copy)]
pub enum Order<'a> {
    /// By the speed, reliability and price that the hosts report. Only a private mesh trusts these
    /// reports.
    Reported,
    /// By the impedance that the requester has [observed](Observed). Hosts in the same tier come in
    /// a pseudorandom order that differs for each requester, each host with its cheapest agent
    /// first.
    Believed {
        requester: NodeId,
        observed: &'a dyn Fn(&Record) -> Observed,
    },
}

/// A node's current view of the mesh.
#[derive(Clone, Copy)]
pub struct MeshView<'a> {
    pub registry: &'a RegistryView,
    pub freezes: &'a ActiveFreezes,
    pub policy: &'a Policy,
    pub health: &'a HealthView,
    pub now: MeshTimeUs,
    pub order: Order<'a>,
}

/// Returns the agents that match the request and may work, best first. The list is never empty.
///
/// Slow agents, agents on hosts that are reported as down, and agents behind a circuit breaker that
/// failures have opened are returned only if there are no others. `sample` is a random number that
/// decides whether the request passes a half-open breaker. The operating mode has no effect.
///
/// # Errors
/// Returns the first condition that left no agent.
pub fn rank(
    mesh: MeshView<'_>,
    request: &PlacementRequest,
    sample: u64,
) -> Result<Vec<Arc<Record>>, PlacementError> {
    let MeshView {
        registry,
        freezes,
        policy,
        health,
        now,
        order,
    } = mesh;

    let mut agents = matching(registry, request, now);
    let no_active_agent =
        PlacementError::inactive(registry, &agents, now).unwrap_or(PlacementError::NoAgent);
    let is_working = |state| matches!(state, AgentState::Active | AgentState::Frozen);
    agents.retain(|record| registry.state(record.agent, now).is_some_and(is_working));

    // First remove the agents that must not work. Frozen agents stay until their own check, so that
    // the error can name the freeze.
    remove_blocked(&mut agents, |record| {
        policy
            .of_agent(record.agent, record.capabilities)
            .map(PlacementError::Denied)
    })?;
    remove_blocked(&mut agents, |record| {
        freezes
            .why(record.agent, record.cluster, now)
            .map(PlacementError::Frozen)
    })?;
    agents.retain(|record| registry.state(record.agent, now) == Some(AgentState::Active));
    remove_blocked(&mut agents, |record| {
        health.manual_isolation(record.cluster).map(Into::into)
    })?;

    // Then remove unhealthy agents, unless no other is left.
    avoid(&mut agents, |record| {
        health
            .route(Scope::Cluster(record.cluster), sample)
            .is_err()
    });
    avoid(&mut agents, |record| {
        health.avoids(record.cluster.sector, record.host, record.agent)
    });

    let cheapest = agents
        .iter()
        .map(|record| record.price_uftns)
        .min()
        .ok_or(no_active_agent)?;
    match order {
        Order::Reported => agents.sort_by_cached_key(|record| {
            let price = excess_ppm(record.price_uftns, cheapest)
                .saturating_mul(request.price_weight_ppm.into());
            (cost(record, price / PPM), record.agent)
        }),
        Order::Believed {
            requester,
            observed,
        } => {
            agents.sort_by_cached_key(|record| {
                (
                    observed(record).tier(record.impedance.load.wait_ms),
                    draw(requester, record.host.0),
                    record.price_uftns,
                    record.agent,
                )
            });
        }
    }
    Ok(agents)
}

/// Returns the agents that match the request, whatever their state.
pub fn matching(
    registry: &RegistryView,
    request: &PlacementRequest,
    now: MeshTimeUs,
) -> Vec<Arc<Record>> {
    let mut agents = request.search().matches(registry, now);
    agents.retain(|record| {
        !request.excluded.contains(&record.host)
            && (request.class.is_some() || record.class != AgentClass::F)
    });
    agents
}

/// Removes the agents that are avoided, unless all are.
fn avoid(agents: &mut Vec<Arc<Record>>, is_avoided: impl Fn(&Record) -> bool) {
    if !agents.iter().all(|record| is_avoided(record)) {
        agents.retain(|record| !is_avoided(record));
    }
}

/// Removes the agents that have an obstacle. If that removes the last agent, returns its obstacle.
fn remove_blocked(
    agents: &mut Vec<Arc<Record>>,
    obstacle: impl Fn(&Record) -> Option<PlacementError>,
) -> Result<(), PlacementError> {
    let mut last_error = None;
    agents.retain(|record| match obstacle(record) {
        Some(error) => {
            last_error = Some(error);
            false
        }
        None => true,
    });
    match last_error {
        Some(error) if agents.is_empty() => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
