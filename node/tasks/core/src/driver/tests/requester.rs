//! A simulated requester: the real driver, with models of the attempts and payments that a node
//! runs as futures.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::host::{Answer, Delivery, Host, Message};
use super::machine::{Attempt, DeliveredRun, Machine};
use super::{Bug, Fault, Kind, ME, Oracle, STEP_MS, Setup, Weather};
use crate::dispatch::Coverage;
use crate::driver::{
    AttemptError, AttemptId, Driver, Effects as _, Interruption, Observation, Obtained, Target,
    losses_in_restart,
};
use crate::order::{RunId, Slot};
use crate::record::{Accepted, Event, PartState, Settlement, Submission, TaskRecord};
use crate::run::{CallError, Funds, Outcome, Plan, Request, Surroundings};
use crate::schedule::{Candidate, CandidateId};
use crate::secrets::Secrets;
use crate::status::{PartResult, PartRun};

const FIRST_LIMIT: Uftns = Uftns(20);
static RECEIPT: LazyLock<TaskReceipt> = LazyLock::new(crate::record::tests::receipt);

type AttemptOutcome = Result<Obtained<DeliveredRun, DeliveredRun>, AttemptError>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    Suspended,
    Off,
}

struct InFlight {
    host: NodeId,
    deadline_ms: u64,
    request: Request,
}

pub(super) struct Requester<'a> {
    setup: &'a Setup,
    submission: &'a Submission,
    driver: Driver<'a, Machine>,
    requests: BTreeMap<u64, InFlight>,
    power: Power,
}

impl<'a> Requester<'a> {
    pub(super) fn new(setup: &'a Setup, submission: &'a Submission) -> Self {
        Self::on(Machine::boot(submission, Vec::new(), 0), setup, submission)
    }

    fn on(machine: Machine, setup: &'a Setup, submission: &'a Submission) -> Self {
        let driver = Driver::new(submission, Ok(Secrets::default()), setup.network(), machine);
        Self {
            setup,
            submission,
            driver,
            requests: BTreeMap::new(),
            power: Power::On,
        }
    }

    pub(super) const fn record(&self) -> &TaskRecord {
        &self.driver.effects.record
    }

    pub(super) fn has_ended(&self) -> bool {
        let machine = &self.driver.effects;
        self.power != Power::Off
            && machine.record.ended().is_some()
            && machine.synced == machine.journal.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.driver.effects.links.is_empty()
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{:#?} {:#?}",
            self.driver.dispatcher, self.driver.effects.links
        )
    }

    pub(super) fn step(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        match self.power {
            Power::Off if !weather.is_awake(ME) => return,
            Power::Off => self.restart(oracle),
            _ if weather.has(Fault::Crash(ME)) => return self.crash(oracle),
            _ if weather.has(Fault::Suspension(ME)) => return self.power = Power::Suspended,
            Power::Suspended => self.wake(),
            Power::On => {}
        }
        let machine = self.machine();
        machine.system_ms = oracle.now_ms;
        machine.uptime_ms += STEP_MS;
        machine.freeze = weather.has(Fault::Freeze).then(|| Failure::frozen("drill"));
        self.tick_links(weather);
        let is_synced = self.sync(weather, oracle).is_ok();
        if weather.has(Fault::Retry) && self.record().ended().is_some() {
            self.retry();
        }
        if self.record().ended().is_some() {
            return;
        }
        // A cancellation counts only once it is on disk.
        if weather.has(Fault::Cancellation) && !self.record().is_cancelling() && is_synced {
            self.machine().log(Event::Cancelling);
            self.sync(weather, oracle).unwrap();
        }
        self.pay(weather, hosts, oracle);
        self.survey(weather, hosts);
    }

    /// Lets the attempts and the driver act on what the links have learnt.
    pub(super) fn react(&mut self, weather: &Weather, oracle: &mut Oracle) {
        if self.power != Power::On || self.record().ended().is_some() {
            return;
        }
        self.advance_attempts(weather, oracle);
        self.driver.on_tick();
        self.driver.check_end();
        if self.driver.is_working() {
            self.driver.act();
            self.driver.check_progress();
        }
        self.advance_attempts(weather, oracle);
        if let Some((state, failure)) = self.driver.conclude() {
            self.machine().log(Event::Ended { state, failure });
            self.flush(oracle);
        }
    }

    pub(super) fn requests(&mut self, weather: &Weather) -> Vec<(NodeId, Message)> {
        let machine = &mut self.driver.effects;
        let now = machine.now();
        let mut messages = Vec::new();
        let hosts: Vec<_> = machine
            .links
            .keys()
            .copied()
            .filter(|_| self.power == Power::On)
            .collect();
        for host in hosts {
            while let Some((request, timeout_ms)) = machine.link(host).next_request(now) {
                let number = machine.next_number();
                let funds = |id: RunId, ()| {
                    machine.attempts[&(id.part, CandidateId { host, agent: None })]
                        .plan?
                        .funds
                };
                let message = match request.clone() {
                    Request::Commands(batch) => Message::Commands(number, batch.map(funds)),
                    Request::Watch(watch) => Message::Watch(number, watch),
                    Request::StartTimes(times) => Message::StartTimes(number, times),
                };
                // A request to a node that is down fails at once.
                let timeout_ms = if weather.has(Fault::Crash(host)) {
                    0
                } else {
                    timeout_ms
                };
                self.requests.insert(
                    number,
                    InFlight {
                        host,
                        deadline_ms: now.0 + timeout_ms,
                        request,
                    },
                );
                messages.push((host, message));
            }
        }
        // A node drops the requests of a link together with it.
        machine.links.retain(|_, link| !link.is_idle());
        self.requests
            .retain(|_, request| machine.links.contains_key(&request.host));
        messages
    }

    pub(super) fn on_answer(&mut self, number: u64, answer: Answer) {
        let Some(InFlight { host, .. }) = self.requests.remove(&number) else {
            return;
        };
        let now = self.machine().now();
        let link = self.machine().link(host);
        match answer {
            Answer::Applied(applied) => link.on_applied(Ok(applied), now),
            Answer::Changes(changes) => link.on_changes(Ok(changes), now),
            Answer::StartTimes => link.on_start_times_sent(true, now),
        }
    }

    fn crash(&mut self, oracle: &mut Oracle) {
        self.power = Power::Off;
        oracle.on_requester_crashed();
        let machine = &mut self.driver.effects;
        for (_, event) in machine.journal.split_off(machine.synced) {
            // An idempotent run is ordered before its placement is synced, and may so become an
            // orphan.
            if let Event::Placed {
                part,
                on,
                work,
                attempt,
                ..
            } = event
                && self.submission.spec.program.is_idempotent()
            {
                oracle.on_dispensable(
                    on.host,
                    RunId {
                        task: Hash::ZERO,
                        part,
                        attempt,
                        work,
                    },
                );
            }
        }
    }

    fn restart(&mut self, oracle: &Oracle) {
        let mut machine = Machine::boot(
            self.submission,
            std::mem::take(&mut self.machine().journal),
            oracle.now_ms,
        );
        let losses = losses_in_restart(self.submission, &machine.record);
        for run in losses.runs {
            machine.release(run.on.host, run.id);
        }
        for event in losses.events {
            machine.log(event);
        }
        *self = Self::on(machine, self.setup, self.submission);
    }

    /// Gives the task a new driver. The links stay.
    fn retry(&mut self) {
        let mut machine = std::mem::replace(
            &mut self.driver.effects,
            Machine::boot(self.submission, Vec::new(), 0),
        );
        machine.log(Event::Retried {
            max_cost: None,
            mandate: None,
            failed: false,
        });
        self.driver = Self::on(machine, self.setup, self.submission).driver;
    }

    fn wake(&mut self) {
        self.power = Power::On;
        let now = self.machine().now();
        for link in self.machine().links.values_mut() {
            link.on_wake(now);
        }
    }

    fn tick_links(&mut self, weather: &Weather) {
        let machine = &mut self.driver.effects;
        let now = machine.now();
        for (_, InFlight { host, request, .. }) in self
            .requests
            .extract_if(.., |_, it| it.deadline_ms <= now.0)
        {
            let error = CallError::Unreachable("no answer".to_owned());
            match request {
                Request::Commands(_) => machine.link(host).on_applied(Err(error), now),
                Request::Watch(_) => machine.link(host).on_changes(Err(error), now),
                Request::StartTimes(_) => machine.link(host).on_start_times_sent(false, now),
            }
        }
        let is_isolated =
            !(1..self.setup.slots.len() as u64).any(|node| weather.reaches(NodeId(node)));
        let around = Surroundings {
            is_isolated,
            is_frozen: &|_| weather.has(Fault::Freeze),
        };
        for link in machine.links.values_mut() {
            link.on_tick(around, now);
        }
    }

    fn survey(&mut self, weather: &Weather, hosts: &[Host<'_>]) {
        let freeze = self.machine().freeze.clone();
        let rate = if self.setup.kind == Kind::PaidWasi {
            Uftns(1)
        } else {
            Uftns::ZERO
        };
        let offers = hosts.iter().zip(&self.setup.slots).filter(|(host, slots)| {
            **slots > 0
                && freeze.is_none()
                && weather.reaches(host.node)
                && !weather.has(Fault::Drain(host.node))
        });
        let target = |(host, slots): (&Host<'_>, &u32)| {
            let typical = crate::schedule::tests::host(host.node.0);
            let candidate = Candidate {
                is_local: host.node == ME,
                slots: *slots,
                queued: host.load(),
                rate,
                ..typical
            };
            Target {
                candidate,
                agent: Some(AgentId(1)),
                name: None,
                quote: None,
                fingerprint: None,
            }
        };
        let targets = offers.map(target).collect();
        self.driver.on_survey(
            targets,
            Coverage {
                has_absent_host: true,
                freeze,
                ..Coverage::default()
            },
        );
    }

    fn advance_attempts(&mut self, weather: &Weather, oracle: &mut Oracle) {
        self.flush(oracle);
        self.read_views();
        let ids: Vec<_> = self.machine().attempts.keys().copied().collect();
        for id in ids {
            let Some(outcome) = self.advance_attempt(id, weather, oracle) else {
                continue;
            };
            let Attempt { spec, plan, .. } = self.attempt(id);
            match (plan.and(Some(spec.id)), &outcome) {
                (Some(run), Err(AttemptError::Detached)) => {
                    let now = self.machine().now();
                    self.machine().link(id.1.host).detach(run, now);
                    oracle.on_detached(run);
                }
                (Some(run), Err(_)) => self.machine().release(id.1.host, run),
                (None, _) | (_, Ok(_)) => {}
            }
            self.driver.on_attempt_ended(id, outcome);
            self.machine().attempts.remove(&id);
            self.flush(oracle);
        }
    }

    /// An attempt sees only the views that its link says have changed.
    fn read_views(&mut self) {
        let machine = &mut self.driver.effects;
        let now = machine.now();
        for (&host, link) in &mut machine.links {
            for id in link.take_changed() {
                let attempt = machine
                    .attempts
                    .get_mut(&(id.part, CandidateId { host, agent: None }));
                let Some((attempt, view)) =
                    attempt.filter(|it| it.spec.id == id).zip(link.view(id))
                else {
                    continue;
                };
                let running_ms = if self.setup.has(Bug::AgeResetsAfterSilence) {
                    0
                } else {
                    view.running_ms
                };
                let has_started = attempt.seen.has_started || view.phase.has_started();
                attempt.seen = Observation {
                    phase: view.phase,
                    running_ms,
                    has_started,
                };
                attempt.seen_at = now;
            }
        }
    }

    /// Returns the outcome of an attempt that has ended.
    fn advance_attempt(
        &mut self,
        id: AttemptId,
        weather: &Weather,
        oracle: &mut Oracle,
    ) -> Option<AttemptOutcome> {
        let host = id.1.host;
        let run = self.attempt(id).spec.id;
        let now = self.machine().now();
        let interruptions = std::mem::take(&mut self.attempt(id).interruptions);
        if interruptions.contains(&Interruption::Abort) {
            self.check_abort(id, oracle);
            return Some(Err(AttemptError::Aborted));
        }
        if let Err(error) = self
            .order(id, weather, oracle)
            .and_then(|()| self.send_start_time(id, weather, oracle))
        {
            return Some(Err(error));
        }
        let link = self.machine().link(host);
        if interruptions.contains(&Interruption::Stop) {
            link.stop(run, now);
        } else if interruptions.contains(&Interruption::Withdraw) {
            link.withdraw(run);
        }
        Some(match link.view(run).unwrap().outcome? {
            Outcome::NeedsFunds(least) => {
                let plan = Plan {
                    funds: Some(self.new_funds(Uftns(least.0 * 4))),
                    ..self.attempt(id).plan.unwrap()
                };
                self.attempt(id).plan = Some(plan);
                self.machine().link(host).renew(run, plan);
                oracle.reach("a limit was raised");
                return None;
            }
            Outcome::Finished(delivery) => self.collect(id, delivery, oracle),
            Outcome::Withdrawn => Err(AttemptError::Withdrawn),
            Outcome::Failed(CallError::Unreachable(_)) if !self.driver.is_working() => {
                Err(AttemptError::Detached)
            }
            Outcome::Failed(error) => Err(error.into()),
        })
    }

    /// Orders an attempt's run, unless that is done.
    fn order(
        &mut self,
        id: AttemptId,
        weather: &Weather,
        oracle: &mut Oracle,
    ) -> Result<(), AttemptError> {
        if self.attempt(id).plan.is_some() {
            return Ok(());
        }
        let spec = self.attempt(id).spec.clone();
        if spec.needs_synced_placement(self.submission) {
            self.sync(weather, oracle)?;
        }
        if self.setup.kind == Kind::AtMostOnce && spec.ordered_at.is_none() {
            self.sync(weather, oracle).map_err(AttemptError::Fatal)?;
        }
        if !self.other_runs(id).is_empty() {
            oracle.reach("a second run was started");
        }
        let funds = (!spec.is_free).then(|| self.new_funds(FIRST_LIMIT));
        let target = (&spec.target.candidate, spec.target.agent);
        let plan = Plan::new(
            self.submission,
            &spec.work,
            target,
            funds,
            self.setup.network(),
            spec.is_last_host,
        );
        self.attempt(id).plan = Some(plan);
        let now = self.machine().now();
        let link = self.driver.effects.link(id.1.host);
        match spec.followed_since(self.submission) {
            Some(at) if !self.setup.has(Bug::OrderAgainAfterRestart) => {
                link.resume(spec.id, plan, oracle.now_ms - at.0, now);
            }
            _ => link.order(spec.id, plan, now),
        }
        Ok(())
    }

    /// Passes a gang's start time on, once that is on disk.
    fn send_start_time(
        &mut self,
        id: AttemptId,
        weather: &Weather,
        oracle: &mut Oracle,
    ) -> Result<(), AttemptError> {
        let Some(at) = self.record().start_at() else {
            return Ok(());
        };
        if !std::mem::replace(&mut self.attempt(id).has_start_time, true) {
            self.sync(weather, oracle)?;
            let run = self.attempt(id).spec.id;
            self.machine().link(id.1.host).start_at(run, at);
        }
        Ok(())
    }

    fn collect(
        &mut self,
        id: AttemptId,
        delivery: Delivery,
        oracle: &mut Oracle,
    ) -> AttemptOutcome {
        let Delivery {
            execution,
            exit,
            ran_ms,
        } = delivery;
        let host = id.1.host;
        let run = self.attempt(id).spec.id;
        match exit {
            Exit::Code(0) => {}
            Exit::Stopped if !self.driver.is_working() => oracle.reach("a stopped run delivered"),
            Exit::Stopped => {
                oracle.on_dispensable(host, run);
                return Err(
                    Failure::unavailable("the run was stopped before it had finished").into(),
                );
            }
            // The failure may be the host's, so the driver may prefer a second opinion.
            _ => oracle.on_dispensable(host, run),
        }
        let run = DeliveredRun {
            host,
            id: run,
            execution,
            releases: Rc::downgrade(&self.machine().releases),
        };
        let Some(Funds { slot, .. }) = self.attempt(id).plan.unwrap().funds else {
            return Ok(Obtained::Free(Box::new(result(host, exit, ran_ms)), run));
        };
        let mut receipt = *RECEIPT;
        receipt.report.host = host;
        receipt.report.input = run.id.work;
        let accepted = Accepted {
            slot,
            receipt,
            usage: None,
            output: BlobRef::of(b""),
            is_verified: false,
            footprint: None,
            deficit_ug: 0,
            extra_ug: 0,
        };
        Ok(Obtained::Payable(Box::new(accepted), run))
    }

    /// While a part needs a result, the driver may abort one of its runs only in favour of an older
    /// one.
    fn check_abort(&mut self, id: AttemptId, oracle: &mut Oracle) {
        if self.driver.is_working() && self.driver.is_open(id.0) && self.setup.kind != Kind::Gang {
            oracle.on_stopped_for((id.1.host, self.attempt(id).spec.id), &self.other_runs(id));
        }
    }

    fn other_runs(&self, (part, on): AttemptId) -> Vec<(NodeId, RunId)> {
        let others = self
            .driver
            .effects
            .attempts
            .iter()
            .filter(|((of, other), _)| *of == part && *other != on);
        others
            .map(|((_, other), attempt)| (other.host, attempt.spec.id))
            .collect()
    }

    /// Shows the oracle the new results, and gives the links the releases.
    fn flush(&mut self, oracle: &mut Oracle) {
        // A paid run, an at-most-once part and a gang give up on a silent host. A WASI job has no
        // files to return.
        let may_give_up = match self.setup.kind {
            Kind::Native => false,
            Kind::FreeWasi => !self.driver.is_working(),
            Kind::PaidWasi | Kind::AtMostOnce | Kind::Gang => true,
        };
        let machine = &mut self.driver.effects;
        for run in std::mem::take(&mut machine.finished) {
            oracle.on_result(run.id.part, run.execution);
            if !self.setup.has(Bug::ReleaseBeforeSync) {
                machine.unsynced.push(run);
            }
        }
        let now = machine.now();
        for (host, id) in machine.releases.take() {
            if may_give_up {
                oracle.on_dispensable(host, id);
            }
            machine.link(host).release(id, now);
        }
    }

    fn pay(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        for (part, unpaid) in std::mem::take(&mut self.machine().payments) {
            let on = unpaid.as_ref().map(|(on, ..)| *on);
            let stored = unpaid.map_or(Ok(()), |(_, execution, run)| {
                self.accept(execution, run, weather, oracle)
            });
            // The ledger releases a slot only once, however often it is asked.
            if let PartState::Accepted { execution, .. } =
                self.record().parts()[part as usize].clone()
            {
                let report = execution.receipt.report;
                oracle.on_paid(part, execution.slot);
                self.machine().log(Event::Paid {
                    part,
                    tx: Hash::ZERO,
                    settlement: Settlement::default(),
                });
                self.machine().log(Event::Finished {
                    part,
                    result: result(report.host, Exit::Code(0), 0),
                });
                if weather.reaches(report.host) {
                    hosts[report.host.0 as usize].on_paid(execution.slot, report.input, oracle);
                }
            }
            self.driver.on_payment_ended(part, on, stored);
        }
    }

    /// Stores an execution durably, so that it can be paid.
    fn accept(
        &mut self,
        execution: Box<Accepted>,
        run: DeliveredRun,
        weather: &Weather,
        oracle: &mut Oracle,
    ) -> Result<(), Failure> {
        self.sync(weather, oracle)?;
        self.machine().log(Event::Accepted {
            part: run.id.part,
            execution,
        });
        oracle.on_result(run.id.part, run.execution);
        if self.setup.has(Bug::PayBeforeSync) {
            oracle.on_dispensable(run.host, run.id);
        } else {
            self.sync(weather, oracle)?;
        }
        self.machine().link(run.host).forget(run.id);
        run.keep();
        Ok(())
    }

    /// Syncs the journal and releases the results in it, unless the disk is full.
    fn sync(&mut self, weather: &Weather, oracle: &mut Oracle) -> Result<(), Failure> {
        if weather.has(Fault::FullDisk(ME)) {
            return Err(Failure::unavailable("the disk is full"));
        }
        let machine = self.machine();
        machine.synced = machine.journal.len();
        machine.unsynced.clear();
        oracle.on_synced();
        self.flush(oracle);
        Ok(())
    }

    const fn new_funds(&mut self, limit: Uftns) -> Funds {
        Funds {
            slot: Slot {
                escrow: Hash::ZERO,
                index: self.machine().next_number() as u32,
            },
            limit,
        }
    }

    fn attempt(&mut self, id: AttemptId) -> &mut Attempt {
        self.machine().attempts.get_mut(&id).unwrap()
    }

    const fn machine(&mut self) -> &mut Machine {
        &mut self.driver.effects
    }
}

fn result(host: NodeId, exit: Exit, ran_ms: u64) -> PartResult {
    let run = PartRun {
        host,
        agent: None,
        fuel: 0,
        wall_us: ran_ms * 1_000,
        cpu_us: 0,
        peak_memory_bytes: 0,
        reported_energy_mj: 0,
        energy_method: EnergyMethod::ClassDefault,
        footprint: None,
        usage: None,
        cost_uftns: Uftns::ZERO,
        payment: None,
        is_verified: false,
    };
    PartResult {
        output: BlobRef::of(b""),
        exit,
        run: Some(run),
    }
}
