//! Orders a run, and follows it until its host delivers. Every run takes this path.

use std::fs;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::work::STDERR_BYTES_MAX;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, NodeId, Skill, Uftns};
use mesh30k_sandbox::archive_bytes_max;
use mesh30k_tasks_core::attached::{OUTPUT_BYTES_MAX, Usage};
use mesh30k_tasks_core::driver::AttemptError;
use mesh30k_tasks_core::funds::Need;
use mesh30k_tasks_core::group::PartStart;
use mesh30k_tasks_core::order::{INLINE_BYTES_MAX, Work};
use mesh30k_tasks_core::record::{Event, TaskRecord};
use mesh30k_tasks_core::run::{CallError, Funds, KEEP_MS, Outcome, Plan, Started};
use mesh30k_types::failure::Failure;

use super::attempt::Attempt;
use super::funding::HeldSlot;
use super::links::{RunHandle, RunView};
use crate::attached::check_delegate;
use crate::executor::{Inputs, Origin};
use crate::services::{blocking, now};
use crate::wire::{Delivery, INLINE_INPUTS_MAX, RunOrder};

/// A host may fetch the inputs for as long as it keeps a run for a silent requester.
const TICKET_VALID: Duration = Duration::from_millis(KEEP_MS);

/// A run that was ordered.
pub(super) struct Ordered {
    pub(super) run: RunHandle,
    /// The slot that pays for the run, and what it was chosen for. `None` for a free run.
    pub(super) paid: Option<(HeldSlot, Need)>,
}

impl Attempt {
    /// Orders the run, or finds it again after a restart.
    pub(super) async fn order(&self, inputs: &Inputs) -> Result<Ordered, AttemptError> {
        let context = &self.funding.context;
        let task = &self.funding.task;
        let options = &task.submission().spec.options;
        self.sync_placement().await?;
        let is_local = self.spec.target.candidate.is_local;
        let reservation = self.grant.as_ref().map(|grant| grant.id);
        let origin = if is_local {
            self.admit_here()?
        } else {
            Origin::OWN
        };
        let origin = Origin {
            reservation,
            is_held: options.together,
            ..origin
        };
        let inline = if is_local {
            Vec::new()
        } else {
            self.small_inputs(inputs).await?
        };
        let paid = if self.spec.is_free {
            None
        } else {
            Some(self.fund(self.first_need(), false).await?)
        };
        task.mark_sent(self.spec.id.part)
            .await
            .map_err(AttemptError::Fatal)?;

        let slot = paid.as_ref().map(|(slot, _)| slot);
        let mut plan = self.plan(slot);
        plan.order_bytes += inline.iter().map(Vec::len).sum::<usize>();
        let needed = self.spec.work.with_checkpoint_as_input(self.spec.resume);
        let order = RunOrder {
            resume: self.spec.resume,
            work: self.spec.work.clone(),
            agent: self.spec.target.agent,
            payment: slot.map(|slot| self.promise(slot)),
            ticket: (!is_local).then(|| context.ticket(self.host(), &needed, TICKET_VALID)),
            inputs: inline,
            chain: task.chain(),
            purpose: options.purpose.unwrap_or_default(),
            token: task.submission().token_name,
            reservation,
            is_held: options.together,
        };
        let age_ms = self
            .spec
            .followed_since(&task.submission())
            .map(|at| now().since_ms(at));
        Ok(Ordered {
            run: context.order((self.host(), self.spec.id), (order, origin), plan, age_ms),
            paid,
        })
    }

    /// Follows a run until its host delivers. Passes on the driver's requests, a gang's start time,
    /// and new funds.
    pub(super) async fn follow(
        &self,
        ordered: &mut Ordered,
    ) -> Result<Arc<Delivery>, AttemptError> {
        let task = &self.funding.task;
        let mut needs_start_time = task.submission().spec.options.together;
        let mut is_stopping = false;
        loop {
            let view = ordered.run.view();
            self.observe(&view);
            match view.outcome {
                Some(Outcome::Finished(delivery)) => {
                    self.check(ordered.paid.as_ref().map(|(slot, _)| slot), &delivery)?;
                    return Ok(delivery);
                }
                Some(Outcome::NeedsFunds(least)) => {
                    let free = || Failure::declined("the host asks to be paid for a free run");
                    let (slot, _) = ordered.paid.as_ref().ok_or_else(free)?;
                    self.renew_funds(ordered, self.raised_need(slot.limit, least)?)
                        .await?;
                    continue;
                }
                Some(Outcome::Withdrawn) => return Err(AttemptError::Withdrawn),
                Some(Outcome::Failed(CallError::Unreachable(_))) if is_stopping => {
                    return Err(ordered.run.detach());
                }
                Some(Outcome::Failed(error)) => return Err(self.believe(error).into()),
                None => {}
            }
            let need = ordered.paid.as_ref().map(|(_, need)| *need);
            tokio::select! {
                biased;
                () = ordered.run.changed() => {}
                () = self.state.stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    ordered.run.stop();
                }
                () = self.state.withdrawal.notified(), if !is_stopping => ordered.run.withdraw(),
                at = task.wait_for(TaskRecord::start_at), if needs_start_time => {
                    needs_start_time = false;
                    let synced = task.sync().await;
                    synced.map_err(|error| Failure::internal(format!("cannot store the start time: {error}")))?;
                    ordered.run.start_at(at);
                }
                // The escrow may expire during a freeze, so the run gets a new order afterwards.
                need = Box::pin(self.frozen_with(need)) => self.renew_funds(ordered, need).await?,
            }
        }
    }

    /// Asks the host for a free result again.
    pub(super) async fn follow_again(
        &self,
        ordered: &mut Ordered,
    ) -> Result<Arc<Delivery>, AttemptError> {
        ordered.run.renew(self.plan(None), None);
        self.follow(ordered).await
    }

    fn plan(&self, slot: Option<&HeldSlot>) -> Plan {
        let funds = slot.map(|held| Funds {
            slot: held.slot,
            limit: held.limit,
        });
        let kind = self.funding.context.services.kind();
        let target = (&self.spec.target.candidate, self.spec.target.agent);
        Plan::new(
            &self.funding.task.submission(),
            &self.spec.work,
            target,
            funds,
            kind,
            self.spec.is_last_host,
        )
    }

    async fn sync_placement(&self) -> Result<(), Failure> {
        let task = &self.funding.task;
        if !self.spec.needs_synced_placement(&task.submission()) {
            return Ok(());
        }
        let synced = task.sync().await;
        synced.map_err(|error| {
            Failure::unavailable(format!(
                "not ordered, because the requester's disk fails: {error}"
            ))
        })
    }

    /// Applies the owner's limits to a run on this node, and returns whom it runs for.
    fn admit_here(&self) -> Result<Origin, Failure> {
        let context = &self.funding.context;
        let submission = &self.funding.task.submission();
        // The agent may have been attached again with another allowlist since the survey.
        if !submission.submitter.has_owner_rights()
            && let Some(row) = self
                .spec
                .target
                .agent
                .and_then(|agent| context.services.attached.row(agent))
        {
            check_delegate(&row, &row.owner)
                .map_err(|refusal| Failure::declined(refusal.detail))?;
        }
        context.executor.admit_local(submission, &self.spec.work)
    }

    /// Reads as many of the part's own inputs as fit into its order.
    async fn small_inputs(&self, inputs: &Inputs) -> Result<Vec<Vec<u8>>, Failure> {
        let shared_trees = self.funding.task.submission().spec.program.trees().count();
        let mut small = Vec::new();
        let mut bytes_left = INLINE_BYTES_MAX;
        for lease in inputs
            .of_part(self.spec.work.stdin(), shared_trees)
            .take(INLINE_INPUTS_MAX)
        {
            if let Some(left) = bytes_left.checked_sub(lease.blob().size) {
                bytes_left = left;
                small.push(lease.clone());
            }
        }
        if bytes_left == INLINE_BYTES_MAX {
            // All are empty, so no file needs to be read.
            return Ok(vec![Vec::new(); small.len()]);
        }
        blocking(move || {
            small
                .iter()
                .map(|lease| Ok(fs::read(lease.path())?))
                .collect()
        })
        .await
    }

    /// Returns a slot for the next order, once no freeze suspends the run.
    async fn fund(&self, need: Need, is_accepted: bool) -> Result<(HeldSlot, Need), AttemptError> {
        if self.can_be_suspended() {
            self.funding
                .context
                .executor
                .kill_switch
                .thawed(self.agent())
                .await;
        }
        Ok((self.acquire(need, is_accepted).await?, need))
    }

    /// Gives the run's slot back, and orders the run from one that meets `need`.
    async fn renew_funds(&self, ordered: &mut Ordered, need: Need) -> Result<(), AttemptError> {
        ordered.paid = None;
        let (slot, _) = ordered.paid.insert(self.fund(need, true).await?);
        ordered
            .run
            .renew(self.plan(Some(slot)), Some(self.promise(slot)));
        Ok(())
    }

    /// Returns `need` once a freeze suspends a paid run. For a free run, it never returns.
    async fn frozen_with(&self, need: Option<Need>) -> Need {
        let Some(need) = need.filter(|_| self.can_be_suspended()) else {
            return pending().await;
        };
        self.funding
            .context
            .executor
            .kill_switch
            .frozen(self.agent())
            .await;
        need
    }

    const fn can_be_suspended(&self) -> bool {
        !matches!(self.spec.work, Work::Call(_))
    }

    /// Tells the driver and the task's record what the host has reported.
    fn observe(&self, view: &RunView) {
        let task = &self.funding.task;
        self.state.set_phase(view.phase);
        self.state.set_running_ms(view.running_ms);
        self.state
            .checkpoint_version
            .send_replace(view.checkpoint_version);
        if view.phase.has_started() {
            self.note_start();
        }
        if let Some(Started {
            error_us,
            clock_bound_us,
        }) = view.start
            && task.record().start_at().is_some()
            && task.record().start_of(self.spec.id.part).is_none()
        {
            task.log(Event::PartStarted {
                part: self.spec.id.part,
                start: PartStart {
                    error_us,
                    clock_bound_us,
                },
            });
        }
    }

    /// Limits a failure to what another node may claim.
    fn believe(&self, error: CallError) -> CallError {
        match error {
            CallError::Refused(failure) if !self.spec.target.candidate.is_local => failure
                .claimed_by_peer(
                    self.funding
                        .context
                        .executor
                        .kill_switch
                        .is_frozen(self.agent()),
                )
                .into(),
            error => error,
        }
    }

    /// Checks everything about another node's delivery that does not need the job to run again.
    fn check(&self, held: Option<&HeldSlot>, delivery: &Delivery) -> Result<(), Failure> {
        if self.spec.target.candidate.is_local {
            return Ok(());
        }
        let services = &self.funding.context.services;
        let TaskReport {
            task,
            part,
            module,
            input,
            fuel,
            tokens,
            price,
            host,
            agent,
            seal,
            ..
        } = delivery.report;
        let size = delivery.output.size();
        let ordered = match held {
            Some(HeldSlot { slot, .. }) => {
                let escrow = services
                    .ledger
                    .reader()
                    .read(|state| query::escrow(state, &slot.escrow))?;
                escrow.map(|escrow| (escrow.task, slot.index))
            }
            None => Some((self.spec.id.task, self.spec.id.part)),
        };
        let (is_plausible, size_max) = match &self.spec.work {
            Work::Job(job) => (
                fuel <= job.limits.fuel && delivery.usage.is_none(),
                archive_bytes_max(&job.limits),
            ),
            // The blob store bounds a native output.
            Work::Native(_) => (fuel == 0 && delivery.usage.is_none(), u64::MAX),
            Work::Call(call) => {
                let most = self.usage_max(size);
                // Fuel and tokens determine the carbon charge, and only a language model is billed
                // for either.
                let is_billable = |usage: Usage| {
                    call.skill == Skill::Infer
                        && usage.prompt_tokens <= most.prompt_tokens
                        && usage.completion_tokens <= most.completion_tokens
                };
                let is_plausible = fuel == 0
                    && delivery
                        .usage
                        .map_or(call.skill != Skill::Infer, is_billable);
                (
                    is_plausible,
                    (OUTPUT_BYTES_MAX + STDERR_BYTES_MAX) as u64 + 1_024,
                )
            }
        };
        let price_max = held.map_or(Uftns::ZERO, |held| {
            held.limit
                .min(self.spec.work.price(self.rate(), fuel, delivery.usage))
        });
        let needs_signatures = held.is_some() || matches!(self.spec.work, Work::Job(_));
        let checks = [
            ("task", ordered == Some((task, part))),
            (
                "job",
                (module, input) == (self.spec.work.module(), self.spec.id.work),
            ),
            ("signer", (host, agent) == (self.host(), self.agent())),
            ("use of resources", is_plausible),
            (
                "token count",
                tokens == delivery.usage.map_or(0, Usage::tokens),
            ),
            (
                "seal",
                seal.map(|seal| seal.ciphertext) == held.map(|_| delivery.output.hash()),
            ),
            ("output size", size <= size_max),
            ("price", price <= price_max),
            (
                "signature",
                delivery
                    .receipt()
                    .map_or(!needs_signatures, |receipt| services.is_signed(&receipt)),
            ),
        ];
        match checks.into_iter().find(|(_, holds)| !holds) {
            Some((field, _)) => Err(Failure::failed(format!("the receipt has a wrong {field}"))),
            None => Ok(()),
        }
    }

    pub(super) const fn host(&self) -> NodeId {
        self.spec.target.candidate.id.host
    }

    pub(super) const fn rate(&self) -> Uftns {
        self.spec.target.candidate.rate
    }

    pub(super) fn agent(&self) -> AgentId {
        self.spec.target.agent.unwrap_or(AgentId(0))
    }
}
