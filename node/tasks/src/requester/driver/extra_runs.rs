//! Counts the emissions of runs that give no part its result: verification runs, and failed or
//! hedged attempts.

use mesh30k_ledger::features::carbon::{Footprint, estimated_energy_mj};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::monotonic;
use mesh30k_sandbox::energy::UNKNOWN_CORE_MW;
use mesh30k_tasks_core::driver::run_energy::RunEnergy;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::spec::Program;

use crate::requester::shared_task::SharedTask;

impl SharedTask {
    /// Counts a job that this node has run again.
    pub(super) fn count_rerun(&self, fuel: u64) {
        let footprint = self.footprint(self.context.services.me(), estimated_energy_mj(fuel, 0));
        self.task.log(Event::ExtraRun { footprint });
    }

    /// Counts an attempt on `host` whose result is missing or not needed, if its run has started.
    pub(super) fn count_lost_attempt(&self, host: NodeId, energy: RunEnergy) {
        let cores = match &self.task.submission().spec.program {
            Program::Wasm(_) => 1,
            Program::Native(program) => u64::from(program.resources.cpus),
            // Run time says nothing about the work of an attached program.
            Program::Agent(_) => 0,
        };
        if let Some(energy_mj) = energy.energy_mj(cores * UNKNOWN_CORE_MW, monotonic()) {
            self.task.log(Event::ExtraRun {
                footprint: self.footprint(host, energy_mj),
            });
        }
    }

    /// Estimates the emissions of this task's work on `host`.
    fn footprint(&self, host: NodeId, energy_mj: u64) -> Option<Footprint> {
        let services = &self.context.services;
        let reading = services.live_mg_per_kwh().filter(|_| host == services.me());
        services.footprint(energy_mj, (host, reading), &self.task.submission().payer)
    }
}
