//! Scheduling priority: orders queues when capacity is scarce. It never affects the price.

use crate::types::Purpose;

/// The inputs that determine a task's scheduling priority.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct SchedulingPriority {
    /// The declared purpose, or the default if it needs an attestation that the requester lacks.
    pub purpose: Purpose,
    /// Whether the requester's region is attested and in the access list.
    pub access: bool,
    /// Whether the requester's region is attested and in the list of vulnerable regions.
    pub vulnerable: bool,
    /// Whether that region has an active emergency. In a private mesh, that of any region counts.
    pub emergency: bool,
    /// Renewable share of the energy that the task would use, in parts per million.
    pub renewable_ppm: u32,
}

impl SchedulingPriority {
    /// Returns whether the task is disaster response in an emergency.
    pub fn is_urgent(&self) -> bool {
        self.emergency && self.purpose == Purpose::DisasterResponse
    }
}

/// Priority multiplier for disaster response in a region with an emergency.
const EMERGENCY: u64 = 5;

/// Returns the priority in thousandths, rounded down. Higher values run first.
///
/// Priority = purpose factor x region factor x (1 + renewable share / 2). The region factor is 2.0
/// for a region in the access list, 1.5 for any other vulnerable region, and 1.0 otherwise. During
/// an emergency, the product is multiplied by 5 for disaster response.
pub fn priority_milli(standing: &SchedulingPriority) -> u64 {
    let factor = standing.purpose.factor_milli(standing.access);
    let region_halves: u64 = match (standing.access, standing.vulnerable) {
        (true, _) => 4,
        (false, true) => 3,
        (false, false) => 2,
    };
    let renewable = u64::from(standing.renewable_ppm.min(1_000_000)).saturating_add(2_000_000);
    factor
        .saturating_mul(region_halves)
        .saturating_mul(if standing.is_urgent() { EMERGENCY } else { 1 })
        .saturating_mul(renewable)
        .checked_div(4_000_000)
        .unwrap_or(0)
}
