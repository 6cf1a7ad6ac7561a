//! Passes a task's call to an attached agent. A call that finds all slots in use waits in the
//! agent's fair queue.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents::{Origin, Pending};
use mesh30k_agents_core::{CallChain, Done, Offer, OfferKind, Usage, WorkError};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Skill, TimeMs};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_sandbox::energy::Energy;
use mesh30k_sandbox::{Grant, Pool};
use mesh30k_tasks_core::host::queue::{Claim, GivingWay, QueueLoad, Ticket};
use mesh30k_tasks_core::order::{AgentCall, RunId};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Capacity;
use mesh30k_types::output::{Exit, archive};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Archive, Executor, Finished, Inputs, RunOptions};
use crate::running::RunningParts;
use crate::services::{blocking, now};

/// Maximum number of calls that wait for one agent.
const WAITING_MAX: usize = 1_024;
/// Interval at which a waiting call checks whether it should give up. It is shorter than the host's
/// long poll, so the requester of a call that may not queue learns from the first answer that the
/// call has not started.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The calls that wait for a slot of an attached agent.
#[derive(Default)]
pub(super) struct WaitingCalls {
    counts: RunningParts,
    /// One pool per agent, in which each of the agent's slots counts as one core. A call reads its
    /// input only after it has a slot.
    pools: Mutex<BTreeMap<AgentId, Arc<Pool>>>,
}

/// Returns the claim to one slot of an agent. The owner's limits on cores do not apply to it.
pub(super) fn call_claim(person: Person, priority: SchedulingPriority) -> Claim {
    let needs = Capacity {
        cpus: 1,
        ..Capacity::default()
    };
    Claim {
        person,
        priority,
        needs,
        gpu_share_bytes: None,
        is_foreign: false,
        giving_way: GivingWay::Never,
    }
}

impl Executor {
    /// Returns the pool of an agent's slots.
    pub(super) fn agent_pool(&self, agent: AgentId) -> Result<Arc<Pool>, Failure> {
        let row = self
            .services
            .attached
            .row(agent)
            .ok_or_else(|| WorkError::Absent.into_failure(agent))?;
        let slots = Capacity {
            cpus: row.slots.into(),
            ..Capacity::default()
        };

        let create = || Pool::new(slots, Capacity::default(), WAITING_MAX);
        let mut pools = self.calls.pools.lock();
        let pool = pools.entry(agent).or_insert_with(create);
        // Another program may have taken the agent's id.
        if pool.capacity(false) != slots {
            *pool = create();
        }
        Ok(Arc::clone(pool))
    }

    /// Waits for a slot of an agent, or takes over the one that is `reserved`. Within one priority,
    /// nodes and their tokens get fair shares.
    ///
    /// # Errors
    /// Fails if the agent is not attached, or too many calls wait.
    pub async fn acquire_slot(
        &self,
        agent: AgentId,
        requester: NodeId,
        token: Option<AgentName>,
        priority: SchedulingPriority,
        reserved: Option<Ticket>,
    ) -> Result<Grant, Failure> {
        let claim = call_claim(self.shareholder(requester, token), priority);
        Ok(self.agent_pool(agent)?.acquire(claim, reserved).await?)
    }

    /// Fails while this node is draining or an agent's program is not connected. An offer or a
    /// grant would then take tasks out of their requester's queue, only to refuse them.
    pub(crate) fn check_takes_calls(&self, agent: AgentId) -> Result<(), Failure> {
        self.check_not_draining()?;
        let is_present = self
            .services
            .attached
            .row(agent)
            .is_some_and(|row| row.is_present);
        if self.services.attached.contexts().is_catching_up(agent) {
            return Err(Failure::absent(format!(
                "agent {agent} is fetching a context that it has missed"
            )));
        }
        if is_present {
            Ok(())
        } else {
            Err(WorkError::Absent.into_failure(agent))
        }
    }

    /// Returns the number of calls that wait for a slot of an agent.
    pub(crate) fn waiting_calls(&self, agent: AgentId) -> u32 {
        self.calls.counts.queue_depth(agent)
    }

    /// Returns the load of an agent's slots, from both tasks and model calls.
    pub(super) fn call_load(&self, agent: AgentId) -> QueueLoad {
        let pool = self.calls.pools.lock().get(&agent).cloned();
        pool.map(|pool| pool.load(false)).unwrap_or_default()
    }

    pub(super) async fn call_agent(
        &self,
        id: RunId,
        call: &AgentCall,
        inputs: &Inputs,
        options: &RunOptions,
    ) -> Result<Finished, Failure> {
        let deadline = options.chain.deadline(now());
        options.chain.check_depth()?;
        if options.origin.is_held && call.skill == Skill::Review {
            return Err(Failure::declined(format!(
                "{} is a person, and cannot start at an instant",
                call.name
            )));
        }

        let key = Hash::derive(
            "mesh30k work key v1",
            &[id.task.as_bytes(), &id.part.to_le_bytes()],
        );
        let CallChain {
            callers,
            at_most_once,
            ..
        } = options.chain.clone();
        let offer = Offer {
            deadline,
            callers,
            at_most_once,
            ..Offer::new(OfferKind::Task, key, Vec::new())
        };

        let (slot, mut pending) = tokio::select! {
            biased;
            pending = self.acquire_slot_and_offer(call, offer, inputs, options) => pending?,
            refusal = self.wait_until_futile(call, options, deadline) => return Err(refusal),
        };

        // A failed run is not paid, so a paying requester must not get its stdout. Only free runs
        // are withdrawable, so that flag identifies them.
        let shares_logs = !self.services.kind().is_work_paid() && options.is_withdrawable;
        let outcome = outcome_with_logs(&mut pending, shares_logs).await;
        let (exit, done, stderr) = outcome.map_err(|error| error.into_failure(call.agent))?;
        drop(pending);
        drop(slot);

        if exit == Exit::Code(0)
            && options
                .gate
                .progress()
                .is_some_and(|progress| progress.borrow().at.is_none())
        {
            let reason = format!(
                "{} ran the job without waiting for its start time; update its client",
                call.name
            );
            return Err(Failure::failed(reason));
        }

        let input_bytes = call.input.size as usize;
        let usage = (call.skill == Skill::Infer)
            .then(|| Usage::plausible(done.usage, input_bytes, done.output.len()));
        let energy = match usage {
            Some(usage) => Energy::of_tokens(
                usage.tokens(),
                self.services.attached.parameters(call.agent),
            ),
            // The machine does no work for the task while a person thinks.
            None if call.skill == Skill::Review => Energy {
                energy_mj: 0,
                method: EnergyMethod::ClassDefault,
            },
            None => Energy::of_class(call.skill.class(), done.wall_us),
        };

        let bytes = archive(exit.clone(), &done.output, stderr.as_bytes());
        Ok(Finished {
            output: Archive::of_bytes(bytes, &self.services.blobs, self.services.me()).await?,
            exit,
            fuel: 0,
            usage,
            wall_us: done.wall_us,
            cpu_us: 0,
            compile_us: 0,
            peak_memory_bytes: 0,
            energy,
        })
    }

    /// Waits for a free slot, and gives the agent `offer` with the call's input.
    async fn acquire_slot_and_offer(
        &self,
        call: &AgentCall,
        mut offer: Offer,
        inputs: &Inputs,
        options: &RunOptions,
    ) -> Result<(Grant, Pending), Failure> {
        let attached = &self.services.attached;
        let _waiting = self.calls.counts.enter(call.agent);
        let reserved = self.reserved_ticket(inputs.requester, options.origin.reservation);
        let slot = self
            .acquire_slot(
                call.agent,
                inputs.requester,
                options.origin.token,
                options.origin.priority,
                reserved,
            )
            .await?;

        let path = inputs.path(&call.input.hash)?;
        offer.input = blocking(move || fs::read(path)).await?;
        let origin = Origin::of(
            self.services
                .node(inputs.requester)
                .map(|node| node.account),
        );

        let mut changes = attached.changes().subscribe();
        loop {
            // Another program may have taken the agent's id during the wait.
            if attached
                .row(call.agent)
                .is_none_or(|row| row.name != call.name)
            {
                return Err(WorkError::Absent.into_failure(call.agent));
            }

            let hold = options.gate.progress().cloned();
            match options
                .gate
                .start_with(|| attached.offer_with_hold(call.agent, offer.clone(), origin, hold))?
            {
                // Events take an agent's slots without going through the pool, so it may still be
                // busy.
                Err(WorkError::Busy) => drop(timeout(CHECK_EVERY, changes.changed()).await),
                offered => {
                    return Ok((
                        slot,
                        offered.map_err(|error| error.into_failure(call.agent))?,
                    ));
                }
            }
        }
    }

    /// Waits until a call should stop waiting for a slot, and returns the reason.
    async fn wait_until_futile(
        &self,
        call: &AgentCall,
        options: &RunOptions,
        deadline: Option<TimeMs>,
    ) -> Failure {
        let is_nested = options.chain.is_nested();
        let may_queue = options.is_withdrawable && !options.chain.must_not_queue;

        loop {
            sleep(CHECK_EVERY).await;
            // Two jobs may each hold the slot that the other needs. A requester waits for a busy
            // agent without limit, but gives up on an unavailable one.
            if is_nested && self.services.attached.is_blocked(call.agent) {
                return Failure::unavailable(format!(
                    "all slots of agent {} wait for other calls, which may be a deadlock; give it \
                     more slots",
                    call.name
                ));
            }
            if !may_queue || deadline.is_some_and(|deadline| deadline <= now()) {
                return WorkError::Busy.into_failure(call.agent);
            }
        }
    }
}

/// Waits for a job to end. With `shares_logs`, a non-zero exit that has stdout is returned as a
/// result, because an error cannot carry stdout.
async fn outcome_with_logs(
    pending: &mut Pending,
    shares_logs: bool,
) -> Result<(Exit, Done, String), WorkError> {
    let started_us = monotonic_us();
    let outcome = pending.outcome().await;
    match (outcome, pending.other_stream().filter(|_| shares_logs)) {
        (Ok(done), stderr) => Ok((Exit::Code(0), done, stderr.unwrap_or_default())),
        (
            Err(WorkError::Failed {
                reason: stderr,
                retry: false,
                exit_code: Some(code),
            }),
            Some(stdout),
        ) => {
            let wall_us = monotonic_us().saturating_sub(started_us);
            Ok((
                Exit::Code(code),
                Done {
                    output: stdout.into_bytes(),
                    usage: None,
                    wall_us,
                },
                stderr,
            ))
        }
        (Err(error), _) => Err(error),
    }
}
