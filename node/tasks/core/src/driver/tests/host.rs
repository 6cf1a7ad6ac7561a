//! A simulated host: the real table of runs, with modelled programs and a modelled disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{AccountId, Hash, Height, NodeId, TimeMs, TxId, Uftns};
use mesh30k_payments::simulated_ledger::receipt;
use mesh30k_payments::{Credit, CreditLimits, Income};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::{Fault, Kind, ME, Oracle, STEP_MS, Setup, Weather};
use crate::driver::Stored;
use crate::order::{RunId, job_price};
use crate::run::{
    self, Admitted, Applied, Billing, Changes, Commands, HostAction, HostRuns, Limits, Report,
    RunEvent, RunRef, StartTimes, Started, Status, Superseded, Terms, Watch,
};

/// A paid job costs about one for each second.
pub(super) const RATE: Uftns = Uftns(10);
const FUEL_PER_MS: u64 = 100_000;
const PROGRESS_EVERY_MS: u64 = 10_000;
/// A host delivers about half a minute of work on credit.
const CREDIT: CreditLimits = CreditLimits {
    borrowed: Uftns(30),
    pool: Uftns(30),
    earned: Uftns(100),
};
const ACCOUNT: AccountId = AccountId([1; 20]);
const LIMITS: Limits = Limits {
    result_bytes: 1 << 30,
    sandbox_slots: 2,
};
const OUTPUT_BYTES: u64 = 50_000;

/// An order has only its price limit, because the id names the part.
pub(super) type Order = Option<Uftns>;
pub(super) type Delivery = run::Delivery<Output>;

/// A request with its number.
pub(super) enum Message {
    Commands(u64, Commands<Order>),
    Watch(u64, Watch),
    StartTimes(u64, StartTimes),
}

pub(super) enum Answer {
    Applied(Result<Applied, Superseded>),
    Changes(Result<Changes<Arc<Delivery>>, Superseded>),
    StartTimes,
}

/// The output of one execution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Output {
    pub(super) execution: usize,
    pub(super) host: NodeId,
    pub(super) run: RunId,
    pub(super) exit: Exit,
    ran_ms: u64,
}

#[derive(Clone, Debug)]
struct Process {
    limit: Order,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    Queued,
    /// The part of a gang has its slot, and waits for its start time.
    Held,
    Running {
        execution: usize,
        is_terminated: bool,
    },
    Exited {
        output: Output,
        store_at_ms: Option<u64>,
    },
    /// The program was stopped for more important work.
    Displaced,
}

pub(super) struct Host<'a> {
    pub(super) node: NodeId,
    slots: usize,
    setup: &'a Setup,
    /// `None` while the node is down.
    table: Option<HostRuns<Order>>,
    uptime_ms: u64,
    processes: BTreeMap<RunRef, Process>,
    disk: BTreeMap<RunRef, Process>,
    /// The watches that are held, with their numbers and deadlines.
    watches: Vec<(u64, Watch, u64)>,
    answers: Vec<(u64, Answer)>,
}

impl Output {
    pub(super) fn of(execution: usize, exit: Exit, oracle: &Oracle) -> Self {
        let facts = oracle.executions[execution];
        Self {
            execution,
            host: facts.host,
            run: facts.id,
            exit,
            ran_ms: facts.ran_ms,
        }
    }

    pub(super) fn stored(self) -> Stored<Self> {
        let blob = BlobRef {
            hash: Hash::ZERO,
            size: OUTPUT_BYTES,
        };
        Stored {
            blob,
            exit: self.exit.clone(),
            output: self,
        }
    }
}

fn price(ran_ms: u64) -> Uftns {
    job_price(RATE, ran_ms * FUEL_PER_MS)
}

impl<'a> Host<'a> {
    pub(super) fn new(node: NodeId, slots: u32, setup: &'a Setup) -> Self {
        Self {
            node,
            slots: slots as usize,
            setup,
            table: None,
            uptime_ms: 0,
            processes: BTreeMap::new(),
            disk: BTreeMap::new(),
            watches: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// Returns the runs that take a process or disk space.
    pub(super) fn kept(&self) -> impl Iterator<Item = RunId> {
        self.processes
            .keys()
            .chain(self.disk.keys())
            .map(|run| run.id)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = RunId> {
        let processes = self.processes.iter();
        let running = processes.filter(|(_, it)| matches!(it.stage, Stage::Running { .. }));
        running.map(|(run, _)| run.id)
    }

    /// Returns the number of programs that run or wait.
    pub(super) fn load(&self) -> u32 {
        self.processes
            .values()
            .filter(|it| !matches!(it.stage, Stage::Exited { .. } | Stage::Displaced))
            .count() as u32
    }

    pub(super) fn step(&mut self, weather: &Weather, oracle: &mut Oracle) {
        if weather.has(Fault::Crash(self.node)) {
            self.table = None;
            self.processes.clear();
            self.watches.clear();
            self.answers.clear();
        }
        if !weather.is_awake(self.node) {
            return;
        }
        if self.table.is_none() {
            self.boot(oracle);
        }
        self.uptime_ms += STEP_MS;
        let runs: Vec<_> = self.processes.keys().copied().collect();
        for run in runs {
            self.advance(run, weather, oracle);
        }
        let is_full =
            weather.has(Fault::Displacement(self.node)) || weather.has(Fault::GivingWay(self.node));
        if !weather.has(Fault::Freeze) && !is_full {
            self.start_programs(oracle);
        }
        let now = self.now();
        self.table().sweep(now);
        self.act(oracle);
    }

    pub(super) fn on_message(&mut self, message: Message, oracle: &mut Oracle) {
        let now = self.now();
        match message {
            Message::Commands(number, batch) => {
                let batch = batch.map(|_, order| {
                    Ok(Admitted {
                        order,
                        terms: self.terms(order),
                    })
                });
                let applied = self.table().on_commands(ME, batch, LIMITS, now);
                for (id, _) in applied.iter().flat_map(|applied| &applied.refusals) {
                    oracle.on_reported_lost(self.node, *id);
                }
                self.answers.push((number, Answer::Applied(applied)));
            }
            Message::StartTimes(number, times) => {
                self.table().on_start_times(ME, times);
                self.answers.push((number, Answer::StartTimes));
            }
            Message::Watch(number, watch) => match self.table().on_watch(ME, &watch, now) {
                Ok(()) => self
                    .watches
                    .push((number, watch, now.0 + u64::from(watch.hold_ms))),
                Err(superseded) => self
                    .answers
                    .push((number, Answer::Changes(Err(superseded)))),
            },
        }
        self.act(oracle);
    }

    /// The requester shows the payment with this index on the ledger.
    pub(super) fn on_paid(
        &mut self,
        release: TxId,
        index: usize,
        paid: &TaskReport,
        oracle: &mut Oracle,
    ) {
        let income = Income {
            account: ACCOUNT,
            amount: paid.price,
            release,
            height: Height(index as u64 + 1),
        };
        let prepaid = self.processes.iter().find(|(_, process)| {
            matches!(&process.stage, Stage::Exited { output, .. } if report(output, self.setup) == *paid)
        });
        let prepaid = prepaid.map(|(run, _)| *run);
        let now = self.now();
        self.table().on_paid(income, prepaid, now);
        self.act(oracle);
    }

    pub(super) fn answers(&mut self, weather: &Weather) -> Vec<(u64, Answer)> {
        let now = self.now();
        let Some(table) = self.table.as_mut().filter(|_| weather.is_awake(self.node)) else {
            return Vec::new();
        };
        let is_due = |(_, watch, until_ms): &mut (u64, Watch, u64)| {
            *until_ms <= now.0 || table.batch_delay_ms(ME, watch, 0).is_some()
        };
        let due: Vec<_> = self.watches.extract_if(.., is_due).collect();
        for (number, watch, _) in due {
            let changes = table
                .changes(ME, &watch, now)
                .map(|Changes { cursor, reports }| {
                    let deliver = |report: Report<RunRef>| {
                        let is_withheld = matches!(report.status, Status::Withheld(_));
                        report.deliver(|run| match &self.processes[&run].stage {
                            Stage::Exited { output, .. } => {
                                Ok(Arc::new(delivery(output, is_withheld, self.setup)))
                            }
                            stage => panic!("a run is reported as finished, but it is {stage:?}"),
                        })
                    };
                    Changes {
                        cursor,
                        reports: reports.into_iter().map(deliver).collect(),
                    }
                });
            self.answers.push((number, Answer::Changes(changes)));
        }
        std::mem::take(&mut self.answers)
    }

    fn boot(&mut self, oracle: &mut Oracle) {
        self.uptime_ms = 0;
        self.table = Some(HostRuns::new(
            oracle.now_ms * 1_000,
            Credit::new(CREDIT, Height(oracle.payments as u64)),
        ));
        if self.setup.forgets_results {
            return;
        }
        for (run, process) in self.disk.clone() {
            let terms = self.terms(process.limit);
            let Stage::Exited { output, .. } = &process.stage else {
                panic!("only results are stored")
            };
            let price = report(output, self.setup).price;
            self.table()
                .restore(run, terms, (OUTPUT_BYTES, price), 0, TimeMs(0));
            self.processes.insert(run, process);
            oracle.reach("a result was restored");
        }
    }

    fn start_programs(&mut self, oracle: &mut Oracle) {
        let running = self
            .processes
            .values()
            .filter(|it| matches!(it.stage, Stage::Held | Stage::Running { .. }))
            .count();
        let queued = self
            .processes
            .iter()
            .filter(|(_, it)| matches!(it.stage, Stage::Queued));
        let mut queue: Vec<_> = queued.map(|(run, _)| *run).collect();
        queue.sort_by_key(|run| run.serial);
        for run in queue.into_iter().take(self.slots.saturating_sub(running)) {
            self.report(run, RunEvent::Running);
            if self.setup.kind == Kind::Gang {
                self.process(run).stage = Stage::Held;
                self.report(run, RunEvent::Ready);
            } else {
                self.start_program(run, oracle);
            }
        }
    }

    fn start_program(&mut self, run: RunRef, oracle: &mut Oracle) {
        let execution = oracle.on_started(self.node, run.id);
        self.process(run).stage = Stage::Running {
            execution,
            is_terminated: false,
        };
    }

    fn advance(&mut self, run: RunRef, weather: &Weather, oracle: &mut Oracle) {
        let Process { limit, stage } = self.process(run).clone();
        match stage {
            Stage::Held if weather.has(Fault::Freeze) => {
                self.report(run, RunEvent::Failed(Failure::frozen("drill")))
            }
            Stage::Queued | Stage::Held => {}
            Stage::Running { .. }
                if weather.has(Fault::Displacement(self.node))
                    && self.setup.gives_way_by_restart() =>
            {
                oracle.reach("a run gave way");
                self.process(run).stage = Stage::Displaced;
                self.report(run, RunEvent::Failed(Failure::displaced("gave way")));
            }
            Stage::Displaced => {}
            Stage::Running {
                execution,
                is_terminated,
            } => {
                let facts = &mut oracle.executions[execution];
                let is_suspended = weather.has(Fault::Displacement(self.node))
                    && self.setup.kind == Kind::PaidWasi;
                if weather.has(Fault::Freeze) || is_suspended {
                    facts.frozen_ms += STEP_MS;
                } else if limit.is_none_or(|limit| price(facts.ran_ms) <= limit) {
                    facts.ran_ms += STEP_MS;
                }
                let ran_ms = facts.ran_ms;
                if ran_ms.is_multiple_of(PROGRESS_EVERY_MS) && self.setup.is_wasi() {
                    let fuel = ran_ms * FUEL_PER_MS;
                    self.report(run, RunEvent::Progress { fuel });
                }
                let exit = if is_terminated {
                    Some(Exit::Stopped)
                } else if self.setup.broken == Some(self.node)
                    || self.setup.bad_parts.contains(&run.id.part)
                {
                    Some(Exit::Code(1))
                } else {
                    (ran_ms >= self.setup.parts_ms[run.id.part as usize]).then_some(Exit::Code(0))
                };
                if let Some(exit) = exit {
                    oracle.executions[execution].has_exited = true;
                    let output = Output::of(execution, exit, oracle);
                    let finished = RunEvent::Finished {
                        output_bytes: OUTPUT_BYTES,
                        price: report(&output, self.setup).price,
                    };
                    self.process(run).stage = Stage::Exited {
                        output,
                        store_at_ms: None,
                    };
                    self.report(run, finished);
                }
                self.check_limit(run, oracle);
            }
            Stage::Exited {
                output,
                store_at_ms,
            } => {
                if store_at_ms.is_some_and(|at_ms| at_ms <= self.uptime_ms)
                    && !weather.has(Fault::FullDisk(self.node))
                {
                    let stored = Process {
                        limit,
                        stage: Stage::Exited {
                            output,
                            store_at_ms: None,
                        },
                    };
                    self.disk.insert(run, stored.clone());
                    self.processes.insert(run, stored);
                    oracle.on_stored(self.node, run.id);
                }
            }
        }
    }

    /// Pauses a paid job that has reached its limit.
    fn check_limit(&mut self, run: RunRef, oracle: &Oracle) {
        if let Process {
            limit: Some(limit),
            stage: Stage::Running { execution, .. },
        } = *self.process(run)
        {
            let least = price(oracle.executions[execution].ran_ms);
            if least > limit {
                self.report(run, RunEvent::Unfunded { limit, least });
            }
        }
    }

    fn act(&mut self, oracle: &mut Oracle) {
        while let Some((run, action)) = self.table().next_action() {
            let uptime_ms = self.uptime_ms;
            match (
                action,
                self.processes
                    .get_mut(&run)
                    .map(|process| &mut process.stage),
            ) {
                (HostAction::Execute(limit), None) => {
                    self.processes.insert(
                        run,
                        Process {
                            limit,
                            stage: Stage::Queued,
                        },
                    );
                }
                (HostAction::Amend(limit), Some(_)) => {
                    self.process(run).limit = limit;
                    self.check_limit(run, oracle);
                }
                (HostAction::Withdraw, Some(Stage::Queued)) => {
                    self.report(run, RunEvent::Withdrawn)
                }
                (HostAction::Terminate, Some(Stage::Running { is_terminated, .. })) => {
                    *is_terminated = true
                }
                (HostAction::Terminate, Some(Stage::Held))
                | (HostAction::Schedule(_), Some(Stage::Queued)) => {
                    self.report(
                        run,
                        RunEvent::Failed(Failure::unavailable("the job did not start")),
                    );
                }
                // The start is less than a step away.
                (HostAction::Schedule(at), Some(Stage::Held)) => {
                    oracle.on_scheduled(at);
                    self.start_program(run, oracle);
                    self.report(
                        run,
                        RunEvent::Started(Started {
                            error_us: 0,
                            clock_bound_us: None,
                        }),
                    );
                }
                (HostAction::Withdraw | HostAction::Terminate, Some(_)) => {}
                (HostAction::Store { after_ms }, Some(Stage::Exited { store_at_ms, .. })) => {
                    *store_at_ms = Some(uptime_ms + after_ms);
                }
                (HostAction::Forget | HostAction::ForgetDelivered, Some(stage)) => {
                    if let Stage::Running { execution, .. }
                    | Stage::Exited {
                        output: Output { execution, .. },
                        ..
                    } = stage
                    {
                        oracle.on_discarded(*execution);
                    }
                    self.processes.remove(&run);
                    self.disk.remove(&run);
                }
                (action, stage) => panic!("{action:?} does not fit {stage:?}"),
            }
        }
    }

    fn terms(&self, order: Order) -> Terms {
        let billing = match order {
            Some(limit) => Billing::Paid {
                account: ACCOUNT,
                limit,
                is_job: self.setup.kind == Kind::PaidWasi,
            },
            None if self.node == ME => Billing::Own,
            None => Billing::Free,
        };
        Terms {
            billing,
            token: None,
            argument_bytes: 0,
            is_held: self.setup.kind == Kind::Gang,
        }
    }

    fn report(&mut self, run: RunRef, event: RunEvent) {
        let now = self.now();
        self.table().on_event(run, event, now);
    }

    fn process(&mut self, run: RunRef) -> &mut Process {
        self.processes.get_mut(&run).unwrap()
    }

    const fn table(&mut self) -> &mut HostRuns<Order> {
        self.table.as_mut().unwrap()
    }

    const fn now(&self) -> TimeMs {
        TimeMs(self.uptime_ms)
    }
}

/// Returns the true report. Its energy is the oracle's mark of the execution.
fn report(output: &Output, setup: &Setup) -> TaskReport {
    let is_paid = setup.kind == Kind::PaidWasi;
    TaskReport {
        part: if is_paid { 0 } else { output.run.part },
        module: setup.submission().program().0,
        input: output.run.work,
        exit_code: output.exit.code().into(),
        fuel: if setup.is_wasi() {
            output.ran_ms * FUEL_PER_MS
        } else {
            0
        },
        price: if is_paid {
            price(output.ran_ms)
        } else {
            Uftns::ZERO
        },
        wall_us: output.ran_ms * 1_000,
        energy_mj: Oracle::mark_of(output.execution),
        host: output.host,
        ..receipt().report
    }
}

fn delivery(output: &Output, is_withheld: bool, setup: &Setup) -> Delivery {
    let signed = receipt();
    let is_signed = setup.is_wasi() && output.host != ME;
    Delivery {
        report: report(output, setup),
        signatures: is_signed.then_some((signed.host_signature, signed.agent_signature)),
        usage: None,
        output: (!is_withheld).then(|| output.clone()),
        output_bytes: OUTPUT_BYTES,
        fetch_us: 0,
        compile_us: 0,
        cpu_us: 0,
    }
}
