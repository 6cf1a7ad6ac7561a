//! The energy of a run: measured by the machine's counters where they are readable, and otherwise
//! modelled.
//!
//! [`Rapl`] reads the counters of the processors and the memory. [`Processor`] models the same from
//! CPU time. Neither covers disks, fans, power supplies or cooling. The result is only reported,
//! and moves no money.

mod processor;
mod rapl;

use mesh30k_ledger::features::carbon::{MJ_PER_TOKEN, MJ_PER_TOKEN_MAX};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::AgentClass;

pub use self::processor::{Processor, UNKNOWN_CORE_MW};
pub use self::rapl::{POWERCAP_DIR, Rapl};

/// A run with less CPU time is modelled, because the kernel counts the machine's busy time in ticks
/// of 10 ms.
const MEASURED_CPU_US_MIN: u64 = 100_000;
/// Energy per token and per 10^9 parameters, in millijoules. Samsi et al., "From Words to Watts"
/// (2023, arXiv:2310.03003), measured 3 to 4 J per generated token for 65 x 10^9 parameters, which
/// is 46 to 62 mJ. The work per token is proportional to the parameters (Kaplan et al., 2020,
/// arXiv:2001.08361). A prompt's tokens count the same.
const MJ_PER_TOKEN_AND_BILLION: u64 = 50;

/// What a finished run used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub cpu_us: u64,
    pub wall_us: u64,
    pub peak_memory_bytes: u64,
}

/// What the whole machine used during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineUsage {
    /// The increase of the energy counters, in microjoules.
    pub energy_uj: u64,
    /// The CPU time of all programs, in microseconds.
    pub busy_us: u64,
}

/// An amount of energy and its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Energy {
    /// Energy in millijoules, rounded up. It saturates.
    pub energy_mj: u64,
    pub method: EnergyMethod,
}

impl Energy {
    /// Returns a run's share of the machine's energy, in proportion to its CPU time. Uses the model
    /// if the counters were unreadable or did not move, or if the run was too short.
    pub fn of_run(usage: &Usage, machine: Option<MachineUsage>, processor: &Processor) -> Self {
        match machine {
            Some(MachineUsage { energy_uj, busy_us })
                if energy_uj > 0 && usage.cpu_us >= MEASURED_CPU_US_MIN =>
            {
                let share_uj = scaled(energy_uj, usage.cpu_us, busy_us.max(usage.cpu_us));
                Self {
                    energy_mj: share_uj.div_ceil(1_000),
                    method: EnergyMethod::Counters,
                }
            }
            _ => processor.energy(usage),
        }
    }

    /// Guesses the energy of work whose CPU time is unknown, from the typical power of its class:
    /// one server core (A, B, C), a GPU (D), a Raspberry Pi 4 under load (E), or a laptop in use
    /// (F).
    pub fn of_class(class: AgentClass, wall_us: u64) -> Self {
        let power_mw = match class {
            AgentClass::A => 5_000,
            AgentClass::B => 8_000,
            AgentClass::C => 10_000,
            AgentClass::D => 250_000,
            AgentClass::E => 6_000,
            AgentClass::F => 20_000,
        };
        Self {
            energy_mj: scaled(power_mw, wall_us, 1_000_000),
            method: EnergyMethod::ClassDefault,
        }
    }

    /// Estimates the energy of a language model's tokens. A model of unknown size counts as the
    /// ledger assumes.
    ///
    /// Each token has a whole number of millijoules, so the sum does not depend on how calls are
    /// divided among receipts.
    pub fn of_tokens(tokens: u64, parameters: Option<u64>) -> Self {
        let token_mj = match parameters {
            Some(parameters @ 1..) => {
                scaled(parameters, MJ_PER_TOKEN_AND_BILLION, 1_000_000_000).min(MJ_PER_TOKEN_MAX)
            }
            _ => MJ_PER_TOKEN,
        };
        Self {
            energy_mj: tokens.saturating_mul(token_mj),
            method: EnergyMethod::PerToken,
        }
    }

    /// Adds the energy of another device. The sum has the method of the larger amount.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        let method = if other.energy_mj > self.energy_mj {
            other.method
        } else {
            self.method
        };
        Self {
            energy_mj: self.energy_mj.saturating_add(other.energy_mj),
            method,
        }
    }
}

/// Returns `a * b / divisor`, rounded up and saturating. `divisor` must be positive.
fn scaled(a: u64, b: u64, divisor: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    u64::try_from(product.div_ceil(u128::from(divisor))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::carbon::counted_energy_mj;
    use proptest::prelude::*;

    use super::*;

    fn energy(cpu_us: u64, machine: Option<MachineUsage>) -> Energy {
        Energy::of_run(
            &Usage {
                cpu_us,
                wall_us: cpu_us,
                peak_memory_bytes: 0,
            },
            machine,
            &Processor::UNKNOWN,
        )
    }

    #[test]
    fn model_replaces_counters_that_say_nothing() {
        let machine = MachineUsage {
            energy_uj: 80_000_000,
            busy_us: 4_000_000,
        };
        assert_eq!(
            energy(1_000_000, Some(machine)),
            Energy {
                energy_mj: 20_000,
                method: EnergyMethod::Counters
            }
        );
        let modelled = Energy {
            energy_mj: 12_000,
            method: EnergyMethod::UnknownProcessor,
        };
        assert_eq!(energy(1_000_000, None), modelled);
        assert_eq!(
            energy(
                1_000_000,
                Some(MachineUsage {
                    energy_uj: 0,
                    ..machine
                })
            ),
            modelled
        );
        assert_eq!(
            energy(1_000, Some(machine)),
            Energy {
                energy_mj: 12,
                ..modelled
            }
        );
    }

    #[test]
    fn sum_names_the_source_of_most_of_its_energy() {
        let cpu = energy(1_000_000, None);
        let gpu = Energy {
            energy_mj: 300_000,
            method: EnergyMethod::Counters,
        };
        assert_eq!(
            cpu.plus(gpu),
            Energy {
                energy_mj: 312_000,
                ..gpu
            }
        );
        assert_eq!(
            cpu.plus(Energy {
                energy_mj: 0,
                ..gpu
            }),
            cpu
        );
    }

    #[test]
    fn energy_of_a_token_scales_with_the_model() {
        let sizes = [None, Some(0), Some(135_000_000), Some(70_000_000_000)];
        assert_eq!(
            sizes.map(|parameters| Energy::of_tokens(1, parameters).energy_mj),
            [300, 300, 7, 3_500]
        );
    }

    proptest! {
        #[test]
        fn ledger_counts_the_energy_of_tokens_as_the_bill_does(tokens: u32, parameters: u64, shift in 0..64_u32) {
            let Energy { energy_mj, method } = Energy::of_tokens(tokens.into(), Some(parameters >> shift));
            prop_assert_eq!(counted_energy_mj(0, tokens.into(), 0, (energy_mj, method)), energy_mj);
        }

        #[test]
        fn concurrent_runs_together_get_no_more_than_the_machine_used(
            runs_us in prop::collection::vec(MEASURED_CPU_US_MIN..1 << 40, 1..8),
            others_us in 0..1_u64 << 40,
            energy_uj in 1..=u64::MAX,
        ) {
            let machine = MachineUsage { energy_uj, busy_us: runs_us.iter().sum::<u64>() + others_us };
            // Each share is rounded up.
            let shares_mj: u64 = runs_us.iter().map(|cpu_us| energy(*cpu_us, Some(machine)).energy_mj - 1).sum();
            prop_assert!(shares_mj <= energy_uj / 1_000);
        }
    }
}
