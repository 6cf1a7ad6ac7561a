//! The processor's energy counters (Running Average Power Limit, RAPL), read through Linux's
//! powercap interface.
//!
//! Linux lists the counters of both Intel and AMD as `intel-rapl`. By default, only root can read
//! them.

use std::fs;
use std::path::{Path, PathBuf};

/// The directory that lists all power domains, including nested ones.
pub const POWERCAP_DIR: &str = "/sys/class/powercap";
/// No domain uses this much between two readings: 2 kW for 10 s. A larger step means that the
/// counter was reset.
const STEP_UJ_MAX: u64 = 20_000_000_000;

/// Sums the energy of all processor packages and their memory.
#[derive(Debug)]
pub struct Rapl {
    domains: Vec<Domain>,
    used_uj: u64,
}

#[derive(Debug)]
struct Domain {
    counter: PathBuf,
    /// The value at which the counter wraps around.
    range_uj: u64,
    last_uj: u64,
}

impl Rapl {
    /// Starts to count from now. Returns `None` if `powercap` has no package, or if one of the
    /// counters is unreadable.
    pub fn start(powercap: &Path) -> Option<Self> {
        let mut domains = Vec::new();
        let mut has_package = false;
        for entry in fs::read_dir(powercap).ok()? {
            let entry = entry.ok()?;
            // `intel-rapl-mmio` shows the same packages again.
            if !entry
                .file_name()
                .to_string_lossy()
                .starts_with("intel-rapl:")
            {
                continue;
            }

            let dir = entry.path();
            let name = fs::read_to_string(dir.join("name")).ok()?;
            // A package includes `core` and `uncore`, but not `dram`. `psys` includes the packages.
            let is_package = name.starts_with("package-");
            if is_package || name.trim() == "dram" {
                let counter = dir.join("energy_uj");
                let last_uj = read_number(&counter)?;
                let range_uj = read_number(&dir.join("max_energy_range_uj"))?;
                domains.push(Domain {
                    counter,
                    range_uj,
                    last_uj,
                });
                has_package |= is_package;
            }
        }

        has_package.then_some(Self {
            domains,
            used_uj: 0,
        })
    }

    /// Returns the energy since the start, in microjoules. Call it every 10 s, so that it sees
    /// every wrap-around.
    ///
    /// Returns `None` if a counter is unreadable or has jumped. Later results are then meaningless.
    pub fn read_uj(&mut self) -> Option<u64> {
        for domain in &mut self.domains {
            let now_uj = read_number(&domain.counter)?;
            let step_uj = match now_uj.checked_sub(domain.last_uj) {
                Some(step_uj) => step_uj,
                None => domain
                    .range_uj
                    .checked_sub(domain.last_uj)?
                    .saturating_add(now_uj),
            };
            if step_uj > STEP_UJ_MAX {
                return None;
            }
            domain.last_uj = now_uj;
            self.used_uj = self.used_uj.saturating_add(step_uj);
        }
        Some(self.used_uj)
    }
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Recorded values, from the powercap files in the fixtures of prometheus/procfs, commit
    // 3c943fd. Values without a source are written by hand.
    const RANGE_UJ: u64 = 262_143_328_850;
    const PACKAGE_UJ: u64 = 240_422_366_267;
    const CORE_UJ: u64 = 118_821_284_256;

    fn write(powercap: &Path, domain: &str, name: &str, energy_uj: u64) {
        let dir = powercap.join(domain);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("name"), format!("{name}\n")).unwrap();
        fs::write(dir.join("energy_uj"), format!("{energy_uj}\n")).unwrap();
        fs::write(dir.join("max_energy_range_uj"), format!("{RANGE_UJ}\n")).unwrap();
    }

    #[test]
    fn packages_and_memory_count_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("intel-rapl")).unwrap();
        let domains = [
            ("intel-rapl:0", "package-0", PACKAGE_UJ, 1),
            ("intel-rapl:0:0", "core", CORE_UJ, 10),
            ("intel-rapl:0:1", "uncore", 0, 100),
            ("intel-rapl:0:2", "dram", 0, 1_000),
            ("intel-rapl:1", "psys", 0, 10_000),
            ("intel-rapl:a", "package-10", PACKAGE_UJ, 100_000),
            ("intel-rapl-mmio:0", "package-0", PACKAGE_UJ, 1_000_000),
        ];
        for (domain, name, before_uj, _) in domains {
            write(dir.path(), domain, name, before_uj);
        }
        let mut rapl = Rapl::start(dir.path()).unwrap();
        for (domain, name, before_uj, step_uj) in domains {
            write(dir.path(), domain, name, before_uj + step_uj);
        }
        assert_eq!(rapl.read_uj(), Some(101_001));
    }

    /// Three readings of a steady benchmark, 15 s apart, converted from the log in issue 322 of
    /// mlco2/codecarbon.
    #[test]
    fn recorded_wraparound_gives_the_same_power_as_the_next_interval() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "intel-rapl:0", "package-0", 261_439_212_122);
        let mut rapl = Rapl::start(dir.path()).unwrap();
        write(dir.path(), "intel-rapl:0", "package-0", 708_460_527);
        let wrapped_uj = rapl.read_uj().unwrap();
        write(dir.path(), "intel-rapl:0", "package-0", 2_122_114_318);
        let next_uj = rapl.read_uj().unwrap() - wrapped_uj;
        assert!(
            wrapped_uj.abs_diff(next_uj) < next_uj / 100,
            "{wrapped_uj} and {next_uj}"
        );
    }

    #[test]
    fn long_run_is_counted_across_several_wraparounds() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "intel-rapl:0", "package-0", PACKAGE_UJ);
        let mut rapl = Rapl::start(dir.path()).unwrap();
        // An hour at 200 W wraps three times.
        for step in 1..=360 {
            let used_uj = step * 2_000_000_000;
            write(
                dir.path(),
                "intel-rapl:0",
                "package-0",
                (PACKAGE_UJ + used_uj) % RANGE_UJ,
            );
            assert_eq!(rapl.read_uj(), Some(used_uj));
        }
    }

    #[test]
    fn reset_or_unreadable_counter_is_no_measurement() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "intel-rapl:0:0", "dram", 0);
        assert!(Rapl::start(dir.path()).is_none());
        write(dir.path(), "intel-rapl:0", "package-0", PACKAGE_UJ);
        let mut rapl = Rapl::start(dir.path()).unwrap();
        write(dir.path(), "intel-rapl:0", "package-0", 5);
        assert_eq!(rapl.read_uj(), None);
        fs::remove_file(dir.path().join("intel-rapl:0:0/energy_uj")).unwrap();
        assert!(Rapl::start(dir.path()).is_none());
    }
}
