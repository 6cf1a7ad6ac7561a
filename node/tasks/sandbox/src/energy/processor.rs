//! The Green Algorithms model of energy use: Lannelongue, Grealey and Inouye, Advanced Science 8,
//! 2100707 (2021).
//!
//! ```text
//! energy = CPU time x thermal design power (TDP) / cores + wall time x memory x 0.3725 W/GB
//! ```
//!
//! The memory is the run's peak. The power usage effectiveness (PUE) is 1, because a host's cooling
//! is unknown.

use mesh30k_ledger::features::escrow::EnergyMethod;

use super::{Energy, Usage, scaled};

/// The power of one core of an unknown processor, in milliwatts. It is the default of the Green
/// Algorithms calculator.
pub const UNKNOWN_CORE_MW: u64 = 12_000;
/// The power of 10^9 bytes of memory, in microwatts.
const MEMORY_UW_PER_GB: u64 = 372_500;
const TDP_TABLE: &str = include_str!("../../data/processors.csv");

/// The power of this machine's processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Processor {
    core_mw: u64,
    method: EnergyMethod,
}

impl Processor {
    /// A processor whose model or number of cores is unknown.
    pub const UNKNOWN: Self = Self {
        core_mw: UNKNOWN_CORE_MW,
        method: EnergyMethod::UnknownProcessor,
    };

    /// Looks up the processor that the text of `/proc/cpuinfo` describes.
    pub fn of(cpuinfo: &str) -> Self {
        core_mw(cpuinfo).map_or(Self::UNKNOWN, |core_mw| Self {
            core_mw,
            method: EnergyMethod::Tdp,
        })
    }

    pub(super) fn energy(&self, usage: &Usage) -> Energy {
        let cores_mj = scaled(self.core_mw, usage.cpu_us, 1_000_000);
        let memory_uw = scaled(usage.peak_memory_bytes, MEMORY_UW_PER_GB, 1_000_000_000);
        let memory_mj = scaled(memory_uw, usage.wall_us, 1_000_000_000);
        Energy {
            energy_mj: cores_mj.saturating_add(memory_mj),
            method: self.method,
        }
    }
}

fn core_mw(cpuinfo: &str) -> Option<u64> {
    let fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
    let field = |wanted: &str| {
        fields
            .clone()
            .find(|(name, _)| name.trim() == wanted)
            .map(|(_, value)| value.trim())
    };

    let model = field("model name")?;
    let is_virtual = field("flags")?
        .split_whitespace()
        .any(|flag| flag == "hypervisor");

    // A virtual machine sees only some of the cores that share the TDP. AMD's names state how many
    // there are.
    let cores = if is_virtual {
        model
            .split_whitespace()
            .find_map(|word| word.strip_suffix("-Core"))?
    } else {
        field("cpu cores")?
    };
    tdp_mw(&model_key(model))?.checked_div(cores.parse().ok()?)
}

fn tdp_mw(key: &str) -> Option<u64> {
    TDP_TABLE
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(',')?.parse().ok())
}

/// Reduces a processor's name to the words that identify its model, in lower case.
fn model_key(name: &str) -> String {
    let name = name.to_lowercase().replace("(r)", " ").replace("(tm)", " ");
    let words = name
        .split_whitespace()
        .take_while(|word| !matches!(*word, "@" | "with" | "w/"));
    words
        .filter(|word| !is_filler(word))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns whether a word of a processor's name says nothing about its model.
fn is_filler(word: &str) -> bool {
    ["intel", "amd", "cpu", "processor", "apu", "gen", "0"].contains(&word)
        || word.ends_with("-core")
        || word
            .strip_suffix("th")
            .is_some_and(|number| number.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::carbon::carbon_ug;

    use super::*;

    const HOUR_US: u64 = 3_600_000_000;
    const XEON: &str = "Intel(R) Xeon(R) CPU E5-2680 v3 @ 2.50GHz";

    /// Writes by hand the lines of `/proc/cpuinfo` that matter.
    fn processor(model: &str, cores: u32, flags: &str) -> Processor {
        Processor::of(&format!(
            "model\t\t: 1\nmodel name\t: {model}\ncpu cores\t: {cores}\nflags\t\t: fpu {flags}\n"
        ))
    }

    fn assert_within_a_fifth(found: u64, expected: f64) {
        assert!(
            (found as f64 / expected - 1.0).abs() < 0.2,
            "{found} is not within 20 % of {expected}"
        );
    }

    /// The paper's particle physics example: 12 cores of 10 W and 10 GB for three weeks emit 49,465
    /// g, at 475 g/kWh and a PUE of 1.67.
    #[test]
    fn emissions_match_the_example_of_green_algorithms() {
        let wall_us = 504 * HOUR_US;
        let usage = Usage {
            cpu_us: 12 * wall_us,
            wall_us,
            peak_memory_bytes: 10_000_000_000,
        };
        let energy = processor(XEON, 12, "").energy(&usage);
        let grams = carbon_ug(energy.energy_mj, 475_000, 0) as f64 / 1e6;
        assert!((grams * 1.67 - 49_465.0).abs() < 1.0, "{grams}");
    }

    /// The watts per core are from the calculator's own table, version 3.0, which is independent of
    /// ours.
    #[test]
    fn core_hour_is_within_a_fifth_of_the_green_algorithms_calculator() {
        for (model, cores, watts) in [
            ("Intel(R) Xeon(R) CPU E5-2670 0 @ 2.60GHz", 8, 14.4),
            ("Intel(R) Xeon(R) Gold 6148 CPU @ 2.40GHz", 20, 7.5),
            ("Intel(R) Core(TM) i7-8700K CPU @ 3.70GHz", 6, 15.8),
            ("11th Gen Intel(R) Core(TM) i5-1145G7 @ 2.60GHz", 4, 7.0),
            ("AMD Ryzen 9 3950X 16-Core Processor", 16, 6.6),
            ("AMD Ryzen 5 3500U with Radeon Vega Mobile Gfx", 4, 3.8),
            ("AMD EPYC 7763 64-Core Processor", 64, 4.4),
        ] {
            let usage = Usage {
                cpu_us: HOUR_US,
                wall_us: HOUR_US,
                peak_memory_bytes: 0,
            };
            let energy = processor(model, cores, "").energy(&usage);
            assert_eq!(energy.method, EnergyMethod::Tdp, "{model}");
            assert_within_a_fifth(energy.energy_mj, watts * 3_600_000.0);
        }
    }

    /// CodeCarbon 3.3.3, tracking a busy process on two CPUs with `force_cpu_power=24`, reported
    /// 24.28 J of CPU energy.
    #[test]
    fn cpu_energy_is_within_a_fifth_of_a_codecarbon_run() {
        let usage = Usage {
            cpu_us: 2_135_554,
            wall_us: 2_664_641,
            peak_memory_bytes: 0,
        };
        assert_within_a_fifth(Processor::UNKNOWN.energy(&usage).energy_mj, 24_284.0);
    }

    #[test]
    fn virtual_machine_does_not_get_the_power_of_the_whole_package() {
        let epyc = "AMD EPYC 7763 64-Core Processor";
        assert_eq!(processor(epyc, 2, "hypervisor"), processor(epyc, 64, ""));
        for unknown in [
            processor(XEON, 2, "hypervisor"),
            processor(XEON, 0, ""),
            processor("AMD EPYC", 2, ""),
        ] {
            assert_eq!(unknown, Processor::UNKNOWN);
        }
        assert_eq!(Processor::of(""), Processor::UNKNOWN);
    }

    #[test]
    fn every_row_of_the_table_can_be_found() {
        for line in TDP_TABLE.lines().skip(1) {
            let (model, tdp_mw) = line.split_once(',').unwrap();
            assert_eq!(model_key(model), model);
            assert!(tdp_mw.parse::<u64>().unwrap() > 0, "{line}");
        }
    }
}
