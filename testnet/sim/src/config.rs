//! Simulation configuration, scenarios and errors.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use mesh30k_emulator::{Replay, ReplayError};
use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::genesis::GenesisError;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::ChainIdError;
use serde::{Serialize, Serializer};
use thiserror::Error;

use crate::delays::DelayFileError;
use crate::design::Design;
use crate::strategy::StrategyKind;

/// Maximum number of agents.
pub const MAX_AGENTS: u32 = 1_000_000;
/// Maximum number of agents if each has its own host. The ledger's time to place a host grows with
/// the number of sectors.
pub const MAX_NODES: u32 = 100_000;
/// Maximum number of events per run.
pub const MAX_WAVES: u32 = 1_000;

/// The fault model. In every scenario, links have the recorded delays between cities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The default model: asymmetric paths, queueing, congestion, route changes, latency spikes,
    /// packet loss, cold starts, pauses, dead agents, stalled cluster leads, timer granularity,
    /// clock steps and time service errors.
    Mixed,
    /// Replays recorded jitter on the last hop, instead of modelling it. Churn, event intervals and
    /// event weights come from traces.
    Replayed,
    /// Like `Mixed`, but 10 % of cluster leads report a time that is off by 200 ms.
    Liars,
    /// Like `Mixed`, but half of the agents become 1.5 times slower halfway through the run.
    Slowdown,
    /// Like `Mixed`, but a coordinator is killed shortly before each event's target time.
    CoordinatorKilled,
    /// Like `Mixed`, but 5 % of cluster leads stall for two seconds before each event's target
    /// time.
    LeadStalled,
    /// Like `Replayed`, but each agent has its own host, and all nodes get mesh time through hubs.
    /// As in a real network, no host reports a time service.
    Hubs,
    /// Like `Hubs`, but most hosts report a time service.
    HubsTimeService,
    /// Like `Mixed`, but a third of the agents inflate their reported processing times halfway
    /// through the run.
    TimingAttack,
}

impl Scenario {
    /// Returns whether the last hop's jitter, the churn and the events come from traces.
    pub const fn is_replayed(self) -> bool {
        matches!(self, Self::Replayed) || self.has_hubs()
    }

    /// Returns whether each agent has its own host, and mesh time passes through hubs.
    pub(crate) const fn has_hubs(self) -> bool {
        matches!(self, Self::Hubs | Self::HubsTimeService)
    }
}

/// All scenarios with their names.
pub const SCENARIOS: [(Scenario, &str); 9] = [
    (Scenario::Mixed, "mixed"),
    (Scenario::Replayed, "replayed"),
    (Scenario::Liars, "liars"),
    (Scenario::Slowdown, "slowdown"),
    (Scenario::CoordinatorKilled, "coordinator-killed"),
    (Scenario::LeadStalled, "lead-stalled"),
    (Scenario::Hubs, "hubs"),
    (Scenario::HubsTimeService, "hubs-time-service"),
    (Scenario::TimingAttack, "timing-attack"),
];

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = SCENARIOS
            .iter()
            .find(|(s, _)| s == self)
            .map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

impl Serialize for Scenario {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for Scenario {
    type Err = SimError;

    fn from_str(text: &str) -> Result<Self, SimError> {
        let known = SCENARIOS
            .iter()
            .find(|(_, name)| *name == text)
            .map(|(scenario, _)| *scenario);
        known.ok_or_else(|| SimError::Scenario(text.chars().take(40).collect()))
    }
}

/// An injected bug, used to test that the corresponding invariant detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Cluster leads request a release 40 ms early. The error is kept small because an agent would
    /// detect a larger one with its own time service.
    EarlyRelease,
    /// Hosts release an agent's result twice.
    SecondRelease,
    /// Cluster leads drop answers after receiving them.
    LostAck,
    /// A coordinator omits one cluster.
    ForgottenCluster,
    /// Cluster leads dispatch more standbys than their budget allows.
    Overspending,
}

/// What the agents are, and what they do in an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Emulated agents, which their cluster leads measure and schedule.
    Emulated,
    /// Emulated agents, with no lead time and no work. This measures the delivery tree alone.
    Immediate,
    /// Attached programs, which prepare as soon as their host has the event.
    Programs,
}

/// Configuration of a simulation run. The same configuration always gives the same trace.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// Seed for all randomness.
    pub seed: u64,
    /// Number of agents. It determines the shape of the tree and the agents' classes.
    pub agents: u32,
    /// Number of events, each sent to all agents.
    pub waves: u32,
    pub scenario: Scenario,
    /// Strategies to compare. Each runs the same events in a separate mesh.
    pub strategies: Vec<StrategyKind>,
    /// Target probability that an agent has finished its work by the target time. `None` uses each
    /// strategy's default.
    pub target_p: Option<f64>,
    /// Last-hop delays by agent class for [`Scenario::Replayed`]; `None` uses the cities' delays.
    pub replay: Option<Arc<Replay>>,
    /// Time from startup to the first event, in microseconds.
    pub warm_up_us: i64,
    /// Mean interval between events, in microseconds.
    pub interval_us: i64,
    /// Multiplier for the rates of dead agents and stalled cluster leads.
    pub fault_factor: f64,
    /// If set to N, every Nth event has side effects. Zero disables side effects.
    pub effects_every: u32,
    /// Lead time (from dispatch to the target time), in microseconds. The default is 10 seconds,
    /// which is also the maximum.
    pub lead_us: Option<i64>,
    pub workload: Workload,
    /// The alternative designs to try. Without any, the mesh is the product's.
    pub designs: Vec<Design>,
    /// Whether agents of class E run on personal devices. If not, all nodes are servers.
    pub has_devices: bool,
    /// A bug to inject.
    pub injected_bug: Option<InjectedBug>,
    /// Number of threads. Each strategy runs on a single thread.
    pub threads: usize,
}

impl Default for SimConfig {
    /// Returns a configuration that simulates 30,000 agents for one hour in the mixed scenario.
    fn default() -> Self {
        Self {
            seed: 1,
            agents: 30_000,
            waves: 100,
            scenario: Scenario::Mixed,
            strategies: StrategyKind::ALL.to_vec(),
            target_p: None,
            replay: None,
            warm_up_us: 60_000_000,
            interval_us: 35_000_000,
            fault_factor: 1.0,
            effects_every: 0,
            lead_us: None,
            workload: Workload::Emulated,
            designs: Vec::new(),
            has_devices: true,
            injected_bug: None,
            threads: 1,
        }
    }
}

/// In meshes with at least this many agents, events are closer together to keep the run short.
const LARGE_MESH: u32 = 200_000;

impl SimConfig {
    /// Returns the default configuration for a mesh of `agents` agents.
    ///
    /// Below 200,000 agents, events are about half a minute apart. Larger meshes get a 10 s warm-up
    /// and events 5 s apart.
    pub fn of_size(agents: u32) -> Self {
        let usual = Self {
            agents,
            ..Self::default()
        };
        if agents < LARGE_MESH {
            return usual;
        }
        Self {
            warm_up_us: 10_000_000,
            interval_us: 5_000_000,
            ..usual
        }
    }

    /// Returns whether the churn and the events come from traces.
    pub(crate) fn uses_traces(&self) -> bool {
        self.scenario.is_replayed() && self.workload != Workload::Programs
    }

    /// Validates the configuration.
    pub fn check(&self) -> Result<(), SimError> {
        let most_agents = if self.scenario.has_hubs() {
            MAX_NODES
        } else {
            MAX_AGENTS
        };
        for (field, value, limit) in [
            ("agents", self.agents, most_agents),
            ("waves", self.waves, MAX_WAVES),
        ] {
            if value == 0 || value > limit {
                return Err(SimError::Field {
                    field,
                    value,
                    limit,
                });
            }
        }
        match self.target_p {
            Some(p) if !(0.5..=0.999_9).contains(&p) => Err(SimError::TargetP(p)),
            _ => Ok(()),
        }
    }
}

/// An error that prevents a simulation from running or completing.
#[derive(Debug, Error)]
pub enum SimError {
    /// A count is out of range.
    #[error("{field} must be between 1 and {limit}, got {value}")]
    Field {
        field: &'static str,
        value: u32,
        limit: u32,
    },
    /// The target probability is out of range.
    #[error("target probability must be between 0.5 and 0.9999, got {0}")]
    TargetP(f64),
    /// The scenario name is unknown.
    #[error("unknown scenario {0:?}; expected one of: {names}", names = SCENARIOS.map(|(_, name)| name).join(", "))]
    Scenario(String),
    /// The strategy name is unknown.
    #[error(
        "unknown strategy {0:?}; expected one of: first_draft, learned_throw, hold, hold_hedge"
    )]
    Strategy(String),
    /// The design name is unknown.
    #[error("unknown design {0:?}; expected one of: {names}", names = Design::ALL.map(Design::name).join(", "))]
    Design(String),
    /// The simulated network's genesis is invalid.
    #[error("invalid genesis for the simulated network")]
    Genesis(#[from] GenesisError),
    /// The ledger cannot execute a block of registrations.
    #[error("the ledger rejected a block of the simulated network")]
    Block(#[from] Box<BlockError>),
    /// The ledger rejected a simulated host.
    #[error("the ledger rejected a simulated host: {0}")]
    Registration(Box<Rejection>),
    /// The simulated network's ledger is unreadable.
    #[error("cannot read the ledger of the simulated network")]
    State(#[from] StateError),
    /// A delay file is invalid.
    #[error(transparent)]
    Delays(#[from] DelayFileError),
    /// The simulated network's chain id is invalid.
    #[error("invalid chain id for the simulated network")]
    Chain(#[from] ChainIdError),
    /// The delay data for replay is unusable.
    #[error("cannot load the delays to replay")]
    Replay(#[from] ReplayError),
    /// An embedded trace is corrupt.
    #[error("{file}, line {line}: invalid trace field {field:?}")]
    Trace {
        file: &'static str,
        /// Line number, starting at 1.
        line: usize,
        field: String,
    },
    /// A strategy's thread failed.
    #[error("the simulation of {0} ended without a result")]
    Lost(StrategyKind),
}
