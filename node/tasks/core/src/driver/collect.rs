//! The second half of an attempt: checking a delivery, verifying it, paying first if its host
//! insists, and storing its output.

use std::sync::Arc;

use mesh30k_agents_core::Usage;
use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::carbon::counted_energy_mj;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt, TaskReport};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::types::{AgentId, NodeId, Skill, SpanMs, TimeMs, Uftns};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::attempt::{Attempt, RunIntent, State};
use super::budget::{cost_max, usage_max};
use super::run_energy::{RunBounds, RunEnergy};
use super::{AttemptError, AttemptId, AttemptSpec, Driver, Effects, FetchError, Stored};
use crate::order::{RunId, Work};
use crate::record::{Charge, Event, TabId};
use crate::run::{CallError, Delivery};
use crate::status::{PartResult, PartRun, Stage};

/// Delay before an output that could not be stored is fetched again.
pub(super) const STORE_RETRY: Backoff = Backoff::from_millis(500, 30_000);
/// A withheld result waits this long for the payment of its host's tab to restore the credit.
const CREDIT_WAIT_MS: u64 = 10_000;
/// Interval at which a host is reminded of a prepayment.
const REMIND_EVERY_MS: u64 = 2_000;
/// Time that a host has to deliver a prepaid job. It is short, because this node can run the job
/// itself.
const PREPAID_JOB_WAIT_MS: u64 = 10_000;
/// Time that a host has to deliver a prepaid call.
const PREPAID_CALL_WAIT_MS: u64 = 120_000;

/// Whether this node reruns a job to verify its result.
pub(super) enum Verification<O> {
    Undecided,
    Skipped,
    /// This node has got the same output and fuel.
    Passed(Stored<O>),
}

/// What a successful attempt has produced. Its host still has the run.
pub(super) struct Obtained<O> {
    pub(super) host: NodeId,
    pub(super) run: RunId,
    pub(super) result: Box<PartResult>,
    pub(super) output: O,
    /// `None` if the result is free.
    pub(super) charge: Option<Box<Charge>>,
}

impl<E: Effects> Driver<'_, E> {
    /// Returns why the output of a finished run could not be stored yet.
    pub fn obstacle_to_collection(&self) -> Option<&Failure> {
        let mut attempts = self.attempts.values();
        attempts.find_map(|attempt| attempt.obstacle.as_ref().map(|(obstacle, _)| obstacle))
    }

    /// Checks the report of a run that has ended, and starts to collect its output.
    pub(super) fn on_delivery(&mut self, id: AttemptId, delivery: Arc<Delivery<E::Source>>) {
        let Some(attempt) = self.attempts.get(&id) else {
            return;
        };
        if let Err(failure) = self.check(attempt, &delivery) {
            return self.on_undelivered(id, failure.into());
        }
        // Only a command that cannot be started ends before a gang's start time.
        let is_success = delivery.report.exit_code == 0 || !attempt.spec.is_free;
        if is_success && self.is_gathering() {
            let early = Failure::failed("the host delivered a result before it had a start time");
            return self.end_attempt(id, Err(early.into()));
        }

        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.delivery = Some(delivery);
        }
        if !self.copy_last_checkpoint(id) {
            self.collect(id);
        }
    }

    /// Takes the next step towards the output of a run that has ended.
    pub(super) fn collect(&mut self, id: AttemptId) {
        if let Err(failure) = self.start_verification(id) {
            return self.end_attempt(id, Err(failure.into()));
        }
        let now = self.effects.now();
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        let (Some(inputs), Some(delivery)) = (&attempt.inputs, &attempt.delivery) else {
            return;
        };

        match (attempt.state, &delivery.output, &attempt.verification) {
            (State::Verifying, ..) | (State::Withheld { .. } | State::Prepaid { .. }, None, _) => {}
            // Even a verified result is paid first, or its host would count its time as unpaid.
            (_, None, _) => attempt.state = State::Withheld { since: now },
            (_, Some(_), Verification::Passed(_)) => self.conclude_verified(id),
            (_, Some(source), _) => {
                attempt.state = State::Fetching;
                self.effects.fetch(&attempt.spec, inputs, source);
            }
        }
    }

    /// Continues after this node has run the job itself. An error means that it could not, or
    /// that the receipt is false.
    pub(super) fn on_verified(
        &mut self,
        id: AttemptId,
        own: Result<Stored<E::Output>, AttemptError>,
    ) {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        match own {
            Ok(own) => attempt.verification = Verification::Passed(own),
            Err(error) => return self.end_attempt(id, Err(error)),
        }

        let is_withheld = attempt
            .delivery
            .as_ref()
            .is_some_and(|it| it.output.is_none());
        if attempt.state == State::Verifying && is_withheld && self.is_open(id.0) {
            self.set_state(id, State::Following);
            self.follow(id);
        } else {
            self.conclude_verified(id);
        }
    }

    /// Accepts a downloaded output if it matches the receipt.
    pub(super) fn on_fetched(
        &mut self,
        id: AttemptId,
        fetched: Result<Stored<E::Output>, FetchError>,
    ) {
        let stored = match fetched {
            Ok(stored) => stored,
            Err(FetchError::Obstacle(obstacle)) => return self.on_obstacle(id, obstacle),
            Err(FetchError::Invalid(failure)) => return self.on_undelivered(id, failure.into()),
        };
        let Some(delivery) = self.delivery_of(id) else {
            return;
        };

        let report = &delivery.report;
        if stored.blob.hash != report.output
            && let Some(receipt) = delivery.receipt()
        {
            self.effects.report_forgery(&receipt, stored.blob.hash);
        }
        let actual = (
            stored.blob.hash,
            stored.blob.size,
            i32::from(stored.exit.code()),
        );
        if actual != (report.output, delivery.output_bytes, report.exit_code) {
            let forged = Failure::declined("the output does not match the receipt");
            return self.on_undelivered(id, forged.into());
        }
        self.conclude(id, stored, false);
    }

    /// Handles a failed download. A patient attempt keeps trying, so that a full disk or a sleeping
    /// host loses no result.
    pub(super) fn on_obstacle(&mut self, id: AttemptId, obstacle: Failure) {
        let now = self.effects.now();
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        let retries = attempt.obstacle.as_ref().map_or(0, |(_, count)| *count);
        attempt.obstacle = Some((obstacle.clone(), retries.saturating_add(1)));

        if !(attempt.spec.is_free && self.submission.is_patient(self.kind)) {
            let is_prepaid = self.is_charged(id);
            let error = if is_prepaid {
                CallError::Unreachable(obstacle.to_string())
            } else {
                obstacle.into()
            };
            self.on_undelivered(id, error);
        } else if attempt.intent == RunIntent::Stop {
            self.leave_uncollected(id);
        } else {
            attempt.state = State::BackingOff(now.plus_ms(STORE_RETRY.delay_ms(retries)));
        }
    }

    /// Ends an attempt whose output this node cannot store before the task ends.
    pub(super) fn leave_uncollected(&mut self, id: AttemptId) {
        let obstacle = self.attempts.get_mut(&id).and_then(|it| it.obstacle.take());
        // A retry follows only the runs on other nodes.
        let error = match obstacle {
            Some((obstacle, _)) if id.1.host == self.submission.requester => obstacle.into(),
            _ => AttemptError::Detached,
        };
        self.end_attempt(id, Err(error));
    }

    /// Handles a host that will not deliver an attempt's output. If the attempt is a prepaid WASI
    /// job, this node computes the result itself.
    pub(super) fn on_undelivered(&mut self, id: AttemptId, error: CallError) {
        let is_prepaid = self.is_charged(id);
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return;
        };
        if let Verification::Passed(_) = attempt.verification {
            return self.conclude_verified(id);
        }

        let receipt = attempt.delivery.as_ref().and_then(|it| it.receipt());
        if let (true, Work::Job(_), Some(inputs), Some(receipt)) =
            (is_prepaid, &attempt.spec.work, &attempt.inputs, receipt)
        {
            let detail = format!("running the job on this node: {error}");
            self.effects.note(id.0, Stage::Retried, detail);
            attempt.state = State::Recomputing;
            return self.effects.verify(&attempt.spec, inputs, &receipt);
        }

        if is_prepaid && matches!(error, CallError::Refused(_)) {
            let warning = format!(
                "node {} was paid for part {}, but did not deliver it",
                id.1.host, id.0
            );
            let event = self.effects.record().warning(&warning);
            if let Some(event) = event {
                self.effects.log(event);
            }
        }
        self.end_attempt(id, Err(error.into()));
    }

    /// Ends an attempt whose host has stopped the run, and has delivered its checkpoint.
    pub(super) fn on_stopped_by_host(&mut self, id: AttemptId, failure: Failure) {
        // A host that has crashed has no measurement.
        if let Some(delivery) = self.delivery_of(id).filter(|it| it.cpu_us > 0) {
            let energy_mj = self.bounded(&delivery.report).energy_mj;
            self.set_energy(id, energy_mj);
        }
        self.end_attempt(id, Err(failure.into()));
    }

    /// Gives a part the result of an attached program that has failed. It is not paid.
    pub(super) fn on_program_failed(&mut self, id: AttemptId, code: u8, stderr: &str) {
        let Some(attempt) = self.attempts.get(&id) else {
            return;
        };
        let run = attempt.spec.id;
        let outcome = self
            .effects
            .store_failure(&attempt.spec, code, stderr)
            .map(|stored| Obtained {
                host: id.1.host,
                run,
                result: Box::new(PartResult {
                    output: stored.blob,
                    exit: stored.exit,
                    run: Some(unmeasured_run(id)),
                }),
                output: stored.output,
                charge: None,
            });
        self.end_attempt(id, outcome.map_err(AttemptError::from));
    }

    /// Prepays a result that has been withheld since `since`, unless another payment is about to
    /// restore the credit with its host.
    pub(super) fn prepay(&mut self, id: AttemptId, since: TimeMs) {
        let now = self.effects.now();
        let Some(tab) = self.prepaid_tab(id) else {
            return;
        };

        // The payment has begun. It has succeeded once its tab is gone.
        if self.is_charged(id) {
            if let Some(failure) = self.payments.failure_of(&tab) {
                self.end_attempt(id, Err(AttemptError::Funding(failure.clone())));
            } else if !self.effects.record().tabs().contains_key(&tab) {
                let remind_at = now;
                self.set_state(
                    id,
                    State::Prepaid {
                        paid: now,
                        remind_at,
                    },
                );
            }
            return;
        }

        let awaits_credit = self.expects_credit(id.1.host) && now.since_ms(since) < CREDIT_WAIT_MS;
        if awaits_credit || !self.is_open(id.0) {
            return;
        }
        // Two hosts must not be paid for one part. A verification may still give it a result.
        if !self.abort_other_attempts(id.0, Some(id.1)) {
            return;
        }
        if let Some(charge) = self.charge(id, None) {
            self.effects.log(Event::Charged(Box::new(Charge {
                is_prepaid: true,
                ..charge
            })));
            self.convert_reservation(id);
        }
    }

    /// Reminds a host of its prepayment, until it has had enough time to deliver.
    pub(super) fn await_prepaid(&mut self, id: AttemptId, paid: TimeMs, remind_at: TimeMs) {
        let now = self.effects.now();
        let wait_ms = match self.attempts.get(&id).map(|attempt| &attempt.spec.work) {
            Some(Work::Job(_)) => PREPAID_JOB_WAIT_MS,
            _ => PREPAID_CALL_WAIT_MS,
        };
        if now.since_ms(paid) > wait_ms {
            let withheld = format!(
                "it was paid, but has not delivered within {}",
                SpanMs(wait_ms)
            );
            return self.on_undelivered(id, Failure::declined(withheld).into());
        }
        if now < remind_at {
            return;
        }

        let release = self
            .prepaid_tab(id)
            .and_then(|tab| self.effects.record().prepayment(&tab));
        if let Some(release) = release {
            self.effects.show_payment(id.1.host, release);
        }
        let remind_at = now.plus_ms(REMIND_EVERY_MS);
        self.set_state(id, State::Prepaid { paid, remind_at });
    }

    /// Returns whether the task owes or has paid the price of an attempt's run.
    pub(super) fn is_charged(&self, id: AttemptId) -> bool {
        self.attempts.get(&id).is_some_and(|attempt| {
            let record = self.effects.record();
            record.charged_price(id.1.host, attempt.spec.id).is_some()
        })
    }

    /// Notes the end of a run once, and starts its verification if it is sampled.
    fn start_verification(&mut self, id: AttemptId) -> Result<(), Failure> {
        let attempt = self.attempts.get(&id);
        let Some(attempt) = attempt.filter(|it| matches!(it.verification, Verification::Undecided))
        else {
            return Ok(());
        };
        let Some(delivery) = attempt.delivery.clone() else {
            return Ok(());
        };

        let (report, energy_mj) = self.measure(&attempt.spec, &delivery);
        let is_job = matches!(attempt.spec.work, Work::Job(_));
        self.on_started(id);
        self.set_energy(id, energy_mj);
        self.note_run(id, &delivery, &report);

        // Only a WASI job is deterministic, so only that can be verified.
        let receipt = delivery.receipt().filter(|_| is_job);
        let is_sampled = receipt.is_some() && self.effects.is_sampled(&delivery.report)?;
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return Ok(());
        };
        attempt.verification = Verification::Skipped;
        if let (true, Some(inputs), Some(receipt)) = (is_sampled, &attempt.inputs, receipt) {
            attempt.state = State::Verifying;
            self.effects.verify(&attempt.spec, inputs, &receipt);
        }
        Ok(())
    }

    fn conclude_verified(&mut self, id: AttemptId) {
        if let Some(attempt) = self.attempts.get_mut(&id)
            && let Verification::Passed(own) =
                std::mem::replace(&mut attempt.verification, Verification::Skipped)
        {
            self.conclude(id, own, true);
        }
    }

    /// Ends an attempt with its stored output.
    fn conclude(&mut self, id: AttemptId, stored: Stored<E::Output>, is_verified: bool) {
        let Some((attempt, delivery)) = self.attempts.get(&id).zip(self.delivery_of(id)) else {
            return;
        };
        // This run was told to stop before a restart. The task no longer wants that, so the part
        // must run again.
        if stored.exit == Exit::Stopped && attempt.intent != RunIntent::Stop {
            let stopped = Failure::unavailable("the run was stopped before it had finished");
            return self.end_attempt(id, Err(stopped.into()));
        }

        let spec = &attempt.spec;
        let (report, energy_mj) = self.measure(spec, &delivery);
        let mut run = PartRun {
            fuel: report.fuel,
            wall_us: report.wall_us,
            cpu_us: if spec.is_free { delivery.cpu_us } else { 0 },
            peak_memory_bytes: report.peak_memory_bytes,
            reported_energy_mj: report.energy_mj,
            energy_method: report.energy_method,
            footprint: self.effects.footprint(&report, energy_mj),
            usage: delivery.usage,
            is_verified,
            ..unmeasured_run(id)
        };
        if !spec.target.candidate.is_local {
            run.agent = Some(report.agent);
        }

        let charge = self.charge(id, Some(&run));
        if let Some(charge) = &charge {
            run.cost_uftns = charge.expected.total;
            run.payment = self
                .prepaid_tab(id)
                .and_then(|tab| self.effects.record().prepayment(&tab));
        }

        let obtained = Obtained {
            host: id.1.host,
            run: spec.id,
            result: Box::new(PartResult {
                output: stored.blob,
                exit: stored.exit,
                run: Some(run),
            }),
            output: stored.output,
            charge: charge.map(Box::new),
        };
        self.end_attempt(id, Ok(obtained));
    }

    /// Returns what the task owes for a paid attempt. `run` supplies the footprint, and is `None`
    /// for a prepayment.
    fn charge(&self, id: AttemptId, run: Option<&PartRun>) -> Option<Charge> {
        let attempt = self.attempts.get(&id)?;
        let terms = attempt.reservation?.terms;
        let receipt: TaskReceipt = attempt.delivery.as_ref()?.receipt()?;

        let price = receipt.report.price;
        let without_charges = Price {
            base: price,
            total: price,
            ..Price::default()
        };
        let footprint = run.and_then(|run| run.footprint);

        Some(Charge {
            part: id.0,
            attempt: attempt.spec.id.attempt,
            receipt,
            expected: self
                .effects
                .expected_price(&receipt.report)
                .unwrap_or(without_charges),
            cost_max: cost_max(&terms, price),
            saving_ug: footprint.map_or(0, |it| it.baseline_ug.saturating_sub(it.carbon_ug)),
            is_prepaid: false,
        })
    }

    fn prepaid_tab(&self, id: AttemptId) -> Option<TabId> {
        let spec = &self.attempts.get(&id)?.spec;
        Some(TabId {
            host: id.1.host,
            agent: spec.target.agent?,
            prepaid: Some((id.0, spec.id.attempt)),
        })
    }

    fn delivery_of(&self, id: AttemptId) -> Option<Arc<Delivery<E::Source>>> {
        self.attempts.get(&id)?.delivery.clone()
    }

    fn set_energy(&mut self, id: AttemptId, energy_mj: u64) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.seen.energy = RunEnergy::Finished { energy_mj };
        }
    }

    /// Returns a run's report with implausible figures capped, and its energy in millijoules.
    fn measure(&self, spec: &AttemptSpec, delivery: &Delivery<E::Source>) -> (TaskReport, u64) {
        // The ledger bounds the figures of a paid run, and does not know its CPU time.
        let (report, cpu_us) = if spec.is_free {
            (self.bounded(&delivery.report), delivery.cpu_us)
        } else {
            (delivery.report, 0)
        };
        let reported = (report.energy_mj, report.energy_method);
        let energy_mj = counted_energy_mj(report.fuel, report.tokens, cpu_us, reported);
        (report, energy_mj)
    }

    /// Returns a host's report with no more run time and energy than the age of this task allows.
    fn bounded(&self, report: &TaskReport) -> TaskReport {
        let most = RunBounds::at_age(self.effects.system_time().since_ms(self.submission.at));
        TaskReport {
            wall_us: report.wall_us.min(most.wall_us),
            energy_mj: report.energy_mj.min(most.energy_mj),
            ..*report
        }
    }

    /// Checks everything about another node's delivery that needs neither its output nor a rerun.
    fn check(&self, attempt: &Attempt<E>, delivery: &Delivery<E::Source>) -> Result<(), Failure> {
        let spec = &attempt.spec;
        let report = &delivery.report;
        if spec.target.candidate.is_local {
            return Ok(());
        }

        // A paid receipt is for the only part of an escrow.
        let part = if spec.is_free { spec.id.part } else { 0 };
        let agent = spec.target.agent.unwrap_or(AgentId(0));
        let price = spec
            .work
            .price(spec.target.candidate.rate, report.fuel, delivery.usage);
        let price_max = attempt
            .reservation
            .map_or(Uftns::ZERO, |it| it.limit.min(price));
        let is_signed = match delivery.receipt() {
            Some(receipt) => self.effects.is_signed(&receipt),
            None => spec.is_free && !matches!(spec.work, Work::Job(_)),
        };
        // A repeated delivery must have the same report, because the first may have been verified
        // or paid.
        let previous = attempt.delivery.as_ref().filter(|_| !spec.is_free);

        let checks = [
            (
                "task",
                (report.task, report.part, report.runs) == (spec.id.task, part, 1),
            ),
            (
                "job",
                (report.module, report.input) == (spec.work.module(), spec.id.work),
            ),
            (
                "signer",
                (report.host, report.agent) == (spec.host(), agent),
            ),
            ("use of resources", is_plausible(&spec.work, delivery)),
            (
                "token count",
                report.tokens == delivery.usage.map_or(0, Usage::tokens),
            ),
            (
                "grid intensity",
                report.intensity_mg_per_kwh <= Some(MAX_INTENSITY_MG_PER_KWH) || spec.is_free,
            ),
            ("price", report.price <= price_max),
            ("signature", is_signed),
            ("output", delivery.output.is_some() || !spec.is_free),
            (
                "report",
                previous.is_none_or(|previous| previous.report == *report),
            ),
        ];
        match checks.into_iter().find(|(_, holds)| !holds) {
            Some((field, _)) => Err(Failure::failed(format!("the receipt has a wrong {field}"))),
            None => Ok(()),
        }
    }

    fn note_run(
        &mut self,
        (part, on): AttemptId,
        delivery: &Delivery<E::Source>,
        report: &TaskReport,
    ) {
        let host = on.host;
        let span = |us: u64| SpanMs(us.div_ceil(1_000));
        if host != self.submission.requester {
            let detail = format!(
                "node {host} had the inputs after {}",
                span(delivery.fetch_us)
            );
            self.effects.note(part, Stage::Fetched, detail);
        }

        let fuel = match report.fuel {
            0 => String::new(),
            fuel => format!(", {fuel} fuel"),
        };
        let compiled = match delivery.compile_us {
            0 => String::new(),
            compile_us => format!(", after compiling for {}", span(compile_us)),
        };
        let detail = format!(
            "on node {host} for {}{fuel}{compiled}",
            span(report.wall_us)
        );
        self.effects.note(part, Stage::Ran, detail);
    }
}

/// Returns whether the work can have used the reported fuel and tokens. They determine the price
/// and the carbon charge.
fn is_plausible<S>(work: &Work, delivery: &Delivery<S>) -> bool {
    let fuel = delivery.report.fuel;
    match (work, delivery.usage) {
        (Work::Job(job), None) => fuel <= job.limits.fuel,
        (Work::Native(_), None) => fuel == 0,
        (Work::Call(call), None) => fuel == 0 && call.skill != Skill::Infer,
        (Work::Call(call), Some(usage)) => {
            let most = usage_max(work, delivery.output_bytes);
            fuel == 0
                && call.skill == Skill::Infer
                && usage.prompt_tokens <= most.prompt_tokens
                && usage.completion_tokens <= most.completion_tokens
        }
        (Work::Job(_) | Work::Native(_), Some(_)) => false,
    }
}

const fn unmeasured_run((_, on): AttemptId) -> PartRun {
    PartRun {
        host: on.host,
        agent: on.agent,
        fuel: 0,
        wall_us: 0,
        cpu_us: 0,
        peak_memory_bytes: 0,
        reported_energy_mj: 0,
        energy_method: EnergyMethod::ClassDefault,
        footprint: None,
        usage: None,
        cost_uftns: Uftns::ZERO,
        payment: None,
        is_verified: false,
    }
}
