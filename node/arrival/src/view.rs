//! Narrow interfaces from the arrival thread to the rest of the node, so that the thread can be
//! tested in isolation.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_arrival_core::event::ArrivalParams;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::query::{self, SectorCanary};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, ProposalId, SectorId};
use mesh30k_membership_core::health::HealthView;
use mesh30k_membership_core::lead::{LeaseError, Tenure};
use mesh30k_membership_core::sli::EventOutcome;
use mesh30k_p2p::Control;
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::lanes;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_types::time::TimeUs;

/// This node's view of the current coordinators and cluster leads. Methods must answer from memory
/// and must not block.
pub trait MeshView: Send + Sync + 'static {
    /// Returns the coordinator of a sector.
    fn coordinator(&self, sector: SectorId) -> Option<NodeId>;

    /// Adds an event's outcome to the sector's service-level indicators (SLIs). Called by the
    /// sector's coordinator.
    fn count_event(&self, sector: SectorId, outcome: EventOutcome, now: TimeUs);

    /// Records in the event log that the calibration of `locked` agents was locked, or that the
    /// lock ended if `locked` is zero. `own` lists the locked agents in this node's clusters.
    fn log_calibration_lock(&self, locked: u32, own: &[AgentId]);

    /// Returns the cluster lead at `now`, with the fencing token and rank of its lease.
    fn lead(&self, cluster: ClusterId, now: TimeUs) -> Option<(NodeId, Tenure)>;

    /// Returns the clusters that a node leads at `now`, with the fencing token and rank of each
    /// lease.
    fn led_by(&self, node: NodeId, now: TimeUs) -> BTreeMap<ClusterId, Tenure>;

    /// Returns whether `host` is known to be offline at `now`. `sector` must contain agents of that
    /// host.
    fn is_gone(&self, sector: SectorId, host: NodeId, now: TimeUs) -> bool;

    /// Returns the operating mode and the circuit breakers.
    fn health(&self) -> Arc<HealthView>;

    /// Checks that `node` holds a valid lease on the cluster at `now`. `tenure` identifies the
    /// lease.
    fn check_lead(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: TimeUs,
    ) -> Result<(), LeaseError>;
}

/// A non-blocking transport to other nodes.
pub trait Link: Send + 'static {
    /// Sends one frame to another node. Returns `false` if the frame was dropped.
    fn send(&self, to: NodeId, frame: Bytes) -> bool;
}

/// A [`Link`] over the peer-to-peer network.
pub struct P2pLink {
    control: Control,
    roster: SharedRoster,
}

impl P2pLink {
    /// Creates a link that sends on the "event" lane and looks up peers in the roster.
    pub const fn new(control: Control, roster: SharedRoster) -> Self {
        Self { control, roster }
    }
}

impl Link for P2pLink {
    fn send(&self, to: NodeId, frame: Bytes) -> bool {
        let Some(peer) = self.roster.load().peer_of(to) else {
            return false;
        };
        self.control.notify(peer, lanes::EVENT, frame).is_ok()
    }
}

/// The ledger's settings for events.
#[derive(Clone, Debug, PartialEq)]
pub struct Rules {
    /// Keys that may start events.
    pub operators: Vec<PublicKey>,
    /// The mesh-wide parameters for arrival synchronisation.
    pub params: ArrivalParams,
    /// The sectors that run a canary, and therefore use other parameters.
    pub canaries: BTreeMap<SectorId, SectorCanary>,
    /// The node whose clock is the source of mesh time.
    pub anchor: NodeId,
}

impl Rules {
    /// Reads the rules from the ledger state.
    pub fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        let validators = query::validator_set(state)?;
        Ok(Self {
            operators: query::operators(state)?.keys,
            params: arrival_params(&query::parameters(state)?),
            canaries: query::sector_canaries(state)?,
            anchor: validators
                .0
                .first()
                .map_or(NodeId(0), |validator| validator.node),
        })
    }

    /// Returns the parameters in force in a sector.
    pub(super) fn params_in(&self, sector: SectorId) -> ArrivalParams {
        self.canaries
            .get(&sector)
            .map_or(self.params, |canary| arrival_params(&canary.parameters))
    }

    /// Returns the parameters for planning an event in one sector, or in several if `sector` is
    /// `None`. Several sectors share one target time, so their plan allows for the largest hold
    /// margin.
    pub(super) fn planning_params(&self, sector: Option<SectorId>) -> ArrivalParams {
        if let Some(sector) = sector {
            return self.params_in(sector);
        }
        let margins_us = self
            .canaries
            .keys()
            .map(|sector| self.params_in(*sector).hold_margin_us);
        ArrivalParams {
            hold_margin_us: margins_us.fold(self.params.hold_margin_us, i64::max),
            ..self.params
        }
    }

    /// Returns the proposal whose canary is being measured in a sector at `now`.
    pub(super) fn measured_canary(&self, sector: SectorId, now: TimeUs) -> Option<ProposalId> {
        self.canaries
            .get(&sector)
            .filter(|canary| now.to_ms() < canary.ends_at)
            .map(|canary| canary.proposal)
    }
}

fn arrival_params(parameters: &Parameters) -> ArrivalParams {
    ArrivalParams::from_ledger(
        parameters.get(Parameter::ArrivalPpm),
        parameters.get(Parameter::HoldMarginMs),
    )
}

/// Returns the host key that is currently registered on the ledger.
pub type KeySource = Arc<dyn Fn() -> Arc<SecretKey> + Send + Sync>;

/// Reads the current rules.
pub type RulesSource = Arc<dyn Fn() -> Result<Rules, StateError> + Send + Sync>;

/// A simultaneous reading of the wall clock and mesh time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Wall-clock time. It drives the hosted agents, and the harness treats it as true time.
    pub wall_us: i64,
    pub mesh: TimeUs,
    /// Sum of all corrections applied to this node's mesh time so far, in microseconds.
    pub corrected_us: i64,
    /// Error bound of mesh time, or `None` while this node has no estimate of it.
    pub bound_us: Option<u32>,
}

impl Now {
    /// Converts a mesh time to wall-clock time.
    pub const fn wall_at(&self, mesh: TimeUs) -> i64 {
        self.wall_us.saturating_add(mesh.since_us(self.mesh))
    }
}

/// The node's two clocks: the wall clock, and mesh time derived from it.
#[derive(Clone)]
pub struct ArrivalClock(Arc<dyn Fn(i64) -> Now + Send + Sync>);

impl ArrivalClock {
    /// Creates a clock from a function that maps a wall-clock time to a reading of both clocks.
    pub fn new(at: impl Fn(i64) -> Now + Send + Sync + 'static) -> Self {
        Self(Arc::new(at))
    }

    /// Reads both clocks.
    pub fn now(&self) -> Now {
        self.at(wall_us())
    }

    /// Returns the reading of both clocks at the given wall-clock time.
    pub fn at(&self, wall_us: i64) -> Now {
        (self.0)(wall_us)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::TimeMs;

    use super::*;

    #[test]
    fn canary_applies_only_to_its_sector_and_plans_allow_for_it() {
        let canary = |margin_ms| SectorCanary {
            proposal: ProposalId(7),
            ends_at: TimeMs(5),
            parameters: Parameters::defaults_with([(Parameter::HoldMarginMs, margin_ms)]),
        };
        let rules = Rules {
            operators: Vec::new(),
            params: ArrivalParams::from_ledger(990_000, 20),
            canaries: [(SectorId(1), canary(0)), (SectorId(2), canary(90))].into(),
            anchor: NodeId(1),
        };
        let planned = [Some(0), Some(1), Some(2), None]
            .map(|sector| rules.planning_params(sector.map(SectorId)));
        assert_eq!(
            planned.map(|params| params.hold_margin_us),
            [20_000, 0, 90_000, 90_000]
        );
        let measured = |sector, now_us| rules.measured_canary(SectorId(sector), TimeUs(now_us));
        assert_eq!(
            [measured(1, 4_000), measured(1, 5_000), measured(0, 4_000)],
            [Some(ProposalId(7)), None, None]
        );
    }

    #[test]
    fn mesh_time_converts_to_wall_clock() {
        let clock = ArrivalClock::new(|wall_us| Now {
            wall_us,
            mesh: TimeUs(wall_us - 300),
            corrected_us: 0,
            bound_us: Some(0),
        });
        let now = clock.at(1_000_000);
        assert_eq!(now.mesh, TimeUs(999_700));
        assert_eq!(now.wall_at(TimeUs(1_000_700)), 1_001_000);
        assert!(
            now.wall_at(TimeUs(i64::MIN)) < 0,
            "conversion must not wrap around"
        );
    }
}
