//! Reserves host memory and GPU memory for models, in the queue that native jobs use.
//!
//! Every member can cause a load, so a model counts against the owner's limit for other nodes'
//! jobs.

use std::collections::BTreeMap;

use mesh30k_api::jobs::JobKind;
use mesh30k_sandbox::{Grant, StartGate};
use mesh30k_tasks_core::host::queue::{Claim, GivingWay, GpuNeed, GpuState};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Capacity;
use tokio::task::coop::unconstrained;

use super::{DEFAULT_PRIORITY, Executor, ListedJob, NewJob};

/// What a model holds while it is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModelNeeds {
    /// Its host memory.
    pub memory_bytes: u64,
    pub gpu: GpuNeed,
}

/// The most that a model can ever get on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ModelLimits {
    /// The owner's limit on the host memory of other nodes' work.
    pub memory_bytes: u64,
    /// The largest share of each card, the smallest first. It is 0 for a card whose memory is
    /// unknown.
    pub gpu_bytes: Vec<u64>,
}

/// Whether a loaded model should give up its reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    None,
    /// A job or another model waits for its memory.
    Awaited,
    /// The node is draining, or the owner has stopped the model's entry in the job table.
    Recalled,
}

/// The memory and the GPUs of one model. Dropping it frees them, so stop the model's server first.
pub struct ModelReservation {
    listed: ListedJob,
    grant: Grant,
    variables: BTreeMap<String, String>,
}

impl ModelReservation {
    /// Returns the environment variables that select its GPUs, and hide the others.
    pub fn variables(&self) -> BTreeMap<String, String> {
        self.variables.clone()
    }

    /// Returns whether the model should give way now.
    pub fn pressure(&self) -> Pressure {
        if self.listed.is_recalled() {
            Pressure::Recalled
        } else if self.grant.is_awaited() {
            Pressure::Awaited
        } else {
            Pressure::None
        }
    }
}

impl ModelLimits {
    /// Fails if a model can never fit.
    fn check(&self, needs: ModelNeeds) -> Result<(), Failure> {
        let gpus = needs.gpu.cards();
        if needs.memory_bytes > self.memory_bytes || gpus as usize > self.gpu_bytes.len() {
            return Err(Failure::declined(format!(
                "the model needs {} MiB and {gpus} GPUs, but the host offers {} MiB and {} GPUs; \
                 its owner can raise `resources.memory_mib`, or lower --gpus",
                needs.memory_bytes.div_ceil(1 << 20),
                self.memory_bytes >> 20,
                self.gpu_bytes.len()
            )));
        }

        let share_bytes_max = self.gpu_bytes.last().copied().unwrap_or(0);
        match needs.gpu {
            GpuNeed::Share { bytes } if bytes.max(1) > share_bytes_max => {
                Err(Failure::declined(format!(
                    "the model needs {} MiB on one GPU, but the host offers at most {} MiB; its \
                     owner can set --gpus",
                    bytes.div_ceil(1 << 20),
                    share_bytes_max >> 20
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Executor {
    pub(crate) fn model_limits(&self) -> ModelLimits {
        let pool = self.services.sandbox.pool();
        let mut gpu_bytes: Vec<u64> = pool.gpus().iter().map(GpuState::share_bytes_max).collect();
        gpu_bytes.sort_unstable();
        ModelLimits {
            memory_bytes: pool.capacity(true).memory_bytes,
            gpu_bytes,
        }
    }

    pub(crate) async fn reserve_model(
        &self,
        name: AgentName,
        wanted: ModelNeeds,
    ) -> Result<ModelReservation, Failure> {
        let services = &self.services;
        self.model_limits().check(wanted)?;

        let (gpus, gpu_share_bytes) = match wanted.gpu {
            GpuNeed::None => (0, None),
            GpuNeed::Share { bytes } => (0, Some(bytes)),
            GpuNeed::Whole { count } => (count, None),
        };
        let needs = Capacity {
            cpus: 0,
            memory_bytes: wanted.memory_bytes,
            gpus,
        };

        // The model has its own fair share, so that it does not delay the owner's jobs.
        let person = Person {
            node: services.me(),
            token: Some(name),
        };
        let gate = StartGate::default();
        let mut listed = self.job_table.enter(NewJob {
            has_checkpoints: false,
            access: None,
            person,
            kind: JobKind::Model,
            program: name.to_string(),
            run: None,
            needs,
            gate: gate.clone(),
            may_be_nested: false,
        })?;

        let claim = Claim {
            person,
            priority: DEFAULT_PRIORITY,
            needs,
            gpu_share_bytes,
            is_foreign: true,
            giving_way: GivingWay::Never,
        };
        let granted = async { Ok(services.sandbox.pool().acquire_for_model(claim).await) };
        // Opt out of Tokio's cooperative scheduling, which could make this future yield although
        // the pool has room.
        let grant = unconstrained(listed.unless_interrupted(granted)).await?;
        gate.start()?;

        let variables = services.native.gpus().select(&grant.gpus()).variables();
        Ok(ModelReservation {
            listed,
            grant,
            variables,
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::failure::FailureCode;

    use super::*;

    #[test]
    fn model_is_declined_only_if_it_can_never_fit() {
        let limits = ModelLimits {
            memory_bytes: 4 << 30,
            gpu_bytes: vec![0, 7 << 30],
        };
        let check =
            |memory_bytes: u64, gpu: GpuNeed| limits.check(ModelNeeds { memory_bytes, gpu });
        for gpu in [
            GpuNeed::None,
            GpuNeed::Share { bytes: 7 << 30 },
            GpuNeed::Whole { count: 2 },
        ] {
            assert_eq!(check(4 << 30, gpu), Ok(()));
            assert_eq!(check(5 << 30, gpu).unwrap_err().code, FailureCode::Declined);
        }
        for (gpu, reason) in [
            (
                GpuNeed::Whole { count: 3 },
                "needs 1 MiB and 3 GPUs, but the host offers 4096 MiB and 2 GPUs",
            ),
            (
                GpuNeed::Share { bytes: 8 << 30 },
                "needs 8192 MiB on one GPU, but the host offers at most 7168 MiB",
            ),
        ] {
            let refusal = check(1, gpu).unwrap_err();
            assert!(
                refusal.code == FailureCode::Declined && refusal.detail.contains(reason),
                "{refusal}"
            );
        }
    }
}
