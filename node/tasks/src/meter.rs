//! Energy metering for tasks on this machine.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_ledger::types::AgentClass;
use mesh30k_platform::machine::CpuTimes;
use mesh30k_sandbox::energy::{Energy, RAPL_DIR, Rapl, Usage, calibrate, class_power_mw, measure};

const PPM: u64 = 1_000_000;

/// Measures the energy of tasks with the CPU's RAPL counters. Each measurement also calibrates the energy per unit of
/// fuel. The calibration provides estimates for tasks that are too short to measure.
#[derive(Debug)]
pub(crate) struct EnergyMeter {
    rapl: Option<Rapl>,
    /// Calibrated energy use, in millijoules per 10^9 fuel. Zero until the first measurement.
    mj_per_gfuel: AtomicU64,
}

/// The counter values at the start of a task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Started {
    package_uj: Option<u64>,
    busy_us: Option<u64>,
}

impl EnergyMeter {
    pub(crate) fn new() -> Self {
        Self { rapl: Rapl::open(Path::new(RAPL_DIR)), mj_per_gfuel: AtomicU64::new(0) }
    }

    pub(crate) fn start(&self) -> Started {
        let package_uj = self.rapl.as_ref().and_then(Rapl::read_uj);
        Started { package_uj, busy_us: package_uj.and_then(|_| busy_us()) }
    }

    /// Returns the energy used by a task. `fuel` is `None` for work outside the sandbox. Such work neither uses nor
    /// updates the calibration. `cpu_us` is the CPU time, or the wall time of a task that is assumed to use one core.
    pub(crate) fn finish(&self, started: Started, fuel: Option<u64>, cpu_us: u64, class: AgentClass) -> Energy {
        let after_uj = self.rapl.as_ref().and_then(Rapl::read_uj);
        let package_uj = match (&self.rapl, started.package_uj, after_uj) {
            (Some(rapl), Some(before), Some(after)) => Some(rapl.between_uj(before, after)),
            _ => None,
        };
        let busy_us = started.busy_us.and_then(|before| Some(busy_us()?.saturating_sub(before)));
        let share_ppm = share_ppm(cpu_us, busy_us);
        let learned = self.mj_per_gfuel.load(Ordering::Relaxed);
        if let Some(uj) = package_uj.filter(|uj| *uj > 0)
            && let Some(mj_per_gfuel) = calibrate(uj.saturating_mul(u64::from(share_ppm)) / PPM, fuel.unwrap_or(0))
        {
            self.mj_per_gfuel.store(mj_per_gfuel, Ordering::Relaxed);
        }
        measure(&Usage {
            package_uj,
            share_ppm,
            fuel: fuel.unwrap_or(0),
            mj_per_gfuel: Some(learned).filter(|value| *value > 0 && fuel.is_some()),
            wall_us: cpu_us,
            class_power_mw: class_power_mw(class),
        })
    }
}

/// Returns a task's share of the CPU time used while it ran, or 100 % if that is unknown.
fn share_ppm(cpu_us: u64, busy_us: Option<u64>) -> u32 {
    let busy_us = busy_us.unwrap_or(0).max(cpu_us).max(1);
    u32::try_from(u128::from(cpu_us) * u128::from(PPM) / u128::from(busy_us)).unwrap_or(u32::MAX)
}

/// Returns the machine's busy CPU time since boot. If it is unknown, a task is charged with all measured energy.
fn busy_us() -> Option<u64> {
    let times = CpuTimes::read()
        .inspect_err(|error| tracing::warn!(rate_limited = true, %error, "a task's CPU share is unknown"));
    times.ok().map(|times| times.busy_us())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_share_is_proportional_and_capped() {
        assert_eq!(share_ppm(50_000, Some(200_000)), 250_000);
        assert_eq!(share_ppm(50_000, Some(0)), 1_000_000);
        assert_eq!(share_ppm(50_000, None), 1_000_000);
        assert_eq!(share_ppm(0, None), 0);
    }
}
