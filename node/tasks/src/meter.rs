//! Energy metering for jobs on this machine.

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::AgentClass;
use mesh30k_native::NativeExecution;
use mesh30k_platform::machine::{CpuTimes, cpu_info};
use mesh30k_sandbox::Execution;
use mesh30k_sandbox::energy::{Energy, MachineUsage, POWERCAP_DIR, Processor, Rapl, Usage};
use tokio::time::timeout;

/// Interval at which the counters are read during a run. A busy server's counter wraps around
/// within minutes.
const READ_EVERY: Duration = Duration::from_secs(10);

/// Determines the energy of jobs, from the machine's counters or else from its processor's power.
#[derive(Debug)]
pub(crate) struct EnergyMeter {
    processor: Processor,
}

impl EnergyMeter {
    pub(crate) fn new() -> Self {
        let info = cpu_info()
            .inspect_err(|error| tracing::warn!(%error, "the processor's power is unknown"));
        Self {
            processor: info.map_or(Processor::UNKNOWN, |info| Processor::of(&info)),
        }
    }

    pub(crate) fn of_wasi(&self, execution: &Execution, machine: Option<MachineUsage>) -> Energy {
        // Both the compiler and the program keep one core busy.
        let cpu_us = execution.wall_us.saturating_add(execution.compile_us);
        let usage = Usage {
            cpu_us,
            wall_us: execution.wall_us,
            peak_memory_bytes: execution.peak_memory_bytes,
        };
        Energy::of_run(&usage, machine, &self.processor)
    }

    /// Returns the energy of a native job that had `gpus` GPUs to itself.
    pub(crate) fn of_native(
        &self,
        execution: &NativeExecution,
        gpus: u32,
        machine: Option<MachineUsage>,
    ) -> Energy {
        let NativeExecution {
            cpu_us,
            wall_us,
            peak_memory_bytes,
            gpu_energy_mj,
            ..
        } = *execution;
        let of_gpus = match gpu_energy_mj {
            Some(energy_mj) => Energy {
                energy_mj,
                method: EnergyMethod::Counters,
            },
            None => Energy::of_class(AgentClass::D, wall_us.saturating_mul(gpus.into())),
        };
        Energy::of_run(
            &Usage {
                cpu_us,
                wall_us,
                peak_memory_bytes,
            },
            machine,
            &self.processor,
        )
        .plus(of_gpus)
    }
}

/// Runs `work`, and returns what the machine used meanwhile, if its counters were readable
/// throughout.
pub(crate) async fn with_machine_usage<F: Future>(
    mut work: Pin<Box<F>>,
) -> (F::Output, Option<MachineUsage>) {
    let started = Rapl::start(Path::new(POWERCAP_DIR)).and_then(|rapl| Some((rapl, busy_us()?)));
    let Some((mut rapl, before_us)) = started else {
        return (work.await, None);
    };

    // The counters wrap around, so they are read at intervals while the work runs.
    loop {
        let ended = timeout(READ_EVERY, &mut work).await;
        match (ended, rapl.read_uj()) {
            (Ok(output), energy_uj) => {
                let used_us = busy_us().map(|after_us| after_us.saturating_sub(before_us));
                let machine = energy_uj
                    .zip(used_us)
                    .map(|(energy_uj, busy_us)| MachineUsage { energy_uj, busy_us });
                return (output, machine);
            }
            (Err(_), Some(_)) => {}
            (Err(_), None) => break,
        }
    }
    (work.await, None)
}

/// Returns the machine's busy CPU time since boot.
fn busy_us() -> Option<u64> {
    let times = CpuTimes::read().inspect_err(
        |error| tracing::warn!(rate_limited = true, %error, "a task's CPU share is unknown"),
    );
    times.ok().map(|times| times.busy_us())
}
