//! A simulated requester: the real driver, whose effects complete as the weather allows.

use std::collections::BTreeMap;

use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Uftns};
use mesh30k_payments::simulated_ledger::SimulatedLedger;
use mesh30k_payments::sum_reports;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::host::{Answer, Host, Message, Output, RATE};
use super::machine::{Deed, Job, Machine};
use super::{Fault, Kind, ME, Oracle, STEP_MS, Setup, Weather};
use crate::dispatch::Coverage;
use crate::driver::{
    AttemptId, Completion, Driver, Effects as _, FetchError, Target, losses_in_restart,
};
use crate::order::RunId;
use crate::record::{Event, Submission, TaskRecord};
use crate::run::{CallError, Request, RunCommand, Surroundings};
use crate::schedule::{Candidate, CandidateId};
use crate::spec::secrets::Secrets;

/// The driver's effects complete this many times in a row, before a message moves.
const EFFECTS_PER_ROUND: usize = 3;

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
    /// The number of events in the latest backup.
    backup: usize,
}

impl<'a> Requester<'a> {
    pub(super) fn new(setup: &'a Setup, submission: &'a Submission, seed: u64) -> Self {
        let ledger = SimulatedLedger::new(seed, setup.ledger_severity);
        Self::on(
            Machine::boot(submission, Vec::new(), ledger),
            setup,
            submission,
        )
    }

    fn on(machine: Machine, setup: &'a Setup, submission: &'a Submission) -> Self {
        let driver = Driver::new(submission, Ok(Secrets::default()), setup.network(), machine);
        Self {
            setup,
            submission,
            driver,
            requests: BTreeMap::new(),
            power: Power::On,
            backup: 0,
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
        self.driver.effects.links.is_empty() && self.driver.is_paid_up()
    }

    pub(super) const fn ledger(&self) -> &SimulatedLedger {
        &self.driver.effects.ledger
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{:#?} {:#?} {:#?}",
            self.driver.dispatcher, self.driver.effects.links, self.driver.payments
        )
    }

    pub(super) fn step(&mut self, weather: &Weather, hosts: &[Host<'_>], oracle: &mut Oracle) {
        let ledger = &mut self.machine().ledger;
        ledger.is_halted = weather.has(Fault::LedgerOutage);
        ledger.advance(oracle.now_ms - ledger.now.0);
        oracle.check_payments(&ledger.payments);

        match self.power {
            Power::Off if !weather.is_awake(ME) => return,
            Power::Off => {
                self.restart();
                self.show_deeds(oracle);
            }
            _ if weather.has(Fault::Crash(ME)) => return self.crash(weather, oracle),
            _ if weather.has(Fault::Suspension(ME)) => return self.power = Power::Suspended,
            Power::Suspended => self.wake(),
            Power::On => {}
        }
        let machine = self.machine();
        machine.system_ms = oracle.now_ms;
        machine.uptime_ms += STEP_MS;
        machine.freeze = weather.has(Fault::Freeze).then(|| Failure::frozen("drill"));
        self.tick_links(weather);
        if oracle.now_ms.is_multiple_of(self.setup.writeback_ms) {
            _ = self.sync(weather, oracle);
        }
        if weather.has(Fault::Backup) {
            self.backup = self.machine().synced;
        }
        if weather.has(Fault::Retry) && self.record().ended().is_some() {
            self.retry();
        }
        if self.record().ended().is_some() {
            return;
        }
        // A cancellation counts only once it is on disk.
        let is_cancelled = weather.has(Fault::Cancellation) && !self.record().is_cancelling();
        if is_cancelled && !weather.has(Fault::FullDisk(ME)) {
            self.machine().log(Event::Cancelling);
            self.sync(weather, oracle).unwrap();
        }
        self.survey(weather, hosts);
    }

    /// Lets the driver act on what the links have learnt, and completes its effects.
    pub(super) fn react(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        if self.power != Power::On {
            return;
        }
        for round in 0..EFFECTS_PER_ROUND {
            for attempt in self.take_changes() {
                self.driver.on_completion(Completion::Changed(attempt));
                self.show_deeds(oracle);
            }
            if round == 0 {
                self.driver.on_tick();
            } else if self.machine().jobs.is_empty() {
                break;
            }
            self.complete_jobs(weather, hosts, oracle);

            self.driver.act();
            if self.driver.is_working() {
                self.driver.check_progress();
            }
            self.driver.advance();
            self.show_deeds(oracle);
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
                let limit = |id: RunId, ()| machine.orders[&(host, id)];
                let message = match request.clone() {
                    Request::Commands(batch) => Message::Commands(number, batch.map(limit)),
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

    fn crash(&mut self, weather: &Weather, oracle: &mut Oracle) {
        self.power = Power::Off;
        oracle.on_requester_crashed();
        let machine = &mut self.driver.effects;
        if weather.has(Fault::Restore) {
            machine.synced = self.backup;
            machine.is_restored = true;
            oracle.on_restored();
        }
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

    fn restart(&mut self) {
        let old = self.take_machine();
        let mut machine = Machine::boot(self.submission, old.journal, old.ledger);
        machine.is_restored = old.is_restored;
        let losses = losses_in_restart(self.submission, &machine.record);
        for run in losses.runs {
            machine.command(run.on.host, run.id, RunCommand::Release);
        }
        for event in losses.events {
            machine.log(event);
        }
        *self = Self {
            backup: self.backup,
            ..Self::on(machine, self.setup, self.submission)
        };
    }

    fn take_machine(&mut self) -> Machine {
        let blank = Machine::boot(self.submission, Vec::new(), SimulatedLedger::new(0, 0));
        std::mem::replace(self.machine(), blank)
    }

    /// Gives the task a new driver. The links stay.
    fn retry(&mut self) {
        let mut machine = self.take_machine();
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
            RATE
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
            let is_giving_way = weather.has(Fault::GivingWay(host.node));
            let displaceable = if is_giving_way { *slots } else { 0 };
            let candidate = Candidate {
                is_local: host.node == ME,
                slots: *slots,
                queued: host.load() + displaceable,
                displaceable,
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

    /// Returns the attempts whose runs have changed, as far as their links say.
    fn take_changes(&mut self) -> Vec<AttemptId> {
        let mut attempts = Vec::new();
        for (&host, link) in &mut self.machine().links {
            let on = CandidateId { host, agent: None };
            attempts.extend(link.take_changed().into_iter().map(|run| (run.part, on)));
        }
        attempts
    }

    /// Completes the effects that were started so far. A completion may cancel a later one.
    fn complete_jobs(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        for _ in 0..self.machine().jobs.len() {
            if self.machine().jobs.is_empty() {
                return;
            }
            let job = self.machine().jobs.remove(0);
            if let Some(completion) = self.complete(job, weather, hosts, oracle) {
                self.driver.on_completion(completion);
            }
            self.show_deeds(oracle);
        }
    }

    fn complete(
        &mut self,
        job: Job,
        weather: &Weather,
        hosts: &mut [Host<'_>],
        oracle: &mut Oracle,
    ) -> Option<Completion<(), Output>> {
        let unreachable = || Failure::unavailable("the host is offline");
        Some(match job {
            Job::Prepare(attempt) => Completion::Prepared(attempt, Ok(())),
            Job::Verify(attempt, report) => {
                oracle.reach("a result was verified");
                let own = Output::of(oracle.execution_of(&report), Exit::Code(0), oracle);
                Completion::Verified(attempt, Ok(own.stored()))
            }
            Job::Fetch(attempt, output) if !weather.reaches(output.host) => {
                Completion::Fetched(attempt, Err(FetchError::Obstacle(unreachable())))
            }
            Job::Fetch(attempt, output) => {
                match output.exit {
                    Exit::Code(0) => {}
                    Exit::Stopped if !self.driver.is_working() => {
                        oracle.reach("a stopped run delivered")
                    }
                    // A stopped run must run again, and a failure may get a second opinion.
                    _ => oracle.on_dispensable(output.host, output.run),
                }
                Completion::Fetched(attempt, Ok(output.stored()))
            }
            Job::SyncJournal => Completion::JournalSynced(self.sync(weather, oracle)),
            Job::SyncResults => Completion::ResultsSynced(self.sync(weather, oracle)),
            Job::Sum(tab, _) if !weather.reaches(tab.host) => {
                Completion::Summed(tab, Err(unreachable()))
            }
            Job::Sum(tab, receipts) => {
                let reports: Vec<TaskReport> = receipts.iter().map(|it| it.report).collect();
                let report = sum_reports(&reports).unwrap();
                oracle.on_summed(&reports, &report);
                Completion::Summed(
                    tab,
                    Ok(Box::new(TaskReceipt {
                        report,
                        ..receipts[0]
                    })),
                )
            }
            // The wallet answers after the next block.
            Job::Submit(tab, tx, sent) if sent == self.ledger().now => {
                self.machine().jobs.push(Job::Submit(tab, tx, sent));
                return None;
            }
            Job::Submit(tab, tx, _) => Completion::Submitted(tab, self.ledger().answer(&tx)),
            Job::ShowPayment(host, release) => {
                let payments = &self.ledger().payments;
                let height = payments.iter().position(|(tx, _)| *tx == release).unwrap();
                if weather.reaches(host) {
                    hosts[host.0 as usize].on_paid(release, height, &payments[height].1, oracle);
                }
                return None;
            }
        })
    }

    /// Shows the oracle what the driver has done.
    fn show_deeds(&mut self, oracle: &mut Oracle) {
        // A paid run, an at-most-once part and a gang give up on a silent host. A WASI job has no
        // files to return.
        let may_give_up = match self.setup.kind {
            Kind::Native => false,
            Kind::FreeWasi => !self.driver.is_working(),
            Kind::PaidWasi | Kind::AtMostOnce | Kind::Gang => true,
        };
        for deed in std::mem::take(&mut self.machine().deeds) {
            match deed {
                Deed::Ordered { has_rival: true } => oracle.reach("a second run was started"),
                Deed::Ordered { has_rival: false } => {}
                Deed::Finished { part, execution } => oracle.on_result(part, execution),
                Deed::Released { host, run } => {
                    if may_give_up && !self.machine().finished.contains(&(host, run)) {
                        oracle.on_dispensable(host, run);
                    }
                }
                // While a part needs a result, one of its runs may end only for an older one.
                Deed::Aborted { host, run, others } => {
                    let is_needed = self.driver.is_working() && self.driver.is_open(run.part);
                    if is_needed && self.setup.kind != Kind::Gang {
                        oracle.on_stopped_for((host, run), &others);
                    }
                }
                Deed::Detached(run) => oracle.on_detached(run),
                Deed::LimitRaised => oracle.reach("a limit was raised"),
                Deed::Prepaid => oracle.reach("a result was prepaid"),
            }
        }
    }

    /// Syncs the journal and the results in it, unless the disk is full.
    fn sync(&mut self, weather: &Weather, oracle: &mut Oracle) -> Result<(), Failure> {
        if weather.has(Fault::FullDisk(ME)) {
            return Err(Failure::internal("the disk is full"));
        }
        let machine = self.machine();
        machine.synced = machine.journal.len();
        oracle.on_synced();
        Ok(())
    }

    const fn machine(&mut self) -> &mut Machine {
        &mut self.driver.effects
    }
}
