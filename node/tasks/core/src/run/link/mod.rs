//! A requester's runs on one host. The link decides which requests to send, and turns their answers
//! into [`View`]s.

mod plan;
mod run;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{AgentId, NodeId, TimeMs};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::time::MeshTimeUs;

use self::plan::NATIVE_PATIENCE_MS;
pub use self::plan::{OnSilence, Pace, Patience, Plan};
use self::run::{Contact, RemoteRun, RunIntent, State};
pub use self::run::{Outcome, Phase, View};
use super::protocol::{
    Applied, COMMANDS_MAX, Changes, Command, Commands, Cursor, Epoch, Session, StartTimes,
    Superseded, VARIABLE_BYTES_MAX, Watch,
};
use crate::order::RunId;

/// Timeout of a request. It covers the host's wait for a block, and its longest hold of a watch.
const TIMEOUT_MS: u64 = 8_000;
/// Timeout of a watch if a run is [urgent](Patience::is_urgent).
const URGENT_TIMEOUT_MS: u64 = 4_000;
const START_TIMEOUT_MS: u64 = 1_000;
/// How long a host holds a watch (long poll): short if any run has little patience, else long.
const SHORT_HOLD_MS: u32 = 1_000;
const LONG_HOLD_MS: u32 = 5_000;
/// A batch ends before the order that would exceed this size. After a request without an answer,
/// the next one of its kind carries a single order or result, so that it also gets through a slow
/// connection.
const BATCH_BYTES_MAX: u32 = 256 << 10;
/// Backoff for an unanswered request that a run waits for.
const RETRY: Backoff = Backoff::from_millis(50, 1_000);
/// Backoff for an unanswered request when the link has no runs, and only sends releases.
const RELEASE_RETRY: Backoff = Backoff::from_millis(500, 30_000);
/// A link without runs gives up its releases after this long. The host then treats those runs as
/// orphans.
const RELEASE_PATIENCE_MS: u64 = 3_600_000;
/// The shortest time between two watches that report nothing, for a host that does not hold them.
const WATCH_GAP_MS: u64 = 50;
/// The time that a machine gets to reconnect after it was off, suspended or isolated.
const RECONNECT_MS: u64 = 30_000;

/// The reason why a request to another node has no useful answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request may or may not have arrived.
    #[error("{0}")]
    Unreachable(String),
    #[error(transparent)]
    Refused(#[from] Failure),
}

impl CallError {
    /// Returns the failure of a request to `node`.
    pub fn into_failure(self, node: NodeId) -> Failure {
        Failure::from(self).context(format_args!("node {node}"))
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(_) => Self::unavailable(error.to_string()),
            CallError::Refused(failure) => failure,
        }
    }
}

/// A request to send. Pass its outcome to the link's method for its kind, at the latest after the
/// timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// The caller fills in the latest order of each run.
    Commands(Commands<()>),
    Watch(Watch),
    StartTimes(StartTimes),
}

/// What a task wants of a run that it has ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunCommand {
    /// Ask for the run again: with a new price limit, or because its output could not be fetched.
    Renew(Plan),
    /// End the run unless its program has started.
    Withdraw,
    /// End the run. A native program that has started gets SIGTERM, and has a result.
    Stop,
    /// Give a ready run its start time.
    StartAt(MeshTimeUs),
    /// Remove the run from the host, whether or not this link has ordered it.
    Release,
    /// Stop following a run whose host has not confirmed its stop. The stop is still repeated, like
    /// a release, but the host keeps the result.
    Detach,
    /// Stop following the run, but leave it on the host.
    Forget,
}

/// What the requester knows besides this link.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// True if the requester reaches no other node.
    pub is_isolated: bool,
    pub is_frozen: &'a dyn Fn(AgentId) -> bool,
}

/// The requests of one kind. At most one is in flight.
#[derive(Debug)]
struct Channel<T> {
    in_flight: Option<T>,
    /// Number of requests in a row that had no answer.
    failures: u32,
    not_before: TimeMs,
}

/// A requester's runs on one host. `D` is the delivery of a result.
///
/// After each call, send [`Self::next_request`] until there is none, and publish
/// [`Self::take_changed`].
#[derive(Debug)]
pub struct Link<D> {
    session: Session,
    sequence: u64,
    epoch: Option<Epoch>,
    cursor: Option<Cursor>,
    runs: BTreeMap<RunId, RemoteRun<D>>,
    /// The next command to send for each run. A released or detached run has an entry here, but
    /// none in `runs`.
    outbox: BTreeMap<RunId, Command<()>>,
    start_times: BTreeMap<RunId, MeshTimeUs>,
    commands: Channel<Vec<(RunId, Command<()>)>>,
    /// The value in flight is the time at which the watch was sent.
    watch: Channel<TimeMs>,
    starts: Channel<Vec<RunId>>,
    /// When the host last answered a watch.
    heard: TimeMs,
    /// Why and when the latest watch ended without an answer.
    silence: Option<(CallError, TimeMs)>,
    was_isolated: bool,
    /// When the link last had a run or a new release.
    used: TimeMs,
    changed: BTreeSet<RunId>,
}

impl<T> Channel<T> {
    const fn new() -> Self {
        Self {
            in_flight: None,
            failures: 0,
            not_before: TimeMs(0),
        }
    }

    fn is_ready(&self, now: TimeMs) -> bool {
        self.in_flight.is_none() && self.not_before <= now
    }

    const fn back_off(&mut self, backoff: Backoff, now: TimeMs) {
        self.not_before = now.plus_ms(backoff.delay_ms(self.failures));
        self.failures = self.failures.saturating_add(1);
    }

    const fn bytes_max(&self) -> u32 {
        if self.failures == 0 {
            BATCH_BYTES_MAX
        } else {
            0
        }
    }
}

impl<D: Clone> Link<D> {
    /// Creates a link without runs. `session` should be higher than that of any earlier link to the
    /// host.
    pub const fn new(session: Session, now: TimeMs) -> Self {
        Self {
            session,
            sequence: 0,
            epoch: None,
            cursor: None,
            runs: BTreeMap::new(),
            outbox: BTreeMap::new(),
            start_times: BTreeMap::new(),
            commands: Channel::new(),
            watch: Channel::new(),
            starts: Channel::new(),
            heard: now,
            silence: None,
            was_isolated: false,
            used: now,
            changed: BTreeSet::new(),
        }
    }

    /// Orders a run. If the host has one with this id, that continues.
    pub fn order(&mut self, id: RunId, plan: Plan, now: TimeMs) {
        self.add(
            id,
            RemoteRun::new(plan, State::Ordering, now),
            Command::Order(()),
        );
    }

    /// Follows a run that was ordered `age_ms` ago, before a restart. It fails if the host does not
    /// have it.
    pub fn resume(&mut self, id: RunId, plan: Plan, age_ms: u64, now: TimeMs) {
        let mut run = RemoteRun::new(plan, State::Accepted, now);
        // Until the host reports the run, assume that it has been running since it was ordered.
        run.ran = Some((age_ms, now));
        if !plan.patience.is_repeatable {
            run.excuse_until(now.plus_ms(RECONNECT_MS));
        }
        self.add(id, run, renewal(&plan));
    }

    /// Carries out a task's command.
    pub fn command(&mut self, id: RunId, command: RunCommand, now: TimeMs) {
        match command {
            RunCommand::Renew(plan) => self.renew(id, plan),
            RunCommand::Withdraw => self.set_intent(id, RunIntent::Withdraw, Command::Withdraw),
            RunCommand::Stop => self.set_intent(id, RunIntent::Stop { since: now }, Command::Stop),
            RunCommand::StartAt(at) => _ = self.start_times.insert(id, at),
            RunCommand::Release => self.remove_run(id, Command::Release, now),
            RunCommand::Detach => self.remove_run(id, Command::Stop, now),
            RunCommand::Forget => self.forget(id),
        }
    }

    /// Returns what is known about a run.
    pub fn view(&self, id: RunId) -> Option<View<D>> {
        Some(self.runs.get(&id)?.view(self.heard))
    }

    /// Returns the runs whose views may have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<RunId> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the session, which may have been raised since the link was created.
    pub const fn session(&self) -> Session {
        self.session
    }

    /// Returns whether the latest watch had no answer.
    pub const fn is_unanswered(&self) -> bool {
        self.silence.is_some()
    }

    /// Returns whether the link has nothing left to do, and may be dropped.
    pub fn is_idle(&self) -> bool {
        let is_sending = self.commands.in_flight.is_some() || self.watch.in_flight.is_some();
        self.runs.is_empty() && self.outbox.is_empty() && !is_sending
    }

    /// Returns when a request that waits for its turn may be sent.
    pub fn next_retry(&self, now: TimeMs) -> Option<TimeMs> {
        [
            self.commands.not_before,
            self.watch.not_before,
            self.starts.not_before,
        ]
        .into_iter()
        .filter(|at| *at > now)
        .min()
    }

    /// Returns a request to send now, and its timeout in milliseconds.
    pub fn next_request(&mut self, now: TimeMs) -> Option<(Request, u64)> {
        // Start times are the most urgent, then commands, and then the long poll for reports.
        if self.starts.is_ready(now) && !self.start_times.is_empty() {
            let times: Vec<_> = self
                .start_times
                .iter()
                .take(COMMANDS_MAX)
                .map(|(id, at)| (*id, *at))
                .collect();
            self.starts.in_flight = Some(times.iter().map(|(id, _)| *id).collect());
            return Some((Request::StartTimes(StartTimes(times)), START_TIMEOUT_MS));
        }

        if self.commands.is_ready(now) && !self.outbox.is_empty() {
            return Some((Request::Commands(self.next_batch()), TIMEOUT_MS));
        }

        if !self.watch.is_ready(now) || self.runs.values().all(RemoteRun::is_over) {
            return None;
        }

        self.watch.in_flight = Some(now);
        let patience = || self.runs.values().map(|run| run.plan.patience);
        let is_urgent = patience().any(|patience| patience.is_urgent);
        let is_impatient =
            is_urgent || patience().any(|patience| patience.base_ms < NATIVE_PATIENCE_MS);
        // After a silence, ask for an immediate answer, to learn quickly that the host is back.
        let hold_ms = match self.silence {
            Some(_) => 0,
            None if is_impatient => SHORT_HOLD_MS,
            None => LONG_HOLD_MS,
        };

        let watch = Watch {
            session: self.session,
            after: self.cursor,
            hold_ms,
            bytes_max: self.watch.bytes_max(),
        };
        Some((
            Request::Watch(watch),
            if is_urgent {
                URGENT_TIMEOUT_MS
            } else {
                TIMEOUT_MS
            },
        ))
    }

    /// Handles the outcome of [`Request::Commands`].
    pub fn on_applied(
        &mut self,
        answer: Result<Result<Applied, Superseded>, CallError>,
        now: TimeMs,
    ) {
        let sent = self.commands.in_flight.take().unwrap_or_default();
        let error = match answer {
            Ok(Ok(applied)) => return self.on_batch_applied(&sent, applied),
            Ok(Err(superseded)) => {
                self.on_superseded(superseded);
                None
            }
            Err(error) => Some(error),
        };
        self.commands.back_off(
            if self.runs.is_empty() {
                RELEASE_RETRY
            } else {
                RETRY
            },
            now,
        );
        for (id, command) in sent {
            self.on_unapplied(id, command, error.as_ref());
        }
    }

    /// Handles the outcome of [`Request::Watch`].
    pub fn on_changes(
        &mut self,
        answer: Result<Result<Changes<D>, Superseded>, CallError>,
        now: TimeMs,
    ) {
        let sent = self.watch.in_flight.take().unwrap_or(now);
        match answer {
            Ok(Ok(Changes { cursor, reports })) => {
                self.on_heard(now);
                self.on_epoch(cursor.epoch);
                self.cursor = Some(cursor);
                self.watch.failures = 0;
                self.watch.not_before = sent.plus_ms(WATCH_GAP_MS);

                for report in reports {
                    if let Some(run) = self.runs.get_mut(&report.run) {
                        self.changed.insert(report.run);
                        self.watch.not_before = now;
                        run.on_report(report, now);
                    }
                }
                return;
            }
            Ok(Err(superseded)) => self.on_superseded(superseded),
            Err(CallError::Refused(refusal)) if refusal.code == FailureCode::Busy => {
                self.on_heard(now)
            }
            Err(CallError::Refused(refusal)) if refusal.code != FailureCode::Unavailable => {
                self.fail_all(&Failure::declined(refusal.detail).into());
            }
            Err(error) => {
                // The next answer reports every run, which shows how long each has really run.
                self.cursor = None;
                self.silence = Some((error, now));
            }
        }

        self.watch.back_off(RETRY, now);
    }

    /// Handles the outcome of [`Request::StartTimes`].
    pub fn on_start_times_sent(&mut self, is_answered: bool, now: TimeMs) {
        let sent = self.starts.in_flight.take().unwrap_or_default();
        if !is_answered {
            // The start is near, so the delay does not grow.
            self.starts.not_before = now.plus_ms(RETRY.delay_ms(0));
            return;
        }
        for id in sent {
            self.start_times.remove(&id);
        }
    }

    /// Applies the timeouts. Call it a few times a second.
    pub fn on_tick(&mut self, around: Surroundings<'_>, now: TimeMs) {
        if std::mem::replace(&mut self.was_isolated, around.is_isolated) && !around.is_isolated {
            self.excuse(|run| !run.plan.patience.is_repeatable, now);
        }

        for (id, run) in &mut self.runs {
            let before = (run.contact, run.is_pending());
            // A failed watch says nothing about a run that was ordered after it, because the host
            // may have come back since.
            let silence = self
                .silence
                .as_ref()
                .filter(|(_, since)| run.ordered <= *since);
            run.on_time(self.heard, silence.map(|(error, _)| error), around, now);
            if (run.contact, run.is_pending()) != before {
                self.changed.insert(*id);
            }
        }

        if !self.runs.is_empty() {
            self.used = now;
        } else if now.since_ms(self.used) > RELEASE_PATIENCE_MS {
            self.outbox.clear();
        }
    }

    /// Notes that this machine was suspended, so that the host is not blamed for the silence.
    pub fn on_wake(&mut self, now: TimeMs) {
        self.excuse(|_| true, now);
    }

    /// Ends all runs, because the host has left the mesh and will never answer.
    pub fn on_host_removed(&mut self, error: &CallError) {
        self.fail_all(error);
        self.outbox.clear();
        self.start_times.clear();
    }

    fn add(&mut self, id: RunId, run: RemoteRun<D>, command: Command<()>) {
        self.runs.insert(id, run);
        // This replaces a release that was not sent yet, so a paid run that was given up in a
        // silence is found again.
        self.outbox.insert(id, command);
        self.changed.insert(id);
        // Skip the backoff, because the host may have recovered. The new run is tried at once.
        self.commands.not_before = TimeMs(0);
    }

    fn renew(&mut self, id: RunId, plan: Plan) {
        let Some(run) = self.runs.get_mut(&id).filter(|run| !run.is_over()) else {
            return;
        };
        run.plan = plan;
        let command = if run.is_ordering() {
            Command::Order(())
        } else {
            renewal(&plan)
        };
        if !run.is_pending() {
            run.state = State::Accepted;
        }
        self.outbox.insert(id, command);
        self.changed.insert(id);
    }

    fn remove_run(&mut self, id: RunId, last: Command<()>, now: TimeMs) {
        self.forget(id);
        self.outbox.insert(id, last);
        self.used = now;
    }

    fn forget(&mut self, id: RunId) {
        self.runs.remove(&id);
        self.outbox.remove(&id);
        self.start_times.remove(&id);
    }

    fn set_intent(&mut self, id: RunId, intent: RunIntent, command: Command<()>) {
        if let Some(run) = self.runs.get_mut(&id).filter(|run| run.is_pending()) {
            run.intent = intent;
            self.outbox.insert(id, command);
        }
    }

    /// Takes the next batch from the outbox. Orders come last, because the other commands make room
    /// for them.
    fn next_batch(&mut self) -> Commands<()> {
        let others = self
            .outbox
            .iter()
            .filter(|(_, command)| command.order().is_none());
        let mut ids: Vec<RunId> = others.map(|(id, _)| *id).take(COMMANDS_MAX).collect();

        let mut batch_bytes = 0_usize;
        let mut unshared_bytes = 0_usize;
        let mut last_task = None;
        for (id, _) in self
            .outbox
            .iter()
            .filter(|(_, command)| command.order().is_some())
        {
            let (order_bytes, variable_bytes) = self.runs.get(id).map_or((0, 0), |run| {
                (run.plan.order_bytes, run.plan.variable_bytes)
            });
            // The parts of a task normally have the same variables, which then travel once.
            if last_task != Some(id.task) {
                batch_bytes = batch_bytes.saturating_add(variable_bytes);
            }
            batch_bytes = batch_bytes.saturating_add(order_bytes.max(1));
            unshared_bytes = unshared_bytes.saturating_add(variable_bytes);

            let is_too_large = batch_bytes > self.commands.bytes_max() as usize
                || unshared_bytes > VARIABLE_BYTES_MAX;
            if ids.len() >= COMMANDS_MAX || last_task.is_some() && is_too_large {
                break;
            }
            ids.push(*id);
            last_task = Some(id.task);
        }

        let commands: Vec<_> = ids
            .into_iter()
            .filter_map(|id| self.outbox.remove_entry(&id))
            .collect();
        self.commands.in_flight = Some(commands.clone());
        self.sequence = self.sequence.saturating_add(1);
        Commands {
            session: self.session,
            sequence: self.sequence,
            commands,
        }
    }

    fn on_batch_applied(
        &mut self,
        sent: &[(RunId, Command<()>)],
        Applied { epoch, refusals }: Applied,
    ) {
        self.commands.failures = 0;
        self.on_epoch(epoch);
        let mut refusals: BTreeMap<_, _> = refusals.into_iter().collect();
        for (id, command) in sent {
            // If a run has the id of a released one, it was ordered again after this batch.
            if *command == Command::Release {
                continue;
            }
            let Some(run) = self.runs.get_mut(id) else {
                continue;
            };
            match refusals.remove(id) {
                Some(refusal) => {
                    run.on_refused(refusal);
                    self.changed.insert(*id);
                }
                None if run.is_ordering() => run.state = State::Accepted,
                None => {}
            }
        }
    }

    /// Repeats a command of a batch that the host may not have applied, or ends its run.
    fn on_unapplied(&mut self, id: RunId, command: Command<()>, error: Option<&CallError>) {
        let repeated = match (self.runs.get_mut(&id), command) {
            (None, last @ (Command::Release | Command::Stop)) => last,
            (None, _) | (Some(_), Command::Release) => return,
            (Some(run), _) if run.is_over() => return,
            (Some(run), Command::Order(())) if run.is_ordering() => match error {
                Some(error) if run.plan.patience.on_silence != OnSilence::Wait => {
                    run.fail(error.clone());
                    self.changed.insert(id);
                    return;
                }
                _ => Command::Order(()),
            },
            // A report has shown that the order arrived. Another one could start the run again on a
            // restarted host.
            (Some(run), Command::Order(())) => renewal(&run.plan),
            (Some(_), command) => command,
        };

        // A newer command replaces this one, unless it only asks for a report.
        if self
            .outbox
            .get(&id)
            .is_none_or(|newer| *newer == Command::Follow)
        {
            self.outbox.insert(id, repeated);
        }
    }

    fn on_heard(&mut self, now: TimeMs) {
        self.heard = now;
        self.silence = None;
    }

    /// Asks for all runs again if the host has begun a new epoch, because it may have lost some.
    fn on_epoch(&mut self, epoch: Epoch) {
        if self
            .epoch
            .replace(epoch)
            .is_none_or(|earlier| earlier == epoch)
        {
            return;
        }
        for (id, run) in &self.runs {
            if !run.is_ordering() && !run.is_over() {
                self.outbox.entry(*id).or_insert(Command::Follow);
            }
        }
    }

    /// Raises this link's session number above the one that the host knows. That session is from
    /// before a restart, when this machine's clock was ahead.
    fn on_superseded(&mut self, Superseded(other): Superseded) {
        if other > self.session {
            self.session = Session(other.0.saturating_add(1));
        }
    }

    fn excuse(&mut self, is_excused: impl Fn(&RemoteRun<D>) -> bool, now: TimeMs) {
        for run in self
            .runs
            .values_mut()
            .filter(|run| is_excused(run) && run.contact != Contact::Silent)
        {
            run.excuse_until(now.plus_ms(RECONNECT_MS));
        }
    }

    fn fail_all(&mut self, error: &CallError) {
        for (id, run) in &mut self.runs {
            run.fail(error.clone());
            self.changed.insert(*id);
        }
    }
}

/// Returns the command that asks for a run without ever starting it.
const fn renewal(plan: &Plan) -> Command<()> {
    if plan.limit.is_some() {
        Command::Amend(())
    } else {
        Command::Follow
    }
}
