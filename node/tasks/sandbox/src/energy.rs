//! Energy measurement for tasks.
//!
//! There are three methods, in order of preference:
//!
//! 1. The CPU's energy counter (RAPL).
//! 2. The fuel used, multiplied by this host's calibrated energy per unit of fuel.
//! 3. The typical power of the agent's class, multiplied by the task's wall time.
//!
//! The ledger converts energy to carbon emissions by multiplying it by the carbon intensity.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::AgentClass;

/// Resource measurements of a finished task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Increase of the CPU package's energy counter during the task, in microjoules. `None` if the counter cannot be
    /// read.
    pub package_uj: Option<u64>,
    /// The task's share of all CPU time used while it ran, in ppm. The value is 1,000,000 if nothing else was running.
    pub share_ppm: u32,
    /// Fuel used.
    pub fuel: u64,
    /// The host's calibrated energy use, in millijoules per 10^9 fuel. `None` if the host has not been calibrated.
    pub mj_per_gfuel: Option<u64>,
    /// Wall time, in microseconds.
    pub wall_us: u64,
    /// Power draw of the agent's class under load, in milliwatts. See [`class_power_mw`].
    pub class_power_mw: u64,
}

/// An amount of energy and the method used to measure it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Energy {
    /// Energy in millijoules, rounded up so that short tasks are not free.
    pub energy_mj: u64,
    pub method: EnergyMethod,
}

/// Computes a task's energy with the best available method. Saturates at `u64::MAX`.
#[must_use]
pub fn measure(usage: &Usage) -> Energy {
    // If the counter did not change, the task was too short to measure. Fall back to the next method.
    if let Some(package_uj) = usage.package_uj.filter(|uj| *uj > 0) {
        let share = u64::from(usage.share_ppm.min(1_000_000));
        return Energy { energy_mj: scaled(package_uj, share, 1_000_000_000), method: EnergyMethod::Rapl };
    }
    if let Some(mj_per_gfuel) = usage.mj_per_gfuel {
        return Energy { energy_mj: scaled(usage.fuel, mj_per_gfuel, 1_000_000_000), method: EnergyMethod::Fuel };
    }
    let energy_mj = scaled(usage.class_power_mw, usage.wall_us, 1_000_000);
    Energy { energy_mj, method: EnergyMethod::ClassDefault }
}

/// Returns `a * b / divisor`, rounded up.
fn scaled(a: u64, b: u64, divisor: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    u64::try_from(product.div_ceil(u128::from(divisor))).unwrap_or(u64::MAX)
}

/// Returns the typical power draw of one busy core or device of an agent class, in milliwatts.
///
/// These are rough defaults for hosts without measurements: one server core (A, B, C), a GPU server (D), a Raspberry Pi
/// 4 under load (E), and a laptop in use (F).
#[must_use]
pub fn class_power_mw(class: AgentClass) -> u64 {
    match class {
        AgentClass::A => 5_000,
        AgentClass::B => 8_000,
        AgentClass::C => 10_000,
        AgentClass::D => 250_000,
        AgentClass::E => 6_000,
        AgentClass::F => 20_000,
    }
}

/// Computes a host's energy use in mJ per 10^9 fuel from one measured run. Returns `None` if `fuel` is zero.
#[must_use]
pub fn calibrate(energy_uj: u64, fuel: u64) -> Option<u64> {
    let per_gfuel = (u128::from(energy_uj) * 1_000_000).checked_div(u128::from(fuel))?;
    Some(u64::try_from(per_gfuel).unwrap_or(u64::MAX))
}

/// Linux sysfs directory of the first CPU package's energy counter.
pub const RAPL_DIR: &str = "/sys/class/powercap/intel-rapl:0";

/// The RAPL energy counter of one CPU package. On most machines, only root can read it.
#[derive(Debug, Clone)]
pub struct Rapl {
    counter: PathBuf,
    /// The value at which the counter wraps around, in microjoules.
    wraps_at_uj: u64,
}

impl Rapl {
    /// Opens the counter in a powercap directory. Returns `None` if it is missing or unreadable.
    #[must_use]
    pub fn open(dir: &Path) -> Option<Self> {
        let wraps_at_uj = read_number(&dir.join("max_energy_range_uj"))?;
        let rapl = Self { counter: dir.join("energy_uj"), wraps_at_uj };
        rapl.read_uj()?;
        Some(rapl)
    }

    /// Reads the counter, in microjoules.
    #[must_use]
    pub fn read_uj(&self) -> Option<u64> {
        read_number(&self.counter)
    }

    /// Returns the energy used between two readings, in microjoules. Handles at most one wraparound.
    #[must_use]
    pub fn between_uj(&self, before: u64, after: u64) -> u64 {
        match after.checked_sub(before) {
            Some(used) => used,
            None => self.wraps_at_uj.saturating_sub(before).saturating_add(after),
        }
    }
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const USAGE: Usage = Usage {
        package_uj: None,
        share_ppm: 500_000,
        fuel: 2_000_000,
        mj_per_gfuel: None,
        wall_us: 3_000_000,
        class_power_mw: 5_000,
    };

    #[test]
    fn measure_uses_best_available_method() {
        let class = measure(&USAGE);
        assert_eq!(class, Energy { energy_mj: 15_000, method: EnergyMethod::ClassDefault });
        let fuel = measure(&Usage { mj_per_gfuel: Some(40_000), ..USAGE });
        assert_eq!(fuel, Energy { energy_mj: 80, method: EnergyMethod::Fuel });
        let rapl = measure(&Usage { mj_per_gfuel: Some(40_000), package_uj: Some(9_000_001), ..USAGE });
        assert_eq!(rapl, Energy { energy_mj: 4_501, method: EnergyMethod::Rapl });
        let unmoved = measure(&Usage { mj_per_gfuel: Some(40_000), package_uj: Some(0), ..USAGE });
        assert_eq!(unmoved.method, EnergyMethod::Fuel);
    }

    #[test]
    fn calibration_reproduces_its_own_run() {
        let mj_per_gfuel = calibrate(7_500, 3_000_000);
        let again = measure(&Usage { fuel: 3_000_000, mj_per_gfuel, ..USAGE });
        assert_eq!(again, Energy { energy_mj: 8, method: EnergyMethod::Fuel });
        assert_eq!(calibrate(7_500, 0), None);
    }

    #[test]
    fn measure_saturates_instead_of_overflowing() {
        let most = Usage { package_uj: None, fuel: u64::MAX, mj_per_gfuel: Some(u64::MAX), ..USAGE };
        assert_eq!(measure(&most).energy_mj, u64::MAX);
    }

    #[test]
    fn rapl_counter_is_read_across_wraparound() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Rapl::open(dir.path()).is_none());
        fs::write(dir.path().join("max_energy_range_uj"), "1000\n").unwrap();
        fs::write(dir.path().join("energy_uj"), "990\n").unwrap();
        let rapl = Rapl::open(dir.path()).unwrap();
        let before = rapl.read_uj().unwrap();
        fs::write(dir.path().join("energy_uj"), "15\n").unwrap();
        assert_eq!(rapl.between_uj(before, rapl.read_uj().unwrap()), 25);
        assert_eq!(rapl.between_uj(10, 14), 4);
    }
}
