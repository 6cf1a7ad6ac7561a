//! Runs output checks: evaluates the rules off the async threads, asks the checking agents, and
//! feeds the breaker.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use mesh30k_agents_core::{Done, Offer, OfferKind, WorkError};
use mesh30k_ledger::types::{AgentId, Hash, TimeMs};
use mesh30k_models_core::checks::{AgentCheck, Check, Checks, NoReply, Output, Verdict};
use mesh30k_runtime::clock::{monotonic_us, wall_ms};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::delegates::check_delegate;
use super::{Attached, Origin};

/// Timeout of a checking agent for one answer, including the wait for a slot.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the threads that compile and evaluate rules.
static THREADS: Semaphore = Semaphore::const_new(4);
/// Limits the memory of the compiled checks of all tokens' requests. A permit is one byte.
static TOKEN_MEMORY: Semaphore = Semaphore::const_new(TOKEN_MEMORY_BYTES as usize);
const TOKEN_MEMORY_BYTES: u32 = 256 << 20;

/// A requester's compiled checks. Those of a token count against a limit on memory until they are
/// dropped.
pub struct RequesterChecks {
    pub checks: Checks,
    _memory: Option<SemaphorePermit<'static>>,
}

impl RequesterChecks {
    /// Compiles the checks. A token waits until their memory is free.
    async fn new(rules: Vec<Check>, caller: Caller) -> Result<Self, Failure> {
        let checks = compile(rules).await?;
        if caller.has_owner_rights() {
            return Ok(Self {
                checks,
                _memory: None,
            });
        }

        let bytes = checks.memory_bytes().min(TOKEN_MEMORY_BYTES as usize) as u32;
        if let Ok(memory) = TOKEN_MEMORY.try_acquire_many(bytes) {
            return Ok(Self {
                checks,
                _memory: Some(memory),
            });
        }

        // The size is known only after compiling. Drop the compiled checks while waiting for
        // memory, and compile them again afterwards.
        let rules = Vec::from(checks);
        let memory = TOKEN_MEMORY
            .acquire_many(bytes)
            .await
            .map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Self {
            checks: compile(rules).await?,
            _memory: Some(memory),
        })
    }
}

/// The owner's checks for one job. They are copied when the job is offered, so they outlive a
/// detached agent.
pub struct JobChecks {
    pub(super) attached: Attached,
    pub(super) agent: AgentId,
    pub(super) key: Hash,
    /// The agents that wait for the job, and the job's own agent. A checking agent cannot call
    /// them.
    pub(super) callers: Vec<AgentId>,
    pub checks: Checks,
}

impl Attached {
    /// Validates a requester's checks.
    ///
    /// # Errors
    /// Explains which check is invalid, or which checking agent is not attached to this node or
    /// refuses the requester.
    pub async fn compile_checks(
        &self,
        rules: Vec<Check>,
        caller: Caller,
    ) -> Result<RequesterChecks, Failure> {
        let compiled = RequesterChecks::new(rules, caller).await?;
        let checks = &compiled.checks;
        if let Some(name) = checks.agents().find(|name| self.present(*name).is_none()) {
            return Err(Failure::invalid(format!(
                "the checking agent {name} is not attached to this node; see `mesh30k agent list`"
            )));
        }
        if !caller.has_owner_rights() {
            for row in self
                .rows()
                .iter()
                .filter(|row| checks.agents().any(|name| name == row.name))
            {
                check_delegate(row, &row.owner)?;
            }
        }
        Ok(compiled)
    }

    /// Checks a complete answer. `callers` are the agents that wait for the verdict. This affects
    /// no breaker.
    pub async fn check(&self, checks: &Checks, output: Output, callers: &[AgentId]) -> Verdict {
        let checks = checks.clone();
        let (mut verdict, questions) = match off_thread(move || checks.evaluate(output)).await {
            Ok(evaluated) => evaluated,
            Err(failure) => {
                return Verdict {
                    blocked: Some(failure.detail),
                    flags: Vec::new(),
                };
            }
        };
        let replies = join_all(questions.iter().map(|question| self.ask(question, callers))).await;
        for (question, replies) in questions.iter().zip(replies) {
            verdict.on_replies(question, replies);
        }
        verdict
    }

    /// Returns a checking agent's reply to each text.
    async fn ask(
        &self,
        question: &AgentCheck,
        callers: &[AgentId],
    ) -> Result<Vec<Vec<u8>>, NoReply> {
        let (agent, kill_switch) = self
            .present(question.agent)
            .zip(self.kill_switch())
            .ok_or(NoReply::Absent)?;

        let deadline = Some(TimeMs(wall_ms()).plus_ms(AGENT_TIMEOUT.as_secs() * 1_000));
        let reply = |text: Vec<u8>| async move {
            // No check applies to this job's answer, so checking agents cannot form a loop.
            let offer = Offer::new(
                OfferKind::Task,
                Hash::derive("mesh30k check key v1", &[&text]),
                text,
            );
            let offer = Offer {
                deadline,
                callers: callers.to_vec(),
                ..offer
            };
            self.offer_when_free(agent, offer, Origin::Check)
                .await?
                .unchecked_outcome()
                .await
                .map(|done| done.output)
        };

        tokio::select! {
            biased;
            _ = kill_switch.stopped(agent) => Err(NoReply::Stopped),
            replies = timeout(AGENT_TIMEOUT, try_join_all(question.texts.iter().cloned().map(reply))) => match replies {
                Ok(Ok(replies)) => Ok(replies),
                Ok(Err(WorkError::Absent)) => Err(NoReply::Absent),
                Ok(Err(_)) => Err(NoReply::Failed),
                Err(_) => Err(NoReply::TimedOut(AGENT_TIMEOUT)),
            },
        }
    }

    fn present(&self, name: AgentName) -> Option<AgentId> {
        self.rows()
            .into_iter()
            .find(|row| row.name == name && row.is_present && row.tools == 0)
            .map(|row| row.agent)
    }
}

impl JobChecks {
    /// Checks the outcome of a job whose output is one text.
    pub(super) async fn check_outcome(
        &self,
        outcome: Result<Done, WorkError>,
    ) -> Result<Done, WorkError> {
        match outcome {
            Ok(done) => self
                .check(Output::of_text(done.output.clone()))
                .await
                .map(|_| done),
            Err(error) => Err(self.check_error(error).await),
        }
    }

    /// Checks the reason of a failure, because the requester gets it, too. A blocked reason is
    /// replaced.
    pub async fn check_error(&self, mut error: WorkError) -> WorkError {
        if let WorkError::Failed { reason, .. } = &mut error
            && let Err(blocked) = self.check(Output::of_error(reason)).await
        {
            *reason = blocked.to_string();
        }
        error
    }

    /// Checks a complete answer, logs the failed checks and updates the agent's breaker. Returns
    /// the flags.
    ///
    /// # Errors
    /// Fails if a check blocks the output.
    pub async fn check(&self, output: Output) -> Result<Vec<String>, WorkError> {
        let is_answer = output.is_success();
        let verdict = self
            .attached
            .check(&self.checks, output, &self.callers)
            .await;
        self.attached.with(self.agent, |it| {
            let key = self.key.short();
            let now_us = monotonic_us();
            if let Some(reason) = &verdict.blocked {
                it.note(&format!("{key} blocked: {reason}"));
            }
            for reason in &verdict.flags {
                it.note(&format!("{key} flagged: {reason}"));
            }

            if is_answer && it.breaker.record(now_us, verdict.is_clean()) {
                let state = it
                    .breaker
                    .describe(now_us)
                    .unwrap_or_else(|| "circuit breaker is closed".to_owned());
                tracing::info!(agent = %self.agent, "{state}");
                it.note(&state);
            }
        });

        if let Some(reason) = verdict.blocked {
            return Err(WorkError::Blocked(reason));
        }
        Ok(verdict
            .flags
            .iter()
            .map(|flag| format!("the owner's {flag}"))
            .collect())
    }
}

async fn compile(rules: Vec<Check>) -> Result<Checks, Failure> {
    let checks = off_thread(move || Checks::try_from(rules)).await?;
    checks.map_err(|error| Failure::invalid(error.to_string()))
}

async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let permit = THREADS.acquire().await;
    let done = spawn_blocking("output-checks", move || {
        let _permit = permit;
        work()
    });
    done.await
        .map_err(|error| Failure::internal(format!("the output checks could not run: {error}")))
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::supervise::spawn;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn token_waits_for_the_memory_of_its_checks_and_the_owner_does_not() {
        let schema = json!({ "allOf": vec![json!({ "pattern": "a" }); 63] });
        let rules: Vec<Check> =
            serde_json::from_value(json!([{ "flag": { "schema": schema } }])).unwrap();
        let token = Caller::Token(Hash::ZERO);
        let request = |caller| RequesterChecks::new(rules.clone(), caller);
        let held = try_join_all([token; 4].map(request)).await.unwrap();
        let waiting = spawn("waiting-request", request(token));
        // A waiting request takes the permits that are left.
        while TOKEN_MEMORY.available_permits() > 0 {
            assert!(!waiting.is_finished());
            tokio::task::yield_now().await;
        }
        request(Caller::Owner).await.unwrap();
        assert!(!waiting.is_finished());
        drop(held);
        waiting.await.unwrap().unwrap();
    }
}
