//! Scheduling priority: orders queues when capacity is scarce. It never affects the price.

use crate::types::Purpose;

/// The inputs that determine a task's scheduling priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SchedulingPriority {
    /// The declared purpose, or the default if it needs an attestation that the requester lacks.
    pub purpose: Purpose,
    /// Whether the requester's region is attested and in the access list.
    pub access: bool,
    /// Whether the requester's region is attested and in the list of vulnerable regions.
    pub vulnerable: bool,
    /// Whether that region has an active emergency.
    pub emergency: bool,
    /// Renewable share of the energy that the task would use, in parts per million.
    pub renewable_ppm: u32,
    /// Time spent waiting, in ms.
    pub waited_ms: u64,
}

/// Priority multiplier for disaster response in a region with an emergency.
const EMERGENCY: u64 = 5;
/// Ageing rate: the priority rises by 0.001 per this many milliseconds of waiting. After an hour, a
/// waiting task outranks any new task.
const AGEING_MS: u64 = 50;

/// Returns the priority in thousandths, rounded down. Higher values run first.
///
/// Priority = purpose factor x region factor x (1 + renewable share / 2) + a bonus for waiting time
/// (ageing). The region factor is 2.0 for a region in the access list, 1.5 for any other vulnerable
/// region, and 1.0 otherwise. During an emergency, the product is multiplied by 5 for disaster
/// response. Ageing is unbounded, which prevents starvation: a task that has waited an hour longer
/// than another always runs first.
pub fn priority_milli(standing: &SchedulingPriority) -> u64 {
    let factor = standing.purpose.factor_milli(standing.access);
    let region_halves: u64 = match (standing.access, standing.vulnerable) {
        (true, _) => 4,
        (false, true) => 3,
        (false, false) => 2,
    };
    let urgent = standing.emergency && standing.purpose == Purpose::DisasterResponse;
    let renewable = u64::from(standing.renewable_ppm.min(1_000_000)).saturating_add(2_000_000);
    let scaled = factor
        .saturating_mul(region_halves)
        .saturating_mul(if urgent { EMERGENCY } else { 1 })
        .saturating_mul(renewable)
        .checked_div(4_000_000)
        .unwrap_or(0);
    scaled.saturating_add(standing.waited_ms.checked_div(AGEING_MS).unwrap_or(0))
}
