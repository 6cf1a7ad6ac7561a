//! Dominant resource fairness (Ghodsi et al., NSDI 2011) over exponentially decayed usage.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::native::Capacity;

/// Usage counts half as much after this time. It bounds how long a newcomer can have the whole host to catch up.
const HALF_LIFE_MS: f64 = 60_000.0;
/// The weight of the current share in a rank. Without it, one tenant would take all the cores that become free together,
/// which favours tenants with long jobs.
const CURRENT_WEIGHT: f64 = 0.05;
/// Shares are compared in parts per billion.
const PPB: f64 = 1e9;

/// The party that gets one fair share of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenant {
    node: NodeId,
}

impl From<NodeId> for Tenant {
    fn from(node: NodeId) -> Self {
        Self { node }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    held: Capacity,
    /// The moving average of the dominant share.
    average_ppb: f64,
}

/// What each tenant holds, and has recently held.
#[derive(Debug)]
pub(super) struct FairShare {
    machine: Capacity,
    tenants: BTreeMap<Tenant, Usage>,
    updated_ms: u64,
}

impl FairShare {
    pub(super) const fn new(machine: Capacity) -> Self {
        Self { machine, tenants: BTreeMap::new(), updated_ms: 0 }
    }

    /// Accounts for the time until `now_ms`, and forgets the tenants whose usage has decayed.
    pub(super) fn advance(&mut self, now_ms: u64) {
        let Some(elapsed_ms @ 1..) = now_ms.checked_sub(self.updated_ms) else { return };
        let decay = (-(elapsed_ms as f64) / HALF_LIFE_MS).exp2();
        self.updated_ms = now_ms;
        self.tenants.retain(|_, usage| {
            usage.average_ppb = usage.average_ppb * decay + dominant_ppb(usage.held, self.machine) * (1.0 - decay);
            usage.average_ppb >= 1.0 || usage.held != Capacity::default()
        });
    }

    pub(super) fn exchange(&mut self, tenant: Tenant, released: Capacity, taken: Capacity) {
        let usage = self.tenants.entry(tenant).or_default();
        usage.held = usage.held.saturating_sub(released).saturating_add(taken);
    }

    /// Returns a blend of the tenant's recent share and its current share. The lowest rank goes first.
    pub(super) fn rank(&self, tenant: Tenant) -> u64 {
        let Some(usage) = self.tenants.get(&tenant) else { return 0 };
        (usage.average_ppb + CURRENT_WEIGHT * dominant_ppb(usage.held, self.machine)) as u64
    }
}

/// Returns the largest share that `held` has of any of the machine's resources.
fn dominant_ppb(held: Capacity, machine: Capacity) -> f64 {
    let share = |held: u64, total: u64| held as f64 / total.max(1) as f64;
    let cpus = share(held.cpus.into(), machine.cpus.into());
    let memory = share(held.memory_bytes, machine.memory_bytes);
    let gpus = share(held.gpus.into(), machine.gpus.into());
    cpus.max(memory).max(gpus) * PPB
}
