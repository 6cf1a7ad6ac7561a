//! `GET /v1/pool`: the machines of a private mesh, and who uses them.

use mesh30k_ledger::types::NodeId;
pub use mesh30k_tasks_core::host::pool::{
    HostCondition, JobCounts, JobLoad, MachineUsage, MeasuredUse,
};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::native::Capacity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/pool`. The sums cover the machines that answered. A public node lists only
/// itself.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PoolUsage {
    pub total: Capacity,
    pub free: Capacity,
    #[serde(flatten)]
    pub load: JobLoad,
    /// The members, in the order in which they joined.
    pub machines: Vec<MachineRow>,
    /// Up to 256 people who have jobs, the heaviest user first.
    pub people: Vec<PersonRow>,
}

/// One machine of the pool. Exactly one of `usage` and `error` is set.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MachineRow {
    pub node: NodeId,
    pub name: String,
    pub usage: Option<MachineUsage>,
    /// Why the machine's usage is unknown.
    pub error: Option<String>,
}

/// The jobs of one person on all machines.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PersonRow {
    pub person: Person,
    /// `member`, or `token@member`.
    pub name: String,
    #[serde(flatten)]
    pub load: JobLoad,
}

impl PoolUsage {
    /// Adds the sums to the rows.
    pub fn new(machines: Vec<MachineRow>, people: Vec<PersonRow>) -> Self {
        let answers = || machines.iter().filter_map(|machine| machine.usage.as_ref());
        let total = answers()
            .map(|usage| usage.total)
            .fold(Capacity::default(), Capacity::saturating_add);
        let free = answers()
            .map(|usage| usage.free)
            .fold(Capacity::default(), Capacity::saturating_add);
        let load = answers().map(|usage| usage.load).sum();
        Self {
            total,
            free,
            load,
            machines,
            people,
        }
    }
}
