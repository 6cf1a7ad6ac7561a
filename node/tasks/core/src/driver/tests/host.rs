//! A simulated host: the real table of runs, with modelled programs and a modelled disk.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Hash, NodeId, TimeMs, Uftns};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::{Bug, Fault, Kind, ME, Oracle, STEP_MS, Setup, Weather};
use crate::order::{RunId, Slot};
use crate::run::{
    Admitted, Applied, Billing, Changes, Commands, Funds, HostAction, HostRuns, Limits, RunEvent,
    RunRef, StartTimes, Started, Superseded, Terms, Watch,
};

const LIMITS: Limits = Limits {
    result_bytes: 1 << 30,
    sandbox_slots: 2,
};
const OUTPUT_BYTES: u64 = 50_000;

/// An order has only its funds, because the id names the part.
pub(super) type Order = Option<Funds>;

/// A request with its number.
pub(super) enum Message {
    Commands(u64, Commands<Order>),
    Watch(u64, Watch),
    StartTimes(u64, StartTimes),
}

pub(super) enum Answer {
    Applied(Result<Applied, Superseded>),
    Changes(Result<Changes<Delivery>, Superseded>),
    StartTimes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) execution: usize,
    pub(super) exit: Exit,
    pub(super) ran_ms: u64,
}

#[derive(Clone, Debug)]
struct Process {
    funds: Order,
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
        delivery: Delivery,
        store_at_ms: Option<u64>,
    },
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

/// A paid job costs one for each second.
const fn price(ran_ms: u64) -> Uftns {
    Uftns(ran_ms / 1_000 + 1)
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

    /// Returns the number of programs that run or wait.
    pub(super) fn load(&self) -> u32 {
        self.processes
            .values()
            .filter(|it| !matches!(it.stage, Stage::Exited { .. }))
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
        if !weather.has(Fault::Freeze) {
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

    /// The requester has shown a payment.
    pub(super) fn on_paid(&mut self, slot: Slot, work: Hash, oracle: &mut Oracle) {
        self.table().on_paid(ME, slot, work);
        self.act(oracle);
    }

    pub(super) fn answers(&mut self, weather: &Weather) -> Vec<(u64, Answer)> {
        let now = self.now();
        let Some(table) = self.table.as_mut().filter(|_| weather.is_awake(self.node)) else {
            return Vec::new();
        };
        let is_due = |(_, watch, until_ms): &mut (u64, Watch, u64)| {
            *until_ms <= now.0 || table.batch_delay_ms(ME, watch).is_some()
        };
        let due: Vec<_> = self.watches.extract_if(.., is_due).collect();
        for (number, watch, _) in due {
            let changes = table
                .changes(ME, &watch, now)
                .map(|Changes { cursor, reports }| {
                    let deliver = |run| match &self.processes[&run].stage {
                        Stage::Exited { delivery, .. } => Ok(delivery.clone()),
                        stage => panic!("a run is reported as finished, but it is {stage:?}"),
                    };
                    Changes {
                        cursor,
                        reports: reports
                            .into_iter()
                            .map(|report| report.deliver(deliver))
                            .collect(),
                    }
                });
            self.answers.push((number, Answer::Changes(changes)));
        }
        std::mem::take(&mut self.answers)
    }

    fn boot(&mut self, oracle: &mut Oracle) {
        self.uptime_ms = 0;
        self.table = Some(HostRuns::new(oracle.now_ms * 1_000));
        if self.setup.has(Bug::HostForgetsResults) {
            return;
        }
        for (run, process) in self.disk.clone() {
            let terms = self.terms(process.funds);
            self.table().restore(run, terms, OUTPUT_BYTES, 0, TimeMs(0));
            self.processes.insert(run, process);
            self.check_funds(run, oracle);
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
        let Process { funds, stage } = self.process(run).clone();
        match stage {
            Stage::Held if weather.has(Fault::Freeze) => {
                self.report(run, RunEvent::Failed(Failure::frozen("drill")))
            }
            Stage::Queued | Stage::Held => {}
            Stage::Running {
                execution,
                is_terminated,
            } => {
                let ran_ms = &mut oracle.executions[execution].ran_ms;
                let is_paused = funds.is_some_and(|funds| price(*ran_ms) > funds.limit);
                if !is_paused && !weather.has(Fault::Freeze) {
                    *ran_ms += STEP_MS;
                }
                let ran_ms = *ran_ms;
                let exit = if is_terminated {
                    Some(Exit::Stopped)
                } else if self.setup.broken == Some(self.node) {
                    Some(Exit::Code(1))
                } else {
                    (ran_ms >= self.setup.parts_ms[run.id.part as usize]).then_some(Exit::Code(0))
                };
                if let Some(exit) = exit {
                    let delivery = Delivery {
                        execution,
                        exit,
                        ran_ms,
                    };
                    self.process(run).stage = Stage::Exited {
                        delivery,
                        store_at_ms: None,
                    };
                    self.report(
                        run,
                        RunEvent::Finished {
                            output_bytes: OUTPUT_BYTES,
                        },
                    );
                }
                self.check_funds(run, oracle);
            }
            Stage::Exited {
                delivery,
                store_at_ms,
            } => {
                if store_at_ms.is_some_and(|at_ms| at_ms <= self.uptime_ms)
                    && !weather.has(Fault::FullDisk(self.node))
                {
                    let stored = Process {
                        funds,
                        stage: Stage::Exited {
                            delivery,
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

    /// Pauses a paid job or seals its result, as its funds allow.
    fn check_funds(&mut self, run: RunRef, oracle: &Oracle) {
        let Process {
            funds: Some(funds),
            stage,
        } = self.process(run).clone()
        else {
            return;
        };
        let (least, has_exited) = match stage {
            Stage::Queued | Stage::Held => return,
            Stage::Running { execution, .. } => (price(oracle.executions[execution].ran_ms), false),
            Stage::Exited { delivery, .. } => (price(delivery.ran_ms), true),
        };
        if least > funds.limit {
            self.report(run, RunEvent::Unfunded { funds, least });
        } else if has_exited {
            self.report(run, RunEvent::Sealed(funds));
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
                (HostAction::Execute(funds), None) => {
                    self.processes.insert(
                        run,
                        Process {
                            funds,
                            stage: Stage::Queued,
                        },
                    );
                }
                (HostAction::Amend(funds), Some(_)) => {
                    self.process(run).funds = funds;
                    self.check_funds(run, oracle);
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
                (HostAction::Forget | HostAction::Settle, Some(stage)) => {
                    if let Stage::Running { execution, .. }
                    | Stage::Exited {
                        delivery: Delivery { execution, .. },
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
            Some(funds) => Billing::Paid {
                funds,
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
