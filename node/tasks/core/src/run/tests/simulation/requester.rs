//! A simulated requester: the real record, dispatcher and links. It connects them as the node's driver does.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::host::{Answer, Delivery, Host, Message};
use super::{Fault, Kind, ME, Oracle, STEP_MS, Setup, Weather};
use crate::dispatch::{Action, Coverage, Dispatcher, Progress, Verdict};
use crate::order::{RunId, Slot, Work};
use crate::recent_failures::RecentFailures;
use crate::record::{Accepted, Event, FreeOrder, PartState, Settlement, Submission, TaskRecord};
use crate::run::{CallError, Funds, Link, Outcome, Phase, Plan, Request, Session, Surroundings};
use crate::schedule::{Candidate, CandidateId};
use crate::spec::Program;
use crate::status::{PartResult, PartRun, TaskState};

const FIRST_LIMIT: Uftns = Uftns(20);
static RECEIPT: LazyLock<TaskReceipt> = LazyLock::new(crate::record::tests::receipt);

struct Attempt {
    id: RunId,
    plan: Plan,
    /// The run time of the latest view, and when that was taken.
    ran: (u64, TimeMs),
    phase: Phase,
}

/// What a crash destroys.
struct Memory<'a> {
    uptime_ms: u64,
    record: TaskRecord,
    dispatcher: Dispatcher<'a>,
    candidates: Vec<Candidate>,
    links: BTreeMap<NodeId, Link<Delivery>>,
    /// The requests in flight by number, each with its host, its deadline, and whether it is a watch.
    requests: BTreeMap<u64, (NodeId, u64, bool)>,
    attempts: BTreeMap<(u32, CandidateId), Attempt>,
    held: BTreeMap<u32, (NodeId, RunId, Delivery)>,
    /// The runs to release once the journal is synced.
    unsynced: Vec<(NodeId, RunId)>,
    /// Set once the task winds down.
    ending: Option<TaskState>,
    was_suspended: bool,
}

pub(super) struct Requester<'a> {
    setup: &'a Setup,
    submission: &'a Submission,
    work: Work,
    /// The events with their times, and the number of those that are synced.
    journal: Vec<(u64, Event)>,
    synced: usize,
    last_number: u64,
    wall_ms: u64,
    memory: Memory<'a>,
    is_down: bool,
}

impl<'a> Memory<'a> {
    fn new(setup: &Setup, submission: &'a Submission, journal: &[(u64, Event)]) -> Self {
        let mut record = TaskRecord::new(submission);
        for (at_ms, event) in journal {
            record.apply(TimeMs(*at_ms), event.clone());
        }
        Self {
            uptime_ms: 0,
            dispatcher: Dispatcher::new(submission, &record, setup.network(), TimeMs(0)),
            record,
            candidates: Vec::new(),
            links: BTreeMap::new(),
            requests: BTreeMap::new(),
            attempts: BTreeMap::new(),
            held: BTreeMap::new(),
            unsynced: Vec::new(),
            ending: None,
            was_suspended: false,
        }
    }
}

impl<'a> Requester<'a> {
    pub(super) fn new(setup: &'a Setup, submission: &'a Submission) -> Self {
        let part = &submission.spec.parts[0];
        let work = match &submission.spec.program {
            Program::Wasm(program) => Work::Job(program.job(part)),
            Program::Native(program) => Work::Native(program.job(part)),
            Program::Agent(_) => unreachable!("no setup has an agent"),
        };
        let memory = Memory::new(setup, submission, &[]);
        Self {
            setup,
            submission,
            work,
            journal: Vec::new(),
            synced: 0,
            last_number: 0,
            wall_ms: 0,
            memory,
            is_down: false,
        }
    }

    pub(super) const fn record(&self) -> &TaskRecord {
        &self.memory.record
    }

    pub(super) const fn has_ended(&self) -> bool {
        !self.is_down && self.memory.record.ended().is_some() && self.synced == self.journal.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.memory.links.is_empty()
    }

    pub(super) fn describe(&self) -> String {
        format!("{:#?} {:#?}", self.memory.dispatcher, self.memory.links)
    }

    pub(super) fn step(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        self.wall_ms = oracle.now_ms;
        if weather.has(Fault::Crash(ME)) && !self.is_down {
            self.crash(oracle);
        }
        if !weather.is_awake(ME) {
            self.memory.was_suspended = true;
            return;
        }
        if std::mem::take(&mut self.is_down) {
            self.restart();
        }
        self.memory.uptime_ms += STEP_MS;
        self.tick_links(weather);
        if self.sync(weather, oracle) {
            self.pay(weather, hosts, oracle);
        }
        if weather.has(Fault::Cancellation) && self.record().ended().is_none() && !self.record().is_cancelling() {
            // A cancellation counts only once it is on disk.
            self.log_durably(Event::Cancelling, weather, oracle);
        }
        self.survey(weather, hosts);
    }

    /// Acts on what the links have learnt, and on the dispatcher's decisions.
    pub(super) fn react(&mut self, weather: &Weather, oracle: &mut Oracle) {
        if !weather.is_awake(ME) || self.record().ended().is_some() {
            return;
        }
        self.observe(weather, oracle);
        let now = self.now();
        let Memory { record, dispatcher, ending, .. } = &mut self.memory;
        if ending.is_none() {
            let is_stuck = matches!(dispatcher.progress(record, now), Progress::Stuck(_));
            if record.is_cancelling() {
                self.wind_down(TaskState::Cancelled, oracle);
            } else if record.waiting().is_empty() {
                let state = if record.failure_of_parts().is_some() { TaskState::Failed } else { TaskState::Done };
                self.wind_down(state, oracle);
            } else if is_stuck {
                self.wind_down(TaskState::Failed, oracle);
            }
        }
        while self.memory.ending.is_none()
            && let Some((part, action)) =
                self.memory.dispatcher.next_action(&self.memory.record, &RecentFailures::default(), now)
        {
            self.act(part, action, weather, oracle);
        }
        let is_paying = |state: &PartState| matches!(state, PartState::Accepted { .. });
        if let Some(state) = self.memory.ending
            && self.memory.attempts.is_empty()
            && !self.record().parts().iter().any(is_paying)
        {
            self.log(Event::Ended { state, failure: None });
        }
    }

    pub(super) fn requests(&mut self, weather: &Weather) -> impl Iterator<Item = (NodeId, Message)> + use<> {
        let now = self.now();
        let mut messages = Vec::new();
        let Memory { links, requests, attempts, .. } = &mut self.memory;
        for (&host, link) in links.iter_mut().filter(|_| weather.is_awake(ME)) {
            while let Some((request, timeout_ms)) = link.next_request(now) {
                self.last_number += 1;
                let funds = |id: RunId, ()| attempts[&(id.part, CandidateId { host, agent: None })].plan.funds;
                let message = match request {
                    Request::Commands(batch) => Message::Commands(self.last_number, batch.map(funds)),
                    Request::Watch(watch) => Message::Watch(self.last_number, watch),
                    Request::StartTimes(_) => unreachable!("no setup has a gang"),
                };
                // A request to a node that is down fails at once.
                let timeout_ms = if weather.has(Fault::Crash(host)) { 0 } else { timeout_ms };
                requests.insert(self.last_number, (host, now.0 + timeout_ms, matches!(message, Message::Watch(..))));
                messages.push((host, message));
            }
        }
        links.retain(|_, link| !link.is_idle());
        messages.into_iter()
    }

    pub(super) fn on_answer(&mut self, number: u64, answer: Answer) {
        let now = self.now();
        let Some((host, ..)) = self.memory.requests.remove(&number) else { return };
        match answer {
            Answer::Applied(applied) => self.link(host).on_applied(Ok(applied), now),
            Answer::Changes(changes) => self.link(host).on_changes(Ok(changes), now),
        }
    }

    fn crash(&mut self, oracle: &mut Oracle) {
        self.is_down = true;
        oracle.on_requester_crashed();
        for (_, event) in self.journal.split_off(self.synced) {
            // An idempotent run is ordered before its placement is synced, and may so become an orphan.
            if let Event::Placed { part, on, work, attempt, .. } = event {
                oracle.on_dispensable(on.host, RunId { task: Hash::ZERO, part, attempt, work });
            }
        }
    }

    fn restart(&mut self) {
        self.memory = Memory::new(self.setup, self.submission, &self.journal);
        if self.setup.kind == Kind::AtMostOnce && self.record().ended().is_none() {
            self.log(Event::Cancelling);
        }
        let own: Vec<_> = self.record().placed_runs().filter(|run| run.on.host == ME).copied().collect();
        for run in own {
            self.log(Event::Abandoned { part: run.id.part, on: run.on });
        }
        self.memory.dispatcher = Dispatcher::new(self.submission, self.record(), self.setup.network(), TimeMs(0));
    }

    fn tick_links(&mut self, weather: &Weather) {
        let now = self.now();
        let due: Vec<_> = self.memory.requests.extract_if(.., |_, (_, until_ms, _)| *until_ms <= now.0).collect();
        for (_, (host, _, is_watch)) in due {
            let error = CallError::Unreachable("no answer".to_owned());
            if is_watch {
                self.link(host).on_changes(Err(error), now)
            } else {
                self.link(host).on_applied(Err(error), now)
            }
        }
        let is_isolated = !(1..self.setup.slots.len() as u64).any(|node| weather.reaches(NodeId(node)));
        let around = Surroundings { is_isolated, is_frozen: &|_| weather.has(Fault::Freeze) };
        let was_suspended = std::mem::take(&mut self.memory.was_suspended);
        for link in self.memory.links.values_mut() {
            if was_suspended {
                link.on_wake(now);
            }
            link.on_tick(around, now);
        }
    }

    fn survey(&mut self, weather: &Weather, hosts: &[Host<'_>]) {
        let freeze = weather.has(Fault::Freeze).then(|| Failure::frozen("drill"));
        let rate = if self.setup.kind == Kind::PaidWasi { Uftns(1) } else { Uftns::ZERO };
        let offers = hosts.iter().zip(&self.setup.slots).filter(|(host, slots)| {
            **slots > 0 && freeze.is_none() && weather.reaches(host.node) && !weather.has(Fault::Drain(host.node))
        });
        let candidate = |(host, slots): (&Host<'_>, &u32)| Candidate {
            is_local: host.node == ME,
            slots: *slots,
            queued: host.load(),
            rate,
            ..crate::schedule::tests::host(host.node.0)
        };
        self.memory.candidates = offers.map(candidate).collect();
        let coverage = Coverage { has_absent_host: true, freeze, ..Coverage::default() };
        self.memory.dispatcher.on_survey(self.memory.candidates.clone(), coverage);
    }

    fn observe(&mut self, weather: &Weather, oracle: &mut Oracle) {
        let now = self.now();
        let mut outcomes = Vec::new();
        for (&host, link) in &mut self.memory.links {
            for id in link.take_changed() {
                let key = (id.part, CandidateId { host, agent: None });
                let Some(attempt) = self.memory.attempts.get_mut(&key).filter(|it| it.id == id) else { continue };
                let view = link.view(id).unwrap();
                attempt.phase = view.phase;
                attempt.ran = (view.running_ms, now);
                outcomes.extend(view.outcome.map(|outcome| (key, outcome)));
            }
        }
        let freeze = weather.has(Fault::Freeze).then(|| Failure::frozen("drill"));
        for (&(part, on), Attempt { phase, ran: (running_ms, at), .. }) in &self.memory.attempts {
            let since_ms = if *phase == Phase::Running { now.since_ms(*at) } else { 0 };
            self.memory.dispatcher.on_freeze(part, on, freeze.as_ref(), now);
            self.memory.dispatcher.on_phase(part, on, *phase, now);
            self.memory.dispatcher.on_running_time(part, on, running_ms + since_ms);
        }
        for (key, outcome) in outcomes {
            if self.memory.attempts.contains_key(&key) {
                self.on_outcome(key, outcome, weather, oracle);
            }
        }
    }

    fn on_outcome(
        &mut self,
        key: (u32, CandidateId),
        outcome: Outcome<Delivery>,
        weather: &Weather,
        oracle: &mut Oracle,
    ) {
        let (part, on) = key;
        let now = self.now();
        let Attempt { id, plan, .. } = self.memory.attempts[&key];
        if let Outcome::NeedsFunds(least) = outcome {
            let plan = Plan { funds: Some(self.new_funds(Uftns(least.0 * 4))), ..plan };
            self.memory.attempts.get_mut(&key).unwrap().plan = plan;
            oracle.reach("a limit was raised");
            return self.link(on.host).renew(id, plan);
        }
        self.memory.attempts.remove(&key);
        let total_ms = self.memory.dispatcher.on_attempt_ended(part, on, now);
        match outcome {
            Outcome::Finished(delivery) => {
                self.on_delivered(key, (id, plan.funds), delivery, total_ms, weather, oracle)
            }
            Outcome::Failed(error) => {
                // Only a task that must not wait gives up a run that its host may still have.
                if matches!(self.setup.kind, Kind::PaidWasi | Kind::AtMostOnce) || self.memory.ending.is_some() {
                    oracle.on_dispensable(on.host, id);
                }
                self.link(on.host).release(id, now);
                let may_be_found_again = plan.funds.is_some() && matches!(error, CallError::Unreachable(_));
                let failure = Failure::from(error);
                if !may_be_found_again {
                    self.log(Event::Abandoned { part, on });
                }
                if self.setup.kind == Kind::AtMostOnce && !failure.code.has_not_started() {
                    return self.wind_down(TaskState::Failed, oracle);
                }
                let penalty = self.memory.dispatcher.penalty(on, failure.code, now);
                if let Err(failure) = self.memory.dispatcher.on_failure(key, (penalty, failure), total_ms, now) {
                    self.log(Event::PartFailed { part, failure });
                }
            }
            Outcome::Withdrawn | Outcome::NeedsFunds(_) => {
                self.link(on.host).release(id, now);
                self.log(Event::Abandoned { part, on });
            }
        }
    }

    fn on_delivered(
        &mut self,
        (part, on): (u32, CandidateId),
        (id, funds): (RunId, Option<Funds>),
        delivery: Delivery,
        total_ms: u64,
        weather: &Weather,
        oracle: &mut Oracle,
    ) {
        let now = self.now();
        let exit = Some(&delivery.exit).filter(|_| funds.is_none());
        let times_ms = (delivery.ran_ms, total_ms);
        let verdict = match self.memory.ending {
            Some(_) => Verdict::Final,
            None => self.memory.dispatcher.on_result((part, on), exit, times_ms, &mut RecentFailures::default(), now),
        };
        match (funds, verdict) {
            (None, Verdict::Final) => self.finish(on.host, id, delivery, oracle),
            (None, Verdict::Doubted) => {
                self.log(Event::Abandoned { part, on });
                if let Some((host, id, _)) = self.memory.held.insert(part, (on.host, id, delivery)) {
                    oracle.on_dispensable(host, id);
                    self.link(host).release(id, now);
                }
            }
            (Some(Funds { slot, .. }), _) => {
                let mut receipt = *RECEIPT;
                receipt.report.host = on.host;
                let execution = Accepted {
                    slot,
                    receipt,
                    usage: None,
                    output: BlobRef::of(b""),
                    is_verified: false,
                    footprint: None,
                    deficit_ug: 0,
                    extra_ug: 0,
                };
                if self.log_durably(Event::Accepted { part, execution: Box::new(execution) }, weather, oracle) {
                    oracle.on_result(part, delivery.execution);
                    oracle.on_synced();
                    self.stop_attempts(part, oracle);
                    self.link(on.host).forget(id);
                } else {
                    oracle.on_dispensable(on.host, id);
                    self.link(on.host).release(id, now);
                    self.wind_down(TaskState::Failed, oracle);
                }
            }
        }
    }

    fn act(&mut self, part: u32, action: Action, weather: &Weather, oracle: &mut Oracle) {
        let now = self.now();
        match action {
            Action::Start(placement) => self.start(part, placement.candidate, weather, oracle),
            Action::Replace(placement) | Action::Hedge(placement) => {
                oracle.reach("a second run was started");
                self.start(part, placement.candidate, weather, oracle);
            }
            Action::Resume(candidate, _) => self.start(part, candidate, weather, oracle),
            Action::Withdraw(on) => {
                let id = self.memory.attempts[&(part, on)].id;
                self.link(on.host).withdraw(id);
            }
            Action::Stop(on) => {
                let id = self.memory.attempts.remove(&(part, on)).unwrap().id;
                let others = self.memory.attempts.iter().filter(|((of, _), _)| *of == part);
                oracle.on_stopped_for((on.host, id), &others.map(|((_, on), it)| (on.host, it.id)).collect::<Vec<_>>());
                self.memory.dispatcher.on_attempt_ended(part, on, now);
                self.link(on.host).release(id, now);
                self.log(Event::Abandoned { part, on });
            }
            Action::Abandon(on) => {
                let id = self.record().run_on(part, on).unwrap().id;
                oracle.on_dispensable(on.host, id);
                self.link(on.host).release(id, now);
                self.log(Event::Abandoned { part, on });
            }
            Action::Accept => {
                let (host, id, delivery) = self.memory.held.remove(&part).unwrap();
                self.finish(host, id, delivery, oracle);
            }
            Action::Fail(failure) => self.log(Event::PartFailed { part, failure }),
        }
    }

    fn start(&mut self, part: u32, candidate: Candidate, weather: &Weather, oracle: &mut Oracle) {
        let on = candidate.id;
        let now = self.now();
        let id = self.record().run_id(part, on, Hash([part as u8; 32]));
        let placed_at = self.record().run_on(part, on).map(|run| run.at);
        let is_free = self.memory.dispatcher.is_free(&candidate);
        if self.setup.kind == Kind::PaidWasi {
            // A later placement replaces a paid run in the record.
            for run in self.record().runs_of(part) {
                oracle.on_dispensable(run.on.host, run.id);
            }
        }
        let free = is_free.then(FreeOrder::default);
        self.log(Event::Placed { part, on, work: id.work, attempt: id.attempt, free, detail: String::new() });

        // A run that must not be repeated is ordered only once its placement is on disk.
        let must_sync = placed_at.is_none() && !self.submission.spec.program.is_idempotent();
        if must_sync && !self.sync(weather, oracle) {
            self.memory.dispatcher.on_attempt_ended(part, on, now);
            let failure = Failure::unavailable("the disk is full");
            let penalty = self.memory.dispatcher.penalty(on, failure.code, now);
            self.memory.dispatcher.on_failure((part, on), (penalty, failure), 0, now).unwrap();
            return self.log(Event::Abandoned { part, on });
        }
        let funds = (!is_free).then(|| self.new_funds(FIRST_LIMIT));
        let is_last_host = self.memory.dispatcher.is_last_host(part, on);
        let target = (&candidate, Some(AgentId(1)));
        let plan = Plan::new(self.submission, &self.work, target, funds, self.setup.network(), is_last_host);
        match placed_at.filter(|_| is_free).map(|at| self.wall_ms - at.0) {
            Some(age_ms) => self.link(on.host).resume(id, plan, age_ms, now),
            None => self.link(on.host).order(id, plan, now),
        }
        let earlier = self.memory.attempts.insert((part, on), Attempt { id, plan, ran: (0, now), phase: Phase::Sent });
        assert!(earlier.is_none(), "a part has two attempts on one host");
    }

    fn finish(&mut self, host: NodeId, id: RunId, delivery: Delivery, oracle: &mut Oracle) {
        if delivery.exit == Exit::Stopped {
            oracle.reach("a stopped run delivered");
        }
        oracle.on_result(id.part, delivery.execution);
        self.stop_attempts(id.part, oracle);
        self.log(finished(id.part, host, delivery.exit));
        self.memory.unsynced.push((host, id));
    }

    fn stop_attempts(&mut self, part: u32, oracle: &mut Oracle) {
        let now = self.now();
        if let Some((host, id, _)) = self.memory.held.remove(&part) {
            oracle.on_dispensable(host, id);
            self.link(host).release(id, now);
        }
        let losers: Vec<_> = self.memory.attempts.extract_if(.., |(of, _), _| *of == part).collect();
        for ((_, on), Attempt { id, .. }) in losers {
            self.memory.dispatcher.on_attempt_ended(part, on, now);
            self.link(on.host).release(id, now);
        }
    }

    /// Stops native runs, which then deliver their files, and releases the others.
    fn wind_down(&mut self, state: TaskState, oracle: &mut Oracle) {
        let now = self.now();
        if self.memory.ending.is_some() {
            return;
        }
        self.memory.ending = Some(state);
        let runs: Vec<_> = self.record().placed_runs().copied().collect();
        for run in runs {
            let key = (run.id.part, run.on);
            if self.memory.attempts.contains_key(&key) && matches!(self.work, Work::Native(_)) {
                self.link(run.on.host).stop(run.id, now);
            } else {
                oracle.on_dispensable(run.on.host, run.id);
                self.memory.attempts.remove(&key);
                self.link(run.on.host).release(run.id, now);
            }
        }
        if !matches!(self.work, Work::Native(_)) {
            for ((_, on), Attempt { id, .. }) in std::mem::take(&mut self.memory.attempts) {
                oracle.on_dispensable(on.host, id);
                self.link(on.host).release(id, now);
            }
        }
    }

    /// Releases the slots of the accepted executions. The ledger releases a slot only once, however often it is asked.
    fn pay(&mut self, weather: &Weather, hosts: &mut [Host<'_>], oracle: &mut Oracle) {
        for (part, state) in (0..).zip(self.record().parts().to_vec()) {
            let PartState::Accepted { execution, .. } = state else { continue };
            let host = execution.receipt.report.host;
            oracle.on_paid(part, execution.slot);
            self.log(Event::Paid { part, tx: Hash::ZERO, settlement: Settlement::default() });
            self.log(finished(part, host, Exit::Code(0)));
            if weather.reaches(host) {
                hosts[host.0 as usize].on_paid(execution.slot, Hash([part as u8; 32]), oracle);
            }
        }
    }

    /// Syncs the journal and releases the results in it, unless the disk is full.
    fn sync(&mut self, weather: &Weather, oracle: &mut Oracle) -> bool {
        if weather.has(Fault::FullDisk(ME)) {
            return false;
        }
        self.synced = self.journal.len();
        oracle.on_synced();
        let now = self.now();
        for (host, id) in std::mem::take(&mut self.memory.unsynced) {
            self.link(host).release(id, now);
        }
        true
    }

    fn log(&mut self, event: Event) {
        self.journal.push((self.wall_ms, event.clone()));
        self.memory.record.apply(TimeMs(self.wall_ms), event);
    }

    fn log_durably(&mut self, event: Event, weather: &Weather, oracle: &mut Oracle) -> bool {
        if !weather.has(Fault::FullDisk(ME)) {
            self.log(event);
        }
        self.sync(weather, oracle)
    }

    const fn new_funds(&mut self, limit: Uftns) -> Funds {
        self.last_number += 1;
        Funds { slot: Slot { escrow: Hash::ZERO, index: self.last_number as u32 }, limit }
    }

    fn link(&mut self, host: NodeId) -> &mut Link<Delivery> {
        let now = self.now();
        self.last_number += 1;
        self.memory.links.entry(host).or_insert_with(|| Link::new(Session(self.last_number), now))
    }

    const fn now(&self) -> TimeMs {
        TimeMs(self.memory.uptime_ms)
    }
}

fn finished(part: u32, host: NodeId, exit: Exit) -> Event {
    let run = PartRun {
        host,
        agent: None,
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
    };
    Event::Finished { part, result: PartResult { output: BlobRef::of(b""), exit, run: Some(run) } }
}
