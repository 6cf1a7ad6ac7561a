//! What a node routes and admits by.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId};

use super::{BreakerOrder, BreakerState, BreakerStatus, Demand, Mode};
use crate::order::SignedOrder;

/// A half-open breaker lets one request in so many pass.
const TRIAL_ONE_IN: u64 = 10;

/// Why something is refused that a healthy mesh would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Restricted {
    #[error("the mesh is in mode {mode}: {rule}; see `mesh30k breaker list`")]
    Mode { mode: Mode, rule: &'static str },
    #[error("the breaker of {scope} is {state}; see `mesh30k breaker list`")]
    Breaker { scope: Scope, state: BreakerState },
}

/// The health of the mesh as one node sees it at one moment. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthView {
    /// None while the mesh forms, or no agent counts.
    pub mode: Option<Mode>,
    /// Agents that count for the mode.
    pub counted: u32,
    /// Of them, those whose host is there.
    pub active: u32,
    /// Breakers that failures opened lately.
    pub breakers: BTreeMap<Scope, BreakerStatus>,
    /// Breakers that operators hold open.
    pub by_hand: BTreeMap<Scope, SignedOrder<BreakerOrder>>,
    /// Sectors of which no coordinator is heard.
    pub silent: BTreeSet<SectorId>,
    pub down: BTreeSet<NodeId>,
    pub slow: BTreeMap<SectorId, BTreeSet<AgentId>>,
    pub(super) has_second_operator: bool,
}

impl HealthView {
    /// Whether the mode allows an operation.
    ///
    /// # Errors
    /// [`Restricted::Mode`].
    pub fn admit(&self, demand: &Demand) -> Result<(), Restricted> {
        let Some(mode) = self.mode else { return Ok(()) };
        mode.forbids(demand, self.has_second_operator).map_or(Ok(()), |rule| Err(Restricted::Mode { mode, rule }))
    }

    /// Whether a request may go to a sector or cluster. Its `lot`, a random number that is the same at every hop, decides where a
    /// breaker is half-open.
    ///
    /// # Errors
    /// [`Restricted::Breaker`], the outermost that is in the way.
    pub fn route(&self, to: Scope, lot: u64) -> Result<(), Restricted> {
        let sector = if let Scope::Cluster(cluster) = to { Some(Scope::Sector(cluster.sector)) } else { None };
        // A mesh that is short of agents spends none of its requests on trials.
        let may_try = |scope| scope == Scope::Global || self.mode < Some(Mode::DegradedModerate);
        iter::once(Scope::Global).chain(sector).chain([to]).try_for_each(|scope| match self.state(scope) {
            BreakerState::Closed => Ok(()),
            BreakerState::HalfOpen if may_try(scope) && lot.is_multiple_of(TRIAL_ONE_IN) => Ok(()),
            state => Err(Restricted::Breaker { scope, state }),
        })
    }

    /// The breaker that keeps all work from a cluster, whatever its lot.
    #[must_use]
    pub fn isolation(&self, cluster: ClusterId) -> Option<Restricted> {
        self.route(Scope::Cluster(cluster), TRIAL_ONE_IN).err()
    }

    /// The state of one breaker, whatever those around it are in.
    #[must_use]
    pub fn state(&self, scope: Scope) -> BreakerState {
        if self.by_hand.contains_key(&scope) {
            return BreakerState::Open;
        }
        self.breakers.get(&scope).map_or(BreakerState::Closed, BreakerStatus::state)
    }

    /// The scopes whose breakers are not closed.
    #[must_use]
    pub fn tripped(&self) -> BTreeSet<Scope> {
        let known = self.breakers.keys().chain(self.by_hand.keys()).copied();
        known.filter(|scope| self.state(*scope) != BreakerState::Closed).collect()
    }

    /// Whether an agent of this sector and host gets work only where nobody else can do it.
    #[must_use]
    pub fn avoids(&self, sector: SectorId, host: NodeId, agent: AgentId) -> bool {
        self.down.contains(&host) || self.slow.get(&sector).is_some_and(|slow| slow.contains(&agent))
    }
}
