//! The health view that a node uses for routing and admission control.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId};
use mesh30k_types::command::SignedCommand;

use super::{BreakerCommand, BreakerState, BreakerStatus, Demand, Mode};

/// A half-open breaker passes one in this many requests.
const TRIAL_ONE_IN: u64 = 10;

/// The reason why an operation is refused while the mesh is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Restricted {
    #[error("the mesh is in mode {mode}: {rule}; see `mesh30k mesh breaker list`")]
    Mode { mode: Mode, rule: &'static str },
    #[error("the breaker of {scope} is {state}; see `mesh30k mesh breaker list`")]
    Breaker { scope: Scope, state: BreakerState },
}

/// One node's snapshot of the mesh's health. The default value restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthView {
    /// The operating mode. `None` while the mesh is forming or no agent counts towards the mode.
    pub mode: Option<Mode>,
    /// Number of agents that count towards the mode.
    pub counted: u32,
    /// Number of agents in `counted` whose host is up.
    pub active: u32,
    /// Breakers that recently opened because of failures.
    pub breakers: BTreeMap<Scope, BreakerStatus>,
    /// Breakers that operators have opened manually.
    pub manual_overrides: BTreeMap<Scope, SignedCommand<BreakerCommand>>,
    /// Sectors whose coordinator has stopped reporting.
    pub silent: BTreeSet<SectorId>,
    pub down: BTreeSet<NodeId>,
    pub slow: BTreeMap<SectorId, BTreeSet<AgentId>>,
    pub(super) has_second_operator: bool,
}

impl HealthView {
    /// Checks that the current mode allows an event.
    ///
    /// # Errors
    /// Returns [`Restricted::Mode`] with the violated rule.
    pub fn admit(&self, demand: &Demand) -> Result<(), Restricted> {
        let Some(mode) = self.mode else { return Ok(()) };
        match mode.forbids(demand, self.has_second_operator) {
            Some(rule) => Err(Restricted::Mode { mode, rule }),
            None => Ok(()),
        }
    }

    /// Checks that a request may be sent to a sector or cluster.
    ///
    /// `sample` is a random number that stays the same at every hop. It selects the requests that
    /// pass a half-open breaker.
    ///
    /// # Errors
    /// Returns [`Restricted::Breaker`] with the outermost breaker that blocks the request.
    pub fn route(&self, to: Scope, sample: u64) -> Result<(), Restricted> {
        let sector = if let Scope::Cluster(cluster) = to {
            Some(Scope::Sector(cluster.sector))
        } else {
            None
        };
        for scope in iter::once(Scope::Global).chain(sector).chain([to]) {
            match self.state(scope) {
                BreakerState::Closed => {}
                BreakerState::HalfOpen if sample.is_multiple_of(TRIAL_ONE_IN) => {}
                state => return Err(Restricted::Breaker { scope, state }),
            }
        }
        Ok(())
    }

    /// Returns the breaker that blocks all events for a cluster, if any.
    pub fn isolation(&self, cluster: ClusterId) -> Option<Restricted> {
        self.route(Scope::Cluster(cluster), TRIAL_ONE_IN).err()
    }

    /// Returns the breaker with which an operator has isolated a cluster, if any.
    ///
    /// Only a manually opened breaker refuses tasks and model calls. A breaker that was tripped by
    /// failures says nothing about the hosts that are still up.
    pub fn manual_isolation(&self, cluster: ClusterId) -> Option<Restricted> {
        let mut scopes = [Scope::Sector(cluster.sector), Scope::Cluster(cluster)].into_iter();
        let scope = scopes.find(|scope| self.manual_overrides.contains_key(scope))?;
        Some(Restricted::Breaker {
            scope,
            state: BreakerState::Open,
        })
    }

    /// Returns the state of one breaker, ignoring the breakers of enclosing scopes.
    pub fn state(&self, scope: Scope) -> BreakerState {
        if self.manual_overrides.contains_key(&scope) {
            return BreakerState::Open;
        }
        self.breakers
            .get(&scope)
            .map_or(BreakerState::Closed, BreakerStatus::state)
    }

    /// Returns the scopes whose breakers are not closed.
    pub fn tripped(&self) -> BTreeSet<Scope> {
        let scopes = self
            .breakers
            .keys()
            .chain(self.manual_overrides.keys())
            .copied();
        scopes
            .filter(|scope| self.state(*scope) != BreakerState::Closed)
            .collect()
    }

    /// Returns `true` if the agent is slow or its host is down. Such an agent gets work only as a
    /// last resort.
    pub fn avoids(&self, sector: SectorId, host: NodeId, agent: AgentId) -> bool {
        self.down.contains(&host)
            || self
                .slow
                .get(&sector)
                .is_some_and(|slow| slow.contains(&agent))
    }
}
